# SPDX-License-Identifier: GPL-2.0-or-later
# shellcheck shell=sh
# Dump and load PostgreSQL. __init__.py describes the actions and their variables.
set -eu

fail() {
    printf '%s\n' "$1" >&2
    exit 1
}

# connect PROGRAM [OPTION]...: run a client of the running server.
connect() {
    # Debian's instance 15-main is the cluster 15/main, and needs the programs of that release.
    [ -z "${instance?}" ] || export PGCLUSTER="${instance%%-*}/${instance#*-}"
    if [ "${socket?}" ]; then
        export PGHOST="${socket%/*}" PGPORT="${socket##*.}"
    else
        : "${ports?}"
        export PGHOST="${host?}" PGPORT="${ports%% *}"
    fi
    runuser -u postgres -- "$@" --no-password
}

dump() {
    : "${file?}"
    [ "${directory?}" ] || fail 'its service runs no server, or several'
    printf '%s\n' "$directory" >"${file%.*}.origin"
    connect pg_dumpall --clean --if-exists >"$file"
}

query() {
    connect psql -XAt -F "$(printf '\t')" -d "${database?}"
}

locate() {
    if [ "${origin?}" ] && [ -f "$origin/PG_VERSION" ]; then
        printf '%s\n' "$origin"
    elif command -v pg_lsclusters >/dev/null; then
        pg_lsclusters -h |
            awk -v name="$instance" 'name ? $1 "-" $2 == name : $3 == 5432 {print $6}'
    else
        # shellcheck disable=SC2012  # the names are version numbers
        systemctl show --value -p Environment "${name?}" | tr ' ' '\n' | sed -n 's/^PGDATA=//p' |
            grep . || ls -d /var/lib/pgsql/data /var/lib/pgsql/*/data 2>/dev/null | head -n 1
    fi
}

# Use the programs of the release that has made the working directory.
find_programs() {
    version=$(cat PG_VERSION)
    PATH=/usr/lib/postgresql/$version/bin:/usr/pgsql-$version/bin:$PATH
}

# Delete the database, but keep the administrator's files. A second run needs PG_VERSION.
empty() {
    find . -mindepth 1 -maxdepth 1 ! -name '.*' ! -name lost+found ! -name '*.pem' \
        ! -name '*.crt' ! -name '*.key' ! -name '*.conf' ! -name PG_VERSION -exec rm -r {} +
}

load() {
    if [ "${origin?}" ] && ! [ "$origin" -ef . ]; then
        fail "the dump is of the server in $origin, but the configuration names $PWD"
    fi
    find_programs
    # initdb needs an empty directory. An interrupted run may have left this one.
    new=$PWD/.new
    rm -rf "$new"
    mkdir -m 700 "$new"
    empty
    export PGDATA="$new" PGHOST="$new"
    initdb --no-sync --auth=trust --encoding=UTF8 --locale=C.UTF-8 </dev/null
    pg_ctl start --log="$new/log.txt" -o "-c listen_addresses= -c fsync=off -k '$new'" </dev/null
    trap 'pg_ctl stop --timeout=3600' EXIT
    # The role that loads the dump can be neither dropped nor created.
    sed -E '1,/^CREATE ROLE postgres;$/{/^(DROP ROLE IF EXISTS|CREATE ROLE) postgres;$/d}' |
        psql -qX -v ON_ERROR_STOP=1 -v VERBOSITY=terse postgres >/dev/null
    trap - EXIT
    pg_ctl stop --timeout=3600
    rm "$new"/*.conf "$new/log.txt"
    mv "$new"/* .
    rmdir "$new"
}

change() {
    find_programs
    postgres --single -j -D "$PWD" -c config_file=/dev/null -c exit_on_error=on \
        -c log_checkpoints=off -c log_min_error_statement=panic -c log_error_verbosity=terse \
        -c log_line_prefix= -c lc_messages=C "${database?}"
}

"$@"
