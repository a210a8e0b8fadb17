# SPDX-License-Identifier: GPL-2.0-or-later
"""Each common job has one function: see "Common jobs" in CONTRIBUTING.md."""

import re
from pathlib import Path

import mailha

LIBRARY = Path(mailha.__file__).parent
SOURCES = {str(path.relative_to(LIBRARY)): path.read_text() for path in LIBRARY.rglob("*.py")}


def files_with(pattern):
    return {path for path, source in SOURCES.items() if re.search(pattern, source)}


def test_no_private_name_of_argparse_is_used():
    assert files_with(r"argparse(\.| import )_|parser\._[a-z]") == set()


def test_only_the_two_promised_places_read_utf_16():
    readers = {"common/text_files.py", "console/questions.py", "prove/reading.py"}
    assert files_with(r"utf.16") == readers


def test_corosync_conf_has_one_parser():
    """node_timeout.py edits the text, and hosts.py serves a monitor that does not load quorum."""
    assert files_with(r"ring\(?\\d") == {"sync/hosts.py", "tasks/setup/steps/node_timeout.py"}


def test_addresses_are_listed_by_one_query():
    assert files_with(r'"addr(ess)?", "show"') == {"node/routes.py"}


def test_systemctl_has_one_parser_and_one_test_for_an_active_unit():
    assert files_with(r'"list-unit(s|-files)"') == {"node/systemd.py"}
    assert files_with('"SYSTEMCTL_SKIP_SYSV=1"') == {"steps/units.py"}
    # These tell "inactive" from "systemd does not answer", or go on after a timeout.
    special = {"steps/configuration.py", "steps/watchdog.py", "tasks/unit.py"}
    special.add("tasks/update/installing.py")
    assert files_with('"is-active"') == {"node/systemd.py", "steps/units.py", *special}


def test_one_function_builds_an_ssh_login():
    """The fence agents have their own, because they are shipped without peering/."""
    assert files_with("ConnectTimeout=|ControlMaster=") == {"peering/ssh.py", "fencing/ssh.py"}


REPLACE_A_FILE = {
    "node/files.py": "write_atomic(), for bytes on this machine",
    "pair/node.py": "Node.write(), in shell, because the node may have no mailha or another one",
    "node/editor.py": "is sent to a node as a program; keeps ACLs, and writes to a bind mount",
    "sync/safe_paths.py": "replace(), for the clone of a file or a link, with times and ACLs",
    "sync/installing.py": "clones many files, and syncs them all at once before the first rename",
    "products/dovecot/counters.py": "copies the ACL of another file; one sync after all folders",
    "tasks/setup/steps/edited_files.py": "makes a symbolic link again, of which no copy is left",
}

RENAME_A_RESULT = {
    "products/cyrus/index_repair.py",
    "products/dumps/sqlite.py",
    "tasks/spare/mboxes.py",
    "tasks/update/release_dump.py",
}
"""These give a finished copy or dump, which may not fit into memory, its final name."""

MOVE_FILES = {
    "site/directories/originals.py",
    "steps/apt.py",
    "steps/configuration.py",
    "steps/watchdog.py",
    "sync/kept.py",
    "tasks/restore/on_machine.py",
    "tasks/restore/places.py",
    "tasks/restore/queues.py",
    "tasks/setup/new_pair.py",
    "tasks/setup/steps/postfix.py",
    "tasks/setup/steps/single.py",
    "tasks/setup/undo.py",
    "tasks/spare/copies.py",
}
"""These move existing files or directories, and write no temporary file."""


def test_each_further_way_to_replace_a_file_has_a_reason():
    renaming = files_with(r"""\bos\.(rename|replace)\(|\.rename\(|"mv"|\bmv ["-]""")
    assert renaming == {*REPLACE_A_FILE, *RENAME_A_RESULT, *MOVE_FILES}
