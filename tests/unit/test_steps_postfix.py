# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha setup` adds Postfix to a running cluster."""

from __future__ import annotations

import contextlib
import io
import subprocess

import pytest
from configurations import configuration
from fake_machine import FakeMachine
from scripted_node import ScriptedNode, interrupted_at_each_command
from test_check import MAIL

from mailha.cluster import cib
from mailha.common import errors
from mailha.console import questions
from mailha.console.terminal import Terminal
from mailha.pair.cluster import MODIFY
from mailha.services.contents import Contents
from mailha.site.model import model
from mailha.steps import cluster, runner
from mailha.steps.queue_mounts import CopyQueueMounts
from mailha.tasks.setup import running_pair
from mailha.tasks.setup.steps.postfix import RESTORE_QUEUE, TO_MAILDROP, AddPostfix

STARTS = '<rsc_op id="{0}" operation="{1}" on_node="{2}"><primitive id="{3}"/></rsc_op>'
PLANNED = ("monitor", "bob", "postfix"), ("start", "bob", "postfix")


def graph(*actions):
    """Return a transition graph of Pacemaker. actions: (operation, node, resource)."""
    return "<transition_graph>" + "".join(
        "<synapse><action_set>" + STARTS.format(number, *action) + "</action_set></synapse>"
        for number, action in enumerate(actions)) + "</transition_graph>"


def running(*more):
    """Return a manually configured pair. more: further actions that Pacemaker would run."""
    document = configuration(resources=MAIL)
    outputs = {"ip -json": "[]", "--scope configuration": document.decode(),
               "test -L": errors.Failed("no"),
               "mountpoint": errors.Failed("no"), "list-unit-files": "postfix.service enabled"}
    site = model.site_from_configuration(cib.parse(document), Contents())
    return model.Pair(site, ScriptedNode("bob", {
        "df ": "Avail Mounted on\n  500 /var/lib/cyrus", "--locate": "bob",
        f"cat {cluster.GRAPH}": graph(*PLANNED, *more),
        f"cat {cluster.DRAFT}": "<cib/>", **outputs}), ScriptedNode("alice", outputs))


def add(pair):
    runner.run([AddPostfix(pair)], print)


def is_loaded(pair):
    return any(script.startswith(" ".join(MODIFY)) for script in pair.active.ran)


def test_postfix_gets_the_disk_and_the_address_of_the_mail():
    pair = running()
    add(pair)
    [patch] = [script for script in pair.active.ran if script.startswith(" ".join(MODIFY))]
    for part in ('name="queue_dir" value="/var/lib/cyrus/postfix"',
                 'score="INFINITY" rsc="postfix" with-rsc="ip"',
                 'kind="Mandatory" first="ip" then="postfix"',
                 'kind="Mandatory" first="lib" then="postfix"',
                 'kind="Optional" first="imapd" then="postfix"'):
        assert part in patch


def test_nothing_is_changed_if_another_resource_would_move():
    pair = running(("stop", "bob", "imapd"), ("stonith", "alice", ""))
    with pytest.raises(errors.Failed, match="also start, stop or move imapd.* stonith alice"):
        add(pair)
    assert not is_loaded(pair) and "list-units" not in pair.active.log + pair.standby.log


@pytest.mark.parametrize("outputs, why", [
    ({"sh postconf": errors.Failed("")}, "Postfix is not installed on alice"),
    ({"test -L": "yes"}, "/var/spool/postfix on alice is a symbolic link"),
    ({"mountpoint": "yes"}, "/var/spool/postfix on alice is a separate file system")])
def test_node_that_cannot_run_postfix_is_refused(outputs, why):
    pair = running()
    pair.standby.outputs.update(outputs)
    with pytest.raises(errors.Failed, match=why):
        add(pair)


SASLAUTHD = "/run/saslauthd /var/spool/postfix/var/run/saslauthd none bind"


def with_bind_mount():
    pair = running()
    pair.active.outputs = {"mountpoint -q /var/spool/postfix/": "", "cat /etc/fstab": SASLAUTHD,
                           "stat -L": "root:sasl:710", **pair.active.outputs}
    return pair


def test_the_standby_gets_the_mounts_of_the_chroot():
    pair = with_bind_mount()
    pair.standby.outputs = {"test -e /run/saslauthd": errors.Failed(""), **pair.standby.outputs}
    add(pair)
    assert "install -d -o root -g sasl -m 710" in pair.standby.log
    assert f"/etc/fstab append {SASLAUTHD},nofail 0 0" in pair.standby.log
    pair.standby.outputs["cat /etc/fstab"] = f"{SASLAUTHD},nofail"
    assert CopyQueueMounts(pair).done()


