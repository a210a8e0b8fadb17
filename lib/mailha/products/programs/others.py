# SPDX-License-Identifier: GPL-2.0-or-later
"""The rows for programs that need only one or two settings, or a remark."""

from __future__ import annotations

import shlex

from mailha.products import dumps
from mailha.products.programs.postfix import TRUSTED_TABLE
from mailha.products.programs.row import FIRST_NAME, Loss, Program, Setting

CYRUS = Program(
    agent="cyrus_imapd",
    files=("/etc/imapd.conf",),
    begin=FIRST_NAME,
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

_REDIS_CLIENT = f"""\
config=$(ls -U /etc/redis/redis.conf /etc/redis.conf /etc/valkey/valkey.conf 2>/dev/null |
    head -n 1)
setting() {{ instance='' options=$config {shlex.join(dumps.REDIS.command("setting"))} "$1"; }}
password=$(setting requirepass); socket=$(setting unixsocket); port=$(setting port)
[ -z "$password" ] || export REDISCLI_AUTH="$password"
client="$(command -v redis-cli || command -v valkey-cli || echo false) -p ${{port:-6379}}"
[ -z "$socket" ] || client="$client -s $socket"
"""
"""The first lines of a Redis script. They set $config to the configuration file, and $client to the
command that talks to the server.
"""

REDIS = Program(
    units=("redis*.service", "valkey*.service"),
    files=("/etc/redis/redis.conf", "/etc/redis.conf", "/etc/valkey/valkey.conf"),
    begin=_REDIS_CLIENT,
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
