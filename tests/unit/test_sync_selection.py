# SPDX-License-Identifier: GPL-2.0-or-later
"""The selection of replicated paths: built-in rules, parameters, and node-specific files."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as some

from mailha.common import errors
from mailha.node.machine import Machine
from mailha.sync.hooks import SERVICES
from mailha.sync.node_identity import NEVER, Identity, NeverRule, full_name, read_identity
from mailha.sync.profiles import PROFILES
from mailha.sync.selection import Selection, select
from mailha.sync.settings import SyncSettings

ETC = Selection(["/etc"])


def selection_of(root: object = "/nonexistent", *include: str, profile: str = "") -> Selection:
    """Return what a resource with these parameters replicates on the node in a directory."""
    return select(Machine(str(root)), SyncSettings("sync", "alice", 1, profile=profile,
                                                   include=include))


@pytest.mark.parametrize("path", """
    /etc/hostname /etc/machine-id /etc/machine-info /etc/hostid /etc/adjtime /etc/fstab /etc/mtab
    /etc/crypttab /etc/mdadm/mdadm.conf /etc/mdadm.conf /etc/blkid.tab.old /etc/resolv.conf
    /etc/hosts /etc/iscsi/initiatorname.iscsi /etc/iscsi/nodes/a/b /etc/iscsi/send_targets/x
    /etc/nvme/hostnqn /etc/nvme/hostid /etc/multipath/wwids /etc/multipath/bindings
    /etc/multipath.conf /etc/lvm/lvm.conf /etc/lvm/devices/system.devices /etc/lvm/lvmlocal.conf
    /etc/udev/rules.d/70-persistent-net.rules /etc/udev/rules.d/75-persistent-net-generator.rules
    /etc/udev/rules.d/60-net.rules /etc/systemd/network/10-lan.network
    /etc/systemd/system/srv-mail.mount /etc/systemd/system/dev-sdb.swap
    /etc/ssh/ssh_host_ed25519_key /etc/ssh/sshd_config /etc/krb5.keytab
    /etc/ssl/private/ssl-cert-snakeoil.key /etc/pki/tls/private/localhost.key /etc/ipmi.conf
    /etc/ipmi_sensors /etc/freeipmi/freeipmi.conf /etc/default/ipmievd /etc/watchdog.conf
    /etc/default/watchdog /etc/sysconfig/sbd /etc/default/sbd /etc/default/grub
    /etc/default/grub.d/a.cfg /etc/grub.d/40_custom /etc/grub2-efi.cfg /etc/kernel/postinst.d/x
    /etc/initramfs-tools/modules /etc/dracut.conf /etc/dracut.conf.d/a.conf /etc/modprobe.d/a.conf
    /etc/zipl.conf /etc/network/interfaces /etc/netplan/01.yaml /etc/dhcp/dhclient.conf
    /etc/NetworkManager/system-connections/lan.nmconnection /etc/NetworkManager/conf.d/a.conf
    /etc/sysconfig/network /etc/sysconfig/network/ifcfg-eth0
    /etc/sysconfig/network-scripts/route-eth0 /etc/nmstate/a.yml /etc/corosync/corosync.conf
    /etc/corosync/authkey /etc/pacemaker/authkey /etc/drbd.conf /etc/drbd.d/r0.res
    /etc/csync2.cfg /etc/lsyncd/lsyncd.conf.lua /etc/pcs/settings.conf /etc/booth/booth.conf
    /etc/passwd /etc/shadow /etc/group /etc/gshadow /etc/passwd- /etc/subuid /etc/subgid
    /etc/.pwd.lock /etc/ld.so.cache /etc/apt/sources.list /etc/yum.repos.d/a.repo
    /etc/pki/entitlement/1.pem /etc/pki/consumer/cert.pem /etc/dpkg/origins/default
    /etc/alternatives/editor /etc/rc3.d/S01postfix
    /etc/systemd/system/multi-user.target.wants/postfix.service /etc/.updated
    /etc/selinux/targeted/active/policy.kern /etc/cron.d/csync2 /etc/exports /etc/bm/default
    /etc/systemd/system/bm-core.service.d/zz-mailha.conf /etc/mailha/sync/key
    /etc/zfs/zpool.cache /etc/cryptsetup-keys.d/data.key /etc/init.d/rc3.d/S05postfix
    /etc/wireguard/wg0.conf /etc/salt/pki/minion/minion.pem /etc/dropbear/dropbear_rsa_host_key
