# SPDX-License-Identifier: GPL-2.0-or-later
"""Everything but the operating system moves with the mail, and `mailha check` verifies that."""

from __future__ import annotations

import hashlib
import os
import shutil
from unittest import mock

import pytest
from configurations import configuration
from fake_machine import FakeMachine
from situations import with_fact

import sample_sites
from mailha.check import site as check
from mailha.cluster import cib
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.pair.node import Node
from mailha.services import contents, records
from mailha.site.agents import unit_guards
from mailha.site.inventory import inventory, packages, places, survey, units
from mailha.site.inventory.packages import BASE, MACHINE, SITE, PackageDatabase
from mailha.site.inventory.units import InventoryUnit
from mailha.tasks.setup import inventory_screen

PLUGINS = "/usr/share/roundcube/plugins"


class Server:
    """A Debian server with SSH, Redis, cron and Roundcube, whose files are in a directory."""

    def __init__(self, root):
        self.root, self.machine, fake = root, Machine(str(root)), FakeMachine()
        self.machine.children, self.machine.sockets = fake.children, fake.sockets
        self.units, self._records, self._mounts = [], "", []
        self.mount("/", "ext4")
        self.put("/var/lib/dpkg/status")
        self.put("/etc/passwd", "root:x:0:0::/root:/bin/sh\nadmin:x:1000:1000::/home/admin:/bin/sh")
        self.put("/etc/group", "root:x:0:\nsudo:x:27:admin\n")
        self.put("/home/admin/.profile")
        self.install("base-files", "/var/lib/misc/", "/usr/local/bin/", "/opt/", "/mnt/", "/root/")
        self.install("dpkg", f"{packages.DPKG}/", "/etc/dpkg/")
        self.install("openssh-server", "/etc/ssh/sshd_config", unit="ssh")
        self.install("redis", "/etc/redis/redis.conf", "/var/lib/redis/", unit="redis")
        self.install("cron", unit="cron")
        self.install("roundcube", f"{PLUGINS}/archive/archive.php")

    def put(self, path, text=""):
        """Create a file, or a directory if the path ends with a slash."""
        os.makedirs(os.path.dirname(f"{self.root}{path}"), exist_ok=True)
        if not path.endswith("/"):
            (self.root / path[1:]).write_text(text)

    def mount(self, path, kind):
        self.put(f"{path}/")
        number = len(self._mounts) + 20
        self._mounts.append(f"{number} {20 if self._mounts else 1} 8:{number} / {path} rw - {kind} "
                            f"/dev/sd{number} rw\n")
        self.put("/proc/self/mountinfo", "".join(self._mounts))

    def install(self, name, *paths, unit=""):
        """Install a package with empty files, and start its unit."""
        for path in paths:
            self.put(path)
        owned = {path[:end] for path in paths for end in range(1, len(path) + 1)
                 if path[end:end + 1] in ("/", "") and path[end - 1] != "/"}
        self.put(f"{packages.DPKG}/info/{name}.list", "\n".join(owned))
        self.put(f"{packages.DPKG}/info/{name}.md5sums",
                 "".join(f"{hashlib.md5().hexdigest()}  {path[1:]}\n" for path in paths))
        self._records += f"installed\t{name}\t{name}\t1.0\toptional\f"
        self.machine.children.answer(["dpkg-query"], stdout=self._records.encode())
        if unit:
            self.run(unit, file=f"/lib/systemd/system/{unit}.service", package=name, source=name,
                     of_system=packages.kind_of(name, name) != SITE)

    def run(self, name, **more):
        self.units.append(InventoryUnit(f"{name}.service", **{
            "file": f"/etc/systemd/system/{name}.service", "enabled": True, "active": True,
            "daemon": True, **more}))

    def inventory(self, **answers):
        database = PackageDatabase(self.machine)
        database.packages = {name: package._replace(installed=0)        # long ago
                             for name, package in database.packages.items()}
        return inventory.collect(self.machine, database, self.units, **answers)


@pytest.fixture
def server(tmp_path):
    return Server(tmp_path)


def names(site_units):
    return [unit.name.removesuffix(".service") for unit in site_units]


