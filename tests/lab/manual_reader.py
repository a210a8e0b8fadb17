# SPDX-License-Identifier: GPL-2.0-or-later
"""An administrator who builds a cluster by hand, and types the manual's commands as printed.

The lab has the packages already. Only the examples' names and addresses are replaced.
"""

from __future__ import annotations

import json
import os
import re
import time

import by_hand
from bare_machines import DIALOG, booted
from mirrored import query
from twonode.plan import BMC_OPERATOR, BMC_PASSWORD, INTERCONNECT, LAN, OUTSIDE_NUMBER
from waiting import wait_for
from whole_sites import sh

LONG = 600

SHIPPED = by_hand.DOCS.parent / "examples/values.conf"

NETWORK_CONFIGURATION = "/etc/systemd/system/second-address.service"
"""Gives bob the floating address at boot, until the manual says to remove it."""

ROOT_LOGIN = """
mkdir -p -m 700 ~/.ssh
ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519
ssh-keyscan alice >~/.ssh/known_hosts
cat ~/.ssh/id_ed25519.pub
"""

FORGET_ACCOUNTS = """
for name in $(echo "$0" | sed -n 's/^getent [a-z]* \\([^|]*\\)|.*/\\1/p'); do
    for file in $1; do sed -i "/^$name:/d" /etc/$file; done
done
"""
"""alice has the mail server's packages already, but the manual creates their accounts before."""


class Reader:
    """Follows one way of the manual.

    values: the lines of values.conf for this mail server.
    watch: the lines of watch.conf.
    """

    def __init__(self, lab, values, watch):
        self._lab = lab
        self._values = {**_common_values(lab.plan), **values}
        self._watch = watch
        self._previous = ""
        shipped = dict(re.findall(r"(?m)^([\w-]+): (.*)$", SHIPPED.read_text()))
        self._words = {}
        for name, value in self._values.items():
            if name.endswith(("-address", "-bmc", "-disk", "-user")):
                self._words[shipped[name]] = value

    def follow(self, way, tool):
        """Run each command. Each must succeed."""
        key = sh(self._lab, "bob", ROOT_LOGIN)
        sh(self._lab, "alice", f"mkdir -p -m 700 ~/.ssh; echo '{key}' >>~/.ssh/authorized_keys")
        for node, printed in by_hand.commands(way, tool):
            text = re.sub(
                r"/dev/\S+|[\w.]+", lambda word: self._words.get(word[0], word[0]), printed
            )
            print(f"{time.strftime('%T')} {node}# {text}", flush=True)
            self._do(node, text)
            self._previous = text

    def type(self, node, text):
        """Run a command in a terminal, agree to each question, and return the screen."""
        command = ["bash", "-c", f"cd; export SYSTEMCTL_SKIP_SYSV=1; {text}"]
        dialog = DIALOG.replace(r'r"\? ([^?]*): $"', r'r"(\[y/n\]|\(y,N\)):? $"')
        arguments = json.dumps([command, [["", "y"]], [], False])
        result = self._lab.execute(
            node, ["python3", "-c", dialog, arguments], timeout=LONG, check=False
        )
        print(result.stdout + result.stderr, flush=True)
        assert result.returncode == 0, f"{node}# {text}\n{result.stdout}{result.stderr}"
        return result.stdout

    def wait_for_takeover(self, node):
        """Wait until status has no warning. Without an MTA, it calls the flow unknown."""

        def is_ready():
            report = json.loads(query(self._lab, node, "mailha status --json") or "{}")
            can_take_over = report.get("takeover", {}).get("state") == "ok"
            return can_take_over and report["state"] in ("ok", "unknown")

        wait_for("a standby that can take over", is_ready, timeout=LONG, max_pause=10)

    def _do(self, node, text):
        lab = self._lab
        if text == "editor values.conf":
            self._edit("/root/values.conf", self._values)
        elif text == "editor /etc/mailha/watch.conf":
            self._edit("/etc/mailha/watch.conf", self._watch)
        elif text == "poweroff":
            lab.shutdown(node)
        elif text.startswith("ip address del"):
            unit = os.path.basename(NETWORK_CONFIGURATION)
            sh(lab, node, f"systemctl disable {unit}; rm {NETWORK_CONFIGURATION}")
            self.type(node, text)
        elif text.startswith("getent"):
            files = "group gshadow" if text.startswith("getent group") else "passwd shadow"
            lab.execute("alice", ["sh", "-ec", FORGET_ACCOUNTS, text, files], timeout=60)
            self.type(node, text)
        elif text.startswith("fence_ipmi"):
            self.type(node, text)
            other = text.rpartition("=")[2]
            wait_for(f"the boot of {other}", lambda: booted(lab, other), timeout=LONG)
        elif text.startswith(("corosync-cfgtool", "pcs cluster cib ", "cibadmin --query")):
            lab.wait_online(LONG)
            assert "disconnected" not in self.type(node, text)
        elif "cluster.pcs.sh" in text:
            self._interrupt_and_repeat(node, text)
        elif text.startswith(("mailha drill", "mailha check")):
            self.wait_for_takeover(node)
            self.type(node, text)
        else:
            self.type(node, text)

    def _interrupt_and_repeat(self, node, script):
        """End the script after its first resource, and repeat both commands, as the page says."""
        until_first = "until grep -q '<primitive' cluster/draft.xml; do sleep 0.1; done"
        self.type(node, f"set -m; {script} & {until_first}; kill -- -$!; ! wait $!")
        self.type(node, self._previous)
        self.type(node, script)

    def _edit(self, path, settings):
        """Change the line of each setting, which the file must have."""
        text = sh(self._lab, "bob", f"cat {path}") + "\n"
        for name, value in settings.items():
            text, count = re.subn(rf"(?m)^#?{name}: .*", f"{name}: {value}", text)
            assert count == 1, f"{path} has no line for {name}"
        self._lab.execute("bob", ["tee", path], input=text, timeout=60)


def _common_values(plan):
    values = {
        "gateway": LAN.address(OUTSIDE_NUMBER),
        "bmc-user": BMC_OPERATOR,
        "bmc-password": BMC_PASSWORD,
    }
    for node in plan.nodes:
        values[f"{node}-address"] = plan.address(node, LAN)
        values[f"{node}-second-address"] = plan.address(node, INTERCONNECT)
        values[f"{node}-bmc"] = plan.bmc_address(node)
    return values
