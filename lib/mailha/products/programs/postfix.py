# SPDX-License-Identifier: GPL-2.0-or-later
"""The rows that change Postfix: for itself, and for the mail servers behind it."""

from __future__ import annotations

from mailha.products.programs.row import FIRST_NAME, WRONG_SOURCE, Loss, Program, Setting

POSTFIX_FILES = ("/etc/postfix/main.cf", "/etc/postfix/master.cf")

RELOAD_POSTFIX = "! postfix status 2>/dev/null || postfix reload"

POSTFIX_NAME = Program(
    units=("postfix*.service",),
    files=("/etc/postfix*/main.cf",),
    begin=FIRST_NAME,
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
value=$(postconf -c "${file%/*}" -h $name | first_name)
[ "$file" != /etc/postfix/main.cf ] || value=${myhostname:-$value}
postconf -c "${file%/*}" -e "$name = $value"
""",
        )
    ],
    reload=RELOAD_POSTFIX,
    queues=[
        f"/var/spool/postfix*/{part}"
        for part in ("maildrop", "incoming", "active", "deferred", "hold")
    ],
)

STANDBY_POSTFIX = "/etc/mailha/postfix"
STANDBY_POSTFIX_FILE = f"{STANDBY_POSTFIX}/main.cf"
TRUSTED_TABLE = "/etc/postfix/mailha-nodes.cidr"

SET_ORIGIN = f"""\
# The active node has no mailbox or alias for root@<name of this node>. Some programs, such as
# GNU mail, append the node name themselves.
own=$(printf 'root@%s=root\\n' $(uname -n) $(uname -n | cut -d . -f 1) $(hostname -f 2>/dev/null) |
    sort -u | xargs)
postconf -c {STANDBY_POSTFIX} -e "myorigin = $origin" "recipient_canonical_maps = inline:{{$own}}"
"""
"""A script that makes the standby use the same address for "root" as the active node."""

CHANGE_RELAY_ORIGIN = f"origin=$1\n{SET_ORIGIN}systemctl try-restart mailha-postfix"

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

_POSTFIX_SETTINGS = [
    Setting(
        "postfix-source",
        Loss.HARMFUL,
        WRONG_SOURCE,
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
    reload=RELOAD_POSTFIX,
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


def _defer_unknown_recipients(server: str, reply_code: str, parameter: str) -> Setting:
    """Return the setting that makes Postfix defer a message if LMTP does not find its recipient.

    parameter: the setting applies only if this parameter of Postfix has a value.
    """
    table = f"/etc/postfix/{server}-replies"
    return Setting(
        f"{server}-replies",
        Loss.HARMFUL,
        "While the user database is down, mail for existing users bounces.",
        find=f"""\
if [ "$(postconf -h {parameter} 2>/dev/null)" ]; then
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
        # Dovecot reports an outage with 451. Postfix's own list also exposes an emptied user file.
        _defer_unknown_recipients("dovecot", "550", "virtual_mailbox_maps"),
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
    reload=RELOAD_POSTFIX,
)

KOPANO = Program(
    agent="kopano_services",
    files=(*POSTFIX_FILES, "/etc/postfix/kopano-replies"),
    # Kopano calls each user unknown when its database has just gone down, so any Postfix needs it.
    settings=[_defer_unknown_recipients("kopano", "503", "mail_version")],
    reload=RELOAD_POSTFIX,
)
