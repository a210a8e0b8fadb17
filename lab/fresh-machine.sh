# SPDX-License-Identifier: GPL-2.0-or-later
# Shell functions that prepare a fresh Debian for lab/demo and tests/run, which source this file.
# They install missing packages, and report in one sentence why a command cannot run here.
#
#     program=lab/demo                  the prefix of all messages
#     become_root "$@"                  runs the program again with sudo, or exits with 4
#     must_be_debian                    on other systems, prints a container command and exits with 1
#     nodes_can_run                     fails if a lab cannot run here
#     fetch python3 iproute2 ...        installs missing packages, or exits with 1
#     nodes_need                        the packages that a lab needs on the host
#     avoid_root_owned_pyc DIRECTORY    stops python3 from writing into another user's checkout
#
# No service is started or enabled on this machine. Only its package manager makes lasting changes.

nodes_need='python3 iproute2 e2fsprogs openssh-client mmdebstrap debian-archive-keyring'

DEBIAN=/etc/debian_version

PATH=$PATH:/usr/sbin:/sbin      # su omits these directories, and dpkg needs them

LOCK_TIMEOUT=600        # seconds to wait for another package manager
RETRY_INTERVAL=3        # seconds
PROGRESS_INTERVAL=20    # seconds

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
    preserved=
    for name in $SETTINGS; do
        printenv "$name" >/dev/null && preserved=${preserved:+$preserved,}$name
    done
    exec sudo ${preserved:+--preserve-env="$preserved"} -- "$(readlink -f "$0")" "$@"
}

# The owner of the checkout could not remove root's __pycache__ directories.
avoid_root_owned_pyc() {
    [ "$(stat -c %u "$1")" -eq "$(id -u)" ] || export PYTHONDONTWRITEBYTECODE=1
}

# Prints the command that runs this program in a container. Run it in the checkout on the host.
container_command() {
    if command -v podman >/dev/null && ! command -v docker >/dev/null; then
        engine='sudo podman'
    fi
    echo "${engine:-docker} run --rm --privileged -v \"\$PWD:/mailha\" debian:12 /mailha/$program"
}

must_be_debian() {
    [ -e "$DEBIAN" ] || {
        say "this needs Debian or Ubuntu; on other systems, run: $(container_command)"
        exit 1
    }
}

# Needs the packages in $nodes_need. On failure, $why contains the reason.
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

# Installs the packages. Temporary files are removed in every case, also after a signal.
fetch_missing() {
    [ "$(id -u)" -eq 0 ] || {
        say "packages are missing; install them with: apt-get install --no-install-recommends $*"
        exit 1
    }
    apt_log=$(mktemp) || exit 1
    trap clean_up_after_fetch EXIT
    trap 'exit 129' HUP
    trap 'exit 130' INT
    trap 'exit 143' TERM
    forbid_starting
    show_progress &
    progress=$!
    say "fetching $*"
    # The package lists may be old or missing. In that case, update them and try once more.
    if ! apt_get install "$@"; then
        say "updating the package lists"
        # The update succeeds even if an archive is unreachable, so keep its output for later.
        apt_get update || fetching_failed
        cp "$apt_log" "$apt_log.lists"
        say "fetching $*"
        apt_get install "$@" || fetching_failed
    fi
    clean_up_after_fetch
    trap - EXIT HUP INT TERM
}

# Runs in the background until it is killed, or this program has ended.
show_progress() {
    while /bin/sleep "$PROGRESS_INTERVAL" >/dev/null 2>&1 && [ -d /proc/$$ ]; do
        say "apt-get is still working"
    done
}

# apt_get COMMAND...: runs apt-get with the host's configuration, as soon as the lock is free. The
# output goes to the file $apt_log. If needrestart is installed, it restarts no service.
apt_get() {
    waited=0
    while :; do
        if LC_ALL=C DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 \
                apt-get --quiet --yes --no-install-recommends \
                -o Dpkg::Options::=--force-confdef -o Dpkg::Options::=--force-confold \
                -o Dpkg::Use-Pty=0 "$@" </dev/null >"$apt_log" 2>&1; then
            return 0
        fi
        apt_is_locked || return 1
        [ "$waited" -lt "$LOCK_TIMEOUT" ] || return 1
        holder=$(sed -n 's/.*held by process \([0-9]* ([^)]*)\).*/ (process \1)/p' "$apt_log")
        [ $((waited % 15)) -ne 0 ] ||
            say "another package manager is running$(echo "$holder" | head -n 1); waiting for it" \
                "($waited s so far)"
        sleep "$RETRY_INTERVAL"
        waited=$((waited + RETRY_INTERVAL))
    done
}

apt_is_locked() {
    grep -q 'Could not get lock\|Unable to acquire the dpkg frontend lock' "$apt_log"
}

# A regular expression for apt's messages about an unreachable archive.
UNREACHABLE='Could not resolve|Temporary failure|Could not connect|Connection failed|timed out'
UNREACHABLE="$UNREACHABLE|Network is unreachable|Cannot initiate the connection"

# Explains the last error of apt in one sentence, and exits with 1.
fetching_failed() {
    touch "$apt_log.lists"
    if apt_is_locked; then
        say "another package manager is still running after $LOCK_TIMEOUT s: try again when it" \
            "has finished"
    elif grep -q 'dpkg was interrupted' "$apt_log"; then
        say "an earlier installation was interrupted: run dpkg --configure -a first"
    elif grep -q "don't have enough free space\|No space left" "$apt_log"; then
        say "the disk is too full to install packages: free some space on /var"
    elif grep -qE "$UNREACHABLE" "$apt_log" "$apt_log.lists"; then
        say "the package archive cannot be reached: connect this machine to its network, or correct" \
            "the sources and the proxy in /etc/apt ($(network_error))"
    elif grep -q 'Unable to locate package\|has no installation candidate' "$apt_log"; then
        say "apt cannot find a required package: use Debian 12 or later, with its main archive" \
            "in /etc/apt ($(last_error))"
    else
        say "packages could not be installed: $(last_error)"
    fi
    exit 1
}

network_error() {
    grep -hE "$UNREACHABLE" "$apt_log" "$apt_log.lists" | head -n 1 |
        sed 's/^[EW]: //; s/^ *//' | cut -c 1-150
}

last_error() {
    sed -n 's/^E: //p' "$apt_log" | head -n 1
}

# No package may start its services during the installation (policy-rc.d, see invoke-rc.d(8)). An
# existing policy of the host stays. Ours has no effect after this process ends, even by SIGKILL.
POLICY=/usr/sbin/policy-rc.d

forbid_starting() {
    if [ -e "$POLICY" ] && ! grep -qs "^# Made by mailha's fresh-machine.sh" "$POLICY"; then
        return
    fi
    {
        echo '#!/bin/sh'
        echo "# Made by mailha's fresh-machine.sh while it installs packages; no effect afterwards."
        echo "[ -d /proc/$$ ] || exit 0"
        echo 'exit 101'
    } >"$POLICY.$$"
    chmod 755 "$POLICY.$$"
    mv "$POLICY.$$" "$POLICY"
    our_policy=yes
}

clean_up_after_fetch() {
    # A subshell that has just started would lose a SIGTERM, for which it has inherited a trap.
    [ -z "${progress:-}" ] || kill -KILL "$progress" 2>/dev/null || :
    progress=
    rm -f "$apt_log" "$apt_log.lists" "$POLICY.$$"
    [ -z "${our_policy:-}" ] || rm -f "$POLICY"
    our_policy=
}
