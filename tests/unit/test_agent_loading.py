# SPDX-License-Identifier: GPL-2.0-or-later
"""An agent that is called while its package is upgraded makes the same call once more.

Of 9,668 monitors during a hundred upgrades 35 had met modules of two releases and failed.
"""

from __future__ import annotations

import os
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import pytest

from mailha.agent import loading

AGENTS = Path(__file__).resolve().parents[2] / "agents"


class Executed(Exception):
    """The process would have been replaced by another one."""


@pytest.fixture
def library(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A library that was installed long ago, with an agent whose runner says that it ran."""
    for name, text in (("__init__", ""), ("agent", "AGENT = 'the agent'"),
                       ("runner", "ran = []\ndef main(agent): ran.append(agent)")):
        path = tmp_path / "trialhouse" / f"{name}.py"
        path.parent.mkdir(exist_ok=True)
        path.write_text(text)
    monkeypatch.syspath_prepend(str(tmp_path))
    monkeypatch.setattr(loading, "LIBRARY", str(tmp_path / "trialhouse"))
    monkeypatch.setattr(loading, "AGENT_MODULES", {"trial": "trialhouse.agent"})
    monkeypatch.setattr(loading, "RUNNERS", ("trialhouse.runner", "trialhouse.runner"))
    monkeypatch.setattr(loading, "_BEGIN", time.monotonic())
    monkeypatch.delenv(loading.START_VARIABLE, raising=False)
    monkeypatch.setattr(loading, "_last_change", lambda directory: 0.0)
    monkeypatch.setattr(loading, "QUIET_PERIOD", 0.1)
    yield tmp_path / "trialhouse"
    for name in [name for name in sys.modules if name.partition(".")[0] == "trialhouse"]:
        del sys.modules[name]


@pytest.fixture
def executed(monkeypatch: pytest.MonkeyPatch) -> list[Any]:
    """What the process is replaced by."""
    calls: list[Any] = []

    def execve(*arguments: Any) -> None:
        calls.append(arguments)
        raise Executed

    monkeypatch.setattr(os, "execve", execve)
    monkeypatch.setattr(sys, "argv", ["/usr/lib/ocf/resource.d/mailha/trial", "monitor"])
    return calls


def change(monkeypatch: pytest.MonkeyPatch, *, again: bool = False) -> None:
    """Let the library change now, and again and again if that is said."""
    now = time.time()
    monkeypatch.setattr(loading, "_last_change",
                        lambda directory: time.time() if again else now)


def test_an_agent_runs_when_all_of_it_is_loaded(library: Path, executed: list[Any]) -> None:
    loading.run("trial")
    assert sys.modules["trialhouse.runner"].ran == ["the agent"] and executed == []


def test_a_library_that_changes_is_loaded_anew(library: Path, executed: list[Any],
                                               monkeypatch: pytest.MonkeyPatch) -> None:
    change(monkeypatch)
    with pytest.raises(Executed):
        loading.run("trial")
    [(program, arguments, environment)] = executed
    assert program == sys.executable
    assert arguments[1:] == ["-I", "/usr/lib/ocf/resource.d/mailha/trial", "monitor"]
    assert float(environment[loading.START_VARIABLE]) == loading._BEGIN
    assert "trialhouse.runner" not in sys.modules or not sys.modules["trialhouse.runner"].ran


def test_modules_that_do_not_fit_together_are_no_failure_of_the_agent(
        library: Path, executed: list[Any], monkeypatch: pytest.MonkeyPatch) -> None:
    (library / "agent.py").write_text("from trialhouse.runner import not_yet_there")
    change(monkeypatch)
    with pytest.raises(Executed):
        loading.run("trial")


def test_a_library_that_changes_while_it_is_looked_at_has_changed(
        library: Path, executed: list[Any], monkeypatch: pytest.MonkeyPatch) -> None:
    """Its change was taken for one in the future, and the monitor said "not installed"."""
    (library / "agent.py").write_text("from trialhouse.runner import not_yet_there")
    monkeypatch.setattr(loading, "MIN_UPGRADE_WAIT", 0.2)
    change(monkeypatch, again=True)
    with pytest.raises(Executed):
        loading.run("trial")


def test_an_upgrade_that_pauses_on_a_busy_machine_is_still_one(
        library: Path, executed: list[Any], monkeypatch: pytest.MonkeyPatch) -> None:
    (library / "agent.py").write_text("from trialhouse.runner import not_yet_there")
    monkeypatch.setattr(loading, "_last_change", lambda directory: time.time() - 2)
    with pytest.raises(Executed):
        loading.run("trial")


def test_a_long_upgrade_is_waited_for_as_long_as_pacemaker_waits_for_the_agent(
        library: Path, executed: list[Any], monkeypatch: pytest.MonkeyPatch) -> None:
    """Else a busy machine had a monitor say "not installed", and the mail left the node."""
    (library / "agent.py").write_text("from trialhouse.runner import not_yet_there")
    monkeypatch.setattr(loading, "_last_change", lambda directory: time.time() - 2)
    monkeypatch.setenv(loading.START_VARIABLE, str(loading._BEGIN - 10))
    monkeypatch.setenv("OCF_RESKEY_CRM_meta_timeout", "20000")
    with pytest.raises(Executed):
        loading.run("trial")
    monkeypatch.setenv("OCF_RESKEY_CRM_meta_timeout", "10000")
    with pytest.raises(ImportError, match="not_yet_there"):
        loading.run("trial")


def test_a_library_that_never_comes_to_rest_is_used_as_it_is(
        library: Path, executed: list[Any], monkeypatch: pytest.MonkeyPatch) -> None:
    change(monkeypatch, again=True)
    monkeypatch.setenv(loading.START_VARIABLE, str(loading._BEGIN - loading.MAX_WAIT))
    loading.run("trial")
    assert sys.modules["trialhouse.runner"].ran == ["the agent"]


def test_a_broken_installation_is_said_to_be_one(library: Path, executed: list[Any]) -> None:
    (library / "agent.py").write_text("from trialhouse import nothing")
    with pytest.raises(ImportError, match="nothing"):
        loading.run("trial")
    assert executed == []


def test_a_new_file_is_a_change_and_a_compiled_one_is_none(tmp_path: Path) -> None:
    (tmp_path / "kopano" / "__pycache__").mkdir(parents=True)
    before = loading._last_change(str(tmp_path))
    (tmp_path / "kopano" / "__pycache__" / "agent.pyc").write_text("")
    assert loading._last_change(str(tmp_path)) == before
    while loading._last_change(str(tmp_path)) == before:        # the file system's clock ticks
        (tmp_path / "kopano" / "agent.py").write_text("")
        (tmp_path / "kopano" / "agent.py").unlink()


@pytest.mark.parametrize("shortage", [
    MemoryError(), OSError(24, "Too many open files"), SystemError("error return"),
    ImportError("failed to map segment from shared object", path="/usr/lib/python3/_json.so")])
def test_an_agent_that_lacks_memory_or_files_is_not_taken_for_one_that_is_not_installed(
        library: Path, shortage: Exception, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(name: str) -> None:
        raise shortage

    monkeypatch.setattr(loading.importlib, "import_module", fail)
    with pytest.raises(SystemExit) as ended:
        loading.run("trial")
    assert str(ended.value).startswith("ocf-exit-reason:cannot load mailha: "), "text: exit code 1"


def test_a_monitor_loads_nothing_that_it_can_do_without() -> None:
    agents = sorted({path.name for path in AGENTS.iterdir()} - {"config-sync"})
    script = (f"import sys; sys.path.insert(0, {str(Path(loading.LIBRARY).parent)!r})\n"
              "from mailha.agent import loading\nimport mailha.agent.run\n"
              f"for name in {agents}: loading.declaration(name)\n"
              "print(*sorted({'inspect', 'asyncio', 'logging'} & {*sys.modules}))")
    assert subprocess.run([sys.executable, "-IS", "-c", script], stdout=subprocess.PIPE,
                          check=True).stdout == b"\n"
