# SPDX-License-Identifier: GPL-2.0-or-later
"""The lab's pure parts: its plan, its configuration files, its package sources, its archive."""

from __future__ import annotations

import io
import os
import re
import sys
import tarfile
import time
from pathlib import Path
from typing import List, Set

import pytest
from hypothesis import given
from hypothesis import strategies as st

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "lab"))

from twonode import (aptsources, bmc, chassislog, cli, configuration, idracaccess,  # noqa: E402
                     image, lab, launcher, package, plan, rootfs)


def a_plan(**changes: object) -> plan.Plan:
    """Return the plan of an ordinary lab, with some of it changed."""
    fields = {"name": "demo", "suite": "bookworm", "image": "/image", "nodes": ("alice", "bob"),
              "disks": {"kopano": 512}, "post_seconds": 15.0, **changes}
    return plan.Plan(**fields)  # type: ignore[arg-type]


# -- plan ---------------------------------------------------------------------------------------

def test_plan_survives_a_json_round_trip() -> None:
    for ours in (a_plan(), a_plan(layers=("/mail", "/more"))):
        assert plan.Plan.from_json(ours.to_json()) == ours


def test_addresses_are_unique() -> None:
    ours = a_plan()
    addresses = [ours.address(node, network) for node in ours.nodes for network in plan.NETWORKS]
    addresses += [ours.bmc_address(node) for node in ours.nodes]
    addresses += [network.address(plan.OUTSIDE_NUMBER) for network in plan.NETWORKS]
    assert len(addresses) == len(set(addresses))
    assert (ours.address("alice"), ours.bmc_address("bob")) == ("198.51.100.11", "192.0.2.102")


def test_management_network_is_not_a_cluster_link() -> None:
    assert plan.MANAGEMENT.name not in plan.CLUSTER_LINKS


@pytest.mark.parametrize("changes", [
    {"name": ""}, {"name": "../etc"}, {"name": "a" * 11}, {"name": "Demo"},
    {"nodes": ("alice",)}, {"nodes": ("alice", "alice")}, {"nodes": ("alice", "b ob")},
    {"disks": {"a/b": 1}},
])
def test_invalid_names_are_refused(changes: dict) -> None:
    with pytest.raises(plan.BadPlan):
        a_plan(**changes)


def test_interface_names_fit_into_15_characters() -> None:
    ours = a_plan(nodes=("a" * 10, "b" * 10))
    assert all(len(f"{node}-{network.interface}") <= 15
               for node in ours.nodes for network in plan.NETWORKS)


# -- configuration ------------------------------------------------------------------------------

def test_corosync_has_two_links_and_two_node() -> None:
    text = configuration.corosync_conf(a_plan())
    assert "two_node: 1" in text and "token: 1000" in text
    assert re.findall(r"ring\d_addr: (\S+)", text) == [
        "198.51.100.11", "203.0.113.11", "198.51.100.12", "203.0.113.12"]
    assert text.count("{") == text.count("}")


def test_three_node_cluster_does_not_set_two_node() -> None:
    assert "two_node" not in configuration.corosync_conf(a_plan(nodes=("a", "b", "c")))


def test_hosts_lists_nodes_and_bmcs() -> None:
    names = {name: address for address, name in
             (line.split() for line in configuration.hosts(a_plan()).splitlines())}
    assert names["bob"] == "198.51.100.12"
    assert names["alice-bmc"] == "192.0.2.101"


def test_initial_cib_is_private_to_hacluster(tmp_path: Path) -> None:
    image_root, disk = tmp_path / "image", tmp_path / "disk"
    (image_root / "etc").mkdir(parents=True)
    (image_root / "etc/passwd").write_text(f"hacluster:x:{os.getuid()}:1::/:/bin/false\n")
    (image_root / "etc/group").write_text(f"haclient:x:{os.getgid()}:\n")
    configuration.write_node(disk, "alice", a_plan(image=str(image_root)), b"secret")
    assert (disk / "etc/hostname").read_text() == "alice\n"
    assert (disk / "etc/corosync/authkey").stat().st_mode & 0o777 == 0o400
    assert (disk / "var/lib/pacemaker/cib/cib.xml").stat().st_mode & 0o777 == 0o600


def test_unknown_user_is_reported(tmp_path: Path) -> None:
    (tmp_path / "etc").mkdir()
    (tmp_path / "etc/passwd").write_text("root:x:0:0::/root:/bin/sh\n")
    with pytest.raises(LookupError, match="passwd does not know hacluster"):
        configuration.owner(tmp_path, "hacluster", "haclient")


