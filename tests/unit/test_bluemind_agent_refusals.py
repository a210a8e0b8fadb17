# SPDX-License-Identifier: GPL-2.0-or-later
"""The checks that make ocf:mailha:bluemind refuse a start before it has started anything."""

from __future__ import annotations

import errno
from typing import Callable

import pytest
from bluemind_node import ADDRESS, VERSIONS, Node
from cli_machine import configuration
from configurations import DATA
from fake_machine import FakeUnit, Program

from mailha.check import next_start
from mailha.cluster import cib
from mailha.products.bluemind import profile

Make = Callable[..., Node]
BM = "/etc/bm/"


# Directories

@pytest.mark.parametrize("release", ["3.5", "5.1"])
def test_documented_directories_must_be_mounted(make_bluemind: Make, release: str) -> None:
    """ysnp, Elasticsearch and core would create empty directories under the mount points."""
    node = make_bluemind(release)
    for path, users in node.profile.directories.items():
        if not set(users) & set(node.names):
            continue
        node.machine.unmount(path)
        node.refuses(1, path, "not a mount point")
        node.machine.mount(path, "ext4", "/dev/san")
    node.started()


def test_bind_mount_made_before_its_disk_is_refused(mailnode: Node) -> None:
    """Bind mounts in /etc/fstab show the empty directory on which the disk is mounted later."""
    machine = mailnode.machine
    machine.unmount("/var/spool/bm-hsm")
    machine.bind("/var/spool/bm-hsm", "/srv/bluemind/spool/bm-hsm")
    mailnode.refuses(1, "/var/spool/bm-hsm", "'/srv/bluemind/spool/bm-hsm' from this node's root")
    machine.files.put("/var/spool/bm-hsm/.mailha-data", b"")
    mailnode.started()


def test_directory_lists_match_the_documentation() -> None:
    spool = {"bm-docs", "bm-elasticsearch", "bm-hsm", "cyrus", "postfix", "sieve"}
    library = {"/var/lib/cyrus", "/var/lib/postgresql"}
    directories = {release.name: set(release.directories) for release in profile.RELEASES}
    assert directories["3.x"] == {f"/var/spool/{name}" for name in spool} | library
    assert directories["4.2 to 4.9"] == directories["4.0 and 4.1"] == directories["3.x"] | {
        "/var/spool/bm-hollowed", "/var/spool/bm-mapi"}
    assert directories["5.x"] == directories["4.2 to 4.9"] - {"/var/spool/sieve", "/var/lib/cyrus"}


def test_directory_of_absent_service_is_ignored(make_bluemind: Make) -> None:
    node = make_bluemind("4.9", without=["mapi"])
    node.machine.unmount("/var/spool/bm-mapi")
    node.started()


def test_shared_dirs_replaces_the_list(mailnode: Node) -> None:
    mailnode.machine.unmount("/var/spool/sieve")
    mailnode.started(shared_dirs="/var/spool/cyrus, /var/lib/cyrus")


def test_undocumented_directory_is_a_warning(mailnode: Node) -> None:
    mailnode.machine.unmount("/var/spool/bm-filehosting")
    log = mailnode.start().log
    assert "/var/spool/bm-filehosting is on this node's root file system" in log
    assert "/var/backups/bluemind" not in log


def test_local_backup_queue_is_a_warning_since_release_5(make_bluemind: Make) -> None:
    old, new = make_bluemind("4.9"), make_bluemind("5.1")
    old.machine.files.directories.add("/var/cache/bm-core")
    new.machine.unmount("/var/cache/bm-core")
    result = new.start()
    assert result.code == 0 and "/var/cache/bm-core is on this node's root" in result.log
    assert "/var/cache/bm-core" not in old.start().log


