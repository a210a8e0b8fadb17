# SPDX-License-Identifier: GPL-2.0-or-later
"""Tab completion: the words that `mailha complete` lists, and their use in bash."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest
import this_host
from cli_machine import call, node

from mailha.cli.main import COMMANDS

CHECKOUT = Path(__file__).resolve().parents[2]

COROSYNC = b"nodelist {\n node {\n name: alice\n }\n node {\n ring0_addr: bob\n }\n}\n"


@pytest.mark.parametrize("line, words", [
    ("", [*COMMANDS, "help"]), ("sw", ["switchover"]), ("--v", ["--version"]),
    ("guards o", ["on", "off"]), ("sync re", ["resume", "restore"]),
    ("help swi", ["switchover"]), ("help sync pu", ["push"]), ("help status ", []),
    ("switchover ", ["alice", "bob"]), ("switchover --yes b", ["bob"]), ("switchover bob ", []),
    ("switchover --i", ["--ignore"]), ("switchover --ignore ", []),
    ("switchover --ignore x a", ["alice"]), ("maintenance ", ["on", "off"]),
    ("maintenance on ", ["alice", "bob"]), ("sync diff --peer a", ["alice"]),
    ("why --bmc = b", ["bob"]), ("guards on --product kop", ["kopano"]),
    ("removal ", ["--help", "--force"]), ("prove ", []), ("prove -- -", []), ("nothing ", [])])
def test_possible_next_words_are_listed(line, words):
    machine = node()
    machine.files.put("/etc/corosync/corosync.conf", COROSYNC)
    result = call(machine, "complete", "--", *line.split(" "))
    assert (result.code, result.out.split(), result.err) == (0, words, "")


def test_a_machine_without_a_cluster_has_no_nodes():
    assert call(node(), "complete", "--", "switchover", "") == (0, "", "")


def test_bash_completes_commands_verbs_options_and_files(tmp_path):
    this_host.require("bash", "/usr/bin/python3")
    (tmp_path / "cluster.crm").touch()
    typed = ("gua\tof\t--f\t", "guards on --product=kop\t", "prove clu\t")
    # Ctrl-A goes to the beginning of the line.
    keys = f". {CHECKOUT}/completions/mailha\n" + "".join(
        f"mailha {line}\x01echo \n" for line in typed)
    bash = subprocess.run(
        ["bash", "--norc", "-i"], input=keys, capture_output=True, text=True, timeout=120,
        cwd=tmp_path, start_new_session=True,
        env={"PATH": f"{CHECKOUT}/bin:{os.defpath}", "TERM": "dumb", "HISTFILE": ""})
    assert bash.stdout.splitlines() == [
        "mailha guards off --force", "mailha guards on --product=kopano",
        "mailha prove cluster.crm"]
