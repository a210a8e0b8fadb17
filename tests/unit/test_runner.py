# SPDX-License-Identifier: GPL-2.0-or-later
"""tests/run counts only tests that have succeeded, shows its progress, and resumes a release."""

import os
import re
import shutil
import signal
import subprocess
import sys
import time

import pytest
import this_host

from ledger import book
from runner import job, parts, verdicts, workspace
from runner.job import CHECKOUT, Capacity, Job
from runner.run import Run
from twonode import image

EVERY_KIND = """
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

RELEASE = "pytestmark = pytest.mark.release\n"
PASSES = "def test_it(): pass"
NEEDS_FIX = "def test_it(): assert Path('fixed').exists()"
HANGS = """
@pytest.fixture
def lab():
    Path("up").touch()
    yield
    Path("up").unlink()
def test_it(lab):
    Path("hanging").touch()
    Path("fixed").exists() or signal.pause()
"""

# The runner, in a checkout that needs no image.
RUNNER = """
import sys
from pathlib import Path
from runner import job, run
job.CHECKOUT, run.LONGEST_SILENCE = Path.cwd(), 0.5
from runner import __main__ as program
program.parts.GATE = [(f"tests/lab/{path.name}", "bookworm")
                      for path in sorted(Path("tests/lab").glob("test_gate_*"))]