def test_disk_on_which_a_power_cut_empties_messages_is_refused(make_bluemind: Make) -> None:
    old = make_bluemind("4.9")
    old.machine.mount("/var/spool/bm-hsm", "btrfs", "/dev/san")
    old.started()
    new = make_bluemind("5.1")
    new.machine.mount("/var/spool/bm-hsm", "btrfs", "/dev/san")
    new.refuses(5, "a power cut would empty recent messages", "/var/spool/bm-hsm/data")
    new.machine.mount("/var/spool/bm-hsm", "btrfs", "/dev/san", "rw,sync")
    new.started()


def test_check_tells_a_running_server_of_that_refusal(make_bluemind: Make) -> None:
    node = make_bluemind("5.1").started()
    cluster = cib.parse(configuration(
        f'<primitive id="{node.resource}" class="ocf" provider="mailha" type="bluemind">'
        f'<instance_attributes id="a"><nvpair id="d" name="data_dir" value="{node.record}"/>'
        '</instance_attributes></primitive>'))
    assert next_start.collect(node.machine, cluster, []) == []
    node.machine.mount("/var/spool/bm-hsm", "btrfs", "/dev/san")
    [problem] = next_start.collect(node.machine, cluster, [])
    assert problem.is_certain and "'sync' option" in problem.remedy


def test_read_only_directory_is_refused(mailnode: Node) -> None:
    mailnode.machine.mount("/var/spool/cyrus", "ext4", "/dev/san", "ro")
    mailnode.refuses(1, "/var/spool/cyrus", "read-only")


def test_mounts_are_not_checked_without_require_mount(mailnode: Node) -> None:
    mailnode.machine.unmount("/var/spool/cyrus")
    mailnode.started(require_mount="false")


# Files

def test_missing_or_empty_file_is_refused(mailnode: Node) -> None:
    for name in ("bm.ini", "bm-core.tok", "mcast.id"):
        content = mailnode.machine.files.content.pop(BM + name)
        mailnode.refuses(5, BM + name, "copy it from the last active node")
        for empty in (b"", b"\n"):
            mailnode.machine.files.put(BM + name, empty)
            mailnode.refuses(5, f"{BM + name} is empty")
        mailnode.machine.files.put(BM + name, content)
    mailnode.started()


def test_missing_token_is_refused_with_the_risk(mailnode: Node) -> None:
    mailnode.machine.files.remove(BM + "bm-core.tok")
    mailnode.refuses(5, "any visitor can initialise its database")


@pytest.mark.parametrize("release", ["3.5", "4.9"])
def test_missing_server_uid_is_a_warning(make_bluemind: Make, release: str) -> None:
    """BlueMind 3.x does not have this file."""
    node = make_bluemind(release)
    node.machine.files.remove(BM + "server.uid")
    assert ("server.uid" in node.start().log) is (release == "4.9")
    assert node.monitor().code == 0


def test_node_without_core_may_name_a_remote_host(mailnode: Node) -> None:
    mailnode.machine.files.put(BM + "bm.ini", b"host=192.0.2.77\n")
    mailnode.started(services="webserver nginx")


@pytest.mark.parametrize("error", [errno.EIO, errno.EACCES])
def test_unreadable_file_is_refused(mailnode: Node, error: int) -> None:
    mailnode.machine.files.failing[BM + "mcast.id"] = error
    mailnode.refuses(5, "mcast.id", "cannot read")


def test_resource_without_java_services_needs_no_files(mailnode: Node) -> None:
    for name in ("bm.ini", "bm-core.tok", "mcast.id", "server.uid"):
        mailnode.machine.files.remove(BM + name)
    mailnode.started(services="postgresql postfix")


def test_clone_of_bluemind_replication_is_refused(mailnode: Node) -> None:
    mailnode.machine.files.put(BM + "continuous.clone", b"")
    mailnode.refuses(5, "continuous.clone", "second master")


# Addresses

@pytest.mark.parametrize("key", ["host", "hz-member-address"])
def test_foreign_address_is_refused(mailnode: Node, key: str) -> None:
    """The floating address must be up first. A node address would fail on the other node."""
    mailnode.machine.files.put(BM + "bm.ini", f"host={ADDRESS}\n{key}=192.0.2.77\n".encode())
    mailnode.refuses(1, f"{key} = 192.0.2.77", "IPaddr2")


