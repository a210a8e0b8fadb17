# SPDX-License-Identifier: GPL-2.0-or-later
"""What agents/, fence/ and bin/ have in common: they are thin, isolated, and find the library."""

from __future__ import annotations

import ast
import shutil
import stat
import subprocess
from pathlib import Path
from xml.etree import ElementTree

import pytest

pytestmark = pytest.mark.anywhere

CHECKOUT = Path(__file__).resolve().parents[2]
VOTE = CHECKOUT / "bin/mailha-vote"
PROGRAMS = sorted(path for folder in ("agents", "fence", "bin")
                  for path in (CHECKOUT / folder).iterdir() if path.is_file() and path != VOTE)
PLACES = {"agents": "lib/ocf/resource.d/mailha", "fence": "sbin"}
"""Where an agent lies on a node."""

LIMIT = 60.0

# Enterprise Linux 8 and SLES 15 have 3.6, for which the library is not even in the right syntax.
AS_AN_OLD_ONE = """
import sys
sys.version_info, sys.version = (3, 6, 15, "final", 0), "3.6.15 (default)"
sys.argv = [{path!r}, "meta-data"]
sys.path.insert(0, "/nowhere")      # the library would be found behind it
exec(compile(open({path!r}).read(), {path!r}, "exec"), {{"__file__": {path!r}}})
"""

NOISE = {"LC_ALL": "de_DE.ISO-8859-1", "OCF_RESKEY_CRM_meta_on_node": "alice", "TZ": "nowhere",
         "HA_debug": "1", "OCF_TESTER_FAIL_HAVE_BINARY": "1", "PYTHONUTF8": "0",
         "OCF_RESKEY_services": "-\n", "PCMK_service": "pacemaker-fenced", "PATH": "/nowhere",
         "PYTHONHOME": "/nowhere"}


def of_each(programs):
    return pytest.mark.parametrize("program", programs, ids=[path.name for path in programs])


def run(*command, environment=None, cwd="/"):
    return subprocess.run(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True,
                          stderr=subprocess.PIPE, env=environment or {}, timeout=LIMIT, cwd=cwd)


def metadata(program, **more):
    """Return what an agent says about itself."""
    done = run(program, *(["-o", "metadata"] if program.name.startswith("fence_")
                          else ["meta-data"]), **more)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


@of_each(PROGRAMS)
def test_an_old_python_is_named_in_one_line(program):
    ast.parse(program.read_text(), feature_version=(3, 6))
    done = run("/usr/bin/python3", "-IS", "-c", AS_AN_OLD_ONE.format(path=str(program)))
    is_ocf = program.parent.name == "agents"
    assert done.returncode == (5 if is_ocf else 1)
    prefix = "ocf-exit-reason:" if is_ocf else ""
    assert done.stderr == f"{prefix}mailha needs Python 3.9 or newer, but /usr/bin/python3 is " \
        "3.6.15\n"
    assert done.stdout == ""


@of_each([path for path in PROGRAMS if path.parent.name in PLACES])
def test_an_agent_says_the_same_of_itself_whatever_surrounds_it(program, tmp_path):
    assert program.read_text().startswith("#!/usr/bin/python3 -I")
    assert len(program.read_text().splitlines()) < 36
    assert stat.S_IMODE(program.stat().st_mode) == 0o755
    # Isolated: neither PYTHONPATH nor the current directory can put another library in place.
    (tmp_path / "mailha").mkdir()
    (tmp_path / "mailha/__init__.py").write_text("raise SystemExit('wrong library')\n")
    said = metadata(program)
    assert ElementTree.fromstring(said).get("name") == program.name
    assert metadata(program, environment={**NOISE, "PYTHONPATH": str(tmp_path)},
                    cwd=tmp_path) == said


@pytest.mark.parametrize("name", ["agents/fencing-guard", "fence/fence_ipmi"])
def test_an_agent_finds_the_library_wherever_it_is_installed(tmp_path, name):
    program = CHECKOUT / name
    place = tmp_path / "destdir/usr" / PLACES[program.parent.name]
    place.mkdir(parents=True)
    shutil.copy(program, place)
    done = run(place / program.name, "monitor")
    assert done.returncode == (5 if "agents" in name else 1)
    assert done.stderr.count("\n") == 1
    assert "cannot load the mailha library from " in done.stderr
    shutil.copytree(CHECKOUT / "lib/mailha", tmp_path / "destdir/usr/lib/ocf/lib/mailha")
    link = tmp_path / "link"
    link.symlink_to(place / program.name)
    for installed in (place / program.name, link):
        # It was installed this moment, and waits until that is over.
        done = run(installed, *(["-o", "metadata"] if "fence/" in name else ["meta-data"]))
        assert (done.returncode, done.stdout) == (0, metadata(program))
