# SPDX-License-Identifier: GPL-2.0-or-later
"""The Debian packages and the RPMs can be built, installed and removed."""

from __future__ import annotations

import os
import re
import shutil
from pathlib import Path
from typing import Dict, Iterator, List, Set

import pytest
import runbooks
import split
from packaging_tools import AGENTS, LIBRARY, LIMIT, RPMLINT, SUITE, machine_with_tools, shell
from twonode import package
from twonode.bare import BareSandbox

import mailha

CHECKOUT = Path(__file__).resolve().parents[2]

VERSION = mailha.__version__
"""debian/changelog and rpm/mailha.spec must contain the same version."""


@pytest.fixture(scope="module")
def machine() -> Iterator[BareSandbox]:
    """A machine with the Debian and RPM tools and the sources. mailha is not installed."""
    with machine_with_tools() as sandbox:
        sandbox.run(["tar", "-C", "/usr/src", "-xf", "-"], timeout=LIMIT, check=True,
                    input=package.sources(root=f"mailha-{VERSION}"))
        yield sandbox


@pytest.fixture(scope="module")
def deb(machine: BareSandbox) -> str:
    """The path of the Debian package, as dpkg-buildpackage has built it for the lab's nodes."""
    for path in package.ensure(SUITE).parent.iterdir():
        shutil.copy(path, machine.path("/usr/src"))
    return f"/usr/src/mailha_{VERSION}_all.deb"


@pytest.fixture(scope="module")
def rpm(machine: BareSandbox) -> str:
    """The path of the RPM, as rpmbuild has built it."""
    shell(machine, f"""
        mkdir -p /root/rpmbuild/SOURCES
        tar -C /usr/src -czf /root/rpmbuild/SOURCES/mailha-{VERSION}.tar.gz mailha-{VERSION}
        rpmbuild --nodeps --nocheck -bb /usr/src/mailha-{VERSION}/rpm/mailha.spec""")
    return shell(machine, f"ls /root/rpmbuild/RPMS/noarch/mailha-{VERSION}-*.rpm").stdout.strip()


def all_four(path: str) -> Dict[str, str]:
    """Return the file of each package by its name, given the .deb or the RPM of mailha."""
    return {name: path.replace("/mailha", f"/{name}") for name in package.NAMES}


def contents(machine: BareSandbox, *paths: str) -> Dict[str, int]:
    """Return the files of packages with their modes."""
    commands = [f"dpkg-deb -c {path}" if path.endswith(".deb") else f"rpm -qlvp {path}"
                for path in paths]
    return modes(shell(machine, "; ".join(commands)).stdout)


@pytest.fixture(scope="module")
def unpacked(machine: BareSandbox, deb: str, rpm: str) -> List[str]:
    """A directory with the files of the four Debian packages, and one with those of the RPMs."""
    shell(machine, f"""
        mkdir /tmp/all-rpm; cd /tmp/all-rpm
        for file in {" ".join(all_four(deb).values())}; do dpkg-deb -x $file /tmp/all-deb; done
        for file in {" ".join(all_four(rpm).values())}; do rpm2cpio $file | cpio --quiet -id; done
        """)
    return ["/tmp/all-deb", "/tmp/all-rpm"]


FORMAT_SPECIFIC = re.compile(r"/usr/share/(python3/runtime.d|lintian|licenses)/.*"
                             r"|/usr/share/doc/[^/]+/(copyright|changelog.gz)|.*\.pyc")


def expected_files() -> Dict[str, int]:
    """Return the installed path and the mode of every file of mailha."""
    files = {f"{AGENTS}/{path.name}": 0o755 for path in (CHECKOUT / "agents").iterdir()
             if path.is_file()}
    for folder in ("fence", "bin"):
        files.update({f"/usr/sbin/{path.name}": 0o755
                      for path in (CHECKOUT / folder).iterdir() if path.is_file()})
    for path in (*(CHECKOUT / "lib/mailha").rglob("*.py"), *CHECKOUT.glob("lib/mailha/metadata/*"),
                 *CHECKOUT.glob("lib/mailha/**/*.sh")):
        files[f"{LIBRARY}/{path.relative_to(CHECKOUT / 'lib/mailha')}"] = 0o644
    files["/usr/share/bash-completion/completions/mailha"] = 0o644
    files[f"{LIBRARY}/py.typed"] = 0o644
    files["/etc/needrestart/conf.d/mailha.conf"] = 0o644
    units = CHECKOUT / "units"
    for path in (*units.glob("*.service"), *units.glob("*.timer"), *units.glob("*.d/*")):
        files[f"/usr/lib/systemd/system/{path.relative_to(units)}"] = 0o644
    return files


