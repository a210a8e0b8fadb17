# SPDX-License-Identifier: GPL-2.0-or-later
"""The stand-in with MariaDB and Postfix on a single server, as `mailha setup` finds Kopano."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

from kopano import provision
from kopano.layout import SERVICES
from mailserver.recipe import POSTFIX
from twonode import image, layer
from twonode.lab import Provision

DISKS = {"mysql": 512, "kopano": 64}
"""SCRIPT creates the initial data on these disks, and copies it to the machine."""

# As in Kopano's manual.
MAIN_CF = """\
compatibility_level = 3.6
myhostname = mail.example.com
mydestination =
virtual_mailbox_domains = example.com
virtual_mailbox_maps = texthash:/etc/postfix/mailboxes
virtual_transport = lmtp:127.0.0.1:2003
"""

SCRIPT = f"""({provision.shared_script(network="127.0.0.1")})
for name in mysql kopano; do
    mount /dev/san-$name /mnt; cp -a /mnt/. /var/lib/$name/; rmdir /var/lib/$name/lost+found
    umount /mnt
done
# The image has no links for init scripts, without which "enable" gives up.
export SYSTEMCTL_SKIP_SYSV=1
systemctl enable --now mariadb {" ".join(f"kopano-{name}" for name in SERVICES)} postfix
"""
"""Gives a running machine its users, and starts the services."""


def provisioner(suite: str, recipe: layer.Recipe = POSTFIX) -> Provision:
    """Return a provision that installs the software on a node whose layer has Postfix."""
    def install(node: str, disk: Path) -> None:
        postfix = layer.place(suite, recipe)
        (disk / "etc/postfix").mkdir(parents=True)
        for name in ("passwd", "group", "shadow", "gshadow"):       # with Postfix's users
            shutil.copy2(postfix / "etc" / name, disk / "etc" / name)
        provision.provision(node, disk, image=image.place(suite), kopano_ip="*",
                            mysql_ip="127.0.0.1")
        for path in (disk / "etc/kopano").glob("*.cfg"):
            path.write_text(re.sub(r"(?m)^(server_listen = \*:236).*", r"\1", path.read_text()))
        (disk / "etc/postfix/main.cf").write_text(MAIN_CF)
        shutil.copy(postfix / "usr/share/postfix/master.cf.dist", disk / "etc/postfix/master.cf")
        (disk / "etc/postfix/mailboxes").write_text(
            "".join(f"{user.email} x\n" for user in provision.USERS))
    return install
