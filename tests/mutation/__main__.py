# SPDX-License-Identifier: GPL-2.0-or-later
"""Try mutants, each against its related unit tests, in a copy of the checkout."""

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

from mutation import complete
from mutation.mutants import population
from mutation.related import RelatedTests
from mutation.trials import Trials, start_pytest

CHECKOUT = Path(__file__).resolve().parents[2]
RESULTS = ("killed", "timed out", "harmless", "survived")


def parse_arguments():
    parser = argparse.ArgumentParser(prog="tests/mutation/run", description=__doc__)
    parser.add_argument("report", type=Path, help="the file to write, with a line for each mutant")
    parser.add_argument("--seed", default="1")
    parser.add_argument("--sample", type=int, default=100, help="the number of mutants")
    parser.add_argument(
        "--complete", action="store_true", help=f"no sample, but all mutants of {complete.MODULES}"
    )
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
    compileall.compile_dir(copy / "lib", quiet=2)


def measure(copy, test_files):
    """Run the tests once, to learn which lines each of them runs."""
    measurements = copy.parent / "measurements"
    measurements.mkdir()
    shutil.chown(measurements, "nobody")
    with start_pytest(copy, "-pmutation.measuring", *test_files, MEASUREMENTS=measurements) as run:
        output = run.communicate()[0]
    summary = re.findall(r"(?m)^(?:FAILED |ERROR |\d+ passed|\d+ failed).*", output)
    print("Without a mutant; a test that fails here is not used:", *summary, sep="\n")
    return RelatedTests(copy, measurements)


def entries(copy, mutants, trials):
    """Try each mutant that is valid Python, and yield its entry for the report."""
    for mutant in mutants:
        source = (copy / mutant.path).read_text()
        changed = mutant.apply(source)
        try:
            compile(changed, mutant.path, "exec")
        except SyntaxError:
            continue
        started = time.monotonic()
        result, failure = trials.run(mutant, changed)
        diff = difflib.unified_diff(source.split("\n"), changed.split("\n"), n=0, lineterm="")
        yield {
            "mutant": mutant.name,
            "result": result,
            "place": f"{mutant.path}:{mutant.lines[-1]}",
            "change": list(diff)[3:],
            "failure": failure,
            "seconds": round(time.monotonic() - started, 1),
        }


def write_report(path, entries):
    """Write the report, and print what needs attention. Return each module's results."""
    harmless = complete.harmless_mutants(CHECKOUT)
    scores = collections.defaultdict(collections.Counter)
    with path.open("w") as report:
        for entry in entries:
            is_listed = entry["mutant"] in harmless
            if entry["result"] == "survived" and is_listed:
                entry["result"] = "harmless"
            elif entry["result"] == "survived":
                print(f"{entry['place']} survived", entry["mutant"], *entry["change"], sep="\n")
            elif is_listed:
                print(f"{complete.HARMLESS} need not list {entry['mutant']}")
            print(json.dumps(entry), file=report, flush=True)
            scores[entry["place"].partition(":")[0]][entry["result"]] += 1
    return scores


def describe(score):
    return ", ".join(f"{score[result]} {result}" for result in RESULTS)


def main():
    arguments = parse_arguments()
    os.umask(0o022)
    with tempfile.TemporaryDirectory(prefix="mailha-mutation-", dir="/var/tmp") as directory:
        copy = Path(directory, "copy")
        copy_checkout(copy)
        if arguments.complete:
            mutants = choose(complete.population(copy), arguments)
            mutants.sort(key=lambda mutant: (mutant.path, mutant.lines[-1]))
            test_files = complete.test_files(copy, {mutant.path for mutant in mutants})
            sample = len(mutants)
        else:
            mutants = choose(population(copy), arguments)
            test_files = ["tests/unit"]
            sample = arguments.sample
        if not mutants:
            raise SystemExit("No mutant matches the options")
        print(f"Choosing from {len(mutants)} mutants")
        with Trials(copy, test_files, measure(copy, test_files)) as trials:
            tried = itertools.islice(entries(copy, mutants, trials), sample)
            scores = write_report(arguments.report, tried)
    if arguments.complete:
        for path in sorted(scores):
            print(f"{path}: {describe(scores[path])}")
    total = sum(scores.values(), collections.Counter())
    print(describe(total))
    return 1 if arguments.complete and total["survived"] else 0


if __name__ == "__main__":
    sys.exit(main())