def test_a_mount_that_fails_on_the_standby_is_a_warning():
    pair = with_bind_mount()
    pair.standby.outputs["mount -o"] = errors.Failed("permission denied")
    assert "warning: bob binds /run/saslauthd to " in CopyQueueMounts(pair).apply()


def test_postfix_runs_as_before_if_it_cannot_start_on_the_disk():
    pair = running()
    pair.active.outputs["postfix start"] = errors.Failed("no room")
    with pytest.raises(errors.Failed, match="no room$"):
        add(pair)
    assert not is_loaded(pair)
    for node in pair.nodes:
        assert "systemctl start postfix.service" in "".join(node.ran[-2:])


def assert_order(commands, *parts):
    """Assert that each part is in a command that follows that of the previous part."""
    remaining = iter(commands)
    for part in parts:
        assert any(part in command for command in remaining), part


@pytest.mark.parametrize("fails", [False, True])
def test_queue_is_copied_before_its_deletion_and_while_postfix_is_stopped(monkeypatch, fails):
    pair, commands = running(), []
    monkeypatch.setattr("mailha.steps.units.running", lambda node, names: ["postfix.service"])
    monkeypatch.setattr("mailha.tasks.setup.steps.postfix.rsync",
                        lambda *arguments, **options: commands.append("rsync"))
    pair.standby.outputs[TO_MAILDROP] = "moved5A3F1"
    if fails:
        pair.active.outputs["postfix start"] = errors.Failed("no room")
    for node in pair.nodes:
        node.ran = commands
    with contextlib.suppress(errors.Failed):
        add(pair)
    stop = "systemctl stop -- postfix.service"
    assert_order(commands, stop, TO_MAILDROP, "rsync", "moved* -delete", stop, "postfix start")
    if fails:
        assert_order(commands, "postfix start", "postfix stop", RESTORE_QUEUE, "systemctl start")


def test_failed_postfix_restart_is_reported():
    pair = running()
    pair.active.outputs.update(dict.fromkeys(["postfix start", "postfix status"],
                                             errors.Failed("no room")))
    with pytest.raises(errors.Failed, match="no room.*Postfix is stopped on bob.*systemctl start"):
        add(pair)


def test_interruption_leaves_postfix_neither_stopped_nor_half_added():
    outcomes = set()
    for pair in interrupted_at_each_command(running, add):
        outcomes.add(is_loaded(pair))
        assert "guards on" in pair.standby.log if is_loaded(pair) else not pair.standby.ran
    assert outcomes == {False, True}


@pytest.mark.parametrize("typed, given, moves", [
    ("y\n", None, True), ("n\n", None, False), ("", {"postfix": "yes"}, True), ("", {}, False)])
def test_postfix_moves_with_the_mail_only_after_a_yes(monkeypatch, typed, given, moves):
    """An answers file from an earlier release has no such answer, which means no."""
    monkeypatch.setattr("sys.stdin", io.StringIO(typed))
    monkeypatch.setattr(running_pair, "_has_postfix_outside", lambda pair: True)
    monkeypatch.setattr(running_pair, "require_unchanged", lambda pair: None)
    monkeypatch.setattr(running_pair.unit, "reserved", lambda *_: contextlib.nullcontext())
    machine, pair, out = FakeMachine(), running(), io.StringIO()
    running_pair.update(machine, Terminal(out, out), questions.Questions(machine, given), pair,
                        running_pair.Work(extends=True), dry_run=False)
    assert is_loaded(pair) == moves
    assert ("The MX record must point to 192.0.2.50" if moves else "/etc/mailha/one-node") \
        in " ".join(out.getvalue().split())


def test_incomplete_messages_stay_on_the_other_node(tmp_path):
    drop = tmp_path / "maildrop"
    drop.mkdir()
    for name, mode in (("5A3F1", 0o700), ("5A3F2", 0o600), ("moved7", 0o700)):
        (drop / name).write_text("x")
        (drop / name).chmod(mode)
    script = TO_MAILDROP.replace("/var/spool/postfix", str(tmp_path)).replace("postsuper", "true")
    result = subprocess.run(["sh", "-euc", script], stdout=subprocess.PIPE, check=True)
    assert result.stdout == b"moved5A3F1\n"
    assert sorted(file.name for file in drop.iterdir()) == ["5A3F2", "moved5A3F1", "moved7"]