def test_floating_address_must_be_up_first(mailnode: Node) -> None:
    mailnode.machine.sockets.addresses.discard(ADDRESS)
    mailnode.refuses(1, ADDRESS, "not an address of this node", "IPaddr2")


@pytest.mark.parametrize("host", ["localhost", ADDRESS])
def test_loopback_and_floating_address_are_accepted(mailnode: Node, host: str) -> None:
    mailnode.machine.files.put(BM + "bm.ini", f"[global]\nhost = {host}\n".encode())
    mailnode.started()


def test_host_name_is_resolved(mailnode: Node) -> None:
    mailnode.machine.files.put(BM + "bm.ini", b"host = mail.example.com\n")
    mailnode.machine.children.answer(["getent"], stdout=f"{ADDRESS} STREAM\n".encode())
    mailnode.started()


def test_host_name_of_foreign_address_is_refused(mailnode: Node) -> None:
    mailnode.machine.files.put(BM + "bm.ini", b"host = mail.example.com\n")
    mailnode.machine.children.answer(["getent"], stdout=b"192.0.2.9 STREAM\n192.0.2.9 DGRAM\n")
    mailnode.refuses(1, "host = mail.example.com", "192.0.2.9")


@pytest.mark.parametrize("more", [{"code": 2}, {"stdout": b"nonsense\n"}, {"takes": 600.0}])
def test_unresolvable_host_name_is_a_warning(mailnode: Node, more: dict[str, object]) -> None:
    mailnode.machine.files.put(BM + "bm.ini", b"host = mail.example.com\n")
    mailnode.machine.children.answer(["getent"], **more)  # type: ignore[arg-type]
    answer = mailnode.start()
    assert answer.code == 0 and "WARNING" in answer.log and "mail.example.com" in answer.log


# Units

def test_group_has_only_the_units_that_exist(make_bluemind: Make) -> None:
    node = make_bluemind("4.9", without=["xmpp", "mapi", "nginx"])
    answer = node.start()
    assert answer.code == 0 and "xmpp" not in answer.log
    assert node.monitor().code == 0


def test_named_service_must_exist(make_bluemind: Make) -> None:
    node = make_bluemind("4.9", without=["nginx"])
    node.refuses(5, "bm-nginx", "does not exist", services="core nginx")


def test_masked_unit_is_refused(mailnode: Node) -> None:
    mailnode.unit("postfix").load = "masked"
    mailnode.refuses(5, "postfix.service", "systemctl unmask")


def test_masked_optional_unit_is_skipped_and_degrades(mailnode: Node) -> None:
    mailnode.unit("tika").load = "masked"
    answer = mailnode.start()
    assert answer.code == 0 and "optional service tika is skipped" in answer.log
    assert mailnode.monitor().code == 190


def test_disabled_service_is_skipped(mailnode: Node) -> None:
    mailnode.machine.files.put(BM + "bm-milter.disabled", b"")
    answer = mailnode.start()
    assert answer.code == 0 and "bm-milter.disabled" in answer.log
    assert "bm-milter.service" not in mailnode.launched()
    assert mailnode.monitor().code == 0, "the administrator has disabled it"


def test_disabled_core_is_refused(mailnode: Node) -> None:
    mailnode.machine.files.put(BM + "bm-core.disabled", b"")
    mailnode.refuses(5, "bm-core.disabled", "demoted", "remove")


def test_service_of_another_release_is_refused(make_bluemind: Make) -> None:
    make_bluemind("5.1").refuses(5, "has no service cyrus", services="core cyrus")


def test_two_resources_never_share_a_service(mailnode: Node) -> None:
    mailnode.resource = "bluemind_web"
    mailnode.started(services="nginx webserver", optional_services="none")
    mailnode.resource = "bluemind_services"
    answer = mailnode.start()
    assert answer.code == 5 and "'bluemind_web'" in answer.reason
    assert mailnode.alive() == ["bm-nginx.service", "bm-webserver.service"]


