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