def modes(listing: str) -> Dict[str, int]:
    """Return the files of a listing as "tar -tv" and "rpm -qlv" print it, with their modes."""
    files = {}
    for line in listing.splitlines():
        words = line.split()
        if words and words[0].startswith("-"):
            bits = sum(1 << (8 - position) for position, character in enumerate(words[0][1:10])
                       if character != "-")
            files["/" + words[-1].lstrip("./")] = bits
    return files


def test_deb_has_expected_files_and_modes(machine: BareSandbox, deb: str) -> None:
    files = contents(machine, *all_four(deb).values())
    assert {path: files.get(path) for path in expected_files()} == expected_files()
    unexpected = {path for path in files if not path.startswith("/usr/share/doc/mailha/")
                  and not path.startswith("/usr/share/man/") and path not in expected_files()}
    assert [path for path in unexpected if not FORMAT_SPECIFIC.fullmatch(path)] == []


@pytest.mark.weekly
def test_lintian_reports_no_error_or_warning(machine: BareSandbox, deb: str) -> None:
    result = shell(machine, f"lintian --fail-on error,warning --display-info {deb} "
                            f"/usr/src/mailha_{VERSION}_*.changes", check=False)
    complaints = [line for line in result.stdout.splitlines() if line[:2] in ("E:", "W:")]
    assert complaints == [] and result.returncode == 0


@pytest.mark.weekly
def test_rpmlint_reports_no_error_or_warning(machine, rpm):
    with machine_with_tools(RPMLINT) as linter:
        shutil.copytree(machine.path(os.path.dirname(rpm)), linter.path("/tmp/rpms"))
        for name in ("mailha.spec", "mailha.rpmlintrc"):
            shutil.copy(CHECKOUT / "rpm" / name, linter.path("/tmp/rpms"))
        report = shell(linter, "cd /tmp/rpms; rpmlint -r mailha.rpmlintrc *.spec *.rpm",
                       check=False)
    print(report.stdout, report.stderr)
    assert "6 packages and 1 specfiles checked" in report.stdout
    # Debian's rpm compresses no manual page, so rpmlint finds none. The GPL's text is not ours.
    tolerated = {"manpage-not-compressed", "no-manual-page-for-binary", "incorrect-fsf-address"}
    assert set(re.findall(r": [EW]: (\S+)", report.stdout)) <= tolerated


PAIR = """
node 1: alice
node 2: bob
primitive address IPaddr2 params ip=192.0.2.10
property stonith-enabled=false
"""


@pytest.mark.weekly
def test_pacemaker_prove_works_without_mailha(machine: BareSandbox, deb: str,
                                              rpm: str) -> None:
    """The package is for any cluster, so it needs only Pacemaker's tools."""
    machine.path("/tmp/new.crm").write_text(PAIR)
    shutil.copytree(CHECKOUT / "tests/unit/data/why/gateway/bob", machine.path("/tmp/bob"))
    packages = {"deb": deb.replace("/mailha_", "/pacemaker-prove_"),
                "rpm": rpm.replace("/mailha-", "/pacemaker-prove-")}
    output = shell(machine, f"""
        rm -rf /tmp/deb /tmp/rpm; mkdir /tmp/deb /tmp/rpm
        dpkg-deb -x {packages['deb']} /tmp/deb
        cd /tmp/rpm; rpm2cpio {packages['rpm']} | cpio --quiet -id
        ls /tmp/deb/usr/share/man/man8 /tmp/rpm/usr/share/man/man8
        for root in /tmp/deb /tmp/rpm; do
            $root/usr/bin/pacemaker-prove /tmp/new.crm || [ $? = 1 ]
            $root/usr/bin/pacemaker-why /tmp/bob || [ $? = 1 ]; done""").stdout
    assert output.count("pacemaker-prove.8") == output.count("[doubled]") == 2
    assert output.count("pacemaker-why.8") == output.count("because bob no longer") == 2
    dependencies = shell(
        machine, f"dpkg-deb -f {packages['deb']} Depends; rpm -qpR {packages['rpm']}").stdout
    assert "pacemaker-cli-utils" in dependencies and "pacemaker-cli\n" in dependencies \
        and "rsync" not in dependencies


