# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha setup` where Cyrus checks all passwords with saslauthd, against system accounts."""

from __future__ import annotations

import re

import pytest

from bare_machines import answer, answer_until_restart, drill, let_in, log_in, machines
from mailserver.recipe import MAIL
from waiting import wait_for

pytestmark = pytest.mark.release

PASSWORD = "s3cret"

USERS = f"""
for user in anna bert; do useradd --no-create-home --shell /usr/sbin/nologin $user; done
printf '%s:{PASSWORD}\\n' anna bert cyrus | chpasswd
adduser --quiet cyrus sasl
echo START=yes >>/etc/default/saslauthd
# The image has no links for init scripts, so "enable" would fail on them.
export SYSTEMCTL_SKIP_SYSV=1
update-rc.d saslauthd defaults
systemctl restart saslauthd
systemctl enable --now cyrus-imapd
"""


@pytest.fixture(scope="module")
def lab(mail_layer):
    """Two machines, and a Cyrus with users on alice."""
    services = re.sub(r"^\s*(nntp|http)\s.*\n", "", (mail_layer / "etc/cyrus.conf").read_text(),
                      flags=re.M)
    imapd = re.sub("^sasl_pwcheck_method:.*", "sasl_pwcheck_method: saslauthd",
                   (mail_layer / "etc/imapd.conf").read_text(), flags=re.M)

    def provision(node, disk):
        (disk / "etc/cyrus.conf").write_text(services)
        (disk / "etc/imapd.conf").write_text(
            imapd + "admins: cyrus\nsasl_mech_list: PLAIN LOGIN\n")

    with machines("p", provision, disks={"mail": 64}, layers=(MAIL,)) as lab:
        lab.execute("alice", ["sh", "-eux"], input=USERS, timeout=120)
        address = lab.plan.address("alice")
        wait_for("Cyrus", lambda: serves(lab, address))
        for user in ("anna", "bert"):
            make_mailbox(lab, user, address)
        let_in(lab)
        yield lab


def serves(lab, address):
    try:
        return log_in(lab, "cyrus", PASSWORD, address)
    except OSError:
        return None


def make_mailbox(lab, user, *address):
    assert log_in(lab, "cyrus", PASSWORD, *address).create(f"user.{user}")[0] == "OK"


def test_system_users_can_log_in_on_both_nodes(lab):
    answer_until_restart(lab)
    result = answer(lab)
    assert result.returncode == 0 and "Cyrus is running in the cluster, on alice" in result.stdout
    for user in ("anna", "bert"):
        log_in(lab, user, PASSWORD)
    check_result = lab.execute("alice", ["mailha", "check"], timeout=60, check=False)
    assert check_result.returncode == 0, check_result.stdout
    drill(lab, "anna", PASSWORD)
    for user in ("anna", "bert"):
        log_in(lab, user, PASSWORD)


def test_new_user_is_replicated_to_standby(lab):
    def password_of_carla(node):
        return lab.execute(node, ["getent", "shadow", "carla"], timeout=60, check=False).stdout

    wait_for("alice in the cluster", lambda: lab.online("bob") == {"alice", "bob"})
    lab.execute("bob", ["sh", "-euc", "useradd -M -s /usr/sbin/nologin carla; passwd carla"],
                input=f"{PASSWORD}\n{PASSWORD}\n", timeout=60)
    wait_for("carla on the standby", lambda: password_of_carla("alice") == password_of_carla("bob"))
    make_mailbox(lab, "carla")
    drill(lab, "carla", PASSWORD, "--switchover")
    log_in(lab, "carla", PASSWORD)
