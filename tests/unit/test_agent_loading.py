# SPDX-License-Identifier: GPL-2.0-or-later
"""An agent that is called during an upgrade of its package re-executes itself.

Without that, 35 of 9,668 monitors in a hundred upgrades loaded modules of two releases and failed.
"""

from __future__ import annotations

import ast
import importlib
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
    """A library that was installed long ago, with a runner that records its calls."""
    for name, text in (("__init__", ""), ("agent", "AGENT = 'the agent'"),
                       ("runner", "ran = []\ndef main(agent): ran.append(agent)")):
        path = tmp_path / "samplelib" / f"{name}.py"
        path.parent.mkdir(exist_ok=True)
        path.write_text(text)
    monkeypatch.syspath_prepend(str(tmp_path))
    monkeypatch.setattr(loading, "LIBRARY", str(tmp_path / "samplelib"))
    monkeypatch.setattr(loading, "AGENT_MODULES", {"sample": "samplelib.agent"})
    monkeypatch.setattr(loading, "RUNNERS", ("samplelib.runner", "samplelib.runner"))
    monkeypatch.setattr(loading, "_BEGIN", time.monotonic())
    monkeypatch.delenv(loading.START_VARIABLE, raising=False)
    monkeypatch.setattr(loading, "_last_change", lambda directory: 0.0)
    monkeypatch.setattr(loading, "QUIET_PERIOD", 0.1)
    yield tmp_path / "samplelib"
    for name in [name for name in sys.modules if name.partition(".")[0] == "samplelib"]:
        del sys.modules[name]


@pytest.fixture
def executed(monkeypatch: pytest.MonkeyPatch) -> list[Any]:
    """The recorded calls of os.execve()."""
    calls: list[Any] = []

    def execve(*arguments: Any) -> None:
        calls.append(arguments)
        raise Executed

    monkeypatch.setattr(os, "execve", execve)
    monkeypatch.setattr(sys, "argv", ["/usr/lib/ocf/resource.d/mailha/sample", "monitor"])
    return calls


def change(monkeypatch: pytest.MonkeyPatch, *, again: bool = False) -> None:
    """Simulate a change of the library now; with `again`, continuous changes."""
    now = time.time()
    monkeypatch.setattr(loading, "_last_change",
                        lambda directory: time.time() if again else now)


def test_agent_runs_after_loading(library: Path, executed: list[Any]) -> None:
    loading.run("sample")
    assert sys.modules["samplelib.runner"].ran == ["the agent"] and executed == []


def test_agent_re_executes_if_the_library_changed(library: Path, executed: list[Any],
                                                  monkeypatch: pytest.MonkeyPatch) -> None:
    change(monkeypatch)
    with pytest.raises(Executed):
        loading.run("sample")
    [(program, arguments, environment)] = executed
    assert program == sys.executable
    assert arguments[1:] == ["-I", "/usr/lib/ocf/resource.d/mailha/sample", "monitor"]
    assert float(environment[loading.START_VARIABLE]) == loading._BEGIN
    assert "samplelib.runner" not in sys.modules or not sys.modules["samplelib.runner"].ran


def test_import_error_during_upgrade_is_retried(
        library: Path, executed: list[Any], monkeypatch: pytest.MonkeyPatch) -> None:
    (library / "agent.py").write_text("from samplelib.runner import not_yet_there")
    change(monkeypatch)
    with pytest.raises(Executed):
        loading.run("sample")


def test_change_during_the_check_counts_as_a_change(
        library: Path, executed: list[Any], monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression: the change seemed to be in the future, so the monitor failed."""
    (library / "agent.py").write_text("from samplelib.runner import not_yet_there")
    monkeypatch.setattr(loading, "MIN_UPGRADE_WAIT", 0.2)
    change(monkeypatch, again=True)
    with pytest.raises(Executed):
        loading.run("sample")


def test_paused_upgrade_still_counts_as_an_upgrade(
        library: Path, executed: list[Any], monkeypatch: pytest.MonkeyPatch) -> None:
    (library / "agent.py").write_text("from samplelib.runner import not_yet_there")
    monkeypatch.setattr(loading, "_last_change", lambda directory: time.time() - 2)
    with pytest.raises(Executed):
        loading.run("sample")


def test_wait_for_upgrade_is_limited_by_the_action_timeout(
        library: Path, executed: list[Any], monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression: on a busy machine a monitor reported "not installed" and caused a failover."""
    (library / "agent.py").write_text("from samplelib.runner import not_yet_there")
    monkeypatch.setattr(loading, "_last_change", lambda directory: time.time() - 2)
    monkeypatch.setenv(loading.START_VARIABLE, str(loading._BEGIN - 10))
    monkeypatch.setenv("OCF_RESKEY_CRM_meta_timeout", "20000")
    with pytest.raises(Executed):
        loading.run("sample")
    monkeypatch.setenv("OCF_RESKEY_CRM_meta_timeout", "10000")
    with pytest.raises(ImportError, match="not_yet_there"):
        loading.run("sample")


def test_library_that_keeps_changing_is_used_as_it_is(
        library: Path, executed: list[Any], monkeypatch: pytest.MonkeyPatch) -> None:
    change(monkeypatch, again=True)
    monkeypatch.setenv(loading.START_VARIABLE, str(loading._BEGIN - loading.MAX_WAIT))
    loading.run("sample")
    assert sys.modules["samplelib.runner"].ran == ["the agent"]


def test_broken_installation_raises_import_error(library: Path, executed: list[Any]) -> None:
    (library / "agent.py").write_text("from samplelib import nothing")
    with pytest.raises(ImportError, match="nothing"):
        loading.run("sample")
    assert executed == []


def test_new_file_is_a_change_but_bytecode_is_not(tmp_path: Path) -> None:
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
def test_resource_shortage_is_not_reported_as_not_installed(
        library: Path, shortage: Exception, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(name: str) -> None:
        raise shortage

    monkeypatch.setattr(loading.importlib, "import_module", fail)
    with pytest.raises(SystemExit) as caught:
        loading.run("sample")
    assert str(caught.value).startswith("ocf-exit-reason:cannot load mailha: "), "text: exit code 1"


def test_each_executable_names_its_module() -> None:
    for path in [*AGENTS.iterdir(), *AGENTS.with_name("fence").iterdir()]:
        module = ast.get_docstring(ast.parse(path.read_text())).split()[-1].rstrip(".")
        assert importlib.import_module(module).AGENT is loading.declaration(path.name)


def test_monitor_loads_no_expensive_modules() -> None:
    agents = sorted({path.name for path in AGENTS.iterdir()} - {"config-sync"})
    script = (f"import sys; sys.path.insert(0, {str(Path(loading.LIBRARY).parent)!r})\n"
              "from mailha.agent import loading\nimport mailha.agent.run\n"
              f"for name in {agents}: loading.declaration(name)\n"
              "print(*sorted({'inspect', 'asyncio', 'logging'} & {*sys.modules}))")
    assert subprocess.run([sys.executable, "-IS", "-c", script], stdout=subprocess.PIPE,
                          check=True).stdout == b"\n"
