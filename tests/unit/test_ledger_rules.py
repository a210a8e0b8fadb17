# SPDX-License-Identifier: GPL-2.0-or-later
"""The ledger of `tests/run all` records only successes."""

from __future__ import annotations

import subprocess
import sys

import pytest

from ledger import book, recorder, required
from runner import parts

EXCEPTIONS = required.exceptions(required.EXCEPTIONS.read_text())

HISTORY = """<cib><status><node_state uname="alice"><lrm><lrm_resources>
<lrm_resource type="dovecot" provider="mailha">
  <lrm_rsc_op operation="start" rc-code="0"/><lrm_rsc_op operation="monitor" rc-code="190"/>
</lrm_resource>
<lrm_resource type="postfix" provider="mailha"><lrm_rsc_op operation="stop" rc-code="1"/>
</lrm_resource>
<lrm_resource type="postfix" provider="heartbeat"><lrm_rsc_op operation="start" rc-code="0"/>
</lrm_resource>
</lrm_resources></lrm></node_state></status></cib>"""

STEPS = """
from mailha.steps.step import Step
class Base(Step):
    def apply(self): return self.node()
class Inheriting(Base): pass
class Failing(Step):
    def apply(self): raise OSError
class FailingAfterBase(Base):
    def apply(self): super().apply(); raise OSError
for kind in (Inheriting, Failing, FailingAfterBase):
    try: kind(lambda: "").apply()
    except OSError: pass
"""

COMMAND = "from mailha.cli.main import main; main({!r})"


def recorded(tmp_path, program, installed="of the checkout"):
    """Run a program as on a node, and return its entries."""
    files = {"ENTRIES": "", "INSTALLED_SUMS": installed, "CHECKOUT_SUMS": "of the checkout"}
    lines = [f"import sys; sys.path[:0] = {sys.path!r}", "from ledger import recorder"]
    for name, text in files.items():
        (tmp_path / name).write_text(text)
        lines.append(f"recorder.{name} = {str(tmp_path / name)!r}")
    subprocess.run([sys.executable, "-c", "\n".join([*lines, "recorder.start()", program])],
                   capture_output=True, timeout=120)
    return set((tmp_path / "ENTRIES").read_text().splitlines())


def test_only_a_successful_step_is_recorded(tmp_path):
    assert recorded(tmp_path, STEPS) == {"step Base", "step Inheriting"}


@pytest.mark.parametrize("argv, is_recorded", [
    (["complete", "--", "swi"], True), (["complete", "--help"], False), (["complet"], False)])
def test_only_a_successful_command_is_recorded(tmp_path, argv, is_recorded):
    assert ("command mailha complete" in recorded(tmp_path, COMMAND.format(argv))) == is_recorded


@pytest.mark.parametrize("line, code, options", [
    ("spare --undo --interval=3", 0, {"--undo", "--interval"}), ("spare --undo", 1, set()),
    ("spare --undo --dry-run", 0, set()), ("backup --stop -- tar --yes --help", 0, {"--stop"})])
def test_option_counts_only_in_a_successful_run(line, code, options):
    assert {entry.split()[-1] for entry in recorder.option_entries(line.split(), code)} == options


def test_option_is_recorded_on_a_node(tmp_path):
    program = "from mailha.cli import complete; complete.run = lambda *_: 0\n" \
        "complete.declare = lambda parser: parser.add_argument('--new', action='store_true')\n"
    entries = recorded(tmp_path, program + COMMAND.format(["complete", "--new"]))
    assert "option mailha complete --new" in entries


def test_requirements_include_the_options_that_change_something():
    options = {entry.removeprefix("option mailha ") for entry in required.options()}
    assert {"spare --pair-is-gone", "restore --undo", "sync push --force"} <= options
    assert options.isdisjoint({"status --all", "spare --dry-run", "spare --receive"})


def test_another_release_is_not_recorded(tmp_path):
    assert not recorded(tmp_path, STEPS, installed="of an earlier release")


def test_only_successful_actions_of_our_agents_are_recorded():
    assert book.agent_actions(HISTORY, "alice") == ["agent dovecot start"]
    assert book.agent_actions(HISTORY, "bob") == []


def test_requirements_include_verbs_actions_and_inherited_steps():
    assert {"command mailha sync push", "command mailha-alert"} <= required.commands()
    assert {"agent site-mounts stop", "fence agent fence_libvirt"} <= required.agents()
    assert "step StartSbd" in required.steps() and "step ClusterStep" not in required.steps()


def test_every_exception_is_a_step():
    assert set(EXCEPTIONS) - required.steps() == set()


def test_each_entry_that_all_leaves_out_has_a_journey_in_release():
    wanted = required.commands() | required.options() | required.agents() | required.steps()
    gate = {file for file, _ in parts.GATE}
    for entry, journey in required.in_release().items():
        assert entry in wanted and f"tests/lab/test_journey_{journey}.py" in gate, entry
