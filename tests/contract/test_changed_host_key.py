# SPDX-License-Identifier: GPL-2.0-or-later
"""The first login to a machine whose host key is not the recorded one, with the real OpenSSH."""

import io
import re

import pytest

from mailha.common import errors
from mailha.console.terminal import Terminal
from mailha.pair import keys, ssh
from mailha.pair.paths import KEY, KNOWN_HOSTS
from mailha.peering.ssh import close_shared
from mailha.tasks import joining


def test_messages_lead_to_a_login_and_no_changed_key_is_trusted_silently(machines):
    alice, bob, screen = machines.alice, machines.bob, io.StringIO()
    alice.write("/root/.ssh/config", f"Host spare\nHostName {bob.address}\n")

    def log_in():
        close_shared(alice.machine, ssh.login("spare"))
        keys.forget_earlier_login(alice.machine, "spare")
        return joining.log_in(alice.machine, Terminal(screen, screen), "spare", may_wait=False)

    def record_another_key(*files):
        for file in files:
            alice.write(file, f"{bob.address} {other_key}\n", 0o600)
            alice.sh(f"ssh-keygen -q -H -f {file}")

    other_key = alice.sh("ssh-keygen -q -t ed25519 -N '' -f /root/other; cat /root/other.pub")
    record_another_key(KNOWN_HOSTS, "/root/.ssh/known_hosts")
    for _ in range(2):
        with pytest.raises(errors.Failed, match="the host key of spare has changed") as refusal:
            log_in()
    assert "--join" not in screen.getvalue()
    alice.sh(re.search(r'run "(.*)" here', refusal.value.remedy)[1])
    assert log_in().name == "bob"

    # What an earlier command has recorded ends with its key. The join command shows the new key.
    record_another_key(KNOWN_HOSTS)
    alice.sh(f"rm {KEY} {KEY}.pub")
    with pytest.raises(errors.Failed, match="allow the login"):
        log_in()
    printed = bob.sh(re.search(r"mailha setup --join '.*'", screen.getvalue())[0])
    assert re.search(r"SHA256:[\w+/]+", screen.getvalue())[0] in printed
    assert keys.has_joined(alice.machine, log_in())