def test_added_file_keeps_the_modes_of_image_directories(
        tmp_path: Path) -> None:
    for directory, mode in (("image/var/private", 0o750), ("disk/var/private", 0o755),
                            ("disk/var/new", 0o711)):
        (tmp_path / directory).mkdir(parents=True)
        (tmp_path / directory).chmod(mode)
    rootfs.adopt_directories(tmp_path / "disk", tmp_path / "image")
    assert (tmp_path / "disk/var/private").stat().st_mode & 0o777 == 0o750
    assert (tmp_path / "disk/var/new").stat().st_mode & 0o777 == 0o711


def test_layer_directories_override_the_image(tmp_path: Path) -> None:
    for directory, mode in (("image/srv", 0o750), ("layer/srv", 0o700), ("disk/srv", 0o755)):
        (tmp_path / directory).mkdir(parents=True)
        (tmp_path / directory).chmod(mode)
    rootfs.adopt_directories(tmp_path / "disk", tmp_path / "image", [tmp_path / "layer"])
    assert (tmp_path / "disk/srv").stat().st_mode & 0o777 == 0o700


def test_each_bmc_has_the_address_for_its_node(tmp_path: Path) -> None:
    for node in ("alice", "bob"):
        bmc.write_files(tmp_path, a_plan(), node)
    files = tmp_path / bmc.DIRECTORY.lstrip("/")
    assert "addr 192.0.2.102 623" in (files / "bob/lan.conf").read_text()
    assert (files / "bob/lan.conf").stat().st_mode & 0o777 == 0o600
    compile((files / "alice/chassis").read_text(), "chassis", "exec")
    assert '"node": \'alice\'' in (files / "alice/chassis").read_text()
    assert '/etc/lab-bmc/bob/chassis ipmi"' in (files / "bob/lan.conf").read_text()


def test_each_bmc_has_separate_ssh_keys_and_shell(tmp_path: Path) -> None:
    (tmp_path / "image/etc").mkdir(parents=True)
    for name in ("passwd", "shadow"):
        (tmp_path / "image/etc" / name).write_text("root:x:0:0::/root:/bin/sh\n")
    ours = a_plan(image=str(tmp_path / "image"))
    secrets = idracaccess.Secrets(
        {name: f"private {name}\n" for name in ("user", "alice", "bob")},
        {name: f"ssh-ed25519 {name}" for name in ("user", "alice", "bob")}, "$6$salt$hash")
    idracaccess.write_servers(tmp_path / "outside", ours, secrets)
    idracaccess.write_client(tmp_path / "node", ours, secrets)

    files = tmp_path / "outside" / bmc.DIRECTORY.lstrip("/")
    settings = (files / "bob/idrac-sshd.conf").read_text()
    assert "ListenAddress 192.0.2.102\n" in settings
    assert f"HostKey {bmc.DIRECTORY}/bob/idrac-host-key\n" in settings
    assert (files / "bob/idrac-host-key").read_text() == "private bob\n"
    assert (files / "bob/idrac-host-key").stat().st_mode & 0o777 == 0o600
    assert "/etc/lab-bmc/bob/chassis idrac" in (files / "bob/idrac-shell").read_text()
    assert (files / "idrac-authorized-keys").read_text() == "ssh-ed25519 user\n"
    accounts = (tmp_path / "outside/etc/shadow").read_text().splitlines()
    assert accounts[1].startswith(f"{plan.BMC_USER}:$6$salt$hash:")
    assert plan.BMC_PASSWORD not in "".join(accounts)
    node = tmp_path / "node"
    assert (node / idracaccess.KNOWN_HOSTS.lstrip("/")).read_text().splitlines() == [
        "192.0.2.101 ssh-ed25519 alice", "192.0.2.102 ssh-ed25519 bob"]
    assert (node / idracaccess.KEY.lstrip("/")).stat().st_mode & 0o777 == 0o600


def test_chassis_log_round_trip(tmp_path: Path) -> None:
    path = tmp_path / "chassis.log"
    assert chassislog.read(path) == []
    log = chassislog.ChassisLog(path)
    log.note("bob", chassislog.IPMI, "power off")
    log.note("bob", chassislog.POWER, "off")
    entries = chassislog.read(path)
    assert [entry[1:] for entry in entries] == [
        ("bob", "ipmi", "power off"), ("bob", "power", "off")]
    assert entries[0].when <= entries[1].when
    assert re.fullmatch(r"\d\d:\d\d:\d\d\.\d{3}  bob  ipmi    power off", str(entries[0]))


