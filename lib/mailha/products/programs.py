# SPDX-License-Identifier: GPL-2.0-or-later
"""The settings that individual programs need in a pair, one row for each program.

Most programs need no row: databases, directory servers, filters and web servers run unchanged from
the mail disk. The scripts are sh scripts, and are safe to run repeatedly. They get the floating
address in $address. The standby scripts also get $origin, the domain that Postfix on the active
node appends to "root".

Each Setting is stated once: setup applies what its `find` script reports, and `mailha check` runs
only that script.
"""

from __future__ import annotations

import enum
import fnmatch
from typing import NamedTuple, Sequence

from mailha.services.contents import Contents


class Loss(enum.Enum):
    """What it means if a running pair has lost a setting."""

    MINOR = "a note"
    HARMFUL = "a warning"
    TIES_TO_NODE = "a warning, and a takeover is in doubt"


class Setting(NamedTuple):
    """A setting that a pair needs. Its scripts get CONFIGURE_VARIABLES.

    key: its name in the facts that the nodes exchange.
    why: the harm if it is missing.
    find: a script that calls `lacks FILE NAME` for each missing value; NAME has no spaces. It
        accepts the administrator's own value. The timer runs it, so it must change nothing.
    apply: a script that runs for each of those calls, with $file and $name. It changes a file only
        with postconf or with `edit` (mailha.node.editor), and may print a warning.
    """

    key: str
    loss: Loss
    why: str
    find: str
    apply: str


class Program(NamedTuple):
    """The table row for one program.

    units: patterns; the row applies if one of the site's units matches.
    agent: the name of a resource, such as "cyrus_imapd". The row also applies if that resource runs
        one of the site's units.
    begin: the first lines of the settings' scripts. They change nothing.
    end: a script that runs after the settings are applied. It may print a warning.
    reload: a script that makes the running program use a restored setting.
    bind: a script that makes a running MTA send from $address and $address6, either of which may be
        empty. It runs before the mail server gets a new address of its own.
    files: patterns for the files that these scripts may change.
    standby: a script that prepares a node for the standby role. It runs on both nodes once the
        cluster is running the site.
    relay: the unit that the standby script enables, and the file that it writes.
    queues: patterns for the queue directories.
    note: a remark for the administrator.
    """

    units: Sequence[str] = ()
    agent: str = ""
    begin: str = ""
    settings: Sequence[Setting] = ()
    end: str = ""
    reload: str = ""
    bind: str = ""
    files: Sequence[str] = ()
    standby: str = ""
    relay: Sequence[str] = ()
    queues: Sequence[str] = ()
    note: str = ""

    @property
    def inspect(self) -> str:
        """A script that prints "KEY FILE:NAME" for each missing value, and changes nothing."""
        finds = [f"key={setting.key}\n{setting.find}\n" for setting in self.settings]
        return 'lacks() { echo "$key $1:$2"; }\n' + self.begin + "".join(finds)

    @property
    def configure(self) -> str:
        """A script that applies each missing value on the active node."""
        script = 'lacks() { missing="$missing $1:$2"; }\n' + self.begin
        for setting in self.settings:
            script += f"missing=\n{setting.find}\nfor item in $missing; do\n"
            script += f"file=${{item%%:*}} name=${{item#*:}}\n{setting.apply}\ndone\n"
        return script + self.end


POSTFIX_FILES = ("/etc/postfix/main.cf", "/etc/postfix/master.cf")

_RELOAD_POSTFIX = "! postfix status 2>/dev/null || postfix reload"

_FIRST_NAME = """\
first_name() { sed "s/^[^.]*/${first:-&}/"; }
"""
"""A filter that turns this node's host name into that of the node on which the site began."""

POSTFIX_NAME = Program(
    units=("postfix*.service",),
    files=("/etc/postfix*/main.cf",),
    begin=_FIRST_NAME,
    settings=[
        Setting(
            "postfix-name",
            Loss.TIES_TO_NODE,
            "Postfix takes its name and its local domains from the node that runs it.",
            find="""\
for directory in $(postconf -h config_directory multi_instance_directories | tr , ' '); do
    value=$(postconf -c "$directory" -n myhostname)
    [ "$value" ] || lacks "$directory/main.cf" myhostname
done""",
            apply="""\
postconf -c "${file%/*}" -e "$name = $(postconf -c "${file%/*}" -h $name | first_name)"
""",
        )
    ],
    reload=_RELOAD_POSTFIX,
    queues=[
        f"/var/spool/postfix*/{part}"
        for part in ("maildrop", "incoming", "active", "deferred", "hold")
    ],
)

STANDBY_POSTFIX, STANDBY_EXIM = "/etc/mailha/postfix", "/etc/mailha/exim.conf"
STANDBY_POSTFIX_FILE = f"{STANDBY_POSTFIX}/main.cf"
TRUSTED_TABLE = "/etc/postfix/mailha-nodes.cidr"

