# SPDX-License-Identifier: GPL-2.0-or-later
"""The settings that individual programs need in a pair, one row for each program.

Most programs need no row: databases, directory servers, filters and web servers run unchanged from
the mail disk. The scripts are sh scripts, and are safe to run repeatedly. They get the floating
address in $address. The configure scripts also get the fixed addresses of both nodes in $nodes, and
change a file only with postconf or with `edit` (mailha.node.editor). The standby scripts also get
$origin, the domain that Postfix on the active node appends to "root".

A second table, DUMPS, lists the databases that a backup must dump, because their files cannot be
copied while they are running.
"""

from __future__ import annotations

import fnmatch
from typing import NamedTuple, Sequence

from mailha.services.contents import Contents


class Program(NamedTuple):
    """The table row for one program.

    units: patterns; the row applies if one of the site's units matches.
    agent: the name of a resource, such as "cyrus_imapd". The row also applies if that resource runs
        one of the site's units.
    configure: a script that runs on the active node before setup stops the site. It may print a
        warning.
    bind: a script that makes a running MTA send from $address and $address6, either of which may be
        empty. It runs before the mail server gets a new address of its own.
    files: patterns for the files that these scripts may change.
    standby: a script that prepares a node for the standby role. It runs on both nodes once the
        cluster is running the site.
    queues: patterns for the queue directories.
    note: a remark for the administrator.
    """

    units: Sequence[str] = ()
    agent: str = ""
    configure: str = ""
    bind: str = ""
    files: Sequence[str] = ()
    standby: str = ""
    queues: Sequence[str] = ()
    note: str = ""


POSTFIX_FILES = ("/etc/postfix/main.cf", "/etc/postfix/master.cf")

POSTFIX_NAME = Program(
    units=("postfix*.service",),
    files=("/etc/postfix*/main.cf",),
    configure="""\
# Without myhostname, Postfix takes its name and its local domains from the node.
for directory in $(postconf -h config_directory multi_instance_directories); do
    [ "$(postconf -c "$directory" -n myhostname)" ] ||
        postconf -c "$directory" -e "myhostname = $(postconf -c "$directory" -h myhostname)"
done
""",
    queues=[
        f"/var/spool/postfix*/{part}"
        for part in ("maildrop", "incoming", "active", "deferred", "hold")
    ],
)

STANDBY_POSTFIX, STANDBY_EXIM = "/etc/mailha/postfix", "/etc/mailha/exim.conf"
STANDBY_POSTFIX_FILE = f"{STANDBY_POSTFIX}/main.cf"
TRUSTED_TABLE = "/etc/postfix/mailha-nodes.cidr"

CONFIGURE_VARIABLES = "address=$1 nodes=$2\n"
BIND_VARIABLES = "address=$1 address6=$2 nodes=\n"
STANDBY_VARIABLES = "address=$1 origin=$2\n"
"""The first line of each kind of script, which names its arguments."""

SET_ORIGIN = f"""\
# The active node has no mailbox or alias for root@<name of this node>. Some programs, such as
# GNU mail, append the node name themselves.
own=$(printf 'root@%s=root\\n' $(uname -n) $(uname -n | cut -d . -f 1) $(hostname -f 2>/dev/null) |
    sort -u | xargs)
postconf -c {STANDBY_POSTFIX} -e "myorigin = $origin" "recipient_canonical_maps = inline:{{$own}}"
"""
"""A script that makes the standby use the same address for "root" as the active node."""