@pytest.mark.parametrize("pairs, words", [
    (["power", "0"], ["power off"]), (["power", "1"], ["power on"]), (["reset", "1"], ["reset"]),
    (["shutdown", "1"], ["shutdown"]), (["boot", "pxe"], ["boot pxe"]),
    (["boot", "pxe", "power", "0"], ["boot pxe", "power off"]), ([], []),
])
def test_bmc_commands_are_logged_in_words(pairs: List[str], words: List[str]) -> None:
    assert chassislog.orders(pairs) == words


def test_bmc_password_is_not_in_argv() -> None:
    assert plan.BMC_PASSWORD not in bmc.client_command("192.0.2.101", ["power", "status"])


# -- package sources ----------------------------------------------------------------------------

DEB822 = """\
# made by hand
Types: deb deb-src
URIs: http://mirror.test/debian
Suites: bookworm bookworm-updates bookworm-backports
Components: main contrib
Signed-By:
 -----BEGIN PGP PUBLIC KEY BLOCK-----
 .
 abc
 -----END PGP PUBLIC KEY BLOCK-----

Types: deb
URIs: http://mirror.test/security
Suites: bookworm-security
Components: main
Signed-By: /usr/share/keyrings/debian-archive-keyring.gpg
"""

ONE_LINE = """\
deb [arch=amd64,i386 signed-by=/etc/apt/keyrings/a.gpg] http://mirror.test/debian bookworm main
deb-src http://mirror.test/debian bookworm main
# deb http://mirror.test/debian bookworm main
deb http://other.test/nodejs nodistro main
deb http://other.test/docker bookworm stable
"""


def test_other_release_uses_the_mirrors_of_the_host() -> None:
    first, second = aptsources.derive(aptsources.parse_deb822(DEB822), ["bookworm"],
                                      "trixie")
    assert first["Suites"] == "trixie trixie-updates"
    assert (first["Types"], first["Components"]) == ("deb", "main")
    assert second["Suites"] == "trixie-security"
    assert second["Signed-By"] == "/usr/share/keyrings/debian-archive-keyring.gpg"


def test_an_embedded_key_survives() -> None:
    stanzas = aptsources.parse_deb822(DEB822)
    assert stanzas[0]["Signed-By"].splitlines()[1:4] == [
        " -----BEGIN PGP PUBLIC KEY BLOCK-----", " .", " abc"]
    assert aptsources.parse_deb822(aptsources.render(stanzas)) == stanzas


def test_one_line_sources_keep_their_options() -> None:
    stanzas = aptsources.derive(aptsources.parse_one_line(ONE_LINE), ["bookworm"], "bookworm")
    assert stanzas == [{"Types": "deb", "URIs": "http://mirror.test/debian", "Suites": "bookworm",
                        "Components": "main", "Architectures": "amd64 i386",
                        "Signed-By": "/etc/apt/keyrings/a.gpg"}]


CHROME = "deb http://other.test/chrome stable main\n"
PUBLIC = {f"http://deb.debian.org/debian{part}" for part in ("", "-security")}


@pytest.mark.parametrize("release, text, places", [
    ("ID=debian\nVERSION_CODENAME=bookworm", "deb http://m.test bookworm main\n" + CHROME,
     {"http://m.test"}),
    ('ID=debian\nVERSION_CODENAME="bookworm"', "deb http://m.test oldstable-updates main\n",
     {"http://m.test"}),
    ("ID=debian\nVERSION_CODENAME=bookworm", "deb http://m.test nodistro main\n", PUBLIC),
    ("ID=ubuntu\nVERSION_CODENAME=noble", "deb http://m.test noble main\n" + CHROME, PUBLIC),
    ("ID=debian", "deb http://m.test sid main\n", PUBLIC),
])
def test_host_without_debian_source_uses_the_public_archive(
        tmp_path: Path, monkeypatch: pytest.MonkeyPatch, release: str, text: str,
        places: Set[str]) -> None:
    (tmp_path / "os-release").write_text(release + "\n")
    codename = aptsources.host_codename(tmp_path / "os-release")
    monkeypatch.setattr(aptsources, "host_codename", lambda: codename)
    monkeypatch.setattr(aptsources, "read_host", lambda: aptsources.parse_one_line(text))
    stanzas = aptsources.parse_deb822(aptsources.sources("trixie"))
    assert {stanza["URIs"] for stanza in stanzas} == places
    assert all(stanza["Suites"].startswith("trixie") for stanza in stanzas)
    assert places != PUBLIC or {stanza["Signed-By"] for stanza in stanzas} == {aptsources.KEYRING}