def test_services_can_be_split_over_two_resources(mailnode: Node) -> None:
    web = "nginx webserver hps eas php-fpm"
    mail = " ".join(name for name in mailnode.names if name not in web.split())
    mailnode.resource = "mail"
    mailnode.started(services=mail)
    mailnode.resource = "web"
    mailnode.started(services=web)
    assert mailnode.monitor(services=web).code == 0
    assert mailnode.stop(services=web).code == 0
    mailnode.resource = "mail"
    assert mailnode.monitor(services=mail).code == 0


def test_debian_wrapper_units_are_resolved(mailnode: Node) -> None:
    """postgresql.service and postfix.service run /bin/true and stay active (exited) for ever."""
    systemd = mailnode.machine.systemd
    database = mailnode.unit("postgresql").program
    mail = mailnode.unit("postfix").program
    del systemd._units["bm-postgresql.service"]
    nothing = {"commands": [["/bin/true"]]}
    mailnode.machine.files.put("/bin/true", b"")
    for version in ("9.6", "13", "15"):
        mailnode.machine.files.put(f"/etc/postgresql/{version}/main/postgresql.conf", b"")
    systemd.add("postgresql.service", FakeUnit(remain=True, properties=nothing))
    systemd.add("postfix.service", FakeUnit(remain=True, properties=nothing))
    for name, program in (("postgresql@15-main.service", database),
                          ("postgresql@9.6-main.service", database),
                          ("postgresql@13-main.service", database), ("postfix@-.service", mail)):
        systemd.add(name, FakeUnit(program=program))
    mailnode.started()
    assert {"postgresql@15-main.service", "postfix@-.service"} <= set(mailnode.launched())
    assert mailnode.monitor().code == 0
    running = systemd._units["postgresql@15-main.service"].main
    assert running is not None
    running.die()
    assert mailnode.monitor().code == 1
    mailnode.stops()


def test_database_on_blueminds_port_is_chosen(mailnode: Node) -> None:
    """Debian creates 16/main on the next port when PostgreSQL 16 is installed."""
    systemd = mailnode.machine.systemd
    database = mailnode.unit("postgresql").program
    del systemd._units["bm-postgresql.service"]
    for version, port in (("15", "port = 5432"), ("16", "port = 5433\t# of Debian")):
        mailnode.machine.files.put(f"/etc/postgresql/{version}/main/postgresql.conf", port.encode())
        systemd.add(f"postgresql@{version}-main.service", FakeUnit(program=database))
    mailnode.started()
    assert "postgresql@15-main.service" in mailnode.launched()
    assert "postgresql@16-main.service" not in mailnode.launched()


def test_required_service_without_unit_is_reported(make_bluemind: Make) -> None:
    """Otherwise a node that lacks a package would silently take over without IMAP."""
    log = make_bluemind("4.9", without=["cyrus", "xmpp"]).start().log
    assert "this node has no units for cyrus of BlueMind 4.9.2-1" in log


def test_disabled_required_service_is_a_warning(mailnode: Node) -> None:
    """BlueMind's restore leaves such files, and so does a copy of /etc/bm."""
    mailnode.machine.files.put(BM + "bm-cyrus-imapd.disabled", b"")
    mailnode.machine.files.put(BM + "bm-tika.disabled", b"")
    log = mailnode.start().log
    assert "WARNING: cyrus is skipped" in log and "INFO: tika is skipped" in log


def test_pending_database_upgrade_is_a_warning(mailnode: Node) -> None:
    mailnode.machine.files.put(BM + "pg.need.postupgrade", b"")
    assert "will upgrade PostgreSQL's data during this start" in mailnode.start().log


@pytest.mark.parametrize("content", [b"db = bj\n", b"\xef\xbb\xbfhost = 192.0.2.77\n"])
def test_bm_ini_without_host_is_a_warning(mailnode: Node, content: bytes) -> None:
    """Java does not recognise a key that follows a byte-order mark either."""
    mailnode.machine.files.put(BM + "bm.ini", content)
    assert "bm.ini does not set host" in mailnode.start().log