@pytest.mark.parametrize("name, source, kind", [
    ("openssh-server", "openssh", MACHINE), ("zabbix-agent2", "zabbix", MACHINE),
    ("NetworkManager", "NetworkManager", MACHINE), ("libc6:amd64", "glibc", BASE),
    ("cockpit-ws", "cockpit", MACHINE), ("mailha-cockpit", "mailha", MACHINE),
    ("golang-github-prometheus-node_exporter", "", MACHINE), ("node_exporter", "", MACHINE),
    ("prometheus-node-exporter-collectors", "", MACHINE), ("prometheus", "prometheus", SITE),
    ("rsyslog", "rsyslog", BASE), ("slapd", "openldap", SITE), ("bacula-fd", "bacula", SITE),
    ("cron", "cron", SITE), ("never-heard-of", "never-heard-of", SITE)])
def test_package_moves_unless_it_belongs_to_the_os(name, source, kind):
    assert packages.kind_of(name, source) == kind


def test_services_move_with_data_and_packages_but_ssh_stays(server):
    result = server.inventory()
    assert (names(result.units), names(result.staying)) == (["redis", "cron"], ["ssh"])
    assert (result.directories, result.files) == (["/var/lib/redis"], [])
    assert (result.owned, result.excluded) == (["/etc/redis"], ["/etc/ssh"])
    assert result.packages == ["cron", "redis"]


@pytest.mark.parametrize("path, moves", [
    ("/var/vmail/town/anna/cur/1", "/var/vmail"), ("/data/mail/1", "/data"),
    ("/var/lib/ldap/data.mdb", "/var/lib/ldap"), ("/var/spool/sieve/a", "/var/spool/sieve"),
    ("/opt/webmail/index.php", "/opt/webmail"), ("/mnt/archive/1", "/mnt/archive"),
    ("/srv/", "/srv"), ("/var/mail/", "/var/mail"), ("/usr/local/var/db", "/usr/local/var"),
    ("/home/anna/.profile", "/home"), ("/home/admin/Maildir/", "/home"),
    ("/home/lost+found/", ""), ("/var/log/mail/log", ""), ("/var/lib/misc/state", ""),
    ("/var/lib/pacemaker/cib/cib.xml", ""), ("/var/lib/mailha/setup/key", ""), ("/root/dump/1", ""),
    ("/var/vmail.before-mailha/1", ""), ("/swapfile", ""), ("/tmp/upload/1", "")])
def test_location_decides_whether_a_directory_moves(server, path, moves):
    server.put(path)
    assert set(server.inventory().directories) - {"/var/lib/redis"} == {moves} - {""}


def test_home_moves_if_the_mail_users_are_system_users(server):
    assert "/home" in server.inventory(system_users=True).directories


def test_mail_behind_a_symlink_moves_and_the_link_is_copied(server):
    server.put("/data/mail/")
    (server.root / "var/vmail").symlink_to("../data/mail")
    result = server.inventory()
    assert "/data" in result.directories and result.files == ["/var/vmail"]


def test_subdirectory_moves_with_its_parent():
    assert places.topmost(["/var/lib/cyrus", "/var/lib/cyrus/sieve", "/var/lib/cyrus2",
                           "/var/lib/cyrus"]) == ["/var/lib/cyrus", "/var/lib/cyrus2"]


def test_network_mounts_stay_and_local_disks_move(server):
    for path, kind in (("/mnt/nas", "nfs4"), ("/srv/share", "cifs"), ("/srv/mail", "xfs")):
        server.mount(path, kind)
    result = server.inventory()
    assert result.network == result.kept == ["/mnt/nas", "/srv/share"]
    assert (result.directories, result.volumes) == (["/srv", "/var/lib/redis"], ["/srv/mail"])


def test_machine_service_stays_with_its_data_and_configuration(server):
    server.put("/mnt/backup/")
    result = server.inventory(stays=["redis", "/mnt/backup/"])
    assert (names(result.units), result.directories, result.packages) == (["cron"], [], ["cron"])
    assert {"/etc/redis", "/mnt/backup"} <= set(result.excluded)


def test_service_on_both_nodes_keeps_data_and_gets_configuration(server):
    result = server.inventory(both=["redis.service"])
    assert (names(result.units), result.directories) == (["cron"], [])
    assert "redis" in result.packages and "/etc/redis" not in result.excluded


def test_the_program_of_a_staying_service_stays(server):
    for path in ("/opt/agent/run", "/srv/agent/run"):
        server.put(path)
    server.run("agent", programs=["/opt/agent/run", "/srv/agent/run"])
    assert "/opt/agent" in server.inventory().directories
    result = server.inventory(stays=["agent"])
    assert (result.directories, result.kept) == (["/srv", "/var/lib/redis"], ["/srv/agent"])
    assert "/etc/systemd/system/agent.service" in result.excluded


