# SPDX-License-Identifier: GPL-2.0-or-later
"""The rows for an MTA that delivers through a pipe to a command.

While Cyrus is stopped, its deliver (cyrdeliver in Debian) exits with 78. While Kopano's database is
down, kopano-dagent exits with 70. Postfix and Exim treat both as permanent errors. Any script may
call these programs, so each command counts that the administrator has given to the MTA.
"""

from __future__ import annotations

import os
import shlex
from typing import NamedTuple, Sequence

from mailha.products.programs.exim import RELOAD_EXIM
from mailha.products.programs.postfix import POSTFIX_FILES, RELOAD_POSTFIX
from mailha.products.programs.row import Loss, Program, Setting

_MENTIONS = """\
mentions_deliver() {
    grep -qsE --devices=skip '^[^#]*(cyrdeliver|cyrus[^ ]*/deliver|kopano-dagent)' "$@"
}
"""

_POSTFIX = (
    _MENTIONS
    + """\
command_agents() {    # prints "local" and "pipe" if they run a command of the administrator
    postconf -h mail_version >/dev/null || return 0
    if postconf -h mailbox_command mailbox_command_maps | grep -q . ||
        mentions_deliver /etc/aliases /etc/postfix/aliases /home/*/.forward; then
        echo local
    fi
    # The packages define these transports, which few sites use.
    if postconf -M | awk '$8 == "pipe" {print $1}' |
        grep -qvxE 'maildrop|uucp|ifmail|bsmtp|scalemail-backend|mailman' ||
        postconf -n | grep -q '_transport = maildrop' ||
        mentions_deliver /etc/postfix/master.cf /etc/maildroprc; then
        echo pipe
    fi
} 2>/dev/null
"""
)

POSTFIX_COMMANDS = _POSTFIX + "command_agents\n"
"""A script that prints something if Postfix may deliver mail with a command."""

LDA_WITHOUT_LOOKUP = r"""
{
    postconf -h mailbox_command || :
    postconf -M || :
    $(command -v exim4 || echo exim) -bP transports | grep '^command = ' || :
} 2>/dev/null | grep -E 'dovecot-lda|dovecot/deliver' | grep -vE '\s-[a-z]*d' || :
"""
"""A script that prints each command of the MTA that delivers even while Dovecot is stopped."""

_CYRUS_WHY = (
    "If the MTA delivers with cyrdeliver, mail bounces while Cyrus is stopped or restarted."
)
_KOPANO_WHY = "If the MTA runs kopano-dagent as a command, mail bounces while the database is down."


class _StatusFilter(NamedTuple):
    """A table for Postfix's delivery status filters.

    fault: when the command fails. sample: the status that Postfix then reports.
    lines: the table's content.
    """

    path: str
    fault: str
    sample: str
    lines: Sequence[str]

    def setting(self, key: str, loss: Loss, why: str, agents: str = "command_agents") -> Setting:
        """Return the setting. agents: a command that prints the delivery agents that need it."""
        comment = f"# Made by 'mailha setup': defer mail while {self.fault}."
        find = f"""\
for agent in $({agents}); do
    name=${{agent}}_delivery_status_filter
    postmap -q {shlex.quote(self.sample)} \\
        $(postconf -xh $name | tr , ' ') </dev/null 2>/dev/null | grep -q '^4' ||
        lacks /etc/postfix/main.cf $name=regexp:{self.path}
done"""
        apply = f"""\
printf '%s\\n' {shlex.join([comment, *self.lines])} >{self.path}
own=$(postconf -xh ${{name%%=*}})
case $own in *{self.path}*) ;; *) postconf -e "$name${{own:+, $own}}" ;; esac"""
        return Setting(key, loss, why, find, apply)


_CYRUS_FILTER = _StatusFilter(
    "/etc/postfix/cyrus-replies",
    fault="Cyrus is stopped",
    sample="5.3.5 local configuration error. Command output: couldn't connect to lmtpd",
    lines=(
        r"/^5\.3\.5 (local configuration error.*)/ 4.3.5 $1",
        r"/^5[.0-9]+ (.*connect to lmtpd.*)/ 4.3.0 $1",
    ),
)

_KOPANO_FILTER = _StatusFilter(
    "/etc/postfix/kopano-pipe-replies",
    fault="Kopano's database is down",
    sample="5.3.0 internal software error",
    lines=(r"/^5\.3\.0 (internal software error.*)/ 4.3.0 $1",),
)

