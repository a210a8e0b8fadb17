# SPDX-License-Identifier: GPL-2.0-or-later
# What the commands of this project need from a fresh Debian, for sh; lab/demo and tests/run source
# it. It says in one sentence what stands against running here, and fetches missing packages.
#
#     program=lab/demo                  who speaks in messages
#     become_root "$@"                  runs the program again with sudo, or exits with 4
#     must_be_debian                    ends with 1 elsewhere, with the command that works there
#     nodes_can_run                     fails if a laboratory cannot run here
#     fetch python3 iproute2 ...        installs what is missing, or ends with 1
#     nodes_need                        the packages that a laboratory needs on the host
#     leave_no_files_of_root DIRECTORY  keeps python3 from leaving some in somebody's checkout
#
# Nothing is started and nothing is enabled on this machine, and no file of it is changed but by its
# own package manager.

nodes_need='python3 iproute2 e2fsprogs openssh-client mmdebstrap debian-archive-keyring'

DEBIAN=/etc/debian_version

PATH=$PATH:/usr/sbin:/sbin      # which su leaves out, and dpkg insists on

LOCK_PATIENCE=600       # seconds that another package manager may take
ASK_AGAIN_AFTER=3       # seconds

say() {
    printf '%s: %s\n' "$program" "$*" >&2
}

# sudo removes these from the environment.
SETTINGS='CI LAB_SUITE LAB_KERNEL MAILHA_UPGRADES POWER_CUTS http_proxy https_proxy no_proxy'

become_root() {
    [ "$(id -u)" -ne 0 ] || return 0
    command -v sudo >/dev/null || {
        say "only root can create machines and install packages, and sudo is not installed: run" \
            "$program as root"
        exit 4
    }
    say "only root can create machines and install packages: continuing with sudo"
    kept=
    for name in $SETTINGS; do
        printenv "$name" >/dev/null && kept=${kept:+$kept,}$name
    done
    exec sudo ${kept:+--preserve-env="$kept"} -- "$(readlink -f "$0")" "$@"
}

# They could not remove them.
leave_no_files_of_root() {
    [ "$(stat -c %u "$1")" -eq "$(id -u)" ] || export PYTHONDONTWRITEBYTECODE=1
}

# What runs this program wherever there are containers: on the host, in the checkout.
in_a_container() {
    if command -v podman >/dev/null && ! command -v docker >/dev/null; then
        engine='sudo podman'
    fi
    echo "${engine:-docker} run --rm --privileged -v \"\$PWD:/mailha\" debian:12 /mailha/$program"
}

must_be_debian() {
    [ -e "$DEBIAN" ] || {
        say "this needs Debian or Ubuntu; everywhere else: $(in_a_container)"
        exit 1
    }
}

# Needs $nodes_need. $why is what stands against it.
nodes_can_run() {
    why=$(/usr/bin/python3 "$lab/lab" check)
}

must_run_nodes() {
    nodes_can_run || {
        say "$why"
        exit 1
    }
}

# fetch PACKAGE...
fetch() {
    missing=
    for package; do
        case "$missing " in *" $package "*) continue ;; esac
        status=$(dpkg-query --show --showformat='${db:Status-Status}' "$package" 2>/dev/null) || :
        [ "$status" = installed ] || missing="$missing $package"
    done
    [ -z "$missing" ] || fetch_missing $missing
}

# Installs what fetch found missing; everything of ours is gone at the end, whatever the end is.
fetch_missing() {
    [ "$(id -u)" -eq 0 ] || {
        say "packages are missing; install them with: apt-get install --no-install-recommends $*"
        exit 1
    }
    said=$(mktemp) || exit 1
    trap end_of_fetching EXIT
    trap 'exit 129' HUP
    trap 'exit 130' INT
    trap 'exit 143' TERM
    forbid_starting
    say "fetching $*"
    # The lists may be old, or not there yet: then they are fetched, and it is tried once more.
    if ! apt_get install "$@"; then
        say "fetching the lists of packages"
        # It succeeds although an archive cannot be reached; what it said is looked at later.
        apt_get update || fetching_failed
        cp "$said" "$said.lists"
        say "fetching $*"
        apt_get install "$@" || fetching_failed
    fi
    end_of_fetching
    trap - EXIT HUP INT TERM
}

