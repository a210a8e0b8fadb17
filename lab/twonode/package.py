# SPDX-License-Identifier: GPL-2.0-or-later
"""Builds the Debian packages from this checkout, and installs them with dpkg, as users do.

Nodes and sandboxes run the installed package, not the files of the checkout. So every test notices
a file that debian/ omits, a wrong mode or a failing maintainer script. Editing the checkout does
not disturb a running lab.

Both steps take seconds, so their results are cached next to the image. The name of each result
contains a digest of its inputs: the sources for the package, and also the image and its layers for
the installed files. Unused results are removed after some hours.
"""

from __future__ import annotations

import hashlib
import io
import os
import shutil
import subprocess
import tarfile
import tempfile
import time
from contextlib import contextmanager
from pathlib import Path
from typing import Callable, Iterator, List, Sequence

from twonode import image, layer
from twonode.bare import BareSandbox
from twonode.plan import DATA

CHECKOUT = Path(__file__).resolve().parents[2]

SOURCES = ("Makefile", "LICENSE", "README.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md",
           "setup.cfg", "setup.py", "pyproject.toml", "MANIFEST.in",
           "agents", "bin", "fence", "lib/mailha", "units", "examples", "debian", "rpm", "man",
           "standalone", "docs", "cockpit", "completions", "packages")
"""The sources of the package. They do not include the lab, the benchmarks and the tests."""

TOOLS = layer.Recipe("package", ("debhelper", "dh-python", "dpkg-dev", "make"))

LIBRARY = "usr/lib/ocf/lib/mailha"
"""The directory of the installed library, without the leading slash."""

ARCHIVES = "/var/cache/apt/archives"
"""The directory on a node for a package to be installed, as if apt had downloaded it."""

# -d skips the dependency on a compiler, which is not needed and would double the size of the layer.
BUILD = "cd /usr/src/mailha && DEB_BUILD_OPTIONS=nocheck dpkg-buildpackage -d -us -uc -b"

LOWER_VERSION = ("cd /usr/src/mailha; sed -i '1s/({0})/({0}~)/' debian/changelog; "
                 """sed -i '/^__version__/s/"{0}"/"{0}~"/' lib/mailha/__init__.py; """)
"""The checkout keeps the version of the last release until the next one. This script gives that
release a lower version, so that apt and mailha can tell the two apart."""

RELEASE_1_5 = "b3faffb3"
"""The commit of the oldest release whose packages can be upgraded to those of the checkout."""

NAMES = ("mailha-common", "fence-agents-mailha", "resource-agents-mailha", "mailha")
"""The packages in the order of their installation. Up to 1.2, there was only the last one."""

INSTALL = ["dpkg", "--force-unsafe-io", "--path-include=/usr/share/*",
           f"--ignore-depends={','.join(NAMES[:-1])}", "--install"]
"""The command that installs packages; append the paths of parts(). It ignores their Pre-Depends, so
that one call is enough. The image excludes documents and manual pages, but this command installs
those of mailha."""

DISCARD = ["sh", "-euc", 'for name; do rm -f "/var/lib/dpkg/info/$name.prerm"; done; '
           f'rm -rf /{LIBRARY}; dpkg --remove "$@"', "sh", *reversed(NAMES)]
"""The command that removes the packages without their checks, to make room for an old release."""

# Irrelevant files that a sandbox or dpkg leaves in a layer.
_LEFTOVERS = ("etc/hosts", "var/cache", "var/log", "var/lib/dpkg/lock",
              "var/lib/dpkg/lock-frontend")

LIMIT = 600.0
"""Timeout in seconds for building or installing. An idle machine needs ten and three seconds."""

UNUSED_AFTER = 6 * 3600.0
"""Seconds after which an unused package is removed. Each package takes 7 MiB, and every change of
the checkout creates a new one."""


class PackageFailed(layer.LayerFailed):
    """The package could not be built or installed. The message ends with the tool's last output."""


