# SPDX-License-Identifier: GPL-2.0-or-later
"""A pair on Proxmox with a shared disk: the real fence_pve never resumes a hibernated node."""

import proxmox_host
import pytest
from proxmox_host import HOST, NUMBERS, take_orders

from bare_machines import ADDRESS, drill
from journeys import healthy, messages_to, succeed
from mailserver.sites import FOR_TOWN, PASSWORD, SHOP
from mirrored import other, task
from twonode.plan import BMC_PASSWORD
from waiting import wait_for
from whole_sites import sh, site, wait_for_site, words

pytestmark = pytest.mark.weekly

ANNA = "anna@shop.example"

ANSWERS = f"""other: bob
disk: /dev/san-mail
address: {ADDRESS}
fencing: proxmox
fence-ip: {HOST}
fence-username: fencing@pve
fence-password: {BMC_PASSWORD}
fence-plug.alice: 101
fence-plug.bob: 102
host.alice: one
host.bob: two
reset.alice: no
reset.bob: yes
"""

SECOND_DEVICE = """crm configure load update - <<END
primitive second_{node} stonith:fence_pve params ip={host} username=fencing@pve \
    password_script=/etc/mailha/fencing-password vmtype=qemu pve_node_auto=1 ssl_secure=1 \
    pcmk_host_map="{node}:{number}" pcmk_reboot_action=off
fencing_topology {node}: fence_{node},second_{node}
END
"""

BMC_WITHOUT_NODE = """crm configure primitive bmc stonith:fence_ipmi params ip={address} \
    username={user} password_script=/etc/mailha/fencing-password
"""

PROCESSES = "systemctl show --value -p MainPID dovecot; cat /var/spool/postfix/pid/master.pid"


@pytest.fixture(scope="module")
def lab(image):
    with site("pv", FOR_TOWN, SHOP) as lab, proxmox_host.serving(lab):
        yield lab


@pytest.fixture(scope="module")
def traffic(lab):
    with messages_to(lab, ANNA, ANNA, PASSWORD) as sent:
        yield sent


def set_up(lab):
    lab.copy_in("alice", "/root/answers", ANSWERS.encode(), 0o600)
    return succeed(lab, "alice", "setup", "--answers", "/root/answers")


def hibernate_active_node(lab, traffic):
    """Assert that the standby takes over, and that the old node gets no order to start."""
    node = healthy(lab)
    traffic.flows("before the hibernation")
    take_orders(lab)
    proxmox_host.hibernate(lab, node)
    wait_for_site(lab, other(lab, node))
    traffic.flows("after the failover")
    assert take_orders(lab) == []
    assert "first discard its saved memory" in words(task(lab, other(lab, node), "status"))
    proxmox_host.discard_memory_and_start(lab, node)


def test_setup_tests_the_fencing_and_ends_with_both_nodes(lab):
    assert "is the right device for bob" in set_up(lab)
    assert take_orders(lab) == ["stop 102", "start 102"]
    assert healthy(lab) == "alice"


def test_hibernated_node_is_not_resumed(lab, traffic):
    hibernate_active_node(lab, traffic)


def test_drill_ends_with_both_nodes(lab, traffic):
    assert healthy(lab) == "bob"
    assert " s  bob fenced\n" in drill(lab, ANNA, PASSWORD, node="alice")
    assert take_orders(lab) == ["stop 102", "start 102"]
    assert healthy(lab) == "alice"


def test_setup_protects_a_running_pair_without_a_restart(lab, traffic):
    before = sh(lab, "alice", PROCESSES)
    sh(lab, "alice", "crm_resource -r fence_bob -d pcmk_reboot_action")
    sh(lab, "alice", SECOND_DEVICE.format(node="alice", host=HOST, number=NUMBERS["alice"]))
    report = words(task(lab, "alice", "check"))
    assert "fence_bob --set-parameter pcmk_reboot_action" in report
    assert "second_alice --set-parameter pcmk_on_action" in report
    sh(lab, "alice", "touch /root/no-answers; chmod 600 /root/no-answers")
    succeed(lab, "alice", "setup", "--answers", "/root/no-answers")
    assert "fence-resumes" not in words(task(lab, "alice", "check"))
    assert sh(lab, "alice", PROCESSES) == before


def test_level_with_two_devices_does_not_resume_the_node(lab, traffic):
    hibernate_active_node(lab, traffic)
    assert healthy(lab) == "bob"


def test_no_acknowledged_message_is_lost(traffic):
    traffic.require_all()


def test_pacemaker_uses_a_bmc_only_after_it_names_its_node(lab):
    def devices():
        return sh(lab, "bob", "stonith_admin --list alice").split()

    login = lab.bmc("alice")
    sh(lab, "bob", BMC_WITHOUT_NODE.format(address=login.address, user=login.user))
    wait_for("the device", lambda: "bmc" in sh(lab, "bob", "stonith_admin -L").split())
    assert "bmc" not in devices()
    sh(lab, "bob", "crm_resource -r bmc -p node -v alice")
    wait_for("the device for alice", lambda: "bmc" in devices())