def test_mail_moves_even_if_a_staying_service_refers_to_it(server):
    server.put("/var/vmail/anna/cur/1")
    server.machine.cgroups = FakeMachine().cgroups
    server.machine.children.answer(["systemctl", "list-units"], stdout=b"backup.service\n")
    server.machine.children.answer(["systemctl", "show"], stdout=b"""Id=backup.service
LoadState=loaded\nActiveState=active\nTransient=no\nSourcePath=\nDefaultDependencies=yes\nBefore=
FragmentPath=/etc/systemd/system/backup.service
ExecStart={ path=/usr/bin/restic ; argv[]=/usr/bin/restic backup /var/vmail ; ignore_errors=no }
""")
    server.units += units.find(server.machine, PackageDatabase(server.machine))
    assert "/var/vmail" in server.inventory(stays=["backup"]).directories


def test_the_resolver_of_the_machine_stays(server):
    server.run("unbound", listens=["127.0.0.1:53"])
    assert "unbound" in names(server.inventory().units)
    server.put("/etc/resolv.conf", "nameserver 127.0.0.1\n")
    assert "unbound" in names(server.inventory().staying)


@pytest.mark.parametrize("path, text, copied", [
    (f"{PLUGINS}/carddav/carddav.php", "", [f"{PLUGINS}/carddav/"]),
    (f"{PLUGINS}/archive/config.php", "", [f"{PLUGINS}/archive/config.php"]),
    (f"{PLUGINS}/archive/archive.php", "patched", [f"{PLUGINS}/archive/archive.php"]),
    (f"{PLUGINS}/archive/archive.php", "", []), (f"{PLUGINS}/archive/x.pyc", "", [])])
def test_plugins_and_patched_files_are_copied(server, monkeypatch, path, text, copied):
    monkeypatch.setattr(places.SitePaths, "_is_service_directory",
                        lambda *_: False)   # root owns all files
    server.put(path, text)
    assert server.inventory().files == copied


def test_only_files_used_by_jobs_are_copied_from_root_home(server):
    for path in ("/root/bin/backup", "/root/.my.cnf", "/root/.ssh/id", "/root/notes"):
        server.put(path)
    server.put("/etc/cron.d/backup", "0 2 * * * root /root/bin/backup -i /root/.ssh/id\n")
    assert server.inventory().files == ["/root/.my.cnf", "/root/bin/"]


SCRIPT = "/opt/jobs/dump"


def script(server, path, text):
    server.put(path, f"#!/bin/sh\n{text}\n")
    (server.root / path[1:]).chmod(0o755)


@pytest.mark.parametrize("path, text", [
    ("/etc/cron.d/dump", f"0 2 * * * root {SCRIPT}"),
    ("/etc/cron.d/dump", "PATH=/opt/jobs:/bin\n0 2 * * * root dump"),
    ("/etc/cron.d/dump", "0 2 * * * root run-parts /opt/jobs"),
    ("/var/spool/cron/crontabs/root", "@daily cd /opt && jobs/dump"),
    ("/etc/systemd/system/dump.service", f"[Service]\nExecStartPre=-{SCRIPT}"),
    ("/etc/aliases", f'tickets: "|{SCRIPT} -q"'),
    ("/etc/postfix/master.cf", f"x unix - n n - - pipe\n  user=x argv={SCRIPT} ${{sender}}"),
    ("/etc/dovecot/conf.d/90-sieve.conf", "sieve_pipe_bin_dir = /opt/jobs"),
    ("/etc/letsencrypt/renewal/mail.conf", f"renew_hook = {SCRIPT}"),
    ("/usr/local/sbin/by-hand", f"#!/bin/sh\nexec {SCRIPT}")])
def test_dump_finds_its_files_after_a_failover_however_it_is_started(server, path, text):
    for name in ("/root/.secret", "/root/notes", "/var/backups/sql/1", "/var/backups/old/1"):
        server.put(name)
    script(server, SCRIPT, "pg_dump -p ~/.secret -f /var/backups/sql/$name-$(date +%F).dump")
    assert server.inventory().files == []
    server.put(path, text)
    result = server.inventory()
    assert (result.files, result.used) == (["/root/.secret"], ["/var/backups/sql"])
    assert "/var/backups/sql" in result.directories
    assert result.behind == ["/root/notes", "/var/backups/old", "/home/admin"]


