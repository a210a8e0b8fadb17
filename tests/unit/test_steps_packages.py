# SPDX-License-Identifier: GPL-2.0-or-later
"""The packages and repositories that the standby gets, and the checks before installation."""

from __future__ import annotations

import subprocess
from pathlib import Path
from typing import Any, Callable

import pytest

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.pair.node import Node
from mailha.site.inventory.packages import BASE, MACHINE, SITE
from mailha.steps import apt, packages, repositories, rpm_repositories
from mailha.steps.packages import MTA, NodeSoftware, select


def package(source: str, version: str = "1", kind: str = SITE, **fields: Any) -> dict[str, Any]:
    return {"source": source, "version": version, "kind": kind, **fields}


def software(**installed: dict[str, Any]) -> NodeSoftware:
    return NodeSoftware("debian 12", "apt", installed)


def test_machine_packages_stay_except_dependencies_and_firewall() -> None:
    source = software(
        fail2ban=package("fail2ban", depends=[["kmod"], ["kernel"]],
                         recommends=[["nftables"], ["monit"], ["whois"]]),
        whois=package("whois", automatic=True), orphan=package("orphan", automatic=True),
        rsync=package("rsync", kind=BASE),
        **{name: package(name, kind=MACHINE) for name in ("kmod", "kernel", "nftables", "monit")})
    assert select(source, software(), set()) == {
        "fail2ban": "1", "whois": "1", "rsync": "", "kmod": "", "nftables": ""}


def test_sudo_is_installed_only_for_the_rules_of_the_site() -> None:
    source = software(sudo=package("sudo", kind=MACHINE))
    assert select(source, software(), set()) == {}
    assert select(source, software(), set(), [packages.SUDO]) == {"sudo": ""}


def test_only_needed_packages_and_their_siblings_change_version() -> None:
    source = software(core=package("dovecot"), imapd=package("dovecot"), curl=package("curl"))
    standby = software(core=package("dovecot", "2"), imapd=package("dovecot", "2"),
                       pop3d=package("dovecot", "2"), curl=package("curl", "2"))
    assert select(source, standby, {"core"}) == {"core": "1", "imapd": "1", "pop3d": "1"}


def test_half_installed_package_is_requested_again() -> None:
    assert select(software(slapd=package("openldap")),
                  software(slapd=package("openldap", configured=False)), set()) == {"slapd": "1"}


class ScriptedNode(Node):
    """A node with these packages, whose simulated apt run has this outcome."""

    def __init__(self, name: str, installed: dict[str, Any], system: str = "debian 12",
                 **outcome: Any) -> None:
        super().__init__(Machine(), name)
        self.answers: dict[str, Any] = {
            "list_software": {"system": system, "manager": "apt", "packages": installed},
            "repositories": {},
            "simulate": {"install": {}, "remove": [], "outdated": [], "unknown": [], "error": "",
                         "update_error": "", **outcome}}

    def call(self, function: Callable[..., Any], *, timeout: float = 0, **arguments: Any) -> Any:
        return self.answers[function.__name__]


POSTFIX = {"postfix": package("postfix", provides=[MTA])}
EXIM = {"exim4-daemon-light": package("exim4", provides=[MTA]), "exim4-base": package("exim4"),
        "mutt": package("mutt")}


def test_apt_is_not_run_if_nothing_is_missing() -> None:
    bob = ScriptedNode("bob", POSTFIX)
    del bob.answers["simulate"]
    assert not packages.plan(ScriptedNode("alice", POSTFIX), bob, ["postfix"], []).install


def test_conflicting_mta_is_removed() -> None:
    bob = ScriptedNode("bob", EXIM, remove=["exim4-base", "exim4-daemon-light"])
    changes = packages.plan(ScriptedNode("alice", POSTFIX), bob, ["postfix"], [])
    assert (changes.install, len(changes.remove)) == (["postfix"], 2)


@pytest.mark.parametrize("outcome, message", [
    ({"remove": ["exim4-base", "mutt"]}, "would remove mutt from bob"),
    ({"outdated": ["postfix"]}, "apt upgrade on alice"),
    ({"unknown": ["postfix"]}, "install the same .deb on bob"),
    ({"install": {"postfix": "2"}}, "a different version of postfix"),
    ({"system": "debian 13"}, "install debian 12 on bob")])
def test_plan_refuses(outcome: dict[str, Any], message: str) -> None:
    with pytest.raises(errors.Failed, match=message):
        packages.plan(ScriptedNode("alice", POSTFIX), ScriptedNode("bob", EXIM, **outcome),
                      ["postfix"], [])


def machine_with(root: Path, files: dict[str, str]) -> Machine:
    machine = Machine(str(root))
    root.mkdir(exist_ok=True)
    repositories.write(machine, {path: [0o755, text] for path, text in files.items()})
    return machine