program.build_images = lambda run, jobs: None
program.evidence.PLACE = Path.cwd()
program.Capacity.of_this_machine = lambda: job.Capacity(2, 24000)
sys.exit(program.main(sys.argv[1:]))
"""


class Checkout:
    """A checkout with a few tiny tests."""

    def __init__(self, path):
        self.path = path
        shutil.copy(CHECKOUT / "setup.cfg", path)
        # The runner and the tiny tests write only to the top directory.
        (path / ".gitignore").write_text("/*\n!/*/\n__pycache__/\n.hypothesis/\n")
        for folder in ("lab", "contract"):
            (path / "tests" / folder).mkdir(parents=True)

    def add(self, **files):
        for name, text in files.items():
            head = "import os, signal, time, pytest\nfrom pathlib import Path\n"
            (self.path / f"tests/lab/test_{name}.py").write_text(head + text)

    def write(self, name, text):
        (self.path / name).parent.mkdir(exist_ok=True)
        (self.path / name).write_text(text)

    def commit(self):
        this_host.require("git")
        git = ["git", "-C", self.path, "-c", "user.name=test", "-c", "user.email=test@example.org"]
        for command in (["init", "-q"], ["add", "."], ["commit", "-qm", "test", "--no-gpg-sign"]):
            subprocess.run([*git, *command], check=True)

    def start(self, *arguments):
        environment = {**os.environ, **job.ENVIRONMENT, "LAB_SUITE": "bookworm"}
        environment.update(PYTEST_DISABLE_PLUGIN_AUTOLOAD="1", PYTEST_PLUGINS="pytest_timeout")
        return subprocess.Popen(
            [sys.executable, "-c", RUNNER, *arguments],
            cwd=self.path,
            env=environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def run(self, *arguments, code):
        with self.start(*arguments) as runner:
            output = runner.communicate(timeout=600)[0]
        assert runner.returncode == code, output
        return output

    def table(self, name):
        return [line.split("\t") for line in (self.path / name).read_text().splitlines()]

    def last_tests(self):
        """Return the Debian release and the short name of each test of the last run."""
        rows = self.table("durations.tsv")[1:]
        return sorted(f"{row[3]} {row[4].removeprefix('tests/lab/test_')}" for row in rows)


@pytest.fixture
def checkout(tmp_path):
    return Checkout(tmp_path)


@pytest.mark.all
def test_only_a_successful_test_counts_as_passed(checkout):
    checkout.add(
        journey_short=PASSES,
        every=EVERY_KIND,
        dying="def test_dying(): os._exit(3)",
        broken="import a_module_that_is_not_there",
        skipping="pytest.skip('not today', allow_module_level=True)",
    )
    output = checkout.run("lab", code=1)
    assert output.endswith("\n2 passed, 8 failed\n")
    for pattern in (
        "test_bad .*AssertionError: one is not two",
        "test_skipped .*no reason",
        "test_expected_to_fail .*skipped",
        "test_with_a_broken_fixture .*setup failed: ValueError: broken fixture",
        "test_that_ends_badly .*teardown failed: ValueError: broken end",
        "test_dying.py .*exited with 3",
        "test_broken.py .*a_module_that_is_not_there",
        "test_skipping.py .*not today",
    ):
        assert re.search(f"(?m)^FAILED .*{pattern}", output), pattern


def test_run_without_any_test_fails_and_names_what_was_left_out(checkout, monkeypatch):
    monkeypatch.setenv("LEFT_OUT", "lab is left out")
    output = checkout.run("journey", code=1)
    assert re.search(r"\nlab is left out\nThe run took .*\n0 passed, 0 failed\n$", output)


@pytest.mark.all
def test_journey_ends_at_the_failed_stage_and_records_the_cpu_time(checkout):
    busy = "def test_busy():\n end = time.process_time() + 0.2\n while time.process_time() < end: 0"
    checkout.add(journey_some=f"{busy}\n{NEEDS_FIX}\ndef test_undo(): pass")
    assert checkout.run("journey", "some", code=1).endswith("\n1 passed, 1 failed\n")
    assert float(checkout.table("durations.tsv")[1][1]) >= 0.2


@pytest.mark.all
def test_interrupted_release_repeats_only_failed_and_unfinished_files(checkout):
    checkout.add(
        gate_good=RELEASE + PASSES, gate_bad=RELEASE + NEEDS_FIX, gate_slow=RELEASE + HANGS
    )
    checkout.commit()
    with checkout.start("release") as runner:
        for line in runner.stdout:  # it is not silent while a test hangs
            if "running lab/gate_slow; 0 jobs" in line and (checkout.path / "hanging").exists():
                break
        runner.send_signal(signal.SIGTERM)
        output = runner.stdout.read()
    assert runner.returncode == 1 and "1 of the 3 jobs of release have passed" in output, output
    assert not (checkout.path / "up").exists(), "the lab was not removed"

    code = checkout.table("release-verdicts.tsv")[0][0]
    with (checkout.path / "release-verdicts.tsv").open("a") as record:
        record.write(f"{code}\t60000\tended\t-\n{code}\t1\tcut off by a crash of the host")
    (checkout.path / "fixed").touch()
    output = checkout.run("release", code=0)
    assert checkout.last_tests() == [
        "bookworm gate_bad.py::test_it",
        "bookworm gate_slow.py::test_it",
    ]
    assert "test_gate_bad.py on bookworm has passed only after a failure" in output
    assert re.search(r"All runs of release on this code took 10\d\d min", output)


@pytest.mark.all
def test_verdict_counts_only_while_nothing_but_documents_change(checkout):
    checkout.add(gate_good=RELEASE + PASSES)
    checkout.commit()
    assert checkout.run("release", code=0).endswith("\n1 passed, 0 failed\n")

    checkout.write("docs/page.md", "committed")
    checkout.commit()
    checkout.write("docs/page.md", "not committed")
    assert checkout.run("release", code=0).endswith("\n0 passed, 0 failed\n")

    checkout.write("lib/module.py", "")
    assert "lib/module.py is not committed" in checkout.run("release", code=2)
    checkout.commit()
    assert checkout.run("release", code=0).endswith("\n1 passed, 0 failed\n")


@pytest.mark.all
def test_release_does_not_pass_if_the_code_changes_during_the_run(checkout):
    checkout.add(gate_editor=RELEASE + "def test_it(): Path('tests/new.py').touch()")
    checkout.commit()
    output = checkout.run("release", code=1)
    assert "0 of the 1 jobs" in output and "The code has changed during the run" in output


def test_documents_are_the_pages_but_not_their_generator():
    for path in ("README.md", "docs/cockpit.png", "man/mailha.8.in", "examples/some/README.md"):
        assert verdicts.is_document(path)
    for path in ("man/generate", "man/manpages/page.py", "examples/some/cib.crm", "lib/some.py"):
        assert not verdicts.is_document(path)


@pytest.mark.all
def test_weekly_runs_a_file_whole_and_its_variants_on_one_debian(checkout):
    variant = "\n@pytest.mark.weekly\ndef test_variant(): pass"
    checkout.add(
        journey_short=PASSES,
        some=f"pytestmark = pytest.mark.each_debian\n{PASSES}{variant}",
        gate_good=RELEASE + PASSES,
        lab_tool=f"pytestmark = pytest.mark.tools\n{PASSES}",
    )
    checkout.run("lab", code=0)
    assert checkout.last_tests() == [
        "bookworm journey_short.py::test_it",
        "bookworm some.py::test_it",
    ]
    checkout.run("weekly", code=0)
    assert checkout.last_tests() == [
        "bookworm some.py::test_it",
        "bookworm some.py::test_variant",
        "bullseye some.py::test_it",
        "trixie some.py::test_it",
    ]


def test_each_test_belongs_to_all_release_tools_or_weekly(monkeypatch):
    """`all`, `weekly` and `tools` find their files by the markers; GATE is a list."""
    monkeypatch.setattr(parts, "_selected", lambda folder, option: parts._files(folder))
    monkeypatch.setattr(parts, "USUAL", "bookworm")
    monkeypatch.delenv("LAB_SUITE", raising=False)
    files = [str(path.relative_to(CHECKOUT)) for path in CHECKOUT.glob("tests/**/test_*.py")]
    in_all = {"tests/ledger/test_ledger.py"}
    for one in parts.everything():
        in_all.update(file for file in files if file.startswith(tuple(one.files)))
    assert in_all == set(files)

    for file in files:
        source = (CHECKOUT / file).read_text()
        if not file.startswith(parts.MACHINE_FOLDERS):
            assert not re.search(r"(?m)^(@|pytestmark).*mark\.(release|weekly|tools)", source), file
        else:
            suite = parts.JOURNEY_SUITES.get(parts._subject(file), "bookworm")
            assert ("mark.release" in source) == ((file, suite) in parts.GATE), file
            assert "mark.tools" not in source or file.startswith("tests/lab/")


@pytest.mark.all
def test_marker_of_a_test_overrides_that_of_its_file(checkout):
    checkout.add(
        gate_variant=f"{RELEASE}{PASSES}\n@pytest.mark.weekly\ndef test_variant(): pass",
        gate_promise=f"pytestmark = pytest.mark.weekly\n{PASSES}\n"
        "@pytest.mark.release\ndef test_promise(): pass",
    )
    checkout.commit()
    checkout.run("release", code=0)
    assert checkout.last_tests() == [
        "bookworm gate_promise.py::test_promise",
        "bookworm gate_variant.py::test_it",
    ]


def test_hosted_shares_of_weekly_hold_each_job_once():
    workflow = (CHECKOUT / ".github/workflows/weekly.yml").read_text()
    jobs, hosted = list(range(100)), []
    for fraction in re.findall(r"- weekly (\S+)", workflow):
        hosted += parts.share(jobs, fraction)
    assert sorted(hosted) == jobs


@pytest.mark.parametrize("fraction", ["0/8", "9/8", "2", "tests/lab/test_update.py"])
def test_wrong_share_is_refused(fraction):
    with pytest.raises(parts.CannotSelect, match="is no share"):
        parts.share([], fraction)


def test_named_file_runs_whole(monkeypatch):
    monkeypatch.chdir(CHECKOUT / "tests/lab")
    [one] = parts.whole_files(["test_restore.py"])
    assert (one.files, one.options) == (["tests/lab/test_restore.py"], [])
    with pytest.raises(parts.CannotSelect, match="conftest.py is no file of tests"):
        parts.whole_files(["conftest.py"])


@pytest.mark.parametrize(
    "cores, mebibytes, load, number",
    [
        (2, 24000, job.ORDINARY_LOAD, 5),
        (1, 24000, job.ORDINARY_LOAD, 2),
        (16, 64000, job.ORDINARY_LOAD, 6),
        (2, 3100, job.ORDINARY_LOAD, 3),
        (2, 500, job.ORDINARY_LOAD, 1),
        (2, 24000, job.PAIR_LOAD, 2),
        (2, 24000, job.EMULATED_LOAD, 2),
    ],
)
def test_jobs_at_a_time_depend_on_cores_and_memory_up_to_a_limit(cores, mebibytes, load, number):
    capacity, one = Capacity(cores, mebibytes), Job("some", [], load=load)
    assert capacity.fits([one] * number) and not capacity.fits([one] * (number + 1))


@pytest.mark.all
def test_job_starts_only_when_it_fits(tmp_path):
    (tmp_path / "test_some.py").write_text(PASSES)
    one, times = Job("some", [str(tmp_path / "test_some.py")], load=job.EMULATED_LOAD), []
    run = Run(Capacity(2, 24000))
    run.all([one] * 3, lambda process: times.append((process.started, time.monotonic())))
    starts, ends = map(sorted, zip(*times))
    assert run.conclude() and starts[1] < ends[0] < starts[2]


@pytest.mark.all
def test_small_job_passes_a_pair_that_does_not_fit(tmp_path):
    (tmp_path / "test_some.py").write_text(PASSES)
    files, ended = [str(tmp_path / "test_some.py")], []
    pairs = [Job(name, files, load=job.PAIR_LOAD) for name in ("first", "second", "third")]
    Run(Capacity(2, 24000)).all([*pairs, Job("small", files)], ended.append)
    ended.sort(key=lambda process: process.started)
    assert [process.job.name for process in ended] == ["first", "second", "small", "third"]


IN_WORKSPACE = """
import os
from ledger import book
def test_it(tmp_path):
    assert os.path.exists("marker")
    book.add(["step Some"])