@pytest.mark.parametrize("text, path", [
    ('cat "$HOME"/key', "key"), ("cat ${HOME}/key", "key"), ("cat ~root/key", "key"),
    ('D="/root"; N=key\ncat "$D/$N"', "key"), ("cat ${KEY:-/root/key}", "key"),
    ("cd; cat ./key", "key"), ("tool -f/root/key", "key"), ("x=$(cat /root/key)", "key"),
    ('. "$(dirname "$0")/settings"\ncat $TOP/key', "key"), ("cat /root/key-$db", "key-mail"),
    ('cat "/root/my key"', "my key"), (r"cat /root/my\ key", "my key"),
    ("cat /opt/jobs/link", "key"), ('open(Path.home() / ".key")', ".key"),
    ("rclone sync a b", ".config/rclone"), ("", ".my.cnf-vmail"), ("${0%/*}/second", "key")])
def test_job_finds_its_file_however_it_names_it(server, text, path):
    for name in (path, "notes", ".config/htop"):
        server.put(f"/root/{name}")
    server.put("/etc/cron.d/dump", f"0 2 * * * root {SCRIPT}")
    server.put("/opt/jobs/settings", "TOP=/root")
    script(server, "/usr/local/bin/rclone", "")
    script(server, "/opt/jobs/second", f"cat /root/key; {SCRIPT}")
    script(server, SCRIPT, f"# see /root/notes\necho notes /root/$x\n{text}")
    (server.root / "opt/jobs/link").symlink_to("/root/key")
    assert server.inventory().files == [f"/root/{path}"]


def test_job_of_a_user_moves_its_home_but_cannot_claim_files_of_root(server):
    server.put("/etc/passwd", "root:x:0:0::/root:/bin/sh\nadmin:x:4711:1::/home/admin:/bin/sh")
    server.put("/root/key")
    (server.root / "root").chmod(0o700)
    script(server, "/home/admin/bin/report", "cat /root/key loop/x")
    (server.root / "home/admin/loop").symlink_to("loop")
    server.put("/var/spool/cron/crontabs/admin", "@daily bin/report")
    result = server.inventory()
    assert (result.used, result.files) == (["/home"], [])


def test_tilde_in_a_system_crontab_is_the_home_of_its_user(server):
    script(server, "/home/admin/report", "ls /var/lib/vimbadmin /var/lib/dpkg/status")
    server.put("/var/lib/vimbadmin/1")
    server.put("/etc/cron.d/report", "0 2 * * mon admin ~/report")
    assert server.inventory().used == ["/home", "/var/lib/vimbadmin"]


def test_screen_shows_what_stays_behind_and_hides_the_files_of_libraries(server):
    server.install("rubygems", "/var/lib/gems/")
    for path in ("/root/notes", "/var/backups/old/1", f"{PLUGINS}/new.php"):
        server.put(path)
    result, terminal, alice = server.inventory(), mock.Mock(), Node(server.machine, "alice")
    site = survey.SiteSurvey(result, [""])
    inventory_screen.show(terminal, alice, result, survey.contents(site, contents.Contents(), {}))
    inventory_screen.show_stopped(terminal, alice, {"alice": site, "bob": site})
    screen = str(terminal.mock_calls)
    assert "missing after a failover: /root/notes /var/backups/old /home/admin" in screen
    assert "files added to roundcube" in screen and "gems" not in screen
    assert "bob also runs redis. Setup stops" in screen


def test_dumps_that_are_too_large_for_config_sync_move_to_the_mail_disk(server):
    server.put("/root/dumps/1")
    os.truncate(server.root / "root/dumps/1", 1 << 30)
    server.put("/etc/cron.d/dump", "0 2 * * * root mysqldump >dumps/new")
    assert server.inventory().used == ["/root/dumps"]


def test_backup_disk_and_ssh_key_stay_and_are_reported(server):
    server.mount("/var/backups", "ext4")
    server.put("/var/backups/sql/")
    server.put("/root/.ssh/vault")
    server.put("/etc/cron.d/dump", "0 2 * * * root scp -i ~/.ssh/vault /var/backups/sql/* vault:")
    result = server.inventory()
    assert (result.used, sorted(result.missing)) == ([], ["/root/.ssh/vault", "/var/backups/sql"])