@pytest.mark.weekly
def test_cockpit_packages_have_page_and_no_web_server(machine: BareSandbox, deb: str,
                                                      rpm: str) -> None:
    """Debian's cockpit-ws enables its socket, and lets every user with a password log in."""
    deb = deb.replace("/mailha_", "/mailha-cockpit_")
    rpm = rpm.replace("/mailha-", "/mailha-cockpit-")
    page = {f"/usr/share/cockpit/mailha/{path.name}": 0o644
            for path in (CHECKOUT / "cockpit").iterdir()}
    for listing in (f"dpkg-deb -c {deb}", f"rpm -qlvp {rpm}"):
        assert {path: mode for path, mode in modes(shell(machine, listing).stdout).items()
                if not path.startswith(("/usr/share/doc/", "/usr/share/licenses/"))} == page
    dependencies = shell(machine, f"dpkg-deb -f {deb} Depends Recommends; rpm -qpR {rpm}; "
                                  f"rpm -qp --recommends {rpm}").stdout
    assert re.findall(r"cockpit[\w-]*", dependencies) == ["cockpit-bridge", "cockpit-bridge"]
    scripts = shell(machine, f"dpkg-deb --ctrl-tarfile {deb} | tar -t; rpm -qp --scripts {rpm}")
    assert scripts.stdout.split() == ["./", "./control", "./md5sums"]


@pytest.mark.weekly
def test_make_installs_and_removes_the_cockpit_page(machine: BareSandbox) -> None:
    before, after = shell(machine, f"""
        cd /usr/src/mailha-{VERSION}; make -s install-cockpit; ls /usr/share/cockpit/mailha
        echo ---; make -s uninstall-cockpit; ls /usr/share/cockpit""").stdout.split("---\n")
    assert set(before.split()) == set(os.listdir(CHECKOUT / "cockpit")) and after == ""


def test_shebang_lines_are_unchanged(machine: BareSandbox, unpacked) -> None:
    lines = []
    for root in unpacked:
        lines += shell(machine, f"head -qn1 {root}{AGENTS}/* {root}/usr/sbin/*").stdout.splitlines()
    programs = len([path for path, mode in expected_files().items() if mode == 0o755])
    assert len(lines) == 2 * programs
    assert set(lines) <= {"#!/usr/bin/python3 -IS", "#!/usr/bin/python3 -I", "#!/bin/sh",
                          "#!/usr/bin/sh"}


def test_rpm_has_expected_files_and_compiled_modules(machine: BareSandbox, rpm: str) -> None:
    files = contents(machine, *all_four(rpm).values())
    assert {path: files.get(path) for path in expected_files()} == expected_files()
    compiled = {path for path in files if path.endswith(".pyc")}
    assert len(compiled) == len([path for path in expected_files() if path.endswith(".py")])


def test_rpm_and_deb_have_the_same_files(machine: BareSandbox, deb: str, rpm: str) -> None:
    """This includes documents and manual pages. Each format compresses some and adds others."""
    for name in package.NAMES:
        in_deb, in_rpm = ({path.removesuffix(".gz") for path in contents(machine, file)
                           if not FORMAT_SPECIFIC.fullmatch(path)}
                          for file in (all_four(deb)[name], all_four(rpm)[name]))
        assert in_deb == in_rpm, name


