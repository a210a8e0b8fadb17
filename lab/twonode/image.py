# SPDX-License-Identifier: GPL-2.0-or-later
"""The root image: a Debian with a cluster stack, built once and shared read-only by every node.

It is stored in /var/cache/mailha-lab. Its name has the release and a hash of the recipe, so a
changed recipe gets a new image. It is built under a temporary name and renamed when complete. So
the remains of a killed build are never used, and the next build removes them.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import shutil
import subprocess
import tempfile
import threading
from contextlib import contextmanager
from pathlib import Path
from typing import Callable, Iterator, List, Sequence

from twonode import aptsources

CACHE = Path("/var/cache/mailha-lab")

STABLE_SUITES = ("bullseye", "bookworm", "trixie")

TESTING = "forky"
"""Debian testing, the next release. It changes daily, so continuous integration does not use it."""

SUITES = (*STABLE_SUITES, TESTING)

PACKAGES = (
    # a machine
    "systemd", "systemd-sysv", "dbus", "iproute2", "iputils-ping", "iputils-arping", "kmod",
    "procps", "psmisc", "e2fsprogs", "strace", "ca-certificates",
    # the cluster, and both of its shells
    "corosync", "pacemaker", "pacemaker-cli-utils", "resource-agents", "crmsh", "pcs",
    "libxml2-utils",
    # the BMCs and their clients; ipmi_sim is part of openipmi
    "ipmitool", "openipmi", "openssh-server", "openssh-client", "python3-pyghmi", "python3-pexpect",
    # for mailha and its tests
    "rsync",
    "python3", "python3-lxml", "python3-pymysql", "python3-pytest", "python3-hypothesis",
    "man-db", "groff-base",
    # the managed services; ocf:heartbeat:apache does not start without curl or wget
    "mariadb-server", "apache2", "curl",
    # only drbdadm and DRBD's agent: the kernel module would have to be the host's
    "drbd-utils",
)

FENCE_AGENTS = {"bullseye": ("fence-agents",), "bookworm": ("fence-agents",)}
"""Release -> the package with all fence agents, where Debian has one."""

FENCE_AGENTS_APART = tuple(f"fence-agents-{name}" for name in (
    "ipmilan", "drac5", "redfish", "virsh", "apc-snmp", "pve", "sbd", "vmware-rest"))
"""From trixie on, each fence agent has a package. The benchmarks and examples/fencing use these."""

LEFT_OUT = ("/usr/share/doc/*", "/usr/share/locale/*", "/usr/share/man/*", "/usr/share/info/*")

# Debian enables a service when its package is installed, an old one by a link in /etc/rc?.d. Only
# the cluster may be enabled on a node: mailha exists to prevent a database that starts by itself.
# MariaDB's files are removed because its data belongs on the shared disk. The apt files are removed
# because they may contain the address and the password of the host's proxy.
FINISH = r"""#!/bin/sh
set -eu
mkdir -p "$1/etc/systemd/system-preset"
printf 'disable *\n' > "$1/etc/systemd/system-preset/00-lab.preset"
chroot "$1" systemctl --quiet preset-all --preset-mode=full
chroot "$1" systemctl --quiet enable corosync.service pacemaker.service
chroot "$1" systemctl --quiet set-default multi-user.target
chroot "$1" systemctl --quiet mask getty.target systemd-logind.service openipmi.service
rm -f "$1"/etc/rc?.d/S*
find "$1/var/lib" \( -path "$1/var/lib/mysql/*" -o -path "$1/var/lib/mariadb/*" \) -delete
rm -f "$1/etc/apt/apt.conf.d/99mmdebstrap" "$1/etc/apt/sources.list" "$1"/etc/apt/sources.list.d/*
rm -f "$1"/etc/ssh/ssh_host_*
rm -f "$1/etc/hostname" "$1/etc/resolv.conf" "$1/etc/machine-id" "$1/etc/corosync/corosync.conf"
mkdir -p "$1/etc/mysql" "$1/var/log/journal"
"""

MUST_HAVE = ("lib/systemd/systemd", "usr/sbin/pacemakerd", "usr/sbin/corosync", "usr/bin/ipmi_sim",
             "usr/bin/ipmitool", "usr/sbin/fence_ipmilan", "usr/sbin/fence_drac5",
             "usr/sbin/fence_apc_snmp", "usr/sbin/crm", "usr/sbin/pcs", "usr/sbin/mariadbd",
             "usr/sbin/sshd", "usr/bin/ssh-keygen", "usr/bin/python3")

BUILD_LIMIT = 1800.0
"""Seconds that a build may take; on two cores and a near mirror it takes about one minute."""


class ImageFailed(Exception):
    """The image could not be built. The text has the last output of mmdebstrap."""


class FetchFailed(ImageFailed):
    """A package that the sources name could not be fetched from them."""


def packages(suite: str) -> List[str]:
    """Return the names of the packages that the image of `suite` is made of."""
    return sorted(PACKAGES + FENCE_AGENTS.get(suite, FENCE_AGENTS_APART))


def place(suite: str) -> Path:
    """Return the directory of the image of `suite`, whether it is built or not."""
    recipe = "\0".join([*packages(suite), *LEFT_OUT, FINISH])
    return CACHE / f"{suite}-{hashlib.sha256(recipe.encode()).hexdigest()[:12]}"


def ensure(suite: str = "bookworm", progress: Callable[[str], None] = lambda line: None) -> Path:
    """Return the image's directory; build it first if there is none.

    suite: one of SUITES.
    progress: called with one line of text at a time while the image is being built.
    Raises ImageFailed.
    """
    if suite not in SUITES:
        raise ImageFailed(f"unknown release {suite}; choose one of {', '.join(SUITES)}")
    target = place(suite)
    if target.is_dir():
        return target
    with cache_lock(suite) as lock:
        if not target.is_dir():
            for abandoned in CACHE.glob(f".building-{suite}-*"):
                shutil.rmtree(abandoned)
            try:
                _build(suite, target, aptsources.POCKETS, progress, lock)
            except FetchFailed as error:
                # The update indexes of an old release may list packages that the archive no longer
                # has. The release itself never changes, and is good enough for tests.
                progress(f"{error}; retrying from {suite} without its updates")
                _build(suite, target, ("",), progress, lock)
    return target


@contextmanager
def cache_lock(name: str) -> Iterator[int]:
    """Let one process at a time change a part of the cache. Yield the descriptor of the lock."""
    CACHE.mkdir(parents=True, exist_ok=True)
    with open(CACHE / f".{name}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield lock.fileno()


def _build(suite: str, target: Path, pockets: Sequence[str], progress: Callable[[str], None],
           lock: int) -> None:
    """Build the image under a temporary name and rename it to `target`."""
    building = Path(tempfile.mkdtemp(prefix=f".building-{suite}-", dir=CACHE))
    try:
        sources = building / "lab.sources"
        options = building / "apt.conf"
        sources.write_text(aptsources.sources(suite, pockets))
        options.touch(mode=0o600)
        options.write_text(aptsources.host_options())
        finish = building / "finish"
        finish.write_text(FINISH)
        finish.chmod(0o755)
        _run_mmdebstrap(suite, building / "root", sources, options, finish, progress, lock)
        missing = [path for path in MUST_HAVE if not os.path.lexists(building / "root" / path)]
        if missing:
            raise ImageFailed(f"the image of {suite} came out without {', '.join(missing)}")
        os.rename(building / "root", target)
    finally:
        shutil.rmtree(building, ignore_errors=True)


def _run_mmdebstrap(suite: str, root: Path, sources: Path, options: Path, finish: Path,
                    progress: Callable[[str], None], lock: int) -> None:
    """Run mmdebstrap so that none of its mounts and processes survives this process.

    It inherits the lock. If a part of the build does survive, the next builder waits for it instead
    of deleting its files.
    """
    command = ["setpriv", "--pdeathsig", "KILL",
               "unshare", "--mount", "--propagation", "private", "--pid", "--fork",
               "--kill-child", "--mount-proc",
               "mmdebstrap", "--mode=root", "--variant=minbase", "--format=directory",
               f"--include={','.join(packages(suite))}",
               f"--aptopt={options}",
               "--dpkgopt=force-unsafe-io",
               *[f"--dpkgopt=path-exclude={pattern}" for pattern in LEFT_OUT],
               f"--customize-hook={finish}",
               suite, str(root), str(sources)]
    lines: List[str] = []
    environment = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "LANG": "C.UTF-8", "HOME": "/root",
                   "DEBIAN_FRONTEND": "noninteractive", "TMPDIR": str(root.parent),
                   **{name: value for name, value in os.environ.items()
                      if name.lower().endswith("_proxy")}}
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE,
                          stderr=subprocess.STDOUT, env=environment, pass_fds=(lock,),
                          encoding="utf-8", errors="replace", start_new_session=True) as build:
        assert build.stdout is not None
        limit = threading.Timer(BUILD_LIMIT, build.kill)
        limit.start()
        try:
            for line in build.stdout:
                lines.append(line.rstrip())
                progress(line.rstrip())
            code = build.wait()
        finally:
            limit.cancel()
            build.kill()
    if code != 0:
        fetched = not any(line.startswith("E: Failed to fetch") for line in lines)
        failure = ImageFailed if fetched else FetchFailed
        raise failure(f"mmdebstrap exited with {code}: {' | '.join(lines[-5:])}")
