# SPDX-License-Identifier: GPL-2.0-or-later
"""Setup with the real rpm, dnf and zypper, on machines that run Debian."""

import os
import shutil

import pytest

from mailha.common import errors
from mailha.steps import packages, rpm
from twonode import layer

pytestmark = pytest.mark.weekly

TOOLS = layer.Recipe("dnf", ("dnf", "zypper", "createrepo-c", "gpg", "gpg-agent"))

SPEC = """Name: {name}
Epoch: 2
Version: 3.5
Release: 1
Summary: test
License: GPL-2.0-or-later
BuildArch: noarch
%description
%install
mkdir -p %{{buildroot}}{directory}
%files
%dir {directory}
"""

SIGN = """export HOME=/root; cd /run/repo; createrepo_c --quiet .
gpg --quiet --batch --passphrase '' --quick-generate-key test rsa2048
gpg --armor --detach-sign repodata/repomd.xml; gpg --armor --export >/etc/site-9.key
cp /etc/site-9.key repodata/repomd.xml.key"""

REPOSITORY = """[site]
name=site
enabled=1
baseurl=file:///run/repo
gpgcheck=0
repo_gpgcheck=1
gpgkey=file:///etc/site-{release}.key
"""


@pytest.fixture(scope="module")
def machine_layers():
    return [layer.ensure(os.environ.get("LAB_SUITE", "bookworm"), TOOLS, print)]


@pytest.fixture(autouse=True)
def use_rpm(machines):
    for host in machines.hosts:
        host.write("/etc/rpm/macros", "%_dbpath /var/lib/rpm\n")
        host.write("/etc/dnf/vars/releasever", "9\n")
        host.write("/etc/dnf/dnf.conf", "[main]\nskip_if_unavailable=False\n")
        host.sh("rm /var/lib/dpkg/status; rpm --initdb")


def install(host, name, directory):
    """Build a package that owns one directory in /run/repo, and install it."""
    host.write("/tmp/spec", SPEC.format(name=name, directory=directory))
    host.sh("HOME=/tmp rpmbuild --quiet -bb -D '_rpmdir /run/repo' /tmp/spec", timeout=300)
    host.sh(f"rpm --install /run/repo/noarch/{name}-3*; touch {directory}/data")


@pytest.mark.parametrize(
    "tool, directory, release",
    [("dnf", "/etc/yum.repos.d", "$releasever"), ("zypper", "/etc/zypp/repos.d", "9")],
)
def test_package_is_installed_from_a_signed_repository(machines, tool, directory, release):
    alice, bob = machines.hosts
    if tool == "dnf":
        for host in machines.hosts:
            host.sh("rm /usr/bin/zypper")
    install(alice, "filter", "/etc/filter")
    alice.sh(SIGN, timeout=300)
    shutil.copytree(alice.path("/run/repo"), bob.path("/run/repo"))  # stands for a server
    alice.write(f"{directory}/site.repo", REPOSITORY.format(release=release))
    files = alice.node.call(rpm.repositories)

    bob.node.call(rpm.simulate, requests={"filter": ""}, files=files, timeout=300)
    assert bob.read("/etc/site-9.key") is None and not bob.path("/etc/filter").exists()
    packages.InstallPackages(machines.nodes[1], alice.node, ["filter"], []).apply()
    bob.sh("rpm --erase filter; echo >>/run/repo/repodata/repomd.xml")
    with pytest.raises(errors.Failed, match=f"{tool} cannot install"):
        bob.node.call(rpm.simulate, requests={"filter": ""}, files=files, timeout=300)


def test_directories_of_the_system_do_not_move(machines):
    owned = {
        "libsemanage": "/var/lib/selinux",
        "ca-certificates": "/var/lib/ca-certificates",
        "psacct": "/var/account",
        "dovecot": "/var/lib/dovecot",
    }
    for name, directory in owned.items():
        install(machines.alice, name, directory)
    assert set(machines.plan().site.contents.mounts) & set(owned.values()) == {"/var/lib/dovecot"}