_POSTFIX_SOURCE = """\
sending_instances() {
    # A relay on this machine, such as a second instance, trusts only the loopback address.
    for directory in $(postconf -h config_directory multi_instance_directories); do
        case $(postconf -c "$directory" -xh relayhost | tr -d '[]') in
        127.*|localhost|localhost:*|::1*) ;;
        *) echo "$directory" ;;
        esac
    done
}
has_source() {    # TRANSPORT PARAMETER; sets $own
    own=$(postconf -c "$directory" -xPh "$1/unix/$2" 2>/dev/null)
    own=${own:-$(postconf -c "$directory" -xh "$2")}
    if [ -z "$own" ]; then
        # Postfix sends from inet_interfaces if that has only one address of the family.
        case $2 in *6) family=: ;; *) family='^[0-9.]*$' ;; esac
        own=$(postconf -c "$directory" -xh inet_interfaces | tr -s ', ' '\\n' | tr -d '[]' |
            grep -vxE 'all|loopback-only' | xargs -r getent ahosts | cut -d ' ' -f 1 |
            grep "$family" | sort -u | xargs)
        case $own in *' '*|127.*|::1) own= ;; esac
    fi
    # A node's fixed address would not follow the mail.
    case " 0.0.0.0 :: [::] $nodes " in *" ${own:-::} "*) return 1 ;; esac
}
set_source() {    # TRANSPORT PARAMETER ADDRESS
    has_source "$1" "$2" && [ "$own" != "$3" ] || postconf -c "$directory" -P "$1/unix/$2=$3"
}
"""
"""Shell functions that give a transport in $directory a source address, unless it has its own."""

POSTFIX = Program(
    agent="postfix",
    files=(*POSTFIX_FILES, "/etc/postfix-*/master.cf", TRUSTED_TABLE),
    bind=_POSTFIX_SOURCE
    + """\
leads_here() {    # TRANSPORT; a filter on this machine trusts only the loopback address
    postconf -c "$directory" -Ph "$1/unix/smtp_send_xforward_command" 2>/dev/null | grep -qi yes ||
        grep -rqIE "^[^#]*[[:space:]=]$1:\\[?(127\\.|localhost|::1)" "$directory"
}
for directory in $(sending_instances); do
    for name in $(postconf -c "$directory" -M | awk '$2 == "unix" && $8 == "smtp" {print $1}'); do
        if ! leads_here "$name"; then
            [ -z "$address" ] || set_source "$name" smtp_bind_address "$address"
            [ -z "$address6" ] || set_source "$name" smtp_bind_address6 "$address6"
        elif [ "$name" = smtp ] && ! has_source smtp smtp_bind_address; then
            echo "the transport 'smtp' in $directory also delivers to this machine, so it cannot" \\
                "get a source address; give that filter its own transport in master.cf" >&2
            exit 1
        fi
    done
    ! postfix -c "$directory" status 2>/dev/null || postfix -c "$directory" reload
done
""",
    configure=_POSTFIX_SOURCE
    + """\
# Other mail servers check the address from which mail comes.
for directory in $(sending_instances); do
    for name in smtp relay; do set_source $name smtp_bind_address "$address" || :; done
done
# The new settings are collected in "$@". After each change of main.cf, Postfix's programs wait
# about two seconds before they read it.
set --
# By default, one refused connection delays all mail for five minutes, and the 20 parallel sessions
# that follow crowd out others. Each LMTP transport has its own settings, named after it. They do
# not apply to mailbox_transport, which is called by the "local" transport and causes no such delay.
for setting in minimal_backoff_time=30s maximal_backoff_time=300s queue_run_delay=30s \\
        $(postconf -M | awk '$8 == "lmtp" {
            print $1 "_destination_concurrency_failed_cohort_limit=0"
            print $1 "_destination_concurrency_limit=8" }') \\
        $(postconf -h mailbox_transport mailbox_transport_maps | grep -q . &&
            echo local_destination_recipient_limit=2 local_destination_concurrency_limit=8); do
    # Keep the administrator's value.
    [ "$(postconf -n "${setting%%=*}")" ] || set -- "$@" "$setting"
done
# The standby relays the mail of its own programs through the floating address.
table=/etc/postfix/mailha-nodes.cidr
{ echo "# Made by 'mailha setup': machines that may send mail anywhere."
  printf '%s OK\\n' $address $nodes; } >$table
networks=$(postconf -h mynetworks)
if [ -z "$(postconf -n mynetworks)" ]; then
    # The default value contains the addresses of this node.
    networks="127.0.0.0/8 [::1]/128 $(echo "$networks" | tr ' ' '\\n' |
        grep -vE '^(127\\.|\\[::1\\]|\\[fe80)|/(32|128)$' | xargs)"
fi
case $networks in *$table*) ;; *) set -- "$@" "mynetworks = $networks cidr:$table" ;; esac
[ $# = 0 ] || postconf -e "$@"
""",
    standby=f"""\
mkdir -p {STANDBY_POSTFIX}; cd {STANDBY_POSTFIX}
cat >main.cf <<END
# Made by 'mailha setup': Postfix for the mail of this node's own programs while it is the standby.
# It accepts no mail from outside, and relays everything to the floating address.
compatibility_level = 2
inet_interfaces = loopback-only
mydestination =
local_transport = error:this node has no mailboxes
alias_maps =
relayhost = [$address]
END
cat >master.cf <<END
pickup   unix n - n 60    1 pickup
cleanup  unix n - n -     0 cleanup
qmgr     unix n - n 300   1 qmgr
rewrite  unix - - n -     - trivial-rewrite
tlsmgr   unix - - n 1000? 1 tlsmgr
bounce   unix - - n -     0 bounce
defer    unix - - n -     0 bounce
trace    unix - - n -     0 bounce
smtp     unix - - n -     - smtp
showq    unix n - n -     - showq
error    unix - - n -     - error
retry    unix - - n -     - error
END
{SET_ORIGIN}systemctl enable --quiet --now --no-block mailha-postfix.service
""",
)