"""


@pytest.mark.all
def test_job_runs_in_the_checkout_of_its_workspace_and_adds_to_the_ledger(tmp_path, monkeypatch):
    monkeypatch.setenv(book.VARIABLE, str(tmp_path / "ledger"))
    monkeypatch.setattr(job, "python_path", lambda checkout: job.ENVIRONMENT["PYTHONPATH"])
    (tmp_path / "marker").touch()
    (tmp_path / "test_some.py").write_text(IN_WORKSPACE)
    run = Run(Capacity(2, 24000))
    run.workspace = workspace.Workspace(sys.executable, tmp_path, tmp_path, None)
    run.all([Job("some", ["test_some.py"], in_memory=True, in_workspace=True)])
    assert run.conclude() and book.read() == {"step Some"}


def test_only_the_plain_run_keeps_debians_python_for_the_unit_tests(monkeypatch):
    monkeypatch.setattr(parts, "_selected", lambda folder, option: parts._files(folder))
    names = {one.name for one in parts.everything() if one.in_workspace}
    assert names == {"types", "unit 1", "unit 2", "unit 3"}
    assert not any(one.in_workspace for one in [*parts.quick(), *parts.anywhere()])


def test_workspace_gets_the_libraries_and_the_tools():
    names = {re.match(r"[\w-]+", name)[0] for name in workspace.requirements(CHECKOUT)}
    assert {"cryptography", "lxml", "hypothesis", "mypy", "pytest", "pytest-timeout"} <= names


def test_missing_python_is_reported_with_a_remedy(monkeypatch):
    monkeypatch.setenv("MAILHA_PYTHON", "/missing/python3")
    with pytest.raises(workspace.PythonFailed, match="cannot run /missing/python3: .* in PATH"):
        workspace.Python.of_path(CHECKOUT)


def test_each_name_in_the_tables_matches_a_file():
    for name in (*parts.LONGEST, *parts.ONE_LAB, *parts.JOURNEY_SUITES):
        assert list(CHECKOUT.glob(f"tests/lab/test_{name}.py")), name
    for name in (*parts.QUICK_CONTRACT, *parts.ANYWHERE):
        assert (CHECKOUT / f"tests/contract/test_{name}.py").exists()
    for file in (*dict(parts.GATE), *parts.ON_TESTING):
        assert (CHECKOUT / file).exists()


def test_only_its_own_part_needs_debian_testing(monkeypatch):
    monkeypatch.setattr(parts, "_selected", lambda folder, option: parts._files(folder))
    monkeypatch.setattr(parts, "USUAL", "bookworm")
    monkeypatch.delenv("LAB_SUITE", raising=False)
    others = [*parts.everything(), *parts.release(), *parts.weekly(), *parts.tools()]
    assert image.TESTING not in {one.suite for one in others}
    assert {one.suite for one in parts.PARTS["testing"]()} == {image.TESTING}


def test_help_and_workflow_name_every_journey():
    text = subprocess.check_output([CHECKOUT / "tests/run", "--help"], text=True)
    assert [name for name in parts.journey_names() if name not in text] == []
    workflow = (CHECKOUT / ".github/workflows/tests.yml").read_text()
    # The part "lab" runs the short one.
    hosted = [*re.findall(r"- journey (\w+)", workflow), parts.QUICK_JOURNEY]
    assert sorted(hosted) == parts.journey_names()


def test_unknown_journey_is_reported(checkout):
    checkout.add(journey_dovecot=PASSES)
    assert "unknown journey dovcot; use one of dovecot" in checkout.run("journey", "dovcot", code=2)


@pytest.mark.parametrize("name", parts.journey_names())
def test_journey_ends_by_reading_back_every_message(name):
    source = (CHECKOUT / f"tests/lab/test_journey_{name}.py").read_text()
    assert "traffic.require_all()" in source.rpartition("\ndef test_")[2]
