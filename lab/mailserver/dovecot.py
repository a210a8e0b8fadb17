# SPDX-License-Identifier: GPL-2.0-or-later
"""Dovecot behind Postfix with virtual users, on Debian 12 and 13."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Sequence

from twonode.plan import Plan

DOMAIN = "example.com"
PASSWORD = "lab"

DIRECTORY = "/var/vmail"
"""The mail directory."""

USERS = "/etc/dovecot/users"

DOVECOT_2_3 = f"""\
mail_location = maildir:~/Maildir
passdb {{
  driver = passwd-file
  args = username_format=%u {USERS}
}}
userdb {{
  driver = passwd-file
  args = username_format=%u {USERS}
  default_fields = uid=vmail gid=vmail home={DIRECTORY}/%d/%n
}}
"""

DOVECOT_2_4 = f"""\
mail_driver = maildir
mail_path = ~/Maildir
passdb passwd-file {{
  passwd_file_path = {USERS}
}}
userdb passwd-file {{
  passwd_file_path = {USERS}
  fields {{
    uid:default = vmail
    gid:default = vmail
    home:default = {DIRECTORY}/%{{user | domain}}/%{{user | username}}
  }}
}}
"""

EXAMPLE = Path(__file__).resolve().parents[2] / "examples/dovecot-shared-storage/nodes"

FOR_POSTFIX = (EXAMPLE / "local.conf").read_text()

SITE = f"""
# For the lab
compatibility_level = 3.6
inet_protocols = ipv4
myhostname = mail.{DOMAIN}
mydestination =
maillog_file = /var/log/mail.log
alias_maps =
"""

USER = "groupadd -g 5000 vmail; useradd -u 5000 -g vmail -d {} -M -s /usr/sbin/nologin vmail\n" \
    .format(DIRECTORY)
"""A shell command that creates vmail with the same uid and gid on every node."""


def provision(disk: Path, plan: Plan, users: Sequence[str]) -> None:
    """Write the configuration of both programs to a node's local disk, before its first boot."""
    layer = next(Path(path) for path in plan.layers
                 if (Path(path) / "etc/dovecot/dovecot.conf").exists())
    is_2_4 = "dovecot_storage_version" in (layer / "etc/dovecot/dovecot.conf").read_text()
    files = {"etc/dovecot/local.conf": (DOVECOT_2_4 if is_2_4 else DOVECOT_2_3) + FOR_POSTFIX,
             USERS[1:]: "".join(f"{user}@{DOMAIN}:{{PLAIN}}{PASSWORD}::::::\n" for user in users),
             "etc/postfix/main.cf": (EXAMPLE / "main.cf").read_text() + SITE,
             "etc/postfix/mailboxes": "".join(f"{user}@{DOMAIN} x\n" for user in users),
             "etc/postfix/master.cf": (layer / "usr/share/postfix/master.cf.dist").read_text()}
    for name, unwanted in (("10-auth.conf", r"^!include auth-system"),
                           # Debian 13: this setting is for mbox.
                           ("10-mail.conf", r"^mail_inbox_path"),
                           # Debian 13: LMTP would not find users whose name has a domain.
                           ("20-lmtp.conf", r"^\s*auth_username_format")):
        text = (layer / f"etc/dovecot/conf.d/{name}").read_text()
        files[f"etc/dovecot/conf.d/{name}"] = re.sub(f"({unwanted})", r"#\1", text, flags=re.M)
    for path, text in files.items():
        (disk / path).parent.mkdir(parents=True, exist_ok=True)
        (disk / path).write_text(text)