def sources(checkout: Path = CHECKOUT, root: str = "mailha") -> bytes:
    """Return the sources as a tar archive. Its files belong to root, in the directory `root`."""
    stream = io.BytesIO()
    with tarfile.open(fileobj=stream, mode="w") as archive:
        for path in _files(checkout):
            archive.add(path, f"{root}/{path.relative_to(checkout)}", recursive=False,
                        filter=_normalize)
    return stream.getvalue()


def digest(checkout: Path = CHECKOUT) -> str:
    """Return a digest of the names, contents and executable bits of the sources."""
    checksum = hashlib.sha256()
    for path in _files(checkout):
        content = path.read_bytes()
        name = f"{path.relative_to(checkout)}\0{path.stat().st_mode & 0o100}\0{len(content)}\0"
        checksum.update(name.encode() + content)
    return checksum.hexdigest()[:12]


def version() -> str:
    """Return the version of the checkout's packages."""
    return (CHECKOUT / "debian/changelog").read_text().split()[1].strip("()")


def ensure(suite: str, progress: Callable[[str], None] = lambda line: None, *, commit: str = ""
           ) -> Path:
    """Return the path of the package mailha, built from the checkout with the tools of a release.

    suite: one of image.SUITES.
    progress: called with a line of text for each step.
    commit: the hash of an earlier commit to build instead of the checkout.
    Raises PackageFailed, layer.LayerFailed and image.ImageFailed.
    """
    tools = layer.ensure(suite, TOOLS, progress)
    name = f"{commit}-before-{version()}" if commit else digest()
    script = LOWER_VERSION.format(version()) + BUILD if commit else BUILD
    cached = image.CACHE / f"package-{name}-{tools.name}"
    with image.cache_lock("package"):
        if not cached.is_dir():
            _remove_unused()
            progress("building the package")
            source = sources_of(commit) if commit else sources()
            _build(source, script, image.ensure(suite), tools, cached)
        os.utime(cached)
        [deb] = cached.glob("mailha_*.deb")
        return deb


def parts(deb: Path) -> List[Path]:
    """Return a result of ensure() with the packages that it needs, in the order of NAMES."""
    files = [deb.with_name(deb.name.replace("mailha", name, 1)) for name in NAMES]
    return [file for file in files if file.exists()]


def install_commands(deb: Path) -> List[List[str]]:
    """Return the commands that install a result of ensure(), once its parts are in ARCHIVES."""
    paths = [f"{ARCHIVES}/{file.name}" for file in parts(deb)]
    install = [*INSTALL, *paths]
    return [install] if len(paths) > 1 else [DISCARD, install]


def install_as_layer(base: Path, layers: Sequence[Path], target: Path,
                     progress: Callable[[str], None] = lambda line: None) -> None:
    """Make `target` the layer that dpkg writes when it installs the package over an image.

    base: the result of image.ensure.
    layers: the other layers below `target`, the uppermost first. dpkg sees all their packages.
    target: a directory that does not exist yet. It is a copy, and belongs to the caller.
    Raises the same errors as ensure().
    """
    deb = ensure(base.name.partition("-")[0], progress)
    base_digest = hashlib.sha256("\0".join(map(str, [base, *layers])).encode()).hexdigest()[:12]
    cached = deb.parent.with_name(f"{deb.parent.name}-over-{base_digest}")
    # The lock covers the copy too, because ensure() removes unused results.
    with image.cache_lock("package"):
        if not cached.is_dir():
            progress("installing the package")
            _install(deb, base, layers, cached)
        os.utime(cached)
        _copy(cached, target)


def _files(checkout: Path) -> Iterator[Path]:
    """Yield the source files in a stable order."""
    for name in SOURCES:
        if (checkout / name).is_file():
            yield checkout / name
        for directory, subdirectories, names in os.walk(checkout / name):
            subdirectories[:] = sorted(child for child in subdirectories if child != "__pycache__")
            yield from (Path(directory) / file for file in sorted(names))


def sources_of(commit: str) -> bytes:
    """Return the files of a commit as an archive like that of sources()."""
    # Root reads the checkout of another user.
    result = subprocess.run(
        ["git", "-c", "safe.directory=*", "-c", "tar.umask=022", "-C", str(CHECKOUT), "archive",
         "--prefix=mailha/", commit], timeout=LIMIT, stdin=subprocess.DEVNULL, capture_output=True)
    if result.returncode != 0:
        raise PackageFailed(f"cannot read commit {commit}: {os.fsdecode(result.stderr).strip()}; "
                            "use a clone with the whole history")
    return result.stdout


