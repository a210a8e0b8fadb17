# SPDX-License-Identifier: GPL-2.0-or-later
"""The runner of tests/run counts a test as passed only if it ran and succeeded."""

from __future__ import annotations

import re
import shutil
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path
from typing import Set

import pytest
import runner

EVERY_KIND = """
import os
import pytest

def test_good(): pass
def test_bad(): assert 1 == 2, "one is not two"
def test_skipped(): pytest.skip("no reason")
@pytest.mark.xfail(strict=False)
def test_expected_to_fail(): assert False
@pytest.fixture
def broken(): raise ValueError("broken fixture")
def test_with_a_broken_fixture(broken): pass
@pytest.fixture
def breaking():
    yield
    raise ValueError("broken end")
def test_that_ends_badly(breaking): pass
"""


def test_only_a_successful_test_counts_as_passed(
        tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    files = {"every": EVERY_KIND, "dying": "import os\ndef test_dying(): os._exit(3)\n",
             "broken": "import a_module_that_is_not_there\n",
             "skipping": "import pytest\npytest.skip('not today', allow_module_level=True)\n"}
    for name, text in files.items():
        (tmp_path / f"test_{name}.py").write_text(text)
    run = runner.Run()
    run.all([runner.Job([str(tmp_path / f"test_{name}.py")]) for name in files], 2 * runner.CORE)
    assert not run.conclude()
    output = capfd.readouterr().out
    assert output.splitlines()[-1] == "1 passed, 8 failed"
    for words in ("test_bad: failure: AssertionError: one is not two",
                  "test_skipped: skipped: no reason", "test_expected_to_fail: skipped",
                  "test_with_a_broken_fixture: error", "test_that_ends_badly: error",
                  "test_dying.py: exited with 3", "test_broken: error: collection failure",
                  "test_skipping: skipped"):
        assert re.search(f"^FAILED .*{re.escape(words)}", output, re.MULTILINE), words


def test_summary_ends_with_omitted_parts_and_totals(
        monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]) -> None:
    monkeypatch.setenv("LEFT_OUT", "lab is left out")
    assert not runner.Run().conclude()      # without any test
    assert capfd.readouterr().out.endswith("\nlab is left out\n0 passed, 0 failed\n")


def test_interrupted_test_runs_its_teardown(tmp_path: Path) -> None:
    (tmp_path / "test_one.py").write_text(
        "import time\nfrom pathlib import Path\nimport pytest\n@pytest.fixture\ndef laboratory():\n"
        f"    up = Path({str(tmp_path / 'up')!r})\n    up.touch()\n    yield\n    up.unlink()\n"
        "def test_one(laboratory): time.sleep(1000)\n")
    script = ("import runner, sys\nrunner.waiting = lambda *options: [runner.Job(sys.argv[1:])]\n"
              "sys.exit(runner.main(['anywhere']))")
    with subprocess.Popen([sys.executable, "-c", script, str(tmp_path / "test_one.py")],
                          cwd=runner.CHECKOUT / "tests", stdout=subprocess.PIPE,
                          encoding="utf-8") as running:
        deadline = time.monotonic() + 60
        while not (tmp_path / "up").exists():
            assert time.monotonic() < deadline
            time.sleep(0.01)
        running.send_signal(signal.SIGTERM)
        output, _ = running.communicate(timeout=60)
    assert running.returncode == 1 and "\n0 passed, " in output, output
    assert not (tmp_path / "up").exists()


@pytest.mark.parametrize("cores, mebibytes, number", [
    (2, 24000, 5), (1, 24000, 2), (16, 6000, 6), (2, 3100, 3), (2, 500, 2)])
def test_parallel_jobs_depend_on_cores_and_memory(
        cores: int, mebibytes: int, number: int) -> None:
    assert runner.capacity(cores, mebibytes) // runner.ORDINARY_LOAD == number


def test_file_gets_no_job_only_if_its_tests_have_other_marks(tmp_path, monkeypatch):
    monkeypatch.setattr(runner, "CHECKOUT", tmp_path)
    shutil.copy(Path(runner.__file__).parents[1] / "setup.cfg", tmp_path)
    folder = tmp_path / "some"
    folder.mkdir()
    (folder / "test_quick.py").write_text("def test_it(): pass")
    (folder / "test_slow.py").write_text("import pytest\n@pytest.mark.slow\ndef test_it(): pass")
    (folder / "test_skip.py").write_text("import pytest\npytest.importorskip('missing')")
    assert sorted(runner.files_with_marks("some", "not slow", runner.USUAL)) == [
        "some/test_quick.py", "some/test_skip.py"]
    (folder / "test_broken.py").write_text("import missing")
    assert "some/test_broken.py" in runner.files_with_marks("some", "not slow", runner.USUAL)