def test_rpm_uses_directory_macros(machine: BareSandbox) -> None:
    """Fedora 42 has merged /usr/sbin into /usr/bin. Both make and %files must use the new path."""
    spec = shell(machine, "rpmspec -P --define '_sbindir /usr/bin' --define '_mandir /usr/man' "
                          f"/usr/src/mailha-{VERSION}/rpm/mailha.spec").stdout
    assert " SBINDIR=/usr/bin MANDIR=/usr/man " in spec and "/usr/sbin" not in spec
    root = "/tmp/merged"
    shell(machine, f"make -s -C /usr/src/mailha-{VERSION} install DESTDIR={root} SBINDIR=/usr/bin "
                   f"MANDIR=/usr/man COMPILE=no; {root}/usr/bin/mailha --version; "
                   f"[ -e {root}/usr/man/man8/mailha.8 ]; [ ! -e {root}/usr/sbin ]")
    files = shell(machine, f"cd /tmp; python3 /usr/src/mailha-{VERSION}/packages/split.py rpm "
                           f"{root}; cat fence-agents-mailha.files").stdout.split()
    assert {"/usr/bin/fence_ipmi", "/usr/man/man8/fence_ipmi.8*"} <= set(files)


@pytest.mark.weekly
def test_rpm_builds_with_the_document_directory_of_suse(machine: BareSandbox, rpm: str) -> None:
    """The paths that messages and manual pages name must exist there too."""
    shell(machine, f"""
        rpmbuild --nodeps --nocheck -bb -D '_defaultdocdir /usr/share/doc/packages' \
            -D '_rpmdir /tmp/suse' /usr/src/mailha-{VERSION}/rpm/mailha.spec
        cd /tmp/suse; for file in noarch/*; do rpm2cpio $file | cpio --quiet -id; done
        for directory in usr/share/doc usr/share/doc/packages; do
            ls $directory/mailha/docs/setup.md $directory/pacemaker-prove/why.md; done""")


def test_packaged_documents_have_no_broken_links(machine: BareSandbox, unpacked) -> None:
    """Debian compresses large documents by default, which breaks the links to them."""
    for root in unpacked:
        documents = machine.path(f"{root}/usr/share/doc/mailha")
        pages = sorted(documents.rglob("*.md"))
        assert {documents / name for name in ("README.md", "docs/setup.md")} <= set(pages)
        links = [(page, target) for page in pages for target in re.findall(
            r"\]\(([^)#:]+)(?:#[^)]*)?\)", page.read_text())]
        assert len(links) > 20
        assert [link for link in links if not (link[0].parent / link[1]).is_file()] == []


def test_packages_declare_their_dependencies(machine: BareSandbox, deb: str, rpm: str) -> None:
    others = {"fence-agents-mailha": {"python3-cryptography", "python3-pexpect"},
              "resource-agents-mailha": {"pacemaker", "pacemaker-remote", "rsync"},
              "mailha": {"kmod", "openssl", "pacemaker", "python3-lxml"}}
    for described in split.PACKAGES:
        name = described.name
        for query in (f"dpkg-deb -f {all_four(deb)[name]} Depends",
                      f"rpm -qpR {all_four(rpm)[name]} | grep -v ^config"):
            required = set(re.findall(r"[\w-]+", shell(machine, query).stdout))
            assert required & set(package.NAMES) == set(described.needs), query
            assert others.get(name, {"python3"}) <= required, query


def test_package_scripts_do_not_control_services(machine: BareSandbox, deb: str,
                                                 rpm: str) -> None:
    scripts = shell(machine, f"""
        for file in {" ".join(all_four(deb).values())}; do
            dpkg-deb --ctrl-tarfile $file | tar -xO --wildcards './p*'; done
        rpm -qp --scripts {" ".join(all_four(rpm).values())}""").stdout
    assert scripts.count("mailha removal") == 4
    # The four Debian packages have the same postinst, and one RPM reloads.
    scripts, reloads = re.subn(r"systemctl (--system )?daemon-reload", "", scripts)
    assert reloads == 5, "the order of the shutdown must apply without a reboot"
    assert not re.search(r"systemctl|deb-systemd|invoke-rc|update-rc|crm |pcs ", scripts)


