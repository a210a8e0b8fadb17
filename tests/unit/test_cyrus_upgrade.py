# SPDX-License-Identifier: GPL-2.0-or-later
"""The upgrade to Cyrus 3.6, which can drop a mailbox so that its mail bounces."""

from __future__ import annotations

import shutil

import pytest
from cli_machine import call, configuration
from cyrus_instance import BIN, Node, prepare
from cyrus_mailboxes import HEADER, Mailboxes, write
from situations import with_fact

from mailha.check import mailboxes as findings
from mailha.cluster import cib
from mailha.node.packages import Version
from mailha.products.cyrus import index, upgrade
from mailha.products.cyrus.product import PRODUCT
from mailha.services import release

OLD = ("user.anna\t%(A %(anna lrs) I uw9sb9 P default V 17 C 1 F 1 M 17)\n"
       "user.ben\t0 default ben\tlrs\t\nuser.carl\t0 default carl\tlrs\t\n"
       "user.dora\t0 default dora\tlrs\t\nuser.gone\t16 default gone\tlrs\t\n$RACL$U$anna\t\n"
       "DELETED.user.emil.5F00\t0 default emil\tlrs\t\n")


@pytest.fixture
def node(tmp_path, capfd, monkeypatch):
    """A node with Cyrus 3.6 and data of 3.2.6. The mailboxes use two directory layouts."""
    node = Node(tmp_path, capfd)
    prepare(monkeypatch, node)
    data = tmp_path / "cyrus-server1/data"
    (data / "conf/mailboxes.db").write_bytes(b"\xa1\x02\x8b\rtwoskip file\0")
    node.places = [data / "partition1" / place for place in ("b/user/ben", "user/carl",
                                                             "d/user/dora")]
    for place in node.places:
        place.mkdir(parents=True)
        (place / upgrade.HEADER).write_bytes(HEADER)
        write(place / index.NAME, 1, 1)
    (tmp_path / "cyrus-server1" / release.RECORD_FILE_NAME).write_bytes(release.Record(
        "cyrus", Version("3.2.6-Debian-3.2.6-2+deb11u2"), "bob", 1_700_000_000.0).content())
    node.machine.children.answer([f"{BIN}/cyr_dbtool"], stdout=OLD.encode())
    release.accept(node.machine, "server1", Version("3.6.1-Debian-3.6.1-4+deb12u5"))
    node.mailboxes = Mailboxes(node.machine, data / "partition1")
    node.mailboxes.listed = ["user.anna", "user.ben", "user.carl", "user.dora"]
    return node


def tool(node, *options):
    """Call `mailha mailboxes`."""
    return call(node.machine, "mailboxes", *options, "server1")


def checked(node):
    """Return the findings of `mailha check` about mailboxes."""
    node.machine.children.answer(cib.QUERY, stdout=configuration(
        '<primitive id="server1" class="ocf" provider="mailha" type="cyrus"/>'))
    unknown = []
    states = findings.collect(node.machine, cib.read(node.machine, 5.0), [PRODUCT], unknown)
    node.answer_cib("crm_two_devices.xml")
    assert not unknown
    return list(findings.find_problems(with_fact("mailboxes", {"alice": states})))


def drop_carl(node):
    """Upgrade, and lose a mailbox that seemed intact."""
    assert node.start().code == 0
    node.mailboxes.listed.remove("user.carl")


def test_mailbox_deleted_after_the_upgrade_is_not_reported(node):
    assert node.start().code == tool(node, "--repair").code == 0
    node.mailboxes.listed.remove("user.carl")
    assert tool(node, "--repair").code == node.monitor(level=10).code == 0 and not checked(node)


def test_dropped_mailbox_is_reported_by_mailboxes_and_check(node):
    drop_carl(node)
    result = tool(node)
    assert result.code == 1 and "user.carl: the upgrade has dropped it" in result.out
    assert "--forget server1" in result.err
    [finding] = checked(node)
    assert (finding.check, finding.level) == ("dropped-mailbox", "critical")
    assert "'user.carl'" in finding.found and "--forget server1" in finding.remedy


def test_dropped_mailbox_is_still_reported_after_a_reboot(node):
    drop_carl(node)
    assert tool(node, "--repair").code == 1 and node.monitor(level=10).code == 190
    node.mailboxes.listed.remove("user.dora")       # deleted by its user
    node.machine.reboot()
    node.machine.sockets.addresses.add(node.one.address)
    node.machine.mount(node.one.root, "ext4", "/dev/server1")
    assert node.start().code == tool(node, "--repair", "--stay").code == 0
    answer = node.monitor(level=10)
    assert answer.code == 190 and "user.carl: the upgrade has dropped it" in answer.reason
    assert "dora" not in answer.reason + checked(node)[0].found