@pytest.fixture
def all_files(monkeypatch):
    monkeypatch.setattr(runner, "files_with_marks", lambda folder, *_: runner.files(folder))


def test_run_does_not_end_with_a_long_file_that_runs_alone(all_files) -> None:
    first = runner.longest_first(runner.waiting("matrix", runner.USUAL))[:len(runner.LONGEST)]
    assert {Path(job.arguments[-1]).name for job in first} == set(runner.LONGEST)


def test_each_file_runs_once_and_shared_labs_are_grouped(all_files) -> None:
    groups = [set(job.arguments[2:]) for job in runner.waiting("lab", "bookworm")]
    assert set().union(*groups) == set(runner.files("tests/lab"))
    assert sum(map(len, groups)) == len(runner.files("tests/lab"))

    def sharing(start: str) -> Set[str]:
        return {file for file in runner.files("tests/lab") if Path(file).name.startswith(start)}

    assert sharing("test_cluster_") in groups and sharing("test_agent_") in groups


STAGES = """
from pathlib import Path
import pytest
pytestmark = pytest.mark.journey
def test_setup(): pass
def test_switchover():
    with Path(__file__).with_name("attempts").open("a") as attempts:
        attempts.write("x")
    assert False
def test_undo(): pass
"""


def test_journey_ends_at_the_failed_stage_and_does_not_repeat_it(
        tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "test_stages.py").write_text(STAGES)
    options = runner.journey("dovecot").arguments[:-1]
    run = runner.Run()
    run.job(runner.Job([*options, str(tmp_path / "test_stages.py")]))
    assert not run.conclude() and (tmp_path / "attempts").read_text() == "x"
    output = capfd.readouterr().out
    assert re.search(r"(?m)^FAILED \S*test_stages::test_switchover", output)
    assert re.search(r"Slowest tests:\n(.* s  \S*test_stages::test_\w+\n){2}\n", output)
    assert output.endswith("\n1 passed, 1 failed\n")


def test_only_all_leaves_out_the_slow_stages_of_a_journey(tmp_path, monkeypatch):
    folder = tmp_path / "tests/lab"
    folder.mkdir(parents=True)
    (tmp_path / "tests/contract").mkdir()
    shutil.copy(runner.CHECKOUT / "setup.cfg", tmp_path)
    (folder / "test_journey_some.py").write_text(
        "import pytest\npytestmark = pytest.mark.journey\ndef test_setup(): pass\n"
        "@pytest.mark.slow\ndef test_variant(): pass\n")
    monkeypatch.setattr(runner, "CHECKOUT", tmp_path)
    monkeypatch.setattr(runner.image, "ensure", lambda *arguments: None)
    monkeypatch.setattr(runner.image, "SUITES", [runner.USUAL])

    def stages(parts, journeys):
        run = runner.Run()
        runner.run_parts(parts, journeys, str(tmp_path), run)
        return [name.rpartition("::")[2] for name in run.passed]

    assert stages(["all"], ["some"]) == ["test_setup"]
    assert stages([], ["some"]) == stages(["matrix"], []) == ["test_setup", "test_variant"]


@pytest.mark.parametrize("names", [("drbd", "drbd", "cyrus"),
                                   ("drbd", "dovecot", "previous", "cyrus"),
                                   ("dovecot", "previous", "watchdog", "cyrus")])
def test_last_journey_waits_for_room_on_two_cores(monkeypatch, names):
    run, events = runner.Run(), []
    *first, last = map(runner.journey, names)
    together = threading.Barrier(len(first), timeout=60)

    def job(started):
        events.append(started)
        if started != last:
            together.wait()
            subprocess.run([sys.executable, "-c", "pass"])
            events.append("end")

    monkeypatch.setattr(run, "job", job)
    run.all([*first, last], runner.capacity(2, 24000))
    assert not run.failed and events.index(last) > events.index("end")


def test_help_names_every_journey() -> None:
    text = subprocess.check_output([runner.CHECKOUT / "tests/run", "--help"], text=True)
    assert [name for name in runner.journey_names() if name not in text] == []


def test_unknown_journey_is_reported(capfd: pytest.CaptureFixture[str]) -> None:
    assert runner.main(["journey", "dovcot"]) == 2
    assert "unknown journey dovcot; use one of bluemind, cyrus," in capfd.readouterr().err


@pytest.mark.parametrize("name", runner.journey_names())
def test_journey_ends_by_reading_back_every_message(name: str) -> None:
    source = (runner.CHECKOUT / runner.journey(name).arguments[-1]).read_text()
    assert "traffic.require_all()" in source.rpartition("\ndef test_")[2]