CONFIGURE_VARIABLES = "address=$1 nodes=$2 address6=${3:-} first=${4:-}\n"
BIND_VARIABLES = "address=$1 address6=$2 nodes=\n"
STANDBY_VARIABLES = "address=$1 origin=$2\n"
"""The first line of each kind of script, which names its arguments.

nodes: the fixed IPv4 addresses of both nodes.
first: when a setting is restored, the short name of the node on which the site began.
"""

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
    for directory in $(postconf -h config_directory multi_instance_directories | tr , ' '); do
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

_WRONG_SOURCE = "Mail leaves from the node's own address, which relays and SPF records may reject."

_POSTFIX_SETTINGS = [
    Setting(
        "postfix-source",
        Loss.HARMFUL,
        _WRONG_SOURCE,
        find="""\
for directory in $(sending_instances); do
    for name in $(postconf -c "$directory" -M smtp/unix relay/unix 2>/dev/null | cut -d ' ' -f 1)
    do
        if ! has_source $name smtp_bind_address; then
            lacks "$directory/master.cf" "$name/unix/smtp_bind_address=$address"
            own=$address
        fi
        [ -z "${address6:-}" ] || [ "$own" != "$address" ] || has_source $name smtp_bind_address6 ||
            lacks "$directory/master.cf" "$name/unix/smtp_bind_address6=$address6"
    done
done""",
        apply='postconf -c "${file%/*}" -P "$name"',
    ),
    Setting(
        "postfix-retries",
        Loss.MINOR,
        "One refused connection delays all mail for five minutes.",
        find="""\
# The 20 parallel sessions after such a delay also crowd out others. Each LMTP transport has its own
# settings, named after it. They do not apply to mailbox_transport, which is called by the "local"
# transport and causes no such delay.
for setting in minimal_backoff_time=30s maximal_backoff_time=300s queue_run_delay=30s \\
        $(postconf -M | awk '$8 == "lmtp" {
            print $1 "_destination_concurrency_failed_cohort_limit=0"
            print $1 "_destination_concurrency_limit=8" }') \\
        $(postconf -h mailbox_transport mailbox_transport_maps | grep -q . &&
            echo local_destination_recipient_limit=2 local_destination_concurrency_limit=8); do
    is_set "${setting%%=*}" || lacks /etc/postfix/main.cf "$setting"
done""",
        apply='set -- "$@" "$name"',
    ),
    Setting(
        "postfix-nodes",
        Loss.HARMFUL,
        "Postfix refuses to relay the standby's mail. Without this file, it defers all mail.",
        find="""\
! uses_table || for ip in $address $nodes; do grep -qs "^$ip\\b" $table || lacks $table $ip; done
""",
        apply="write_table",
    ),
    Setting(
        "postfix-networks",
        Loss.MINOR,
        "Postfix may refuse to relay the mail of the standby's own programs.",
        find="uses_table || lacks /etc/postfix/main.cf mynetworks=...,cidr:$table",
        apply="""\
write_table
networks=$(postconf -h mynetworks)
if ! is_set mynetworks; then
    # The default value contains the addresses of this node.
    networks="127.0.0.0/8 [::1]/128 $(echo "$networks" | tr ' ' '\\n' |
        grep -vE '^(127\\.|\\[::1\\]|\\[fe80)|/(32|128)$' | xargs)"
fi
set -- "$@" "mynetworks = $networks cidr:$table"
""",
    ),
]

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
    begin=_POSTFIX_SOURCE
    + f"table={TRUSTED_TABLE}\n"
    + """\
present=$(postconf -nH)
is_set() { echo "$present" | grep -qxF "$1"; }
uses_table() { postconf -xh mynetworks | grep -qF $table; }
write_table() {
    { echo "# Made by 'mailha setup': machines that may send mail anywhere."
      printf '%s OK\\n' $address $nodes; } >$table
}
# The new settings are collected in "$@". After each change of main.cf, Postfix's programs wait
# about two seconds before they read it.
set --
""",
    settings=_POSTFIX_SETTINGS,
    end='[ $# = 0 ] || postconf -e "$@"\n',
    reload=_RELOAD_POSTFIX,
    relay=("mailha-postfix.service", STANDBY_POSTFIX_FILE),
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