def _defer_unknown_recipients(name: str, reply_code: str) -> str:
    """Return a script that makes Postfix defer a message if LMTP does not find its recipient."""
    return f"""\
# While its user database is down, the mail server rejects existing users, and Postfix would bounce
# their mail. If Postfix has its own list of users, it can treat that reply as temporary.
if [ "$(postconf -h virtual_mailbox_maps 2>/dev/null)" ] &&
        [ -z "$(postconf -n lmtp_reply_filter)" ]; then
    printf '%s\\n' '/^{reply_code} 5\\.1\\.1 (.*)/ 450 4.1.1 $1' >/etc/postfix/{name}-replies
    postconf -e 'lmtp_reply_filter = regexp:/etc/postfix/{name}-replies'
fi
"""


DOVECOT = Program(
    agent="dovecot_imapd",
    files=(*POSTFIX_FILES, "/etc/postfix/dovecot-replies"),
    configure=_defer_unknown_recipients("dovecot", "550")
    + """\
# If Postfix uses Dovecot for SASL, smtpd exits while Dovecot is down. By default Postfix then
# accepts no mail for a minute.
if [ "$(postconf -h smtpd_sasl_type 2>/dev/null)" = dovecot ] &&
        [ -z "$(postconf -n service_throttle_time)" ]; then
    postconf -e 'service_throttle_time = 5s'
fi
""",
)

KOPANO = Program(
    agent="kopano_services",
    files=(*POSTFIX_FILES, "/etc/postfix/kopano-replies"),
    configure=_defer_unknown_recipients("kopano", "503"),
)

CYRUS = Program(
    agent="cyrus_imapd",
    files=("/etc/imapd.conf",),
    configure="""\
# The passwords in sasldb2 are valid only for this name, which defaults to the node name.
grep -qi '^servername *:' /etc/imapd.conf ||
    edit /etc/imapd.conf append "servername: $(uname -n)"
""",
)

_EXIM = """\
exim=$(command -v exim4 || command -v exim)
value() { $exim -bP "$1" | sed 's/^[^=]*= *//'; }
spool=$(value spool_directory)
"""

_EXIM_SETTINGS = (
    _EXIM
    + """\
config=$($exim -bP config_file)
add() {
    # Exim refuses an option or macro that is set twice.
    if $exim -bP config | grep -qE "^ *$1 *=" || $exim -bP macros | grep -q "^$1="; then
        return
    elif [ "$config" = /var/lib/exim4/config.autogenerated ]; then
        edit /etc/exim4/exim4.conf.localmacros append "$1 = $2"
        edit /etc/exim4/conf.d/main/000_mailha append "$1 = $2"
        update-exim4.conf
    else
        edit "$config" prepend "$1 = $2"
    fi
}
"""
)

