# SPDX-License-Identifier: GPL-2.0-or-later
"""Divide the files of `make install DESTDIR=ROOT` among the four packages.

    python3 packages/split.py deb ROOT      moves them to debian/PACKAGE
    python3 packages/split.py rpm ROOT      lists them in PACKAGE.files

The docstring of lib/mailha/__init__.py assigns the modules, and OTHER_FILES assigns the rest.
"""

from __future__ import annotations

import ast
import fnmatch
import os
import re
import sys
from dataclasses import dataclass, field
from pathlib import Path

COMMON, FENCE, RESOURCE, TOOL = (
    "mailha-common",
    "fence-agents-mailha",
    "resource-agents-mailha",
    "mailha",
)

LIBRARY = "/ocf/lib/mailha/"

OTHER_FILES = (
    # The messages of all agents refer to the manual.
    (COMMON, "*/doc/*"),
    (FENCE, "*/fence_*"),
    (TOOL, "*site-mounts* *site-services* *address-command* */mailha-address@.service"),
    (TOOL, "*/mailha-alert* */mailha-prove.* */mailha-status.* */mailha-why.* */mailha-watch.*"),
    (TOOL, "*/mailha-closed-ports.service"),
    (TOOL, "*/mailha-exim.service */sbd.service.d/* */needrestart/*"),
    (RESOURCE, "*"),
)
"""The package, and patterns for the installed paths. The first match counts."""

OWN_DIRECTORIES = {
    "mailha",
    "needrestart",
    "bash-completion",
    "multi-user.target.d",
    "sbd.service.d",
    "resource-agents-deps.target.d",
}
"""An RPM owns these directories and those below them, because none of its dependencies does."""


@dataclass
class Package:
    """A package, as the library's docstring describes it.

    parts: its folders and top-level modules.
    patterns: its single files, which may lie in a part of a later package.
    """

    name: str
    needs: list[str]
    parts: list[str] = field(default_factory=list)
    patterns: list[str] = field(default_factory=list)


def _read_packages() -> list[Package]:
    source = Path(__file__).resolve().parents[1] / "lib/mailha/__init__.py"
    docstring = ast.get_docstring(ast.parse(source.read_text())) or ""
    packages = []
    for line in docstring.splitlines():
        name, _, needs = line.partition(", which needs ")
        if name in (COMMON, FENCE, RESOURCE, TOOL):
            packages.append(Package(name, needs.replace(",", "").split()))
        elif line.startswith("    + "):
            packages[-1].patterns += line.split()[1:]
        elif part := re.match(r"    ([a-z]+)  ", line):
            packages[-1].parts.append(part[1])
    return packages


PACKAGES = _read_packages()


def package_of_module(module: str) -> Package:
    """Return the package of a file such as "cli/main.py". Raises LookupError."""
    part = module.partition("/")[0].removesuffix(".py")
    path = Path("/", module)
    for package in PACKAGES:
        if part in package.parts or any(path.match(f"/{name}") for name in package.patterns):
            return package
    raise LookupError(f"{module} is in no package; list it in lib/mailha/__init__.py")


def package_of(path: str) -> str:
    """Return the name of the package that ships an installed file. Raises LookupError."""
    if module := path.partition(LIBRARY)[2]:
        source = re.sub(r"__pycache__/(\w+)\..*", r"\1.py", module)
        return package_of_module(source).name
    for name, patterns in OTHER_FILES:
        if any(fnmatch.fnmatch(path, pattern) for pattern in patterns.split()):
            return name
    raise LookupError(f"{path} is in no package")


def _installed_files(root: Path) -> list[str]:
    return sorted(f"/{path.relative_to(root)}" for path in root.rglob("*") if path.is_file())


def move_for_deb(root: Path) -> None:
    for path in _installed_files(root):
        os.renames(f"{root}{path}", f"debian/{package_of(path)}{path}")


def list_for_rpm(root: Path) -> None:
    lists: dict[str, set[str]] = {package.name: set() for package in PACKAGES}
    for path in _installed_files(root):
        lines = lists[package_of(path)]
        lines.add(_rpm_line(path))
        for directory in Path(path).parents:
            if OWN_DIRECTORIES.intersection(directory.parts):
                lines.add(f"%dir {directory}")
    for name, lines in lists.items():
        Path(f"{name}.files").write_text("\n".join(sorted(lines)) + "\n")


def _rpm_line(path: str) -> str:
    if path.startswith("/etc/"):
        return f"%config(noreplace) {path}"
    if "/man/" in path:
        return f"{path}*"  # rpmbuild compresses the manual pages later
    return path


if __name__ == "__main__":
    {"deb": move_for_deb, "rpm": list_for_rpm}[sys.argv[1]](Path(sys.argv[2]))