""".split())
def test_never_copied(path: str) -> None:
    assert ETC.why_not(path)


@pytest.mark.parametrize("path", """
    /etc /etc/postfix/main.cf /etc/aliases /etc/aliases.db /etc/sysctl.conf
    /etc/ssl/certs/bm_cert.pem /etc/bm/bm.ini /etc/bm/bm-core.tok /etc/imapd.conf
    /etc/systemd/system/bm-core.service.d/limits.conf /etc/systemd/system/own.service
    /etc/my.cnf /etc/.pgpass /etc/hosts.allow /etc/default/kopano /etc/modules.conf /etc/init.d/bm-x
    /etc/postfix/4913.cf /etc/networks.d/a /etc/iproute2/rt_tables
""".split())
def test_copied(path: str) -> None:
    assert ETC.why_not(path) == ""


@pytest.mark.parametrize("name", [".main.cf.swp", ".main.cf.swpx", "4913", ".#main.cf", "#main.cf#",
                                  "main.cf~", "main.cf.dpkg-new", "main.cf.rpmsave"])
def test_editor_leftovers_are_not_copied(name: str) -> None:
    assert "editor" in ETC.why_not(f"/etc/postfix/{name}")


def test_unit_masks_and_aliases_are_not_copied() -> None:
    assert ETC.why_not("/etc/systemd/system/postfix.service", link=True)
    assert not ETC.why_not("/etc/systemd/system/postfix.service", link=False)
    assert not ETC.why_not("/etc/systemd/system/postfix.service.d/link.conf", link=True)


def test_link_target_of_a_never_copied_path_is_not_copied(tmp_path: Path) -> None:
    # Otherwise the network settings of one node would reach the other under the target's name.
    for name in ("etc/site/netplan", "etc/site/ssh", "etc/real"):
        (tmp_path / name).mkdir(parents=True)
    for name in ("netplan", "ssh"):
        (tmp_path / "etc" / name).symlink_to(f"site/{name}")
    (tmp_path / "etc/fstab").symlink_to("real/fstab")
    selection = selection_of(os.path.realpath(tmp_path), "/etc/")
    for path in ("/etc/site/netplan/a.yaml", "/etc/site/ssh/ssh_host_rsa_key", "/etc/real/fstab"):
        assert "links to it" in selection.why_not(path)
        assert "links to it" in Selection.from_message(selection.to_message()).why_not(path)
    assert not selection.why_not("/etc/site/ssh/ssh_config") \
        and not selection.why_not("/etc/real/x")


def test_root_keys_are_never_copied_even_through_a_link(tmp_path: Path) -> None:
    (tmp_path / "etc/keys").mkdir(parents=True)
    (tmp_path / "root").mkdir()
    (tmp_path / "root/.ssh").symlink_to("../etc/keys")
    selection = selection_of(os.path.realpath(tmp_path), "/etc/keys/authorized_keys")
    assert "links to it" in selection.why_not("/etc/keys/authorized_keys")


def test_only_including_the_file_overrides_the_list() -> None:
    assert Selection(["/etc", "/etc/network"]).why_not("/etc/network/interfaces")
    assert not Selection(["/etc"], ["/etc/hosts"]).why_not("/etc/hosts")


@pytest.mark.parametrize("path", ["/etc/mailha/sync/key", "/var/lib/mailha/sync/config/state",
                                  "/root/.ssh/authorized_keys", "/proc/sysrq-trigger",
                                  "/etc/systemd/system/a.service.d/zz-mailha.conf",
                                  "/etc/.mailha-sync-00.new"])
def test_mailha_keys_and_guards_cannot_be_included(path: str) -> None:
    assert Selection(["/etc"], [path]).why_not(path)
    with pytest.raises(errors.WrongParameter):
        selection_of("/nonexistent", path)


def test_exclude_accepts_directories_and_patterns() -> None:
    selection = Selection(["/etc"], exclude=["/etc/apache2", "*.pem"])
    assert "'exclude' contains /etc/apache2" in selection.why_not("/etc/apache2/sites/a.conf")
    assert selection.why_not("/etc/ssl/a.pem")
    assert not selection.why_not("/etc/apache2.conf")


def test_included_file_overrides_exclude() -> None:
    assert not Selection(["/etc"], ["/etc/ssl/a.pem"], ["*.pem"]).why_not("/etc/ssl/a.pem")


def test_path_outside_the_selection_is_not_copied() -> None:
    for path in ("/etcetera", "/var/lib/x", "/usr/bin/passwd"):
        assert ETC.why_not(path) == "it is not in a replicated directory"


def test_include_distinguishes_directories_from_files(tmp_path: Path) -> None:
    (tmp_path / "srv/conf").mkdir(parents=True)
    selection = selection_of(tmp_path, "/srv/conf", "/srv/one", "/opt/later/")
    assert selection.directories == ("/opt/later", "/srv/conf")
    assert selection.files == ("/srv/one",)


@pytest.mark.parametrize("path", ["/", "/usr", "/var/lib", "relative", "/a/../b", "/etc//x"])
def test_include_refuses_system_directories_and_invalid_paths(path: str) -> None:
    with pytest.raises(errors.WrongParameter):
        selection_of("/nonexistent", path)


def test_selection_survives_serialization() -> None:
    selection = Selection(["/etc"], ["/etc/hosts"], ["*.bak"],
                          [NeverRule("/etc/bm/*.disabled", "why")])
    again = Selection.from_message(selection.to_message())
    for path in ("/etc/hosts", "/etc/a.bak", "/etc/bm/x.disabled", "/etc/a"):
        assert again.why_not(path) == selection.why_not(path)


@pytest.mark.parametrize("message", [
    None, {}, {"directories": ["/"], "files": [], "exclude": [], "never": []},
    {"directories": ["/usr"], "files": [], "exclude": [], "never": []},
    {"directories": ["/etc/../usr"], "files": [], "exclude": [], "never": []},
    {"directories": ["/etc"], "files": [], "exclude": [], "never": [["a"]]},
    {"directories": ["/etc"], "files": [7], "exclude": [], "never": []}])
def test_a_hostile_selection_is_refused(message: object) -> None:
    with pytest.raises(errors.Failed):
        Selection.from_message(message)


@given(some.text(alphabet="/.*?[]!abc-\\(){}|", max_size=30), some.text(min_size=1, max_size=20))
def test_no_exclude_pattern_raises_an_error(pattern: str, name: str) -> None:
    selection = Selection(["/etc"], exclude=[pattern])
    assert isinstance(selection.why_not(f"/etc/{name}"), str)


def test_every_rule_has_a_pattern_and_a_reason() -> None:
    for rule in NEVER:
        assert rule.pattern[0] in "/*" and rule.reason


class TestProfiles:
    """The replicated paths of each product."""

    def test_bluemind_has_the_paths_that_its_manual_lists(self) -> None:
        selection = self.selection("bluemind")
        for path in ("/usr/share/bm-elasticsearch/config/elasticsearch.yml", "/etc/aliases",
                     "/etc/aliases.db", "/etc/sysctl.conf", "/etc/ssl/certs/bm_cert.pem",
                     "/var/lib/bm-ca/cacert.pem", "/etc/bm/mcast.id", "/etc/bm/bm-core.tok"):
            assert selection.why_not(path) == "", path

    @pytest.mark.parametrize("path", ["/etc/bm/bm-core.disabled", "/etc/bm/continuous.clone",
                                      "/etc/bm/default", "/etc/bm/bm.ini.10.0.0.1"])
    def test_node_specific_bluemind_files_are_not_copied(self, path: str) -> None:
        assert self.selection("bluemind").why_not(path)

    def test_kopano_configuration_is_copied(self) -> None:
        selection = self.selection("kopano")
        for path in ("/etc/kopano/server.cfg", "/etc/my.cnf", "/etc/mysql/my.cnf",
                     "/etc/postfix/main.cf", "/etc/apache2/ports.conf", "/etc/default/kopano",
                     "/etc/kopano/webapp/config.php", "/etc/sysconfig/kopano"):
            assert selection.why_not(path) == "", path

    def test_cyrus_configuration_is_copied(self) -> None:
        selection = self.selection("cyrus")
        for path in ("/etc/imapd.conf", "/etc/cyrus.conf", "/etc/postfix/main.cf",
                     "/etc/sasl2/smtpd.conf", "/etc/default/saslauthd", "/etc/aliases"):
            assert selection.why_not(path) == "", path

    @pytest.mark.parametrize("name", PROFILES)
    def test_certbot_can_renew_a_certificate_on_the_other_node(self, name: str) -> None:
        for path in ("live/mail/fullchain.pem", "renewal/mail.conf", "accounts/acme/regr.json"):
            assert self.selection(name).why_not(f"/etc/letsencrypt/{path}") == "", path

    @pytest.mark.parametrize("name", PROFILES)
    @pytest.mark.parametrize("kind, suffix", [("hash", "db"), ("btree", "db"), ("lmdb", "lmdb"),
                                              ("cdb", "cdb"), ("dbm", "pag"), ("sdbm", "dir")])
    def test_table_of_any_type_does_not_stay_stale(self, tmp_path: Path, name: str, kind: str,
                                                   suffix: str) -> None:
        # main.cf need not name /etc/aliases, because that is Postfix's default.
        tables = [f"/etc/mail/virtual.{suffix}", f"/etc/aliases.{suffix}"]
        for path in ("/etc/postfix/main.cf", "/etc/mail/virtual", *tables):
            (tmp_path / path[1:]).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / path[1:]).write_text(f"virtual_alias_maps = {kind}:/etc/mail/virtual\n")
        selection = selection_of(tmp_path, profile=name)
        assert [selection.why_not(table) for table in tables] == ["", ""]

    def test_services_are_known(self) -> None:
        for profile in PROFILES.values():
            assert set(profile.services) <= SERVICES.keys()

    def selection(self, name: str) -> Selection:
        return selection_of(profile=name)


class TestIdentity:
    """Files that contain the name or an address of this node."""

    def test_partial_name_or_address_does_not_match(self) -> None:
        node = Identity("mail.example.com", ["192.0.2.1"])
        for text in ("mail", "mail_spool_directory = /var/mail", "webmail.example.com",
                     "mail.example.community", "mail.example.com.au", "my-mail.example.com",
                     "x.mail.example.com", "mail.example", "192.0.2.10", "192.0.2.1.5",
                     "1192.0.2.1"):
            assert node.found_in(text.encode()) == "", text

    @pytest.mark.parametrize("text", [
        "myhostname = mail.example.com", "MAIL.Example.COM", "root@mail.example.com",
        "mail.example.com.", "(mail.example.com)", "mail.example.com\0\0", "mail.example.com:25",
        "bind 192.0.2.1", "192.0.2.1/24", "192.0.2.1:25", "[192.0.2.1]", "192.0.2.1."])
    def test_full_name_and_address_match_as_whole_words(self, text: str) -> None:
        assert Identity("mail.example.com", ["192.0.2.1"]).found_in(b"a\n" + text.encode())

    def test_name_without_a_domain_never_matches(self) -> None:
        assert Identity("alice").found_in(b"alice: root\nServerName alice") == ""

    def test_only_the_fully_qualified_name_matches(self) -> None:
        node = Identity("alice.example.com")
        assert node.found_in(b"ServerName alice.example.com\n") == "alice.example.com"
        assert node.found_in(b"alice: root\n") == ""

    @pytest.mark.parametrize("text", ["2001:db8::1", "2001:DB8:0:0::0001", "[2001:db8::1]:25",
                                      "listen 2001:0db8:0000:0000:0000:0000:0000:0001;",
                                      "2001:db8::1/64"])
    def test_ipv6_address_matches_in_any_notation(self, text: str) -> None:
        assert Identity("", ["2001:db8::1"]).found_in(text.encode())

    @pytest.mark.parametrize("text", ["2001:db8::10", "2001:db8::", "12:30:45", "a::b", "::"])
    def test_other_ipv6_address_does_not_match(self, text: str) -> None:
        assert Identity("", ["2001:db8::1"]).found_in(text.encode()) == ""

    @given(some.binary(max_size=200))
    def test_no_content_raises_an_error(self, content: bytes) -> None:
        match = Identity("mail.example.com", ["192.0.2.1", "2001:db8::1"]).found_in(content)
        assert not match or match.encode() in content.lower() or ":" in match

    def test_full_name_comes_from_files_not_from_dns(self, tmp_path: Path) -> None:
        (tmp_path / "etc").mkdir()
        (tmp_path / "etc/hostname").write_text("mail\n")
        (tmp_path / "etc/hosts").write_text("127.0.0.1 localhost\n"
                                            "127.0.1.1 mail.example.com mail  # own\n")
        assert full_name(Machine(str(tmp_path))) == "mail.example.com"
        (tmp_path / "etc/hosts").write_text("127.0.0.1 localhost\n")
        assert full_name(Machine(str(tmp_path))) == ""

    def test_the_floating_address_is_not_fixed(self, tmp_path: Path) -> None:
        machine = Machine(str(tmp_path))

        class Sockets:
            def local_addresses(self) -> set[str]:
                return {"127.0.0.1", "::1", "fe80::1", "192.0.2.1", "192.0.2.100"}

        machine.sockets = Sockets()         # type: ignore[assignment]
        node = read_identity(machine, ["192.0.2.100"])
        assert node.addresses == {"192.0.2.1"}