def test_report_ends_when_the_mailbox_is_back(node):
    drop_carl(node)
    assert tool(node, "--repair").code == 1
    node.mailboxes.listed.append("user.carl")
    assert not checked(node)
    assert tool(node, "--repair").code == node.monitor(level=10).code == 0


def test_report_ends_after_forget(node):
    drop_carl(node)
    assert tool(node, "--repair").code == 1
    result = tool(node, "--forget")
    assert result.code == 0 and "user.carl" in result.out
    assert node.monitor(level=10).code == tool(node, "--repair").code == 0 and not checked(node)


def test_dropped_mailbox_is_found_among_thousands(node):
    """The names exceed the size limit for small files."""
    many = [f"user.anna.{number:0400}" for number in range(3000)]
    node.machine.children.answer([f"{BIN}/cyr_dbtool"], stdout=(
        OLD + "".join(f"{name}\t%(I x{name[-4:]} P default)\n" for name in many)).encode())
    node.mailboxes.listed += many
    drop_carl(node)
    assert "user.carl: the upgrade has dropped it" in tool(node, "--repair").out


def truncate(path, length):
    """Truncate a file to this length."""
    path.write_bytes(path.read_bytes()[:length])


DAMAGES = {
    "no header": lambda place: (place / upgrade.HEADER).unlink(),
    "empty header": lambda place: truncate(place / upgrade.HEADER, 0),
    "header without its end": lambda place: truncate(place / upgrade.HEADER, -1),
    "no index": lambda place: (place / index.NAME).unlink(),
    "empty index": lambda place: truncate(place / index.NAME, 0),
    "wrong checksum": lambda place: (place / index.NAME).write_bytes(
        (place / index.NAME).read_bytes().replace(b"\1\1\1\1", b"\1\1\0\1", 1)),
    "damaged": lambda place: write(place / index.NAME, 2, 1),
    "no directory": shutil.rmtree}


@pytest.mark.parametrize("damage", DAMAGES)
@pytest.mark.parametrize("number, name", [(0, "user.ben"), (1, "user.carl")])
def test_mailbox_that_the_upgrade_would_drop_refuses_the_start(node, damage, number, name):
    """A real Cyrus drops them in tests/lab/test_cyrus_dropped_mailboxes.py."""
    DAMAGES[damage](node.places[number])
    node.refuses(5, f"the upgrade would drop the mailbox {name}: Cyrus cannot open it")


def test_unknown_directory_layout_does_not_refuse_the_start(node):
    for place in node.places:
        shutil.rmtree(place)
    assert node.start().code == 0


def test_upgrade_is_refused_while_a_slow_disk_prevents_the_check(node):
    node.machine.children.hanging.add("check_mailboxes")
    node.refuses(5, "cannot check whether the upgrade drops mailboxes", "start timeout")
    node.machine.files.locked.clear()       # the agent's process has ended
    node.machine.children.hanging.clear()
    assert node.start().code == 0


def test_upgrade_is_refused_while_the_mailbox_list_is_unreadable(node):
    node.machine.children.answer([f"{BIN}/cyr_dbtool"], code=75)
    node.refuses(5, "cannot check whether the upgrade drops mailboxes", "cannot read")
    node.machine.files.locked.clear()       # the agent's process has ended
    node.machine.children.answer([f"{BIN}/cyr_dbtool"], stdout=OLD.encode())
    assert node.start().code == 0


def test_upgrade_is_checked_where_the_tools_are_not_next_to_the_master(node):
    """Red Hat has them in /usr/sbin."""
    node.machine.children.answer([f"{BIN}/cyr_dbtool"], code=127)
    node.machine.files.put("/usr/sbin/cyr_dbtool", b"")
    node.machine.children.answer(["/usr/sbin/cyr_dbtool"], stdout=OLD.encode())
    assert node.start().code == 0


def test_flat_mailbox_list_is_checked_too(node, tmp_path):
    (tmp_path / "cyrus-server1/data/conf/mailboxes.db").write_text(OLD)
    node.one.imapd_text += "mboxlist_db: flat\n"
    node.write(node.one)
    assert node.start().code == 0
    assert any(list(ran.argv[-2:]) == ["flat", "show"] for ran in node.machine.children.ran)


@pytest.mark.parametrize("before, safe", [
    ("2.4.17", False), ("3.2.6", False), ("3.2.6-Debian-3.2.6-2", False),
    ("3.2.6-Debian-3.2.6-2+deb11u1", False), ("3.2.6-Debian-3.2.6-2+deb11u2", True),
    ("3.2.6-Debian-3.2.6-2+deb11u10", True), ("3.2.10", True), ("3.4.1", False), ("3.4.4", True),
    ("3.6.0", True)])
def test_required_intermediate_release_is_named(before, safe):
    caution = upgrade.caution(Version(before), Version("3.6.1"))
    assert not caution if safe else "3.2.10, 3.4.4 or Debian's 3.2.6-2+deb11u2" in caution
    assert upgrade.caution(Version(before), Version("3.4.5")) == ""