def test_mail_next_to_a_program_of_the_machine_is_not_left_behind(server):
    for path in ("/data/bin/agent", "/data/mail/anna/cur/1"):
        server.put(path)
    server.put("/etc/dovecot/dovecot.conf", "mail_location = maildir:/data/mail/%n")
    server.run("agent", programs=["/data/bin/agent"])
    assert server.inventory(stays=["agent"]).directories == ["/data/mail", "/var/lib/redis"]


def test_unpackaged_service_of_the_machine_keeps_its_data_unless_the_site_uses_them(server):
    for path in ("/etc/wall/rules", "/var/lib/wall/state", "/etc/cron.d/wall-update"):
        server.put(path, "/var/lib/wall")
    server.run("wall", of_system=True)
    result = server.inventory()
    assert result.directories == ["/var/lib/redis"]
    assert {"/etc/wall", "/etc/cron.d/wall-update"} <= set(result.excluded)
    server.put("/etc/dovecot/dovecot.conf", "mail_home = /var/lib/wall/%n")
    assert "/var/lib/wall" in server.inventory().directories


@pytest.mark.parametrize("path, text", [("/etc/nsswitch.conf", "passwd: files idm"),
                                        ("/etc/pam.d/common-auth", "auth required pam_idm.so")])
def test_standby_keeps_its_logins_with_the_settings_of_the_site(server, path, text):
    server.install("idm", "/usr/lib/libnss_idm.so.2", "/usr/lib/security/pam_idm.so", "/etc/idm/",
                   "/var/lib/idm/", unit="idmd")
    assert "idmd" in names(server.inventory().units)
    server.put(path, text)
    result = server.inventory()
    assert result.both == ["idmd.service"] and "idmd.service" not in result.related
    assert "idm" in result.packages and "/etc/idm" not in result.excluded
    assert result.directories == ["/var/lib/redis"]


def test_standby_keeps_its_tunnel_firewall_and_ups(server):
    server.run("mesh")
    server.put("/proc/70/cgroup", "0::/system.slice/mesh.service\n")
    server.put("/proc/70/fd/")
    (server.root / "proc/70/fd/3").symlink_to("/dev/net/tun")
    script(server, "/usr/local/bin/rules", "/sbin/iptables -P INPUT DROP")
    server.run("rules", daemon=False, programs=["/usr/local/bin/rules"])
    server.run("unlock", is_prerequisite=True)
    server.run("imap", is_prerequisite=True, listens=["0.0.0.0:993"])
    server.install("nut-client", unit="nut-monitor")
    server.install("nebula", unit="nebula")
    server.put("/etc/nebula/host.key")
    result = server.inventory()
    assert names(result.units) == ["redis", "cron", "imap"]
    assert {"/usr/local/bin/rules", "/etc/nebula"} <= set(result.excluded)


def test_key_of_a_local_disk_does_not_move_to_the_mail_disk(server):
    for path in ("/srv/keys/var.key", "/srv/keys/dkim.key"):
        server.put(path)
    server.put("/etc/crypttab", "var /dev/sda2 /srv/keys/var.key luks")
    result = server.inventory()
    assert "/srv" in result.directories and result.kept == ["/srv/keys/var.key"]


def test_login_records_stay_and_empty_directories_of_libraries_are_minor(server):
    server.install("rubygems", "/var/lib/gems/3.3/")
    for path in ("wtmpdb/wtmp.db", "lastlog/lastlog2.db", "python/python3.13_installed"):
        server.put(f"/var/lib/{path}")
    result = server.inventory()
    assert [path for path in result.directories if path not in result.minor] == ["/var/lib/redis"]


def test_selinux_and_running_containers_are_found(server):
    assert (server.inventory().selinux, server.inventory().containers) == (False, [])
    server.put("/sys/fs/selinux/enforce", "1")
    server.put("/proc/70/cgroup", f"0::/system.slice/docker-{'ab' * 32}.scope\n")
    assert (server.inventory().selinux, server.inventory().containers) == (True, ["ab" * 6])


# mailha check

LISTED = sample_sites.site().contents._replace(machine=["backup", "/mnt/usb"])