def test_only_missing_repositories_are_copied(tmp_path: Path) -> None:
    backports = "deb http://deb.example/debian bookworm-backports main\n"
    source = machine_with(tmp_path / "alice", {
        "/etc/apt/sources.list": "deb http://deb.example/debian bookworm main\n" + backports,
        "/etc/apt/sources.list.d/sogo.sources":
            "Types: deb\nURIs: https://sogo.example\nSuites: bookworm\nSigned-By: /keys/sogo.gpg\n",
        "/keys/sogo.gpg": "\x99key", "/etc/apt/auth.conf": "machine sogo.example"})
    standby = machine_with(tmp_path / "bob", {
        "/etc/apt/sources.list": "deb [arch=amd64] https://deb.example/debian/ bookworm main\n"})
    offered = repositories.read_apt(source)
    scratch = repositories.missing_apt(standby, offered, "/scratch")
    assert "By: /scratch/keys/sogo.gpg" in scratch["/etc/apt/sources.list.d/sogo.sources"][1]
    files = repositories.missing_apt(standby, offered)
    assert files["/etc/apt/sources.list.d/mailha.list"][1] == backports
    assert {"/keys/sogo.gpg", "/etc/apt/auth.conf.d/mailha.conf"} < set(files)
    repositories.write(standby, files)
    assert not repositories.missing_apt(standby, offered)


def test_missing_component_is_added_with_the_options_of_the_standby(tmp_path: Path) -> None:
    source = machine_with(tmp_path / "alice", {
        "/etc/apt/sources.list": "deb http://deb.example/ stable main non-free # unrar\n"})
    standby = machine_with(tmp_path / "bob", {
        "/etc/apt/sources.list.d/os.sources": "Types: deb\nURIs: http://deb.example\n"
        "Suites: stable updates\nComponents: main\nSigned-By: /key\n"})
    files = repositories.missing_apt(standby, repositories.read_apt(source))
    assert files == {"/etc/apt/sources.list.d/mailha-os.sources": [
        0o755, "Types: deb\nSigned-By: /key\nURIs: http://deb.example\nSuites: stable\n"
        "Components: non-free\n"]}
    repositories.write(standby, files)
    assert not repositories.missing_apt(standby, repositories.read_apt(source))


def test_rpm_repository_that_only_the_source_has_enabled_is_enabled(tmp_path: Path) -> None:
    module, main = "/etc/dnf/modules.d/php.module", "/etc/yum.repos.d/os.repo"
    offered = rpm_repositories.read(machine_with(tmp_path / "alice", {
        main: "[crb]\nbaseurl=a\n[debug]\nenabled=0\n[sogo]\nbaseurl=$token\n",
        module: "[php]\nstream=8.2\n", "/etc/dnf/vars/token": "a", "/etc/dnf/vars/region": "a"}))
    standby = machine_with(tmp_path / "bob", {
        main: "[debug]\nenabled=0\n[crb]\nbaseurl=b\nenabled=0\n", "/etc/dnf/vars/region": "b"})
    files = rpm_repositories.missing(standby, offered)
    assert {path: text for path, (_, text) in files.items()} == {
        main: "[debug]\nenabled=0\n[crb]\nbaseurl=b\nenabled=1\n", "/etc/dnf/vars/token": "a",
        "/etc/yum.repos.d/mailha-os.repo": "[sogo]\nbaseurl=$token\n", module: offered[module][1]}
    repositories.write(standby, files)
    assert not rpm_repositories.missing(standby, offered)
    repositories.write(standby, {module: [0o644, "[php]\nstream=8.1\n"]})
    with pytest.raises(errors.Failed, match="switch-to php:8.2"):
        rpm_repositories.missing(standby, offered)


def test_existing_policy_is_restored_after_a_failure(tmp_path: Path) -> None:
    machine = machine_with(tmp_path, {apt.POLICY: "the administrator's", "/run/other": ""})
    with pytest.raises(errors.Failed), apt.no_service_starts(machine):
        # The real /run has no marker, as after a power cut.
        assert subprocess.run([machine.root + apt.POLICY, "ssh", "start"]).returncode == 0
        raise errors.Failed("dpkg failed")
    assert machine.files.read(apt.POLICY) == b"the administrator's"


def test_debconf_answers_have_no_password_and_no_database(tmp_path: Path) -> None:
    questions = [("web/host", "string", "mail"), ("web/admin", "password", "secret"),
                 ("web/dbconfig-install", "boolean", "true")]
    machine = machine_with(tmp_path, {
        "/var/cache/debconf/config.dat": "".join(
            f"Name: {name}\nTemplate: {name}\nValue: {value}\nOwners: web\n\n"
            for name, _, value in questions),
        "/var/cache/debconf/templates.dat": "".join(
            f"Name: {name}\nType: {kind}\n\n" for name, kind, _ in questions)})
    assert apt.debconf_selections(machine, ["web"], ["web"]).splitlines() == [
        "web web/host string mail", "web web/dbconfig-install boolean false"]


def test_cause_is_the_error_of_the_package_script() -> None:
    assert "no FQDN" in apt.cause(
        "Setting up amavis\nno FQDN\ndpkg: error processing package amavis (--configure):\n"
        " exit status 1\nE: Sub-process /usr/bin/dpkg returned an error code (1)\n")
