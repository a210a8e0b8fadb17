# SPDX-License-Identifier: GPL-2.0-or-later
"""Monitors run without a pause while the packages are upgraded, and none of them fails.

The new release has other identifiers, so a monitor that loads modules of both releases fails.
"""

import contextlib
import itertools
import os
import re
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from packaging_tools import AGENTS, LIBRARY, LIMIT, SUITE, copy_in, shell
from twonode import image, package
from twonode.bare import BareSandbox

import mailha

pytestmark = [pytest.mark.release, pytest.mark.each_debian]

RENAMED = re.compile("resource_path|perform|ActionTimedOut|is_recurring|make_directory")
"""Names that one module defines and others use: as attribute, by import, as a method."""

MONITOR = """export OCF_RESOURCE_INSTANCE=mail OCF_RESKEY_CRM_meta_interval=10000 \
    OCF_RESKEY_CRM_meta_timeout=60000"""

CALLS = (
    f"{MONITOR}; {AGENTS}/fencing-guard monitor || [ $? = 7 ]",
    f"{MONITOR}; {AGENTS}/cyrus-storage monitor || [ $? = 7 ]",
    f"{AGENTS}/site-mounts unknown || [ $? = 3 ]",
    "fence_ipmi -o metadata",
)
"""An agent of each package."""


@pytest.fixture(scope="module")
def machine():
    with BareSandbox(image.ensure(SUITE)) as sandbox:
        old = copy_in(sandbox, package.ensure(SUITE, commit=package.RELEASE_1_5))
        shell(sandbox, f"apt-get --yes install {' '.join(old)}")
        yield sandbox


def release(machine, number):
    """Build the packages of the checkout again, as release `number`. Return their paths."""
    files = []
    for deb in copy_in(machine, package.ensure(SUITE)):
        shell(machine, f"rm -rf /tmp/tree; dpkg-deb -R {deb} /tmp/tree")
        tree = machine.path("/tmp/tree")
        for path in [tree / "DEBIAN/control", *tree.rglob("*.py")]:
            text = RENAMED.sub(rf"\g<0>{number}", path.read_text())
            path.write_text(text.replace(mailha.__version__, f"{number}.0"))
            # Python matches a compiled module to its source by time and size.
            os.utime(path, (1700000000 + number,) * 2)
        files.append(deb.replace(mailha.__version__, f"{number}.0"))
        shell(machine, f"dpkg-deb -Znone -b /tmp/tree {files[-1]}")
    return files


@contextlib.contextmanager
def monitored(machine):
    is_over = threading.Event()

    def monitor(calls):
        for count, call in enumerate(itertools.cycle(calls)):
            if is_over.is_set():
                return count
            shell(machine, call)

    def watch_files():
        """An agent waits for an upgrade, and so could miss a moment at which a file is absent."""
        root = machine.path("/")
        patterns = (f"{AGENTS[1:]}/*", "usr/sbin/mailha*", "usr/sbin/fence_ipmi")
        patterns += (f"{LIBRARY[1:]}/*/__init__.py", "usr/lib/systemd/system/mailha-*")
        files = [file for pattern in patterns for file in root.glob(pattern)]
        while not is_over.wait(0.02):
            assert [file for file in files if not file.exists()] == []
        return len(files)

    with ThreadPoolExecutor() as pool:
        jobs = [pool.submit(watch_files), *(pool.submit(monitor, CALLS[n::2]) for n in (0, 1))]
        try:
            yield
        finally:
            is_over.set()
        counts = [job.result(LIMIT) for job in jobs]
    print(f"{counts[0]} files were watched, and {sum(counts[1:])} calls succeeded")
    assert all(counts)


def version(machine):
    return shell(machine, "mailha --version").stdout.split()[1]


def test_no_monitor_fails_while_apt_upgrades_release_1_5(machine):
    files = release(machine, 7)
    assert version(machine).startswith("1.5.0")
    install = f"apt-get --yes install {' '.join(reversed(files))}"
    shell(machine, f"{install} --simulate")  # as 'mailha update' does
    with monitored(machine):
        shell(machine, install)
    assert version(machine) == "7.0"


def test_previous_release_runs_until_the_last_package_is_upgraded(machine):
    common, fence, resource, tool = release(machine, 8)
    with monitored(machine):
        for command in (f"--unpack {resource}", f"-i {common}", f"-i {fence}", f"--unpack {tool}"):
            shell(machine, "\n".join([f"dpkg {command}", *CALLS]))
            assert version(machine) == "7.0"
        shell(machine, "dpkg --configure --pending")
    assert version(machine) == "8.0"
