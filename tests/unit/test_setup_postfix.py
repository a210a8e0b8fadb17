# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha setup` on a cluster that runs, and whose Postfix is outside of it."""

from __future__ import annotations

import subprocess

import pytest
from configurations import configuration
from test_check import MAIL

from mailha import errors
from mailha.check import postfix
from mailha.cli import setup_neighbours
from mailha.cluster import cib
from mailha.setup.postfix import TO_MAILDROP, Newcomer

STARTS = '<rsc_op id="{0}" operation="{1}" on_node="{2}"><primitive id="{3}"/></rsc_op>'


class Host:
    """A node. says: what its commands print, by a part of them. ran: all of them."""

    address = ""

    def __init__(self, name, **says):
        self.name = name
        self.says = {"df ": "  500 /var/lib/cyrus", "command -v crm": "/usr/sbin/crm",
                     "id -u postfix": "105\n109\n112", "command -v postconf": "yes", **says}
        self.ran = []

    def run(self, script, **_):
        self.ran.append(script)
        said = next((said for part, said in self.says.items() if part in script), "")
        if isinstance(said, Exception):
            raise said
        return said.strip()

    ask = run

    def write(self, path, text, mode=0o644):
        self.ran.append(text)

    def keep(self, path):
        pass


def graph(*actions):
    """Return what Pacemaker's scheduler plans: (operation, node, resource)."""
    return "<transition_graph>" + "".join(
        "<synapse><action_set>" + STARTS.format(number, *action) + "</action_set></synapse>"
        for number, action in enumerate(actions)) + "</transition_graph>"


PLANNED = ("monitor", "bob", "postfix"), ("start", "bob", "postfix")


def newcomer(*more, **of_alice):
    """Return a Postfix on bob. more: what would happen besides. of_alice: see Host."""
    parsed = cib.parse(configuration(resources=MAIL))
    bob = Host("bob", **{"crm_simulate": graph(*PLANNED, *more)})
    return Newcomer(bob, Host("alice", **of_alice), parsed, postfix.place(parsed))


def test_postfix_gets_the_disk_and_the_address_of_the_mail():
    made = newcomer()
    made.rehearse()
    text = next(each for each in made.home.ran if "primitive" in each)
    assert "queue_dir=/var/lib/cyrus/postfix" in text and made.address == "192.0.2.50"
    for line in ("colocation postfix_with_address inf: postfix ip",
                 "order postfix_after_address Mandatory: ip postfix",
                 "order postfix_after_disk Mandatory: lib postfix",
                 "order postfix_after_imapd Optional: imapd postfix"):
        assert line in text.splitlines()


def test_nothing_is_done_when_anything_else_would_move():
    with pytest.raises(errors.Failed, match="also start, stop or move imapd, stonith alice"):
        newcomer(("stop", "bob", "imapd"), ("stonith", "alice", "")).rehearse()


@pytest.mark.parametrize("says, why", [
    ({"command -v postconf": ""}, "alice has no Postfix"),
    ({"mountpoint": "yes"}, "/var/spool/postfix on alice is a disk of its own")])
def test_a_node_that_cannot_run_it_is_named_first(says, why):
    with pytest.raises(errors.Failed, match=why):
        newcomer(**says).rehearse()


def test_postfix_runs_as_before_when_it_cannot_start_on_the_disk():
    made = newcomer()
    made.home.says["postfix start"] = errors.Failed("no room")
    made.home.says["postfix status"] = "yes"
    with pytest.raises(errors.Failed, match="no room$"):
        made.join()
    assert not any("configure load" in each for each in made.home.ran)
    for host in (made.home, made._other):
        assert "systemctl start $unit" in "".join(host.ran[-2:])


def test_letters_that_are_still_written_stay_on_the_other_node(tmp_path):
    drop = tmp_path / "maildrop"
    drop.mkdir()
    for name, mode in (("5A3F1", 0o700), ("5A3F2", 0o600), ("moved7", 0o700)):
        (drop / name).write_text("x")
        (drop / name).chmod(mode)
    script = TO_MAILDROP.replace("/var/spool/postfix", str(tmp_path)).replace("postsuper", "true")
    said = subprocess.run(["sh", "-euc", script], stdout=subprocess.PIPE, check=True)
    assert said.stdout == b"moved5A3F1\n"
    assert sorted(each.name for each in drop.iterdir()) == ["5A3F2", "moved5A3F1", "moved7"]


def test_a_cluster_made_by_hand_is_known_by_what_it_runs():
    """Its group has another name than one that setup makes."""
    here = Host("alice", cibadmin=configuration(resources=MAIL).decode())
    assert setup_neighbours.served(here).name == "Cyrus"
    assert setup_neighbours.served(Host("alice")) is None
    assert setup_neighbours.served(Host("alice", cibadmin=configuration().decode())) is None
