# SPDX-License-Identifier: GPL-2.0-or-later
"""pip installs the libraries that the programs need, and the advice for a missing one works."""

from __future__ import annotations

import os
import re
import subprocess
import venv
from pathlib import Path

import pytest
from scripted_node import ScriptedNode

from mailha.common import errors
from mailha.node import libraries
from mailha.tasks import preflight

CHECKOUT = Path(__file__).resolve().parents[2]

DNS_WITHOUT_LIBRARIES = """
from mailha.check.senders import address_files, dns_records, notes, senders
from mailha.node.machine import Machine
address_files.bound_sources = senders.effective_sources = lambda *arguments: []
senders.compare = lambda *arguments: senders.DnsComparison([], [dns_records.NO_LIBRARIES], True)
sys.exit(notes(Machine("/nowhere"), [])[0].remedy)
"""


def requirements(key: str) -> set[str]:
    """Return the names in a list of pyproject.toml. Python 3.9 has no parser for TOML."""
    text = (CHECKOUT / "pyproject.toml").read_text()
    [listed] = re.findall(rf"^{key} = \[(.*?)\]", text, re.MULTILINE | re.DOTALL)
    return set(re.findall(r'"([\w-]+)', listed))


@pytest.fixture(scope="module")
def python(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the interpreter of an empty virtual environment."""
    directory = tmp_path_factory.mktemp("venv")
    venv.create(directory, symlinks=True)
    return directory / "bin/python"


def error_of(python: Path, *arguments: str) -> str:
    result = subprocess.run([python, "-I", *arguments], capture_output=True, text=True, timeout=60)
    assert result.returncode == 1, result.stderr
    return result.stderr


def test_plain_pip_install_leaves_no_program_without_its_library() -> None:
    assert {"cryptography", "lxml", "pexpect"} <= requirements("dependencies")


@pytest.mark.parametrize("extra", ["bmc", "dns"])
def test_extra_is_part_of_all(extra: str) -> None:
    assert requirements(extra) <= requirements("all")


@pytest.mark.parametrize(
    "agent, library", [("fence_ipmi", "cryptography"), ("fence_racadm", "pexpect")]
)
def test_fence_agent_does_not_advise_a_package_that_its_venv_cannot_see(
    python: Path, agent: str, library: str
) -> None:
    options = "-o validate-all -a 127.0.0.1 -l fencing -p secret --node=bob".split()
    message = error_of(python, f"{CHECKOUT}/fence/{agent}", *options)
    assert f"{python} -m pip install {library}\n" in message


@pytest.mark.parametrize(
    "code, names",
    [
        ("from mailha.site.render.patch import Patch; Patch(old=False)", "lxml"),
        ("from mailha.why import bmc; bmc._import_pyghmi('ipmi')", "pyghmi"),
        (DNS_WITHOUT_LIBRARIES, "dnspython pyspf"),
    ],
    ids=["setup", "why", "check"],
)
def test_command_advises_the_pip_of_its_venv(python: Path, code: str, names: str) -> None:
    program = f"import sys; sys.path.insert(0, sys.argv[1])\n{code}"
    message = error_of(python, "-c", program, f"{CHECKOUT}/lib")
    assert message.endswith(f"{python} -m pip install {names}\n")


@pytest.mark.parametrize(
    "interpreter, command",
    [
        ("/opt/mailha/bin/python3 -I", "/opt/mailha/bin/python3 -m pip install lxml"),
        ("/usr/bin/python3 -I", "apt install python3-lxml"),
    ],
)
def test_setup_gives_advice_for_the_python_of_the_other_node(
    interpreter: str, command: str
) -> None:
    bob = ScriptedNode("bob", {"import lxml": errors.Failed("no"), "^#!": interpreter})
    with pytest.raises(errors.Failed, match=f"on bob.*: {command}$"):
        preflight.require_tools([bob])


@pytest.mark.parametrize(
    "manager, packages",
    [
        ("apt", "python3-dnspython and python3-spf"),
        ("dnf", "python3-dns and python3-pyspf"),
        ("zypper", "python3-dnspython and python3-pyspf"),
    ],
)
def test_system_python_gets_the_packages_of_its_distribution(
    monkeypatch: pytest.MonkeyPatch, manager: str, packages: str
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(os.path, "exists", lambda path: path == f"/usr/bin/{manager}")
        remedy = libraries.remedy("dnspython", "pyspf", python="/usr/bin/python3")
    assert remedy == f"install the {packages} packages"


@pytest.mark.parametrize("interpreter", ["/usr/local/bin/python3", "/usr/bin/python3.99"])
def test_second_python_of_a_machine_gets_its_own_pip(interpreter: str) -> None:
    remedy = libraries.remedy("lxml", python=interpreter)
    assert remedy == f"install with: {interpreter} -m pip install lxml"