def _defer_unknown_recipients(server: str, reply_code: str) -> Setting:
    """Return the setting that makes Postfix defer a message if LMTP does not find its recipient."""
    table = f"/etc/postfix/{server}-replies"
    return Setting(
        f"{server}-replies",
        Loss.HARMFUL,
        "While the user database is down, mail for existing users bounces.",
        find=f"""\
# Postfix can treat the reply as temporary only if it has its own list of users.
if [ "$(postconf -h virtual_mailbox_maps 2>/dev/null)" ]; then
    case $(postconf -n lmtp_reply_filter) in
    '') lacks /etc/postfix/main.cf lmtp_reply_filter=regexp:{table} ;;
    *regexp:{table}) [ -e {table} ] || lacks /etc/postfix {server}-replies ;;
    esac
fi""",
        apply=f"""\
[ -s {table} ] || printf '%s\\n' '/^{reply_code} 5\\.1\\.1 (.*)/ 450 4.1.1 $1' >{table}
[ -d $file ] || postconf -e $name""",
    )


DOVECOT = Program(
    agent="dovecot_imapd",
    files=(*POSTFIX_FILES, "/etc/postfix/dovecot-replies"),
    settings=[
        _defer_unknown_recipients("dovecot", "550"),
        Setting(
            "dovecot-sasl",
            Loss.MINOR,
            "smtpd exits while Dovecot is down, and Postfix then accepts no mail for a minute.",
            find="""\
[ "$(postconf -h smtpd_sasl_type 2>/dev/null)" != dovecot ] ||
    [ "$(postconf -n service_throttle_time)" ] ||
    lacks /etc/postfix/main.cf service_throttle_time=5s""",
            apply="postconf -e $name",
        ),
    ],
    reload=_RELOAD_POSTFIX,
)

KOPANO = Program(
    agent="kopano_services",
    files=(*POSTFIX_FILES, "/etc/postfix/kopano-replies"),
    settings=[_defer_unknown_recipients("kopano", "503")],
    reload=_RELOAD_POSTFIX,
)