@pytest.fixture
def active(server, monkeypatch):
    """The same server as the active node of a pair."""
    monkeypatch.setattr(units, "find", lambda machine, database: server.units)
    monkeypatch.setattr(check.requirements, "TABLE", ())
    monkeypatch.setattr(check.missing_settings, "find_missing", lambda *_: {})
    server.put(contents.FILE, LISTED.to_json())
    server.put(records.path_of(LISTED.resource("services")))
    server.machine.sockets.addresses |= {"203.0.113.12", LISTED.address}
    unit_guards.install(server.machine, LISTED)
    return server


def site_facts(node, running, unknown):
    reader = packages.PackageReader(node.machine)
    return check.collect(node.machine, running, "bob", unknown, reader)


def findings(node, **others):
    facts = site_facts(node, cib.parse(configuration()), [])
    return [(finding.check, finding.found)
            for finding in check.find_problems(with_fact("site", {"bob": facts, **others}))]


def test_check_ignores_ordinary_changes(active):
    for path in ("/var/vmail/new/1", "/var/lib/redis/dump.rdb", "/var/log/new/log", "/mnt/usb/1",
                 "/etc/new.conf", "/usr/local/bin/new"):
        active.put(path)
    active.run("backup")
    active.run("started-by-a-timer", enabled=False, triggered=True)
    active.install("zabbix-agent", "/var/lib/zabbix/", unit="zabbix-agent")
    active.units[1].listens = [f"{LISTED.address}:6379", "0.0.0.0:6380", "/run/redis.sock"]
    assert findings(active) == []


def test_directory_of_a_job_is_only_a_note(active):
    active.put("/var/backups/sql/")
    active.put("/etc/cron.d/dump", "0 2 * * * root dump /var/backups/sql")
    assert [name for name, _ in findings(active)] == ["site-file"]


def test_service_with_data_on_the_mail_disk_is_not_given_back_to_the_machine(active):
    active.units[1].of_system = active.units[1].is_prerequisite = True
    assert "redis" in names(active.inventory().units)


def test_the_web_console_and_the_exporter_stay_on_each_node(active):
    active.install("cockpit-ws", "/etc/cockpit/ws-certs.d/", unit="cockpit")
    active.install("prometheus-node-exporter", "/var/lib/prometheus/node-exporter/",
                   unit="prometheus-node-exporter")
    for path in ("/var/lib/prometheus/node-exporter/mailha.prom", "/var/lib/node_exporter/a.prom",
                 "/var/lib/swcatalog/icons/a.png", "/usr/share/cockpit/mailha/index.html"):
        active.put(path)
    assert findings(active) == []
    result = active.inventory()
    assert names(result.units) == result.packages[::-1] == ["redis", "cron"]
    assert "/etc/cockpit" in result.excluded


@pytest.mark.parametrize("change, name, words", [
    (lambda node: node.run("sogo"), "site-service", "sogo.service on bob does not move"),
    (lambda node: node.put("/var/lib/sogo/1"), "site-data", "/var/lib/sogo is on a local disk"),
    (lambda node: node.put(f"{PLUGINS}/new.php"), "site-file", "new.php on bob is not copied"),
    (lambda node: node.units[1].listens.append("203.0.113.12:6379"), "site-address",
     "redis.service listens on 203.0.113.12:6379"),
    (lambda node: next(node.root.glob("etc/systemd/system/redis.service.d/*")).unlink(),
     "site-unguarded", "redis.service can be started on bob")])
def test_check_reports_items_that_a_failover_would_miss(active, change, name, words):
    change(active)
    [(check_name, text)] = findings(active)
    assert check_name == name and words in text


def test_saslauthd_that_the_cyrus_agent_starts_is_not_reported_as_left_behind(active):
    active.run("saslauthd", enabled=False)
    assert [name for name, _ in findings(active)] == ["site-service"]
    with_cyrus = cib.parse(configuration(
        resources='<primitive id="imapd" class="ocf" provider="mailha" type="cyrus"/>'))
    assert site_facts(active, with_cyrus, []).units == []


def test_lists_do_not_differ_while_docker_does_not_answer(active, monkeypatch):
    def hang(*_, **__):
        raise errors.Failed("Docker does not answer")

    active.machine.children.answer(["sh"])      # Postfix delivers with no command
    healthy, unknown = site_facts(active, cib.parse(configuration()), []), []
    monkeypatch.setattr(check.survey, "collect", hang)
    assert findings(active, alice=healthy) == []
    site_facts(active, cib.parse(configuration()), unknown)
    assert unknown == ["Docker does not answer"]