EXIM = Program(
    units=("exim4.service", "exim.service"),
    files=(
        "/etc/exim4/exim4.conf",
        "/etc/exim4/exim4.conf.localmacros",
        "/etc/exim4/conf.d/main/000_mailha",
        "/etc/exim/exim.conf",
    ),
    bind=_EXIM_SETTINGS
    + """\
sources=$address$address6
[ -z "$address6" ] || sources="<; ${address:+$address ; }$address6"
add REMOTE_SMTP_INTERFACE "$sources"
for unit in exim4 exim; do ! systemctl is-active --quiet $unit || systemctl reload $unit; done
$exim -bP transports | grep -q '^interface = .' ||
    echo "warning: add 'interface = REMOTE_SMTP_INTERFACE' to Exim's smtp transports now"
""",
    configure=_EXIM_SETTINGS
    + """\
# Without primary_hostname, Exim takes its name and its local domains from the node.
add primary_hostname "$(value primary_hostname)"
# This file exists only underneath the mount, so only the standby queues its local mail.
add queue_only_file "$spool/mailha-standby"
# Other mail servers check the address from which mail comes. Debian's transport has this macro.
add REMOTE_SMTP_INTERFACE "$address"
""",
    standby=_EXIM
    + """\
cat >/etc/mailha/exim.conf <<END
# Made by 'mailha setup': relays the mail of this node's own programs while it is the standby.
spool_directory = $spool
keep_environment =
begin routers
active_node:
  driver = manualroute
  route_list = * $address
  self = defer
  transport = relay
begin transports
relay:
  driver = smtp
  hosts_avoid_tls = *
begin retry
* * F,30d,1m
END
# A private mount namespace makes the local directories accessible even on the active node.
unshare --mount sh -ec '
    for directory in "$1" /var/lib/exim4; do umount "$directory" 2>/dev/null || :; done
    touch "$1/mailha-standby"
    ! command -v update-exim4.conf >/dev/null || update-exim4.conf' - "$spool"
systemctl enable --quiet --now --no-block mailha-exim.service
""",
    queues=("/var/spool/exim4/input", "/var/spool/exim/input"),
)

_REDIS = """\
config=$(ls -U ${instance:+/etc/redis/redis-$instance.conf /etc/valkey/valkey-$instance.conf} \\
    /etc/redis/redis.conf /etc/redis.conf /etc/valkey/valkey.conf 2>/dev/null | head -n 1)
setting() { sed -n "s/^$1  *//p" "${config:-/dev/null}" | tail -n 1 | tr -d '"\\r'; }
password=$(setting requirepass); socket=$(setting unixsocket); port=$(setting port)
[ -z "$password" ] || export REDISCLI_AUTH="$password"
client="$(command -v redis-cli || command -v valkey-cli || echo false) -p ${port:-6379}"
[ -z "$socket" ] || client="$client -s $socket"
"""
"""The first lines of a Redis script. They set $config to the configuration file, and $client to the
command that talks to the server.
"""

REDIS = Program(
    units=("redis*.service", "valkey*.service"),
    files=("/etc/redis/redis.conf", "/etc/redis.conf", "/etc/valkey/valkey.conf"),
    configure=_REDIS
    + """\
# By default Redis saves changes up to an hour late. The running server must write the first
# append-only file: if Redis were simply restarted with the new setting, it would come up empty.
if [ "$(setting appendonly)" = yes ]; then
    :
elif [ "$config" ] && [ "$($client config set appendonly yes 2>&1)" = OK ]; then
    while $client info persistence | grep -qE '^aof_rewrite_(in_progress|scheduled):1'; do
        sleep 0.2
    done
    edit "$config" replace '(?i)\\s*appendonly\\s.*' 'appendonly yes'
else
    echo "Redis would lose its latest changes in a power cut; run 'CONFIG SET appendonly yes'," \\
        "then 'CONFIG REWRITE'"
fi
""",
)

