# SPDX-License-Identifier: GPL-2.0-or-later
# shellcheck shell=sh
# Dump and load Redis or Valkey. __init__.py describes the actions and their variables.
set -eu

fail() {
    printf '%s\n' "$1" >&2
    exit 1
}

# find_config [FILE]...: print the first of these or of the usual configuration files that exists.
find_config() {
    if [ "${instance?}" ]; then
        set -- "$@" "/etc/redis/redis-$instance.conf" "/etc/valkey/valkey-$instance.conf"
    fi
    for path in "$@" /etc/redis/redis.conf /etc/redis.conf /etc/valkey/valkey.conf; do
        if [ -e "$path" ]; then
            printf '%s\n' "$path"
            return
        fi
    done
}

# shellcheck disable=SC2086  # a list of files
config=$(find_config ${options?})

# directives FILE: print its settings, with those of the included files in their place.
directives() {
    grep -v '^#' "$1" | tr -d '"\r' | while read -r key value; do
        printf '%s %s\n' "$key" "$value"
        [ "$key" != include ] || for part in $value; do
            [ ! -f "$part" ] || [ "$part" -ef "$1" ] || directives "$part"
        done
    done
}

# setting NAME: print a value of the server's configuration.
setting() {
    directives "${config:-/dev/null}" | sed -n "s/^$1 //Ip" | tail -n 1
}

dump() {
    : "${file?}"
    [ "${directory?}" ] || fail 'its service runs no server, or several'
    printf '%s\n' "$directory" >"${file%.*}.origin"
    password=$(setting requirepass) port=$(setting port)
    [ -z "$password" ] || export REDISCLI_AUTH="$password"
    case " ${ports?} " in
        *" ${port:=6379} "*) ;;
        *) port=${ports%% *} ;;
    esac
    client=$(command -v redis-cli || command -v valkey-cli || echo redis-cli)
    if [ "${socket?}" ]; then
        "$client" -s "$socket" --rdb "$file"
    else
        "$client" -h "${host?}" -p "$port" --rdb "$file"
    fi
}

locate() {
    setting dir
}

load() {
    if [ "${origin?}" ] && ! [ "$origin" -ef . ]; then
        fail "the dump is of the server in $origin, but the configuration names $PWD"
    fi
    # A dump without an origin is of the server with the usual configuration.
    if [ -z "$origin" ] && ! [ "$config" -ef "$(find_config)" ]; then
        echo "warning: the dump of ${name?} may be of another server, so its files are used"
        return
    fi
    dump=$(setting dbfilename) journal=$(setting appendfilename) parts=$(setting appenddirname)
    : "${dump:=dump.rdb}" "${journal:=appendonly.aof}" "${parts:=appendonlydir}"
    rm -f "$journal" "$parts/$journal" "$parts/$journal".*
    cat >"$dump"
    # With this setting Redis ignores the dump. But a dump is also a valid start of the journal.
    [ "$(setting appendonly)" != yes ] || cp "$dump" "$journal"
}

"$@"
