# SPDX-License-Identifier: GPL-2.0-or-later
# shellcheck shell=sh
# Dump and load MariaDB or MySQL. __init__.py describes the actions and their variables.
set -eu

fail() {
    printf '%s\n' "$1" >&2
    exit 1
}

# Set $server, and divide its options into $defaults, which must come first, and $places.
find_server() {
    PATH=$PATH:/usr/libexec
    defaults='' places=''
    for option in ${options?}; do
        case $option in
            --defaults-*) defaults="$defaults $option" ;;
            *) places="$places $option" ;;
        esac
    done
    : "${defaults:=${instance:+--defaults-group-suffix=.$instance}}"
    server="$(command -v mariadbd || echo mysqld) $defaults"
}

# connect PROGRAM [OPTION]...: run a client of the running server.
connect() {
    program=$1
    shift
    "$program" ${instance:+"--defaults-group-suffix=.$instance"} --host=localhost \
        --protocol=socket --socket="${socket:?the server has no unix socket}" "$@"
}

dump() {
    : "${file?}"
    [ "${directory?}" ] || fail 'its service runs no server, or several'
    printf '%s\n' "$directory" >"${file%.*}.origin"
    connect "$(command -v mariadb-dump || echo mysqldump)" --all-databases --single-transaction \
        --routines --events --hex-blob --max-allowed-packet=1G >"$file"
}

query() {
    connect "$(command -v mariadb || echo mysql)" --skip-column-names
}

# path_setting PATTERN: print the last absolute path that $settings has for an option.
path_setting() {
    printf '%s\n' "$settings" | tr ' ' '\n' | sed -nE "s,^--$1=/,/,p" | tail -n 1
}

locate() {
    find_server
    settings="$($server --print-defaults) $places"
    path_setting datadir | grep . || printf '%s\n' "${default:?no file sets datadir}"
    path_setting innodb.log.group.home.dir
    path_setting innodb.data.home.dir
    path_setting innodb.undo.directory
}

# Create the directory $new for temporary files. An interrupted run may have left it.
make_scratch() {
    new=$PWD/.new
    rm -rf "$new"
    mkdir -m 700 "$new"
}

# serve [OPTION]...: run the SQL on stdin in a server that no client can reach.
serve() {
    # shellcheck disable=SC2086  # a list of options
    $server $places --datadir="$PWD" --skip-networking --socket="$new/socket" \
        --pid-file="$new/pid" --log-error="$new/log.err" --skip-log-bin --event-scheduler=OFF \
        --max-allowed-packet=1G --innodb-flush-log-at-trx-commit=0 --loose-mysqlx=OFF \
        --loose-skip-slave-start "$@" &
    trap 'kill $! 2>/dev/null; wait' EXIT
    client="$(command -v mariadb || echo mysql) --no-defaults --user=root --socket=.new/socket"
    until $client --execute='DO 1' </dev/null 2>/dev/null; do
        kill -0 $! 2>/dev/null || fail "$(grep -m 1 ERROR "$new/log.err")"
        sleep 0.2
    done
    $client --max-allowed-packet=1G --skip-column-names
    trap - EXIT
    kill $!
    wait $!
}

# empty DIRECTORY: delete the database, but keep the files of the administrator and of the package.
empty() {
    find "$1" -mindepth 1 -maxdepth 1 ! -name '.*' ! -name lost+found ! -name '*.pem' \
        ! -name '*.crt' ! -name '*.key' ! -name '*.conf' ! -name '*.flag' \
        ! -name '*_upgrade_info' -exec rm -r {} +
}

# shellcheck disable=SC2086  # lists of options
create_system_tables() {
    if $server --version | grep -q MariaDB; then
        "$(command -v mariadb-install-db || echo mysql_install_db)" $defaults $places \
            --datadir="$PWD" --skip-log-bin --skip-test-db --skip-name-resolve \
            --auth-root-authentication-method=normal
    else
        $server $places --initialize-insecure --datadir="$new" --skip-log-bin
        rm -f "$new"/*.pem
        mv "$new"/* .
    fi
}

# Print the databases in the working directory, without those that each server has.
site_databases() {
    for marker in */db.opt; do
        case ${marker%/*} in
            '*' | mysql | sys | performance_schema | test) ;;
            *) printf '%s\n' "${marker%/*}" ;;
        esac
    done
}

load() {
    if [ "${origin?}" ] && ! [ "$origin" -ef . ]; then
        fail "the dump is of the server in $origin, but the configuration names $PWD"
    fi
    find_server
    make_scratch
    saved=$(site_databases)
    for place; do
        empty "$place"
    done
    create_system_tables </dev/null
    # A server that does not ignore lost+found dumps it as an empty database, with an invalid name.
    # shellcheck disable=SC2016  # the backquotes are those of SQL
    sed -E '/^(CREATE DATABASE .*|USE )`#mysql50#lost\+found`/d' | serve
    rm -r "$new"
    if [ -z "$origin" ] && [ "$saved" ] && ! site_databases | grep -qxF -e "$saved"; then
        fail "the dump is of another server: it has none of the databases in $PWD"
    fi
}

change() {
    find_server
    make_scratch
    serve --skip-grant-tables
    rm -r "$new"
}

"$@"