POSTGRESQL = Program(
    units=("postgresql*.service",),
    configure="""\
[ "$(runuser -u postgres -- psql -Atc 'show fsync' 2>/dev/null)" != off ] ||
    echo "PostgreSQL has fsync = off, so a power cut can destroy its data"
""",
)

FAIL2BAN = Program(
    units=("fail2ban.service",),
    files=("/etc/logrotate.d/fail2ban",),
    configure="""\
# Otherwise logrotate fails every night on the standby.
edit /etc/logrotate.d/fail2ban change '(?!.*[|][|]).*fail2ban-client flushlogs.*' '\\g<0> || true'
""",
    note="fail2ban runs on the active node only, and does not protect SSH on the standby.",
)

OTHER_MTAS = Program(
    units=("courier-mta.service", "sendmail.service", "opensmtpd.service"),
    queues=(
        "/var/lib/courier/msgs",
        "/var/lib/courier/msgq",
        "/var/spool/mqueue*",
        "/var/spool/smtpd/queue",
    ),
    note="Mail from the standby's local programs, such as smartd, stays in the standby's queue: "
    "mailha can relay it only with Postfix or Exim.",
)

TABLE = (
    POSTFIX_NAME,
    POSTFIX,
    DOVECOT,
    KOPANO,
    CYRUS,
    EXIM,
    REDIS,
    POSTGRESQL,
    FAIL2BAN,
    OTHER_MTAS,
)

RELAY_UNITS = ("mailha-postfix", "mailha-exim")
"""The units that the standby scripts enable."""

CHANGE_RELAY_ORIGIN = f"origin=$1\n{SET_ORIGIN}systemctl try-restart mailha-postfix"


class Dump(NamedTuple):
    """How `mailha backup` dumps one kind of database.

    name: the kind of database.
    units: patterns for its services; each service gets its own dump.
    agents: the resource types that run it without a unit.
    suffix: the suffix of the dump file.
    script: writes the dump to $file. $instance is the part of the unit's name after the "@".
    """

    name: str
    units: Sequence[str]
    agents: Sequence[str]
    suffix: str
    script: str


DUMPS = (
    Dump(
        "mariadb",
        ("mariadb.service", "mariadb@*.service", "mysql.service", "mysqld.service"),
        ("mysql", "mariadb"),
        "sql",
        """\
"$(command -v mariadb-dump || echo mysqldump)" ${instance:+--defaults-group-suffix=.$instance} \\
    --all-databases --single-transaction --routines --events --hex-blob --max-allowed-packet=1G \\
    >"$file"
""",
    ),
    Dump(
        "postgresql",
        ("postgresql.service", "postgresql[@-]*.service"),
        ("pgsql",),
        "sql",
        """\
# Debian's instance 15-main is the cluster 15/main.
[ -z "$instance" ] || export PGCLUSTER="${instance%%-*}/${instance#*-}"
runuser -u postgres -- pg_dumpall --no-password --clean --if-exists >"$file"
""",
    ),
    Dump(
        "slapd",
        ("slapd.service",),
        ("slapd",),
        "ldif",
        """\
settings=$(slapcat -n 0)
printf '%s\\n' "$settings" | sed -n 's/^olcSuffix: //p' | while read -r suffix; do
    slapcat -b "$suffix"
done >"$file"
""",
    ),
    Dump(
        "redis",
        ("redis.service", "valkey.service", "redis-server*.service", "valkey-server*.service"),
        ("redis",),
        "rdb",
        _REDIS
        + """\
$client --rdb "$file"
""",
    ),
)


def rows_for_site(site: Contents) -> list[Program]:
    """Return the rows that apply to a site."""
    return [row for row in TABLE if _applies(row, site)]


def _applies(row: Program, site: Contents) -> bool:
    if row.agent in site.guarded.values():
        return True
    names = [unit.name for unit in site.units]
    return any(fnmatch.filter(names, pattern) for pattern in row.units)