def test_unit_may_name_its_program_without_a_path(mailnode: Node) -> None:
    """Debian 13: ExecStart=postfix debian-systemd-start."""
    mailnode.unit("postfix").properties["commands"] = [["postfix", "debian-systemd-start"]]
    mailnode.started()
    assert mailnode.monitor().code == 0


def test_template_instance_does_not_hide_the_real_unit(mailnode: Node) -> None:
    """Since Debian 13, postfix.service runs Postfix; postfix@.service is for more instances."""
    mailnode.machine.systemd.add("postfix@-.service", FakeUnit(program=Program("/bin/other")))
    mailnode.started()
    assert "postfix.service" in mailnode.launched()
    assert "postfix@-.service" not in mailnode.launched()


def test_separate_lmtpd_service_in_5_x(make_bluemind: Make) -> None:
    node = make_bluemind("5.1")
    core = node.unit("core").program
    assert core is not None
    del core.listens[("127.0.0.1", 2400)]
    node.add("lmtpd")
    node.started()
    assert "bm-lmtpd.service" in node.launched() and node.monitor(10).code == 0


# The cluster

def test_stonith_must_be_enabled(mailnode: Node) -> None:
    mailnode.answer_cib("crm_stonith_off.xml")
    mailnode.refuses(5, "stonith-enabled")
    mailnode.started(require_stonith="false")


def test_clone_is_a_configuration_error(mailnode: Node) -> None:
    original = mailnode.environment
    mailnode.environment = lambda **more: {  # type: ignore[method-assign]
        **original(**more), "OCF_RESKEY_CRM_meta_clone_max": "2"}
    assert mailnode.start().code == 6
    assert (DATA / "crm_stonith_off.xml").exists()


@pytest.mark.parametrize("services", ["", "core nginx tika"])
def test_validate_warns_without_systemd_or_bluemind(mailnode: Node, services: str) -> None:
    """crm and pcs validate on the machine where the administrator runs them."""
    mailnode.machine.systemd.is_running = False
    for name in ("bm.ini", "bm-core.tok", "mcast.id", "server.uid"):
        mailnode.machine.files.remove(BM + name)
    answer = mailnode.call("validate-all", services=services)
    assert answer.code == 0 and "WARNING: systemd is not running" in answer.log
    mailnode.machine.systemd.is_running = True
    mailnode.install(None)
    answer = mailnode.call("validate-all", services=services)
    assert answer.code == 0 and "WARNING: BlueMind is not installed here" in answer.log


def test_start_needs_systemd(mailnode: Node) -> None:
    mailnode.machine.systemd.is_running = False
    mailnode.refuses(5, "systemd is not running")


# Versions and releases

def test_start_needs_the_package(mailnode: Node) -> None:
    mailnode.install(None)
    mailnode.refuses(5, "bm-core", "not installed")


def test_version_parameter_replaces_the_package(make_bluemind: Make) -> None:
    node = make_bluemind("5.1")
    node.install(None)
    node.started(version="5.1")
    assert "bm-locator.service" not in node.launched() and node.last_run() == "5.1"


def test_version_that_contradicts_the_package_is_refused(mailnode: Node) -> None:
    mailnode.refuses(5, VERSIONS["4.9"], "version=auto", version="5.1")


@pytest.mark.parametrize("release, name", [
    ((3, 0), "3.x"), ((3, 5), "3.x"), ((4, 0), "4.0 and 4.1"), ((4, 1), "4.0 and 4.1"),
    ((4, 2), "4.2 to 4.9"), ((4, 9), "4.2 to 4.9"), ((4, 10), "4.2 to 4.9"), ((5, 0), "5.x"),
    ((5, 12), "5.x"), ((2, 0), "3.x"), ((6, 0), "5.x")])
def test_each_release_has_a_profile(release: tuple[int, int], name: str) -> None:
    assert profile.of_release(release).name == name