# apt_get COMMAND...: with the host's own configuration, as soon as nobody else uses it. What it
# says is kept in the file $said. needrestart, where it is installed, restarts nothing meanwhile.
apt_get() {
    waited=0
    while :; do
        if LC_ALL=C DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 \
                apt-get --quiet --yes --no-install-recommends \
                -o Dpkg::Options::=--force-confdef -o Dpkg::Options::=--force-confold \
                -o Dpkg::Use-Pty=0 "$@" </dev/null >"$said" 2>&1; then
            return 0
        fi
        somebody_else_has_the_lock || return 1
        [ "$waited" -lt "$LOCK_PATIENCE" ] || return 1
        holder=$(sed -n 's/.*held by process \([0-9]* ([^)]*)\).*/ (process \1)/p' "$said")
        [ $((waited % 15)) -ne 0 ] ||
            say "another package manager is at work$(echo "$holder" | head -n 1); waiting for it," \
                "$waited s so far"
        sleep "$ASK_AGAIN_AFTER"
        waited=$((waited + ASK_AGAIN_AFTER))
    done
}

somebody_else_has_the_lock() {
    grep -q 'Could not get lock\|Unable to acquire the dpkg frontend lock' "$said"
}

# What apt says of an archive that it does not reach, as words between bars.
UNREACHABLE='Could not resolve|Temporary failure|Could not connect|Connection failed|timed out'
UNREACHABLE="$UNREACHABLE|Network is unreachable|Cannot initiate the connection"

# Ends with the sentence that fits what apt said last.
fetching_failed() {
    touch "$said.lists"
    if somebody_else_has_the_lock; then
        say "another package manager is at work for more than $LOCK_PATIENCE s: try again when it" \
            "has ended"
    elif grep -q 'dpkg was interrupted' "$said"; then
        say "an earlier installation was interrupted: run dpkg --configure -a first"
    elif grep -q "don't have enough free space\|No space left" "$said"; then
        say "the disk is too full to install packages: make room on /var"
    elif grep -qE "$UNREACHABLE" "$said" "$said.lists"; then
        say "the package archive cannot be reached: connect this machine to its network, or correct" \
            "the sources and the proxy in /etc/apt ($(unreached))"
    elif grep -q 'Unable to locate package\|has no installation candidate' "$said"; then
        say "apt does not know a package that is needed: this wants Debian 12 or later with its" \
            "main archive in /etc/apt ($(last_error))"
    else
        say "packages could not be installed: $(last_error)"
    fi
    exit 1
}

unreached() {
    grep -hE "$UNREACHABLE" "$said" "$said.lists" | head -n 1 | sed 's/^[EW]: //; s/^ *//' | cut -c 1-150
}

last_error() {
    sed -n 's/^E: //p' "$said" | head -n 1
}

# While we install, no package may start its services (policy-rc.d of invoke-rc.d(8)). A policy of
# the host's own is left alone. Ours is void as soon as we are gone, even if we were killed.
POLICY=/usr/sbin/policy-rc.d

forbid_starting() {
    if [ -e "$POLICY" ] && ! grep -qs "^# Made by mailha's fresh-machine.sh" "$POLICY"; then
        return
    fi
    {
        echo '#!/bin/sh'
        echo "# Made by mailha's fresh-machine.sh while it installs packages, and void after that."
        echo "[ -d /proc/$$ ] || exit 0"
        echo 'exit 101'
    } >"$POLICY.$$"
    chmod 755 "$POLICY.$$"
    mv "$POLICY.$$" "$POLICY"
    our_policy=yes
}

end_of_fetching() {
    rm -f "$said" "$said.lists" "$POLICY.$$"
    [ -z "${our_policy:-}" ] || rm -f "$POLICY"
    our_policy=
}