def test_sources_are_read_from_all_files_that_apt_reads(tmp_path: Path) -> None:
    (tmp_path / "sources.list.d").mkdir()
    (tmp_path / "sources.list").write_text("deb http://a.test/ bookworm main\n")
    (tmp_path / "sources.list.d/b.list").write_text("deb http://b.test/ bookworm main\n")
    (tmp_path / "sources.list.d/c.sources").write_text("Types: deb\nURIs: http://c.test/\n")
    (tmp_path / "sources.list.d/d.sources.disabled").write_text("URIs: http://d.test/\n")
    assert [stanza["URIs"] for stanza in aptsources.read_host(tmp_path)] == [
        "http://a.test/", "http://b.test/", "http://c.test/"]


@given(st.text(), st.sampled_from(["bookworm", "trixie"]))
def test_no_sources_file_causes_a_traceback(text: str, suite: str) -> None:
    aptsources.render(aptsources.derive(
        aptsources.parse_deb822(text) + aptsources.parse_one_line(text), ["bookworm"], suite))


# -- image --------------------------------------------------------------------------------------

def test_image_and_fence_agents_depend_on_the_release() -> None:
    assert len({image.place(suite) for suite in image.SUITES}) == len(image.SUITES)
    for peer in ("fence-agents-ipmilan", "fence-agents-drac5", "fence-agents-apc-snmp"):
        assert peer in image.packages("trixie")
    assert "fence-agents" in image.packages("bookworm")


def test_changed_recipe_gets_a_new_image(monkeypatch: pytest.MonkeyPatch) -> None:
    before = image.place("bookworm")
    monkeypatch.setattr(image, "PACKAGES", image.PACKAGES + ("another",))
    assert image.place("bookworm") != before