POSTFIX_TO_CYRUS = Program(
    agent="cyrus_imapd",
    files=(*POSTFIX_FILES, _CYRUS_FILTER.path),
    begin=_POSTFIX,
    settings=[_CYRUS_FILTER.setting("postfix-cyrdeliver", Loss.HARMFUL, _CYRUS_WHY)],
    reload=RELOAD_POSTFIX,
)

POSTFIX_TO_KOPANO = Program(
    agent="kopano_services",
    files=(*POSTFIX_FILES, _KOPANO_FILTER.path),
    begin=_POSTFIX
    + """\
unseen_agents() {    # Kopano has a script that writes a .forward for each new user, in any home
    postconf -h mail_version >/dev/null 2>&1 || return 0
    command_agents | grep -qx local || echo local
}
""",
    settings=[
        _KOPANO_FILTER.setting("postfix-dagent", Loss.HARMFUL, _KOPANO_WHY),
        _KOPANO_FILTER.setting("postfix-dagent-forward", Loss.MINOR, _KOPANO_WHY, "unseen_agents"),
    ],
    reload=RELOAD_POSTFIX,
)

_EXIM = r"""exim=$(command -v exim4 || command -v exim) || exit 0
bouncing_transports() {    # prints NAME/temp_errors=VALUE, with the value that each one needs
    $exim -bP transports | awk -v code=$code '
        / transport:$/ { name = $1; is_pipe = 0; ignores = 0 }
        $0 == "driver = pipe" { is_pipe = 1 }
        $0 == "ignore_status" { ignores = 1 }
        $1 == "temp_errors" && is_pipe && !ignores {
            gsub(/[ \t]/, "")
            if ($0 !~ "[=:](" code "|[*])(:|$)") print name "/" $0 ":" code
        }'
}
may_deliver() {    # TRANSPORT; the packages define three that few sites use
    case $1 in
    address_pipe) mentions_deliver /etc/aliases /home/*/.forward && return ;;
    procmail_pipe) mentions_deliver /etc/procmailrc && return ;;
    maildrop_pipe) mentions_deliver /etc/maildroprc && return ;;
    *) return 0 ;;
    esac
    $exim -bP macros | grep -qx "LOCAL_DELIVERY=$1" || $exim -bP transport $1 | mentions_deliver
}
source_of() {    # TRANSPORT
    config=$($exim -bP config_file)
    if [ "$config" != /var/lib/exim4/config.autogenerated ]; then
        echo "$config"
    elif grep -q '^dc_use_split_config=.*true' /etc/exim4/update-exim4.conf.conf; then
        { grep -lE "^\s*$1:" /etc/exim4/conf.d/transport/* | grep -v '[.][^/]*$' ||
            echo "$config"; } | head -n 1
    else
        echo /etc/exim4/exim4.conf.template
    fi
}
"""

# A router may have the same name, but has neither of the two options.
_ADD_TEMPORARY_ERROR = r"""
start="[ \t]*${name%%/*}:[ \t]*\n" lines='(?:(?![ \t]*\w+:[ \t]*$).*\n)*?[ \t]*'
edit "$file" change "($start${lines}temp_errors *=).*(?<!\\\\)" "\\1 ${name#*=}"
edit "$file" change "$start(?!${lines}temp_errors)${lines}driver *= *pipe[ \t]*" \
    "\\g<0>\n  temp_errors = ${name#*=}"
! command -v update-exim4.conf >/dev/null || update-exim4.conf
! bouncing_transports | grep -qxF "$name" ||
    echo "set 'temp_errors = ${name#*=}' in Exim's transport ${name%%/*}"
"""


def _exim_row(agent: str, key: str, why: str, code: int) -> Program:
    """Return the row that makes an exit code temporary in each pipe that may run the command."""
    find = """\
for option in $(bouncing_transports); do
    ! may_deliver ${option%%/*} || lacks "$(source_of ${option%%/*})" $option
done"""
    return Program(
        agent=agent,
        files=(
            "/etc/exim4/exim4.conf.template",
            "/etc/exim4/conf.d/transport/*",
            "/etc/exim4/exim4.conf",
            "/etc/exim/exim.conf",
        ),
        begin=f"code={code}\n{_MENTIONS}{_EXIM}",
        settings=[Setting(key, Loss.HARMFUL, why, find, _ADD_TEMPORARY_ERROR)],
        reload=RELOAD_EXIM,
    )


EXIM_TO_CYRUS = _exim_row("cyrus_imapd", "exim-cyrdeliver", _CYRUS_WHY, os.EX_CONFIG)

EXIM_TO_KOPANO = _exim_row("kopano_services", "exim-dagent", _KOPANO_WHY, os.EX_SOFTWARE)
