# SPDX-License-Identifier: GPL-2.0-or-later
"""The programs in agents/, fence/ and bin/ are short, run isolated, and find the library."""

from __future__ import annotations

import ast
import shutil
import stat
import subprocess
from pathlib import Path
from xml.etree import ElementTree

import pytest

CHECKOUT = Path(__file__).resolve().parents[2]
VOTE = CHECKOUT / "bin/mailha-vote"
PROGRAMS = sorted(path for folder in ("agents", "fence", "bin")
                  for path in (CHECKOUT / folder).iterdir() if path.is_file() and path != VOTE)
INSTALL_DIRECTORIES = {"agents": "lib/ocf/resource.d/mailha", "fence": "sbin"}
"""The directories of the installed agents, relative to /usr."""

LIMIT = 60.0

# Enterprise Linux 8 and SLES 15 have Python 3.6, which cannot even parse the library.
AS_PYTHON_3_6 = """
import sys
sys.version_info, sys.version = (3, 6, 15, "final", 0), "3.6.15 (default)"
sys.argv = [{path!r}, "meta-data"]
sys.path.insert(0, "/nowhere")      # the library would be found behind it
exec(compile(open({path!r}).read(), {path!r}, "exec"), {{"__file__": {path!r}}})
"""

ODD_ENVIRONMENT = {"LC_ALL": "de_DE.ISO-8859-1", "OCF_RESKEY_CRM_meta_on_node": "alice",
                   "TZ": "nowhere",
                   "HA_debug": "1", "OCF_TESTER_FAIL_HAVE_BINARY": "1", "PYTHONUTF8": "0",
                   "OCF_RESKEY_services": "-\n", "PCMK_service": "pacemaker-fenced",
                   "PATH": "/nowhere",
                   "PYTHONHOME": "/nowhere"}


def for_programs(programs):
    return pytest.mark.parametrize("program", programs, ids=[path.name for path in programs])


def run(*command, environment=None, cwd="/"):
    return subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True,
                          stderr=subprocess.PIPE, env=environment or {}, timeout=LIMIT, cwd=cwd)


def metadata(program, **options):
    """Return the metadata that an agent prints."""
    result = run(program, *(["-o", "metadata"] if program.name.startswith("fence_")
                            else ["meta-data"]), **options)
    assert (result.returncode, result.stderr) == (0, "")
    return result.stdout


@for_programs(PROGRAMS)
def test_old_python_is_reported_in_one_line(program):
    ast.parse(program.read_text(), feature_version=(3, 6))
    result = run("/usr/bin/python3", "-IS", "-c", AS_PYTHON_3_6.format(path=str(program)))
    is_ocf = program.parent.name == "agents"
    assert result.returncode == (5 if is_ocf else 1)
    prefix = "ocf-exit-reason:" if is_ocf else ""
    assert result.stderr == f"{prefix}mailha needs Python 3.9 or newer, but /usr/bin/python3 is " \
        "3.6.15\n"
    assert result.stdout == ""


@for_programs([path for path in PROGRAMS if path.parent.name in INSTALL_DIRECTORIES])
def test_metadata_does_not_depend_on_environment(program, tmp_path):
    assert program.read_text().startswith("#!/usr/bin/python3 -I")
    assert stat.S_IMODE(program.stat().st_mode) == 0o755
    # Neither PYTHONPATH nor the current directory can replace the library.
    (tmp_path / "mailha").mkdir()
    (tmp_path / "mailha/__init__.py").write_text("raise SystemExit('wrong library')\n")
    expected = metadata(program)
    assert ElementTree.fromstring(expected).get("name") == program.name
    assert metadata(program, environment={**ODD_ENVIRONMENT, "PYTHONPATH": str(tmp_path)},
                    cwd=tmp_path) == expected


@pytest.mark.parametrize("name", ["agents/fencing-guard", "fence/fence_ipmi"])
def test_agent_finds_library_under_any_prefix(tmp_path, name):
    program = CHECKOUT / name
    directory = tmp_path / "destdir/usr" / INSTALL_DIRECTORIES[program.parent.name]
    directory.mkdir(parents=True)
    shutil.copy(program, directory)
    result = run(directory / program.name, "monitor")
    assert result.returncode == (5 if "agents" in name else 1)
    assert result.stderr.count("\n") == 1
    assert "cannot load the mailha library from " in result.stderr
    shutil.copytree(CHECKOUT / "lib/mailha", tmp_path / "destdir/usr/lib/ocf/lib/mailha")
    link = tmp_path / "link"
    link.symlink_to(directory / program.name)
    for installed in (directory / program.name, link):
        # The library was installed just now, so the agent first waits for the installation to end.
        result = run(installed, *(["-o", "metadata"] if "fence/" in name else ["meta-data"]))
        assert (result.returncode, result.stdout) == (0, metadata(program))