@pytest.mark.weekly
def test_rpm_upgrades_release_1_5_and_removes_nothing_in_use(machine, rpm) -> None:
    """Debian's rpm knows none of the dependencies, but it orders the packages all the same."""
    with machine_with_tools() as node:
        shutil.copytree(machine.path(os.path.dirname(rpm)), node.path(os.path.dirname(rpm)))
        node.run(["tar", "-C", "/usr/src", "-xf", "-"], timeout=LIMIT, check=True,
                 input=package.sources_of(package.RELEASE_1_5))
        names = " ".join(package.NAMES)
        shell(node, f"""
            cd /usr/src/mailha
            sed -i 's/^Release:.*/Release: 0/' rpm/mailha.spec  # the checkout may have that version
            rpmbuild --nodeps --nocheck --build-in-place -bb -D '_rpmdir /tmp/old' rpm/mailha.spec
            rpm --nodeps -i $(printf '/tmp/old/noarch/%s-1.5.0-0.noarch.rpm ' {names})
            rpm --nodeps -U {" ".join(all_four(rpm).values())}
            [ "$(mailha --version)" = "mailha {VERSION}" ]
            [ ! -e {LIBRARY}.previous/in-use ]
            mkdir -p /run/mailha/active; echo >/run/mailha/active/mail""")
        assert "'mail' is running" in shell(node, f"rpm -e {names}", check=False).stderr
        shell(node, f"rpm -q {names}; rm /run/mailha/active/mail; rpm -e {names}")
        assert shell(node, f"find {LIBRARY}* {AGENTS}", check=False).stdout == ""


@pytest.fixture(scope="module")
def installed(machine: BareSandbox, deb: str) -> BareSandbox:
    """The machine with the Debian packages installed."""
    shell(machine, f"apt-get --yes install {' '.join(all_four(deb).values())}")
    return machine


def test_an_installed_package_works_and_is_compiled(installed: BareSandbox) -> None:
    result = shell(installed,
                   f"{AGENTS}/kopano meta-data; mailha --version; fence_ipmi -o metadata")
    assert "<resource-agent" in result.stdout and f"mailha {VERSION}" in result.stdout
    modules = int(shell(installed, f"find {LIBRARY} -name '*.py' | wc -l").stdout)
    assert int(shell(installed, f"find {LIBRARY} -name '*.pyc' | wc -l").stdout) == modules


PRINT_SOURCE_PATHS = f"""
import marshal, os, sys
root = sys.argv[1]
for directory, _, files in os.walk(root + "{LIBRARY}"):
    for file in files:
        if file.endswith(".pyc"):
            with open(os.path.join(directory, file), "rb") as compiled:
                compiled.seek(16)
                print(marshal.load(compiled).co_filename)
"""
"""Prints the source path that is recorded in each compiled module below a root directory."""


def test_compiled_modules_have_installed_source_paths(installed: BareSandbox, unpacked) -> None:
    """Python would search for a relative path in the current directory."""
    modules = sorted(path for path in expected_files() if path.endswith(".py"))
    shell(installed, f"make -s -C /usr/src/mailha-{VERSION} install DESTDIR=/tmp/make")
    for root in ("", unpacked[1], "/tmp/make"):
        result = installed.run(["/usr/bin/python3", "-", root], input=PRINT_SOURCE_PATHS,
                               timeout=LIMIT)
        assert sorted(result.stdout.split()) == modules, root + result.stderr


def test_removal_fails_with_remedy_while_resource_runs(installed: BareSandbox) -> None:
    shell(installed, "mkdir -p /run/mailha/active; echo > /run/mailha/active/kopano_services")
    try:
        result = shell(installed, "apt-get --yes remove mailha-common >&2", check=False)
        assert result.returncode != 0
        assert "'kopano_services' is running on this node" in result.stderr
        assert "crm node standby" in result.stderr and "pcs node standby" in result.stderr
        # dpkg has rolled the removal back.
        states = shell(installed, f"dpkg -s {' '.join(package.NAMES)}").stdout
        assert states.count("install ok installed") == 4
        assert shell(installed, f"{AGENTS}/kopano meta-data").stdout
    finally:
        shell(installed, "rm /run/mailha/active/kopano_services")