CYRUS = Program(
    agent="cyrus_imapd",
    files=("/etc/imapd.conf",),
    begin=_FIRST_NAME,
    settings=[
        Setting(
            "cyrus-name",
            Loss.TIES_TO_NODE,
            "The passwords in sasldb2 are valid only for one name, which is now that of the node.",
            find="grep -qi '^servername *:' /etc/imapd.conf || lacks /etc/imapd.conf servername",
            apply='edit $file append "$name: $(uname -n | first_name)"',
        )
    ],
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
is_set() { $exim -bP config | grep -qE "^ *$1 *=" || $exim -bP macros | grep -q "^$1="; }
add() {
    # Exim refuses an option or macro that is set twice.
    if is_set "$1"; then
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

_RELOAD_EXIM = """\
for unit in exim4 exim; do ! systemctl is-active --quiet $unit || systemctl reload $unit; done
"""


def _exim_option(name: str, value: str, loss: Loss, why: str) -> Setting:
    find = f'is_set {name} || lacks "$config" {name}'
    return Setting(f"exim-{name}", loss, why, find, apply=f'add {name} "{value}"')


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
"""
    + _RELOAD_EXIM
    + """\
$exim -bP transports | grep -q '^interface = .' ||
    echo "warning: add 'interface = REMOTE_SMTP_INTERFACE' to Exim's smtp transports now"
""",
    begin=_EXIM_SETTINGS + _FIRST_NAME,
    settings=[
        _exim_option(
            "primary_hostname",
            "$(value primary_hostname | first_name)",
            Loss.TIES_TO_NODE,
            "Exim takes its name and its local domains from the node that runs it.",
        ),
        # This file exists only underneath the mount, so only the standby queues its local mail.
        _exim_option(
            "queue_only_file",
            "$spool/mailha-standby",
            Loss.HARMFUL,
            "The standby delivers the mail of its own programs to its local disk.",
        ),
        # Debian's transport has this macro.
        _exim_option(
            "REMOTE_SMTP_INTERFACE",
            "${address6:+<; }$address${address6:+ ; $address6}",
            Loss.HARMFUL,
            _WRONG_SOURCE,
        ),
    ],
    reload=_RELOAD_EXIM,
    relay=("mailha-exim.service", STANDBY_EXIM),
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

REDIS_CLIENT = """\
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
    begin=REDIS_CLIENT,
    settings=[
        Setting(
            "redis-journal",
            Loss.HARMFUL,
            "Redis saves changes up to an hour late, so a power cut loses them.",
            find="""\
[ -z "$config" ] || [ "$(setting appendonly)" = yes ] || lacks "$config" appendonly=yes""",
            apply="""\
# The running server must write the first append-only file: if Redis were simply restarted with the
# new setting, it would come up empty.
if [ "$($client config set appendonly yes 2>&1)" = OK ]; then
    while $client info persistence | grep -qE '^aof_rewrite_(in_progress|scheduled):1'; do
        sleep 0.2
    done
    edit "$config" replace '(?i)\\s*appendonly\\s.*' 'appendonly yes'
fi""",
        )
    ],
    end="""\
if [ "$(setting appendonly)" != yes ]; then
    echo "Redis would lose its latest changes in a power cut; run 'CONFIG SET appendonly yes'," \\
        "then 'CONFIG REWRITE'"
fi
""",
)

POSTGRESQL = Program(
    units=("postgresql*.service",),
    end="""\
[ "$(runuser -u postgres -- psql -Atc 'show fsync' 2>/dev/null)" != off ] ||
    echo "PostgreSQL has fsync = off, so a power cut can destroy its data"
""",
)

_JAIL_DEFAULTS = "/etc/fail2ban/paths-overrides.local"
"""fail2ban reads this file before jail.conf, so its value never hides the administrator's."""
_JAILS = [f"/etc/fail2ban/jail.{name}" for name in ("conf", "local", "d/*.conf", "d/*.local")]

_IGNORE_NODES = Setting(
    "fail2ban-ignoreip",
    Loss.MINOR,
    "fail2ban can ban the standby for its local mail.",
    find=f"""\
# Print the nodes that one of the enabled jails does not ignore.
for node in $(fail2ban-client -d 2>/dev/null | python3 -Ic 'import ipaddress as ip, re, sys
for jail in re.split(r"(?m)^..add., ", sys.stdin.read())[1:]:
    words = re.findall(r"\\b(?:\\d+\\.){{3}}[\\d./]+", " ".join(re.findall("addignoreip.*", jail)))
    for node in sys.argv[1:]:
        if not any(ip.ip_address(node) in ip.ip_network(word, False) for word in words):
            print(node)' $nodes | sort -u); do
    for file in {_JAIL_DEFAULTS} $(grep -ls '^ignoreip' {" ".join(_JAILS)}); do
        ! {{ grep -s '^ignoreip' "$file" || echo; }} | grep -qvwF $node ||
            lacks "$file" ignoreip=$node
    done
done""",
    apply="""\
grep -qs '^ignoreip' "$file" || edit "$file" append '[DEFAULT]' 'ignoreip ='
edit "$file" change "(ignoreip\\s*[=:])(?!.*\\\\b${name#*=}\\\\b) *(.*)" "\\\\1 ${name#*=} \\\\2"
""",
)

FAIL2BAN = Program(
    units=("fail2ban.service",),
    files=("/etc/logrotate.d/fail2ban", _JAIL_DEFAULTS, *_JAILS),
    settings=[
        Setting(
            "fail2ban-logrotate",
            Loss.MINOR,
            "logrotate fails every night on the standby.",
            find="""\
! grep -s 'fail2ban-client flushlogs' /etc/logrotate.d/fail2ban | grep -qvF '||' ||
    lacks /etc/logrotate.d/fail2ban '||true'
""",
            apply="edit $file change '(?!.*[|][|]).*fail2ban-client flushlogs.*' '\\g<0> || true'",
        ),
        _IGNORE_NODES,
    ],
    reload="! fail2ban-client ping >/dev/null 2>&1 || fail2ban-client reload",
    note="fail2ban runs on the active node only, and does not protect SSH on the standby.",
)

_IREDAPD_FILE = "/opt/iredapd/settings.py"

IREDAPD = Program(
    units=("iredapd.service",),
    files=(_IREDAPD_FILE,),
    settings=[
        Setting(
            "iredapd-networks",
            Loss.HARMFUL,
            "iRedAPD rejects the mail of the standby's programs, such as smartd.",
            find=f"""\
[ ! -f {_IREDAPD_FILE} ] || grep '^MYNETWORKS *=' {_IREDAPD_FILE} | tail -n 1 |
    grep -qwF -e {TRUSTED_TABLE} -e "$address" || lacks {_IREDAPD_FILE} MYNETWORKS""",
            # The file is Python. It reads Postfix's table, so that the addresses stand only there.
            apply=f"""\
edit $file append "import os.path  # added by 'mailha setup', with the next line" \\
    "MYNETWORKS = [*MYNETWORKS, *(line.split()[0] for line in open('{TRUSTED_TABLE}') \\
if line.split()[1:] == ['OK'] and line[0] != '#')] \\
if os.path.exists('{TRUSTED_TABLE}') else MYNETWORKS"
""",
        )
    ],
    reload="systemctl try-restart iredapd",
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
    IREDAPD,
    OTHER_MTAS,
)

CHANGE_RELAY_ORIGIN = f"origin=$1\n{SET_ORIGIN}systemctl try-restart mailha-postfix"


def rows_for_site(site: Contents) -> list[Program]:
    """Return the rows that apply to a site."""
    return [row for row in TABLE if _applies(row, site)]


def _applies(row: Program, site: Contents) -> bool:
    if row.agent in site.guarded.values():
        return True
    names = [unit.name for unit in site.units]
    return any(fnmatch.filter(names, pattern) for pattern in row.units)