def test_plugin_is_a_package_of_the_site_but_a_tool_is_not(active):
    active.units[1].listens = ["127.0.0.1:6379"]
    for name in ("redis-search", "redis-doc", "libsasl2-modules", "htop"):
        active.install(name, f"/usr/lib/{name}.so")
    assert active.inventory().plugins == ["libsasl2-modules", "redis", "redis-search", "roundcube"]


def test_check_reports_a_node_without_the_list(active):
    assert [name for name, _ in findings(active, alice=check.SiteFacts())] == ["site-differs"]


@pytest.mark.parametrize("lacks", [records.path_of(LISTED.resource("services")), contents.FILE],
                         ids=["standby", "earlier release"])
def test_check_takes_no_inventory_if_the_site_is_not_running(active, lacks):
    active.run("sogo")
    (active.root / lacks[1:]).unlink()
    assert findings(active) == []


RHEL = """
    filesystem:/var/empty filesystem:/var/ftp filesystem:/var/lib/misc filesystem:/var/spool/lpd
    libsemanage:/var/lib/selinux krb5-libs:/var/kerberos krb5-libs:/var/kerberos/krb5
    authselect-libs:/var/lib/authselect dracut:/var/lib/initramfs sssd-common:/var/lib/sss
    tpm2-tss:/var/lib/tpm2-tss unbound-libs:/var/lib/unbound kexec-tools:/var/lib/kdump
    dnf-data:/var/lib/dnf fprintd:/var/lib/fprint subscription-manager:/var/spool/rhsm/debug"""
SUSE = """
    ca-certificates:/var/lib/ca-certificates libzypp:/var/lib/zypp yast2:/var/lib/YaST2
    hwinfo:/var/lib/hardware system-user-nobody:/var/lib/nobody wicked:/var/lib/wicked
    update-alternatives:/var/lib/alternatives yast2-installation:/var/lib/autoinstall/cache"""


@pytest.mark.parametrize("system", [RHEL, SUSE], ids=["RHEL", "SUSE"])
def test_directories_of_an_rpm_system_stay(server, system):
    (server.root / "var/lib/dpkg/status").unlink()
    shutil.rmtree(server.root / "usr/share")    # no RPM owns it, and neither may root
    listing = ""
    for entry in (*system.split(), "filesystem:/var/lib/misc", "redis:/var/lib/redis/db",
                  "krb5-server:/var/kerberos/krb5kdc"):
        name, directory = entry.split(":")
        server.put(f"{directory}/")
        listing += f"{name}\t{name}-1-1.src.rpm\t0:1-1\t0\n{directory}\n\f"
    server.machine.children.answer(["rpm"], stdout=listing.encode())
    server.units.clear()
    assert server.inventory().directories == ["/var/kerberos/krb5kdc", "/var/lib/redis"]


def test_standby_gets_a_link_that_replaces_a_packaged_directory(server):
    server.put("/data/redis/dump.rdb")
    (server.root / "var/lib/redis").rmdir()
    (server.root / "var/lib/redis").symlink_to("/data/redis")
    result = server.inventory()
    assert "/data" in result.directories and "/var/lib/redis" in result.files


def test_python_of_the_virtual_environment_stays(server, tmp_path, monkeypatch):
    server.put("/opt/interpreter/bin/python3")
    assert "/opt/interpreter" in server.inventory().directories
    (tmp_path / "python").symlink_to("/opt/interpreter/bin/python3")
    monkeypatch.setattr("sys.executable", str(tmp_path / "python"))
    assert "/opt/interpreter" not in server.inventory().directories


def test_system_directory_stays_although_a_job_names_it(server):
    server.put("/var/lib/selinux/targeted/policy")
    server.put("/etc/cron.d/save", "@daily root cp /var/lib/selinux/targeted/policy /tmp\n")
    assert server.inventory().directories == ["/var/lib/redis"]


@pytest.mark.parametrize("owner, moves", [("hacluster", False), ("nobody", True), ("sogo", True)])
def test_cache_of_crmsh_is_not_taken_for_data_of_the_site(server, owner, moves):
    uid = os.getuid() or 105
    server.put("/etc/passwd", f"{owner}:x:{uid}:107::/nonexistent:/usr/sbin/nologin\n")
    server.put("/var/cache/crm/")
    os.chown(server.root / "var/cache/crm", uid, -1)
    assert ("/var/cache/crm" in server.inventory().directories) == moves
