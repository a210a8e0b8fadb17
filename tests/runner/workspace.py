# SPDX-License-Identifier: GPL-2.0-or-later
"""The Python, the tools and the user for the type checker and the unit tests.

They run with the python3 of PATH and the latest release of each library, and never as root. If root
has started the run, they run as nobody. That user may be unable to read the checkout, the Python or
the settings of pip. So root installs the libraries, and gives nobody copies of the rest.
"""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import os
import pwd
import re
import shutil
import subprocess
import tempfile
import time
from pathlib import Path
from typing import Any, Iterator, NamedTuple

from mailha.node.commands import ENVIRONMENT

USER = "nobody"

CACHE_OF_ROOT = Path("/var/cache/mailha-tests")

TEMPORARY_PLACE = "/tmp"
"""Not root's TMPDIR, which may be private."""

INHERITED = ("CI", "MAILHA_EXAMPLES")
"""The variables of root that the tests get. The others may name its directories or hold secrets."""

NOT_COPIED = shutil.ignore_patterns(
    ".git", ".*_cache", ".venv", "venv", "__pycache__", "*.egg-info"
)

_ASK_PYTHON = "import sys; print(sys._base_executable, sys.base_prefix, sys.version, sep='\\n')"

_ASK_VERSIONS = """
import platform
from importlib.metadata import version
tools = [f"{name} {version(name)}" for name in ("pytest", "hypothesis", "mypy")]
print(f"Python {platform.python_version()}", *tools, sep=", ")
"""


class PythonFailed(Exception):
    """The python3 of PATH does not run, or cannot install the tools."""


class Python(NamedTuple):
    """An installation of Python. No path has a link in it, or leads to a virtual environment."""

    program: Path
    prefix: Path
    version: str

    @classmethod
    def of_path(cls, checkout: Path) -> Python:
        """Return the python3 that the caller of tests/run gets in the checkout."""
        command = [os.environ.get("MAILHA_PYTHON", "python3"), "-c", _ASK_PYTHON]
        remedy = "put Python 3.9 or later first in PATH; .python-version has ours"
        program, prefix, version = _output(command, remedy, cwd=checkout).split("\n", 2)
        return cls(Path(program).resolve(), Path(prefix).resolve(), version)


class Workspace(NamedTuple):
    """What a job needs to run there.

    python: the interpreter of the virtual environment.
    user: None if the caller is an ordinary user already.
    """

    python: Path
    checkout: Path
    home: Path
    user: pwd.struct_passwd | None

    @property
    def identity(self) -> dict[str, Any]:
        """The arguments of subprocess.Popen that change to the user."""
        return _identity(self.user)

    @property
    def temporary_place(self) -> str | None:
        return TEMPORARY_PLACE if self.user else None

    def environment(self) -> dict[str, str]:
        if not self.user:
            return dict(os.environ)
        environment = {name: os.environ[name] for name in INHERITED if name in os.environ}
        environment.update(HOME=str(self.home), LANG="C.UTF-8", PATH=ENVIRONMENT["PATH"])
        return environment

    def give(self, path: str | Path) -> None:
        """Make the user the owner of a file that the runner has made."""
        if self.user:
            os.chown(path, self.user.pw_uid, self.user.pw_gid, follow_symlinks=False)

    def describe(self) -> str:
        """Return the versions and the user. Raises PythonFailed if that user cannot run Python."""
        remedy = f"delete {self.python.parents[2]}, or put another Python first in PATH"
        command = [self.python, "-c", _ASK_VERSIONS]
        versions = _output(command, remedy, cwd="/", env=self.environment(), **self.identity)
        return f"{versions}, as {self.user.pw_name if self.user else f'uid {os.getuid()}'}"


@contextlib.contextmanager
def prepare(checkout: Path) -> Iterator[Workspace]:
    """Yield the workspace for a checkout. Raises PythonFailed."""
    if os.geteuid() != 0:
        python = _ensure_environment(checkout, Path.home() / ".cache/mailha", None)
        yield Workspace(python, checkout, Path.home(), None)
        return
    user = pwd.getpwnam(USER)
    python = _ensure_environment(checkout, CACHE_OF_ROOT, user)
    with tempfile.TemporaryDirectory(prefix="mailha-", dir=TEMPORARY_PLACE) as directory:
        workspace = Workspace(python, Path(directory, "checkout"), CACHE_OF_ROOT / "home", user)
        shutil.copytree(checkout, workspace.checkout, symlinks=True, ignore=NOT_COPIED)
        workspace.home.mkdir(exist_ok=True)  # it keeps mypy's cache
        for path in (workspace.home, *Path(directory).rglob("*"), directory):
            workspace.give(path)
        yield workspace


def requirements(checkout: Path) -> list[str]:
    """Return the libraries of mailha and of its tests. Python 3.9 has no parser for TOML."""
    text = (checkout / "pyproject.toml").read_text()
    lists = re.findall(r"(?ms)^(?:dependencies|test) = \[(.*?)\]", text)
    return re.findall(r'"(.+?)"', "\n".join(lists))


def _ensure_environment(checkout: Path, cache: Path, user: pwd.struct_passwd | None) -> Path:
    """Return the interpreter of a virtual environment, whose libraries are upgraded once a day."""
    python = Python.of_path(checkout)
    place = cache / f"python-{hashlib.sha256(repr(python).encode()).hexdigest()[:12]}"
    place.mkdir(parents=True, exist_ok=True)
    for directory in (cache, place):
        directory.chmod(0o755)
    interpreter, stamp = place / "venv/bin/python", place / "installed"
    libraries = requirements(checkout)
    wanted = " ".join([time.strftime("%F"), *libraries])
    with open(place / "lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not stamp.exists():
            program = python.program
            if user and not _can_run(program, user):
                program = _copy_python(python, place / "copy")
            remedy = "install the module venv of that Python"
            _output([program, "-m", "venv", "--clear", place / "venv"], remedy)
        if not stamp.exists() or stamp.read_text() != wanted:
            pip = [interpreter, "-m", "pip", "--disable-pip-version-check", "install", "--quiet"]
            remedy = "connect this machine to PyPI, or tell pip of a mirror"
            _output([*pip, "--upgrade", "--upgrade-strategy=eager", *libraries], remedy)
            stamp.write_text(wanted)
    return interpreter


def _identity(user: pwd.struct_passwd | None) -> dict[str, Any]:
    if not user:
        return {}
    return {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": [], "umask": 0o022}


def _can_run(program: Path, user: pwd.struct_passwd) -> bool:
    try:
        _output([program, "-I", "-c", "import ssl"], "", cwd="/", **_identity(user))
    except PythonFailed:
        return False
    return True


def _copy_python(python: Python, target: Path) -> Path:
    """Make a copy that each user can read, and return its interpreter."""
    shutil.rmtree(target, ignore_errors=True)
    shutil.copytree(python.prefix, target, symlinks=True)
    subprocess.run(["chmod", "-R", "go+rX,go-w", target], check=True)
    return target / python.program.relative_to(python.prefix)


def _output(command: list[str | Path], remedy: str, **options: Any) -> str:
    """Run a program, whose files each user may read. Raises PythonFailed."""
    options.setdefault("umask", 0o022)
    try:
        result = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, text=True, **options
        )
    except OSError as error:
        raise PythonFailed(f"cannot run {command[0]}: {error.strerror}; {remedy}") from None
    if result.returncode != 0:
        raise PythonFailed(f"{command[0]} has failed; {remedy}:\n{result.stdout}{result.stderr}")
    return result.stdout.strip()
