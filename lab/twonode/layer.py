# SPDX-License-Identifier: GPL-2.0-or-later
"""Packages that only some tests or benchmarks need, installed once on top of the image.

The image stays small and the same for all. The files of the packages are stored in a separate
directory, a layer. A sandbox or a node mounts the layer over the image.
"""

from __future__ import annotations

import hashlib
import os
import shutil
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import Callable, List, Mapping, Optional, Sequence, Tuple

from twonode import aptsources, image
from twonode.plan import DATA
from twonode.bare import BareSandbox

# No service may start while it is installed (policy-rc.d).
INSTALL = r"""
export DEBIAN_FRONTEND=noninteractive
printf '#!/bin/sh\nexit 101\n' > /usr/sbin/policy-rc.d
chmod 0755 /usr/sbin/policy-rc.d
{before}
dpkg --force-unsafe-io {excludes} --install --recursive /var/cache/layer
{after}
rm -f /usr/sbin/policy-rc.d
rm -rf /var/cache/layer
"""

LIMIT = 900.0
"""Seconds that fetching or installing may take; here both together take half a minute."""


class LayerFailed(Exception):
    """The packages could not be fetched or installed. The text quotes apt or dpkg."""


@dataclass(frozen=True)
class Recipe:
    """The packages and scripts of a layer.

    name: a part of the name of the layer's directory.
    packages: the names of Debian's packages.
    before, after: shell commands, run where the packages are installed.
    """

    name: str
    packages: Tuple[str, ...]
    before: str = ""
    after: str = ""

    def installation(self) -> str:
        """Return the shell script that installs the packages from /var/cache/layer."""
        excludes = " ".join(f"--path-exclude='{pattern}'" for pattern in image.LEFT_OUT)
        return INSTALL.format(before=self.before.strip(), after=self.after.strip(),
                              excludes=excludes)


def place(suite: str, recipe: Recipe) -> Path:
    """Return the directory of the layer over the image of `suite`, whether it is built or not."""
    text = "\0".join([*recipe.packages, recipe.installation()])
    mark = hashlib.sha256(text.encode()).hexdigest()[:12]
    return image.CACHE / f"layer-{recipe.name}-{image.place(suite).name}-{mark}"


def ensure(suite: str, recipe: Recipe, progress: Callable[[str], None]) -> Path:
    """Return the layer's directory; build it first if there is none.

    progress: called with a line of text for each step.
    Raises LayerFailed and image.ImageFailed.
    """
    base = image.ensure(suite, progress)
    target = place(suite, recipe)
    if target.is_dir():
        return target
    with image.cache_lock("layer"):
        if not target.is_dir():
            _remove_old(suite, recipe)
            progress(f"adding to the lab's image, once: {' '.join(recipe.packages)}")
            _build(suite, recipe, base, target, progress)
    return target


def _remove_old(suite: str, recipe: Recipe) -> None:
    """Remove the layers of the same name over earlier images, and what killed builds left."""
    for old in [*image.CACHE.glob(f"layer-{recipe.name}-{suite}-*"),
                *image.CACHE.glob(".layer-building-*"), *DATA.glob(".layer-building-*")]:
        shutil.rmtree(old)


def _build(suite: str, recipe: Recipe, base: Path, target: Path,
           progress: Callable[[str], None]) -> None:
    """Build the layer in a sandbox, then move it to its directory atomically."""
    DATA.mkdir(parents=True, exist_ok=True)
    arrived = target.with_name(f".layer-building-{target.name}")
    with tempfile.TemporaryDirectory(prefix=".layer-building-", dir=DATA) as directory:
        disk = Path(directory) / "disk"
        fetched = disk / "var/cache/layer"
        try:
            fetch(suite, recipe.packages, base, Path(directory) / "apt", fetched,
                  aptsources.POCKETS)
        except LayerFailed as error:
            # As in image.ensure(): the archive may lack packages that the update indexes list.
            progress(f"{error}; retrying from {suite} without its updates")
            shutil.rmtree(fetched)
            fetch(suite, recipe.packages, base, Path(directory) / "again", fetched, ("",))
        progress("installing")
        with BareSandbox(base, disk=disk) as sandbox:
            result = sandbox.run(["/bin/sh", "-eu"], input=recipe.installation(), timeout=LIMIT)
        if result.returncode != 0:
            raise LayerFailed(f"installing {' '.join(recipe.packages)} failed: "
                              f"{_last(result.stdout + result.stderr)}")
        try:
            # The layer may hold whiteouts and extended attributes of the overlay.
            _run(["cp", "-a", str(disk), str(arrived)])
            os.rename(arrived, target)
        finally:
            shutil.rmtree(arrived, ignore_errors=True)


def fetch(suite: str, names: Sequence[str], base: Path, apt: Path, packages: Path,
          pockets: Sequence[str], verb: str = "install") -> None:
    """Download packages, and the dependencies that the root `base` lacks, into `packages`.

    pockets: see aptsources.sources().
    verb: "dist-upgrade" also downloads what takes `base` to that suite.
    apt: a scratch directory. Of the host's apt state, only the sources and fetch settings are used,
    and nothing is changed.
    """
    for directory in (packages / "partial", apt / "lists/partial", apt / "sources", apt / "empty"):
        directory.mkdir(parents=True)
    (apt / "sources/layer.sources").write_text(aptsources.sources(suite, pockets))
    settings = apt / "apt.conf"
    settings.touch(mode=0o600)          # it may contain a proxy's password
    settings.write_text(aptsources.host_options() + "".join(
        f'{key} "{value}";\n' for key, value in {
            "Dir::Etc::main": "/dev/null",
            "Dir::Etc::parts": apt / "empty",
            "Dir::Etc::preferences": "/dev/null",
            "Dir::Etc::preferencesparts": apt / "empty",
            "Dir::Etc::sourcelist": "/dev/null",
            "Dir::Etc::sourceparts": apt / "sources",
            "Dir::State": apt,
            "Dir::State::lists": apt / "lists",
            "Dir::State::status": base / "var/lib/dpkg/status",
            "Dir::Cache": apt,
            "Dir::Cache::archives": packages,
            "APT::Install-Recommends": "false",
            "APT::Sandbox::User": "root",
        }.items()))
    environment = {**os.environ, "APT_CONFIG": str(settings), "LC_ALL": "C"}
    _run(["apt-get", "--quiet=2", "update"], environment)
    _run(["apt-get", "--quiet=2", "--yes", "--download-only", verb, *names],
         environment)


def _run(argv: List[str], environment: Optional[Mapping[str, str]] = None) -> None:
    """Run a command of the host. Raises LayerFailed."""
    result = subprocess.run(argv, env=environment, timeout=LIMIT, stdin=subprocess.DEVNULL,
                            stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
                            encoding="utf-8", errors="replace")
    if result.returncode != 0:
        raise LayerFailed(f"{' '.join(argv)} exited with {result.returncode}: "
                          f"{_last(result.stdout)}")


def _last(text: str) -> str:
    """Return the last lines of a command's output as one."""
    return " | ".join(text.strip().splitlines()[-5:])
