# SPDX-License-Identifier: GPL-2.0-or-later
"""Try a sample of the mutants, each against its related unit tests, in a copy of the checkout."""

import argparse
import collections
import compileall
import difflib
import hashlib
import itertools
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from mutation.mutants import population
from mutation.related import RelatedTests

CHECKOUT = Path(__file__).resolve().parents[2]
# The limit for one test. It is long, because a busy machine must not count as a noticed break.
TEST_SECONDS = 180


def parse_arguments():
    parser = argparse.ArgumentParser(prog="tests/mutation/run", description=__doc__)
    parser.add_argument("report", type=Path, help="the file to write, with a line for each mutant")
    parser.add_argument("--seed", default="1")
    parser.add_argument("--sample", type=int, default=100, help="the number of mutants")
    parser.add_argument("--only", default="", metavar="REGEX", help="such as services/stop.py")
    parser.add_argument("--others", type=Path, metavar="REPORT", help="leave out its mutants")
    parser.add_argument("--again", type=Path, metavar="REPORT", help="try only its survivors")
    return parser.parse_args()


def read_report(path):
    """Return the result of each mutant, by its name."""
    entries = map(json.loads, path.read_text().splitlines())
    return {entry["mutant"]: entry["result"] for entry in entries}


def choose(mutants, arguments):
    """Return the candidates in the seed's order, which a change of other code does not disturb."""
    mutants = [mutant for mutant in mutants if re.search(arguments.only, mutant.name)]
    if arguments.others:
        tried = read_report(arguments.others)
        mutants = [mutant for mutant in mutants if mutant.name not in tried]
    if arguments.again:
        results = read_report(arguments.again)
        mutants = [mutant for mutant in mutants if results.get(mutant.name) == "survived"]

    def position(mutant):
        return hashlib.sha256(f"{arguments.seed} {mutant.name}".encode()).digest()

    return sorted(mutants, key=position)


def copy_checkout(copy):
    """Copy the files that git does not ignore. The tests can read the copy, but not change it."""
    git = ["git", "-c", f"safe.directory={CHECKOUT}", "ls-files", "-zco", "--exclude-standard"]
    for name in subprocess.check_output(git, cwd=CHECKOUT, text=True).split("\0")[:-1]:
        if os.path.lexists(CHECKOUT / name):
            (copy / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(CHECKOUT / name, copy / name, follow_symlinks=False)
    subprocess.run(["chmod", "-R", "a+rX,go-w", copy.parent], check=True)
    compileall.compile_dir(copy, quiet=2)


def pytest(copy, *arguments, **environment):
    command = [copy / "tests/mutation/confine", sys.executable, "-m", "pytest", "-q", "--tb=line"]
    options = ["-rfE", "--assert=plain", "-pno:cacheprovider", f"--timeout={TEST_SECONDS}"]
    return subprocess.run(
        [*command, *options, *arguments],
        cwd=copy,
        env={"PATH": os.environ["PATH"], "PYTHONPATH": "tests", **environment},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        errors="replace",
    )


def measure(copy):
    """Run all unit tests once, to learn which lines each of them runs."""
    measurements = copy.parent / "measurements"
    measurements.mkdir()
    shutil.chown(measurements, "nobody")
    output = pytest(copy, "-pmutation.measuring", MEASUREMENTS=measurements).stdout
    summary = re.findall(r"(?m)^(?:FAILED |ERROR |\d+ passed|\d+ failed).*", output)
    print("Without a mutant; a test that fails here is not used:", *summary, sep="\n")
    return RelatedTests(copy, measurements)


def run_tests(copy, files):
    """Return the result, and the first failure. `files` has a list of tests for each file."""
    selected = copy.parent / "selected.json"
    # Most mutants fail in the first file, and importing the others takes seconds.
    for batch in filter(None, [files[:1], files[1:6], files[6:]]):
        selected.write_text(json.dumps(list(itertools.chain(*batch))))
        paths = [tests[0].partition("::")[0] for tests in batch]
        # The tests of properties must draw the same examples in each run.
        options = ["-x", "-pmutation.selecting", "--hypothesis-seed=0"]
        finished = pytest(copy, *options, *paths, SELECTED=selected)
        if finished.returncode != 0:
            failure = re.search(r"(?m)^(FAILED|ERROR) .*|.*\n*\Z", finished.stdout)[0].strip()
            return "timed out" if "Failed: Timeout" in finished.stdout else "killed", failure
    return "survived", ""


def trials(copy, mutants, related):
    """Try each mutant that is valid Python, and yield its entry for the report."""
    for mutant in mutants:
        path = copy / mutant.path
        source = path.read_text()
        changed = mutant.apply(source)
        try:
            compile(changed, path, "exec")
        except SyntaxError:
            continue
        started, files = time.monotonic(), related.of(mutant)
        original = path.rename(copy.parent / "original")  # keeps its time, and so its .pyc
        path.write_text(changed)
        result, failure = run_tests(copy, files)
        original.rename(path)
        diff = difflib.unified_diff(source.split("\n"), changed.split("\n"), n=0, lineterm="")
        yield {
            "mutant": mutant.name,
            "result": result,
            "place": f"{mutant.path}:{mutant.lines[-1]}",
            "change": list(diff)[3:],
            "tests": sum(map(len, files)),
            "failure": failure,
            "seconds": round(time.monotonic() - started, 1),
        }


def main():
    arguments = parse_arguments()
    os.umask(0o022)
    score = collections.Counter()
    with tempfile.TemporaryDirectory(prefix="mailha-mutation-", dir="/var/tmp") as directory:
        copy = Path(directory, "copy")
        copy_checkout(copy)
        mutants = choose(population(copy), arguments)
        print(f"Choosing from {len(mutants)} mutants")
        entries = trials(copy, mutants, measure(copy))
        with arguments.report.open("w") as report:
            for entry in itertools.islice(entries, arguments.sample):
                print(json.dumps(entry), file=report, flush=True)
                score[entry["result"]] += 1
                if entry["result"] == "survived":
                    print(f"{entry['place']} survived {entry['tests']} tests")
                    print(*entry["change"], sep="\n")
    print(", ".join(f"{score[result]} {result}" for result in ("killed", "survived", "timed out")))


if __name__ == "__main__":
    main()