def test_make_uninstall_keeps_files_of_a_package(installed: BareSandbox) -> None:
    result = installed.run(["make", "-s", "-C", f"/usr/src/mailha-{VERSION}", "uninstall"],
                           timeout=LIMIT)
    assert result.returncode != 0 and "remove mailha" in result.stderr
    shell(installed, f"[ -x {AGENTS}/kopano ]; dpkg -V mailha")


def test_remove_deletes_guards_and_purge_deletes_state(installed: BareSandbox) -> None:
    guard = "/etc/systemd/system/kopano-server.service.d/zz-mailha.conf"
    shell(installed, f"""
        mkdir -p $(dirname {guard}) /var/lib/mailha/accepted /etc/mailha/sync
        printf '# mailha guard of the cluster resource mail\\n[Unit]\\n' > {guard}
        echo > /etc/mailha/bmc-password; echo > /etc/mailha/sync/key
        {runbooks.script("uninstall.package")}
        [ ! -e {guard} ]; [ ! -e /run/mailha ]; [ -e /var/lib/mailha/accepted ]
        apt-get --yes purge mailha-common mailha
        [ ! -e /var/lib/mailha ]; [ ! -e /etc/mailha/sync ]; [ -e /etc/mailha/bmc-password ]""")
    remaining: List[str] = shell(installed, f"find {LIBRARY}* {AGENTS} /usr/sbin/mailha "
                                 "/usr/sbin/fence_ipmi 2>/dev/null || true").stdout.split()
    assert remaining == []


def test_make_installs_and_uninstalls_with_destdir(machine: BareSandbox) -> None:
    script = (f"cd /usr/src/mailha-{VERSION}; "
              "install -D /dev/null /tmp/root/usr/lib/ocf/lib/mailha.previous/in-use; "
              "make -s install DESTDIR=/tmp/root; find /tmp/root "
              "-type f; make -s uninstall DESTDIR=/tmp/root; echo ---; find /tmp/root -type f")
    before, after = shell(machine, script).stdout.split("---\n")
    files: Set[str] = {line[len("/tmp/root"):] for line in before.splitlines()}
    assert set(expected_files()) <= files and after == ""
    assert "in-use" not in before, "the previous library would stay in use"


def test_make_uninstalls_only_if_no_resource_runs(machine: BareSandbox) -> None:
    guard = "/etc/systemd/system/kopano-server.service.d/zz-mailha.conf"
    result = shell(machine, f"""
        cd /usr/src/mailha-{VERSION}; make -s install COMPILE=no
        mkdir -p $(dirname {guard}) /run/mailha/active /etc/mailha
        printf '# mailha guard of the cluster resource mail\\n[Unit]\\n' > {guard}
        echo > /run/mailha/active/mail
        if make -s uninstall; then exit 1; fi
        [ -x {AGENTS}/kopano ]; [ -e {guard} ]
        rm /run/mailha/active/mail
        make -s uninstall
        [ ! -e {guard} ]; [ ! -e /run/mailha ]; [ -e /etc/mailha ]; [ ! -e /usr/sbin/mailha ]""")
    assert "'mail' is running on this node" in result.stderr


@pytest.mark.weekly
def test_way_back_in_a_clone_leaves_only_the_units_of_release_1_5(machine) -> None:
    old = f"/usr/src/{package.RELEASE_1_5}"
    shell(machine, f"mkdir {old}")
    machine.run(["tar", "-C", old, "-xf", "-"], timeout=LIMIT, check=True,
                input=package.sources_of(package.RELEASE_1_5))
    removal = runbooks.from_document("upgrading.md", "mailha-deferral.service")
    removal = removal.replace("cd /usr", "cd /tmp/back/usr").replace("systemctl", ":")
    shell(machine, f"""
        make -s -C {old}/mailha install COMPILE=no DESTDIR=/tmp/old
        make -s -C /usr/src/mailha-{VERSION} install COMPILE=no DESTDIR=/tmp/back
        make -s -C {old}/mailha install COMPILE=no DESTDIR=/tmp/back
        {removal}
        find /tmp/back/usr/lib/systemd -type d -empty -delete
        diff -r /tmp/old/usr/lib/systemd /tmp/back/usr/lib/systemd""")
