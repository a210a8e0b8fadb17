# SPDX-License-Identifier: GPL-2.0-or-later
# shellcheck shell=sh
# Dump and load OpenLDAP. __init__.py describes the actions and their variables.
set -eu

fail() {
    printf '%s\n' "$1" >&2
    exit 1
}

tab=$(printf '\t')

# configured PROGRAM [OPTION]...: run one of slapd's tools with the server's configuration.
configured() {
    program=$1
    shift
    # shellcheck disable=SC2086  # an option and its value
    "$program" $configuration "$@"
}

# Set $configuration to the server's option -f or -F, and $settings to what that contains.
read_configuration() {
    # slapd prefers -f to -F. Given both, its tools would write to that directory.
    configuration=$(printf '%s\n' "${options?}" | sed -nE 's/.*(-f [^ ]+).*/\1/p;t;s/.*(-F )/\1/p')
    for top in /etc/ldap /etc/openldap; do  # the default of slapd itself
        if [ -e $top/slapd.conf ] && ! [ -e "$top/slapd.d/cn=config.ldif" ]; then
            : "${configuration:=-f $top/slapd.conf}"
        fi
    done
    settings=$(
        # slapcat shows a slapd.conf only after a conversion, which needs an empty directory.
        scratch=$(mktemp -d /var/tmp/mailha.XXXXXX)
        trap 'rm -r "$scratch"' EXIT
        case $configuration in
            -f*) configured slapcat -F "$scratch" -n 0 -o ldif-wrap=no ;;
            *) configured slapcat -n 0 -o ldif-wrap=no ;;
        esac
    )
}

# Print the directory and the suffix of each local database.
databases() {
    printf '%s\n\n' "$settings" | awk '
        sub(/^olcSuffix: /, "") && suffix == "" { suffix = $0; next }
        sub(/^olcDbDirectory: /, "") { directory = $0; next }
        $0 == "" { if (directory != "") print directory "\t" suffix; directory = suffix = "" }'
}

dump() {
    read_configuration
    databases | while IFS=$tab read -r _ suffix; do
        configured slapcat -b "$suffix"
    done >"${file?}"
}

locate() {
    read_configuration
    databases | cut -f 1
}

# Divide stdin into .new/1, .new/2 and so on. A database begins with the entry of its suffix.
split_dump() {
    databases | cut -f 2 >.new/suffixes
    awk 'FILENAME != "-" { parts["dn: " tolower($0)] = FNR; next }
        tolower($0) in parts { part = parts[tolower($0)] }
        { print >(".new/" (part ? part : 1)) }' .new/suffixes -
}

# has_most_entries PART LDIF: succeed if PART has more than half of the entries in LDIF, if any.
has_most_entries() {
    awk '/^dn:/ { dn = $0 }
        /^entryUUID:/ { uuid = $0 }
        $0 != "" || dn == "" { next }
        FILENAME == ARGV[1] { dumped[dn, uuid] }
        FILENAME == ARGV[2] { all++; found += (dn, uuid) in dumped }
        { dn = uuid = "" }
        END { exit all && found * 2 <= all }' "$1" "$2"
}

# empty DIRECTORY: delete one database, but keep the administrator's files and other databases.
empty() {
    find "$1" -mindepth 1 -maxdepth 1 -type f ! -name '.*' ! -name '*.pem' ! -name '*.crt' \
        ! -name '*.key' ! -name '*.conf' ! -name DB_CONFIG -delete
}

# load_part PART DIRECTORY SUFFIX: replace one database with its part of the dump.
load_part() {
    part=$1 place=$2 suffix=$3 is_readable=yes
    touch "$part"
    configured slapcat -b "$suffix" >.new/files 2>/dev/null || is_readable=''
    # The dump may be of an unused directory, even one with the same suffix.
    if ! has_most_entries "$part" .new/files; then
        [ "$is_readable" ] || fail "$suffix has no dump, and damaged files"
        echo "warning: the dump lacks the entries of $suffix, so its files are used." \
            "They were copied while slapd was running: check the users"
        return
    fi
    [ "$is_readable" ] || echo "warning: the files of $suffix are damaged, so the dump cannot be" \
        "compared with them. Entries in the dump: $(grep -c ^dn: "$part")"
    empty "$place"
    configured slapadd -q -b "$suffix" -l "$part"
}

load() {
    read_configuration
    rm -rf .new  # an interrupted run may have left it
    mkdir -m 700 .new
    split_dump
    databases | cat -n | while IFS=$tab read -r number place suffix; do
        load_part ".new/$((number))" "$place" "$suffix"
    done
    rm -r .new
}

"$@"