def _normalize(member: tarfile.TarInfo) -> tarfile.TarInfo:
    """Make an archived file owned by root and readable by all users."""
    member.uid = member.gid = 0
    member.uname = member.gname = "root"
    member.mode = 0o755 if member.mode & 0o100 else 0o644
    return member


def _remove_unused() -> None:
    """Remove unused packages, and the temporary directories of killed builds."""
    for old in image.CACHE.glob("package-*"):
        if time.time() - old.stat().st_mtime > UNUSED_AFTER:
            shutil.rmtree(old)
    for leftover in [*image.CACHE.glob(".package-*-"), *DATA.glob(".package-*")]:
        shutil.rmtree(leftover)


def _build(source: bytes, script: str, base: Path, tools: Path, cached: Path) -> None:
    """Build the package, and cache it with the other output files of dpkg-buildpackage."""
    with _scratch() as directory:
        disk = directory / "disk"
        (disk / "usr/src").mkdir(parents=True)
        with tarfile.open(fileobj=io.BytesIO(source)) as archive:
            archive.extractall(disk / "usr/src")
            # dpkg-deb limits all file times to this time. Python matches a compiled module to its
            # source by time and size, so the time must change with every edit.
            latest = max(int(member.mtime) for member in archive)
        with BareSandbox(base, layers=[tools], disk=disk) as sandbox:
            result = sandbox.run(["/bin/sh", "-euc", script], timeout=LIMIT,
                                 environment={"SOURCE_DATE_EPOCH": str(latest)})
        if result.returncode != 0:
            raise PackageFailed(f"building the package failed: {_last_lines(result)}")
        shutil.rmtree(disk / "usr/src/mailha")
        _store_in_cache(disk / "usr/src", cached)


def _install(deb: Path, base: Path, layers: Sequence[Path], cached: Path) -> None:
    """Install the package in a new sandbox, and cache the files that dpkg has written."""
    with _scratch() as directory:
        disk = directory / "disk"
        (disk / ARCHIVES.lstrip("/")).mkdir(parents=True)
        for file in parts(deb):
            shutil.copy(file, disk / ARCHIVES.lstrip("/"))
        [command] = install_commands(deb)
        with BareSandbox(base, layers=layers, disk=disk) as sandbox:
            result = sandbox.run(command, timeout=LIMIT)
        if result.returncode != 0:
            raise PackageFailed(f"installing the package failed: {_last_lines(result)}")
        for name in _LEFTOVERS:
            trace = disk / name
            shutil.rmtree(trace) if trace.is_dir() else trace.unlink()
        _store_in_cache(disk, cached)


@contextmanager
def _scratch() -> Iterator[Path]:
    """Yield a temporary directory on a file system that is suitable for a sandbox."""
    DATA.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix=".package-", dir=DATA) as directory:
        yield Path(directory)


def _store_in_cache(source: Path, cached: Path) -> None:
    """Copy a directory into the cache, where it appears atomically."""
    temporary = cached.with_name(f".{cached.name}-")
    _copy(source, temporary)
    os.rename(temporary, cached)


def _copy(source: Path, target: Path) -> None:
    """Copy a directory, including the whiteouts and attributes of an overlay."""
    argv: List[str] = ["cp", "-a", str(source), str(target)]
    result = subprocess.run(argv, timeout=LIMIT, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE,
                            stderr=subprocess.STDOUT, encoding="utf-8", errors="replace")
    if result.returncode != 0:
        raise PackageFailed(f"{' '.join(argv)} exited with {result.returncode}: "
                            f"{result.stdout.strip()}")


def _last_lines(result: "subprocess.CompletedProcess[str]") -> str:
    """Return the last lines of a command's output, joined into one line."""
    return " | ".join((result.stdout + result.stderr).strip().splitlines()[-5:])