def test_killed_build_is_ignored_and_removed(
        tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(image, "CACHE", tmp_path)
    (tmp_path / ".building-bookworm-killed/root").mkdir(parents=True)

    def fail(suite: str, root: Path, *rest: object) -> None:
        root.mkdir()
        raise image.ImageFailed("no mirror")

    monkeypatch.setattr(image, "_run_mmdebstrap", fail)
    monkeypatch.setattr(aptsources, "sources", lambda *options: "")
    monkeypatch.setattr(aptsources, "host_options", lambda: "")
    with pytest.raises(image.ImageFailed, match="no mirror"):
        image.ensure("bookworm")
    assert [path.name for path in tmp_path.iterdir()] == [".bookworm.lock"]

    def succeed(suite: str, root: Path, *rest: object) -> None:
        for path in image.MUST_HAVE:
            (root / path).parent.mkdir(parents=True, exist_ok=True)
            (root / path).touch()

    monkeypatch.setattr(image, "_run_mmdebstrap", succeed)
    assert image.ensure("bookworm") == image.place("bookworm")
    assert (image.place("bookworm") / "usr/bin/python3").exists()
    assert not list(tmp_path.glob(".building*"))


def test_image_is_built_without_unavailable_updates(
        tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(image, "CACHE", tmp_path)
    monkeypatch.setattr(image, "MUST_HAVE", ())
    monkeypatch.setattr(aptsources, "read_host", lambda: aptsources.parse_one_line(
        "deb http://mirror.test/ bookworm main\ndeb http://mirror.test/ bookworm-security main"))
    monkeypatch.setattr(aptsources, "host_codename", lambda: "bookworm")
    monkeypatch.setattr(aptsources, "host_options", lambda: "")
    lines: List[str] = []

    def build(suite: str, root: Path, sources: Path, *rest: object) -> None:
        if "security" in sources.read_text():
            raise image.FetchFailed("404")
        root.mkdir()

    monkeypatch.setattr(image, "_run_mmdebstrap", build)
    assert image.ensure("bullseye", lines.append).is_dir()
    assert lines == ["404; retrying from bullseye without its updates"]


def test_image_without_required_programs_is_refused(
        tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(image, "CACHE", tmp_path)
    monkeypatch.setattr(image, "_run_mmdebstrap", lambda suite, root, *rest: root.mkdir())
    monkeypatch.setattr(aptsources, "sources", lambda *options: "")
    monkeypatch.setattr(aptsources, "host_options", lambda: "")
    with pytest.raises(image.ImageFailed, match="without .*pacemakerd"):
        image.ensure("bookworm")
    assert not image.place("bookworm").exists()


def test_unknown_release_error_lists_the_known_ones() -> None:
    with pytest.raises(image.ImageFailed, match="bullseye, bookworm, trixie"):
        image.ensure("sid")


# -- package ------------------------------------------------------------------------------------

@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """Return a checkout with a few source files of mailha, and some other files."""
    for path, mode in (("agents/kopano", 0o700), ("lib/mailha/common/errors.py", 0o600),
                       ("lib/mailha/__pycache__/errors.pyc", 0o600), ("Makefile", 0o640),
                       ("tests/run", 0o755)):
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).write_text("content")
        (tmp_path / path).chmod(mode)
    return tmp_path


def test_source_archive_has_only_sources_owned_by_root(checkout: Path) -> None:
    with tarfile.open(fileobj=io.BytesIO(package.sources(checkout, "mailha-1"))) as tar:
        members = {member.name: (member.mode, member.uid, member.uname) for member in tar}
    assert members == {"mailha-1/agents/kopano": (0o755, 0, "root"),
                       "mailha-1/lib/mailha/common/errors.py": (0o644, 0, "root"),
                       "mailha-1/Makefile": (0o644, 0, "root")}


def test_package_is_rebuilt_only_when_sources_change(
        checkout: Path) -> None:
    first = package.digest(checkout)
    os.utime(checkout / "Makefile", (1, 1))
    (checkout / "tests/run").write_text("another")
    (checkout / "lib/mailha/__pycache__/more.pyc").write_text("")
    assert package.digest(checkout) == first
    (checkout / "Makefile").write_text("another")
    digests = {first, package.digest(checkout)}
    (checkout / "lib/mailha/common/errors.py").chmod(0o755)
    digests.add(package.digest(checkout))
    (checkout / "agents/kopano").rename(checkout / "agents/cyrus")
    digests.add(package.digest(checkout))
    assert len(digests) == 4


def test_unused_package_is_removed(
        tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(image, "CACHE", tmp_path / "cache")
    monkeypatch.setattr(package, "DATA", tmp_path / "data")
    for name in ("cache/package-old", "cache/package-old-over-image", "cache/package-new",
                 "cache/.package-killed-", "cache/layer-package", "data/.package-killed",
                 "data/demo"):
        (tmp_path / name).mkdir(parents=True)
        (tmp_path / name / "file").touch()
    past = time.time() - package.UNUSED_AFTER - 60
    for path in (tmp_path / "cache").iterdir():
        if path.name != "package-new":
            os.utime(path, (past, past))
    package._remove_unused()
    assert {str(path.relative_to(tmp_path)) for path in tmp_path.glob("*/*")} == {
        "cache/package-new", "cache/layer-package", "data/demo"}


# -- identity -----------------------------------------------------------------------------------

def test_process_is_identified_by_its_start_time(
        tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(plan, "RUNTIME", tmp_path)
    places = plan.Places("demo")
    places.runtime.mkdir()
    us = os.getpid()
    places.supervisor.write_text(f"{us} {launcher.identity(us)}")
    assert launcher.supervisor("demo") == us
    places.supervisor.write_text(f"{us} 1")
    assert launcher.supervisor("demo") is None


@pytest.mark.parametrize("text", ["", "12", "a b", "1 2 3"])
def test_damaged_supervisor_file_means_no_supervisor(
        tmp_path: Path, monkeypatch: pytest.MonkeyPatch, text: str) -> None:
    monkeypatch.setattr(plan, "RUNTIME", tmp_path)
    plan.Places("demo").runtime.mkdir()
    plan.Places("demo").supervisor.write_text(text)
    assert launcher.supervisor("demo") is None


def test_joining_node_is_not_a_member() -> None:
    text = ('<pacemaker-result><nodes>'
            '<node name="alice" online="true" pending="false"/>'
            '<node name="bob" online="true" pending="true"/>'
            '<node name="carol" online="false" pending="false"/></nodes></pacemaker-result>')
    assert lab.members(text) == {"alice"}
    assert lab.members("") == lab.members("crm_mon: not connected") == set()


# -- command line -------------------------------------------------------------------------------

def test_every_verb_has_a_handler() -> None:
    help_text = cli.parser().format_help()
    assert all(re.search(rf"^    {verb}( |$)", help_text, re.MULTILINE) for verb in cli.VERBS)


def test_exec_passes_options_to_the_command() -> None:
    options = cli.parser().parse_args(["--name", "x", "exec", "alice", "ls", "-l", "--name", "y"])
    assert (options.name, options.argv) == ("x", ["ls", "-l", "--name", "y"])
