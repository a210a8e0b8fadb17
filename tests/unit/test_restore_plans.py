# SPDX-License-Identifier: GPL-2.0-or-later
"""What `mailha restore` sets aside and what it spares, from its plan to the real directories."""

import contextlib
import json
import os
from pathlib import Path
from types import SimpleNamespace

import pytest
from scripted_node import ScriptedNode
from test_restore import CIB, fill, tree

from mailha.cluster import cib
from mailha.common import errors
from mailha.node import mounts
from mailha.node.machine import Machine
from mailha.pair.node import Node, ProgramResult
from mailha.products.postfix.instances import PostfixContainer, PostfixInstance
from mailha.products.postfix.postqueue import QueuedMail
from mailha.services.contents import Contents
from mailha.steps import configuration, runner
from mailha.tasks import description
from mailha.tasks.restore import on_machine, on_pair, places, queues, spare_site
from mailha.tasks.restore.extracted import ExtractedBackup
from mailha.tasks.restore.places import require_room
from mailha.tasks.restore.record import EarlierSite, Restore, RestoreRecord

POSTFIX = """<primitive id="mta" class="ocf" provider="mailha" type="postfix">
<instance_attributes id="e"><nvpair id="f" name="queue_dir" value="{}"/></instance_attributes>
</primitive></group>"""

ASIDE = ".before-restore-today"


class Site:
    """A site whose mail disk is the real directory `disk`, and a backup of it."""

    def __init__(self, top, monkeypatch):
        self.top, self.disk, self.backup = top, top / "disk", top / "backup"
        self.saved_disk = Path(f"{self.backup}{self.disk}")
        self.cib = CIB.replace("/mail", str(self.disk))
        self.cib = self.cib.replace("</group>", POSTFIX.format(self.disk / "queue"))
        self.contents, self.points = Contents("mail"), {str(self.disk): ""}
        self.mounted = {top: "ext4", self.disk: "ext4"}
        fill(self.disk, {"anna/2": "today"})
        fill(self.saved_disk, {"anna/1": "saved"})
        self.machine = Machine(str(top / "root"))
        monkeypatch.setattr(mounts, "mounts", lambda machine: self._table())
        monkeypatch.setattr(places, "require_room", lambda *arguments: None)
        monkeypatch.setattr(places.counters, "steps", lambda *arguments: [])
        run = Node.run
        monkeypatch.setattr(
            Node, "run", lambda node, argv, **more: argv[0] == "sync" or run(node, argv, **more)
        )

    def _table(self):
        text = "0 0 8:0 / / rw - ext4 /dev/sda rw\n"
        for number, (point, kind) in enumerate(self.mounted.items(), 1):
            parent = mounts.MountTable(text.encode()).find(str(point)).identifier
            text += f"{number} {parent} 8:{number} / {point} rw - {kind} /dev/sd{number} rw\n"
        return mounts.MountTable(text.encode())

    def saved(self, *ignored, **facts):
        fill(self.backup, {description.CIB[1:]: self.cib})
        known = {"format": 1, "node": "alice", "time": 0, "points": self.points}
        known["paths"] = list(self.points)
        fill(self.backup, {description.FILE[1:]: json.dumps({**known, **facts})})
        saved = ExtractedBackup(str(self.backup), ignored)
        saved.site = self.contents
        return saved

    def exchange(self, restore, saved):
        restore.save = lambda: None
        steps = [places.copy_step(restore, saved), *places.exchange_steps(restore, saved)]
        runner.run(steps, lambda line: None)
        places.remove_work(restore.node, sorted({place.disk for place in restore.record.places}))

    def new_record(self):
        return RestoreRecord(str(self.backup), "", [], "today")


@pytest.fixture
def site(tmp_path, monkeypatch):
    umask = os.umask(0o022)
    yield Site(tmp_path, monkeypatch)
    os.umask(umask)


class OnPair(on_pair.PairRestore):
    """A restore that knows the site without asking Pacemaker."""

    def __init__(self, site):
        Restore.__init__(self, site.machine)
        self._cib, self._site, self._points = (
            cib.parse(site.cib.encode()),
            site.contents,
            site.points,
        )
        self._resources = SimpleNamespace(members=[])
        self._view = SimpleNamespace(service=SimpleNamespace(has_buddies=False))
        self.record = site.new_record()

    def _require_stoppable(self):
        """test_task_restore.py has the cluster's state."""


@pytest.fixture
def databases(monkeypatch):
    """The databases of the pair."""
    present = []
    monkeypatch.setattr(on_pair.layout, "databases", lambda *arguments: present)
    return present


def restore_on_pair(site, saved=None):
    restore, saved = OnPair(site), saved or site.saved()
    list(restore.plan(saved))
    site.exchange(restore, saved)


@pytest.mark.parametrize("part", ["incoming", "active", "deferred", "hold", "maildrop"])
def test_pair_keeps_its_queue_and_sends_no_old_message_again(site, databases, part):
    fill(site.disk, {f"queue/{part}/B": "waiting"})
    fill(site.saved_disk, {f"queue/{part}/A": "delivered"})
    restore_on_pair(site)
    assert tree(site.disk) == {
        "anna/1": "saved",
        f"queue/{part}/B": "waiting",
        f"{ASIDE}/anna/2": "today",
    }


def belong_to_the_machine(site, path):
    site.contents = site.contents._replace(machine=[str(path)])


def be_mounted(site, path):
    site.mounted[path] = "nfs4"


def be_the_source_of_a_directory_that_the_backup_lacks(site, path):
    site.points[f"{site.top}/new"] = str(path)


@pytest.mark.parametrize(
    "reason",
    [belong_to_the_machine, be_mounted, be_the_source_of_a_directory_that_the_backup_lacks],
)
def test_pair_does_not_set_aside_what_the_backup_cannot_replace(site, databases, reason):
    fill(site.disk, {"srv/share/1": "only here"})
    saved = site.saved()
    reason(site, site.disk / "srv/share")
    restore_on_pair(site, saved)
    assert tree(site.disk / "srv") == {"share/1": "only here"}
    assert tree(site.disk / "anna") == {"1": "saved"}


def test_backup_on_the_mail_disk_is_not_set_aside(site, databases):
    site.backup = site.backup.rename(site.disk / "backup")
    restore_on_pair(site)
    assert (
        tree(site.disk / "anna") == {"1": "saved"} and not (site.disk / ASIDE / "backup").exists()
    )


@pytest.mark.parametrize(
    "name",
    [
        ".before-restore-1/anna",
        ".undone-restore-1/anna",
        ".mailha-uid",
        ".mailha-data",
        ".mailha-moved",
        ".mailha-sync-generation",
        ".mailha-spare/key",
        "lost+found/#12",
    ],
)
def test_files_of_the_disk_itself_are_neither_restored_nor_set_aside(site, databases, name):
    fill(site.disk, {name: "today"})
    fill(site.saved_disk, {name: "saved"})
    restore_on_pair(site)
    assert tree(site.disk) == {name: "today", "anna/1": "saved", f"{ASIDE}/anna/2": "today"}


def test_directory_that_the_administrator_left_out_of_the_backup_is_not_emptied(site, databases):
    other = site.top / "archive"
    fill(other, {"anna/0": "only here"})
    site.points[str(other)], site.mounted[other] = "", "ext4"
    with pytest.raises(errors.Failed, match="the backup lacks"):
        restore_on_pair(site)
    restore_on_pair(site, site.saved(str(other)))
    assert tree(other) == {"anna/0": "only here"}


def test_backup_of_another_site_is_refused(site, databases):
    saved = site.saved(points={"/srv/other": ""})
    with pytest.raises(errors.Failed, match="no directory of this pair"):
        restore_on_pair(site, saved)


def test_backup_of_another_release_of_postgresql_is_refused(site, databases):
    databases.append(SimpleNamespace(name="postgresql@17-main"))
    with pytest.raises(errors.Failed, match="which the pair lacks"):
        restore_on_pair(site, site.saved(dumps={"postgresql@15-main": ""}))
    restore_on_pair(site, site.saved(dumps={"postgresql@17-main": "", "mariadb": ""}))


@pytest.mark.parametrize("shift", [0, 1])
def test_mail_is_not_restored_with_the_uid_of_another_user(site, databases, monkeypatch, shift):
    def accounts(node, backup=""):
        here = 0 if backup else 1
        return SimpleNamespace(uids={"vmail": os.getuid() + shift * here, "sshd": 70000 + here})

    monkeypatch.setattr(on_pair.users, "read", accounts)
    (site.backup / "etc").mkdir()
    with pytest.raises(errors.Failed, match="vmail has uid") if shift else contextlib.nullcontext():
        restore_on_pair(site)
    assert tree(site.disk / "anna") == ({"2": "today"} if shift else {"1": "saved"})


def test_uid_of_a_directory_is_compared_although_the_archive_lacks_it(site, databases, monkeypatch):
    def accounts(node, backup=""):
        return SimpleNamespace(uids={"mysql": 70000 if backup else 70001})

    monkeypatch.setattr(on_pair.users, "read", accounts)
    (site.backup / "etc").mkdir()
    sample = {str(site.disk): [70000, 70000, 0o700]}
    with pytest.raises(errors.Failed, match="mysql has uid 70000"):
        restore_on_pair(site, site.saved(paths=[f"{site.disk}/anna"], sample=sample))


def omitted(directory):
    return {"mariadb": {"directory": str(directory), "names": ["ibdata1"], "size": 1 << 50}}


def test_restore_needs_room_for_a_database_that_the_backup_has_only_as_a_dump(site, databases):
    restore = OnPair(site)
    list(restore.plan(site.saved()))
    require_room(Machine(), restore.record, site.saved(omitted=omitted("/other")).facts, "")
    with pytest.raises(errors.Failed, match="but the backup needs"):
        require_room(Machine(), restore.record, site.saved(omitted=omitted(site.disk)).facts, "")


@pytest.mark.parametrize("is_restored", [True, False])
def test_ignored_dump_is_loaded_if_its_directory_would_be_empty(site, databases, is_restored):
    saved = site.saved("mariadb", omitted=omitted(site.disk if is_restored else "/other"))
    restore = OnPair(site)
    list(restore.plan(saved))
    restore.record.dumps = ["mariadb"]
    titles = [step.title for step in places.exchange_steps(restore, saved)]
    assert any("load the dump of mariadb" in title for title in titles) == is_restored


@pytest.mark.parametrize("has_the_directory", [True, False])
def test_mail_server_can_write_to_the_restored_directory(
    site, databases, monkeypatch, has_the_directory
):
    """The backup program may have got only the contents of the directory."""
    site.saved_disk.chmod(0o2750 if has_the_directory else 0o700)
    owner, owners = (os.getuid(), os.getgid()), []
    for name in ("chown", "fchown"):
        monkeypatch.setattr(os, name, lambda path, *ids, **options: owners.append(ids))
    paths = [str(site.disk if has_the_directory else site.disk / "anna")]
    restore_on_pair(site, site.saved(paths=paths, sample={str(site.disk): [*owner, 0o2750]}))
    assert site.disk.stat().st_mode & 0o7777 == 0o2750 and owners[-1] == owner


@pytest.fixture
def on_fresh_machine(site, monkeypatch):
    """Return a function that restores the data on a machine with the administrator `admin`."""
    home = SimpleNamespace(home=f"{site.disk}/admin")
    accounts = SimpleNamespace(users={"admin": home})
    monkeypatch.setattr(on_machine.users, "read", lambda node: accounts)
    monkeypatch.setattr(on_machine, "administrators", lambda machine: ["admin"])
    monkeypatch.setattr(on_machine, "DEFAULT_QUEUE", f"{site.top}/spool")
    site.machine = Machine()

    def restore_data():
        restore, saved = on_machine.MachineRestore(site.machine), site.saved()
        restore.record = site.new_record()
        restore._choose_places(saved)
        site.exchange(restore, saved)
        return restore, saved

    return restore_data


def test_administrator_can_still_log_in_to_the_fresh_machine(site, on_fresh_machine):
    fill(site.disk, {"admin/.ssh/authorized_keys": "today", "admin/notes": "today"})
    fill(site.saved_disk, {"admin/.ssh/authorized_keys": "saved", "admin/notes": "saved"})
    on_fresh_machine()
    assert tree(site.disk / "admin") == {".ssh/authorized_keys": "today", "notes": "saved"}


def test_directory_that_the_fresh_machine_lacks_is_created(site, on_fresh_machine):
    del site.mounted[site.disk]
    site.disk.rename(site.top / "elsewhere")
    on_fresh_machine()
    assert tree(site.disk) == {"anna/1": "saved"}


def test_fresh_machine_keeps_its_own_homes(site, on_fresh_machine, monkeypatch):
    monkeypatch.setattr(on_machine, "ALWAYS_MOVING", frozenset([str(site.disk)]))
    fill(site.disk, {"carl/1": "only here"})
    on_fresh_machine()
    assert tree(site.disk) == {"anna/1": "saved", "carl/1": "only here", f"{ASIDE}/anna/2": "today"}


def test_mail_is_restored_to_a_disk_that_only_the_fresh_machine_has(site, on_fresh_machine):
    site.mounted[site.disk / "anna"] = "xfs"
    on_fresh_machine()
    assert tree(site.disk / "anna") == {"1": "saved", f"{ASIDE}/2": "today"}


@pytest.mark.parametrize("part", ["incoming", "active", "deferred", "hold", "maildrop"])
def test_waiting_mail_is_queued_only_when_the_fresh_machine_serves(
    site, on_fresh_machine, monkeypatch, part
):
    monkeypatch.setattr(on_machine.integrity, "rename_copied_messages", lambda *arguments: None)
    fill(site.saved_disk, {f"queue/{part}/A": "waiting"})
    (site.saved_disk / "queue/maildrop").mkdir(exist_ok=True)
    restore, saved = on_fresh_machine()
    assert tree(site.top / "spool") == {}
    restore._copy_queues(saved)
    assert tree(site.top / "spool") == {f"{'hold' if part == 'hold' else 'maildrop'}/A": "waiting"}


def test_spare_sets_aside_only_the_files_that_the_pair_has_deleted(site, monkeypatch):
    etc, overwritten = site.top / "etc", site.top / "overwritten"
    overwritten.mkdir()
    monkeypatch.setattr(configuration, "OVERWRITTEN", str(overwritten))
    fill(etc, {"deleted": "1", "present": "2", "of the spare": "3", "home/mail": "4"})
    fill(Path(f"{site.backup}{etc}"), {"present": "2"})
    before = EarlierSite(paths=[f"{etc}/{name}" for name in ("deleted", "present", "home", "gone")])
    restore, accounts = on_machine.MachineRestore(site.machine), SimpleNamespace(uids={}, gids={})
    restore.node, restore.record = ScriptedNode("carol"), site.new_record()
    restore.record.earlier = before
    monkeypatch.setattr(configuration, "copy_from_backup", lambda *arguments: [f"{etc}/new"])
    monkeypatch.setattr(on_machine.users, "read", lambda *arguments: accounts)
    monkeypatch.setattr(on_machine.accounts, "snapshot", lambda *arguments: "{}")
    for name in ("accounts.receive", "skeleton.create", "sudo_rules.install"):
        monkeypatch.setattr(f"{on_machine.__name__}.{name}", lambda *arguments: [])
    restore._configure(site.saved(sudo={}))
    assert tree(etc) == {"present": "2", "of the spare": "3", "home/mail": "4"}
    assert tree(Path(f"{overwritten}{etc}")) == {"deleted": "1"}
    assert before.paths == [f"{etc}/{name}" for name in ("home", "new", "present")]


def test_spare_deletes_no_file_that_was_set_aside(site, on_fresh_machine):
    (site.disk / "empty").mkdir()
    (site.disk / "anna/zero").touch()
    restore, _ = on_fresh_machine()
    spare_site.remove_empty_asides(restore)
    assert os.listdir(site.disk / ASIDE) == ["anna"]
    assert tree(site.disk / ASIDE) == {"anna/2": "today", "anna/zero": ""}


@pytest.mark.parametrize("part", ["incoming", "active", "deferred/A"])
def test_queued_message_is_held_because_it_could_bounce(site, part):
    queue = site.disk / "queue"
    fill(queue, {f"{part}/A1": "complete", f"{part}/A2": "being written", "maildrop/A3": "local"})
    for name in (f"{part}/A1", "maildrop/A3"):
        (queue / name).chmod(0o700)
    (queue / "hold").mkdir()
    restore = OnPair(site)
    restore.record.queues, restore.save = list(map(str, queue.iterdir())), lambda: None
    restore._hold_queue()
    assert sorted(tree(queue)) == sorted(["hold/A1", f"{part}/A2", "maildrop/A3"])
    assert restore.record.held == ["A1"]


def test_queued_mail_that_cannot_be_held_is_refused(site, databases):
    fill(Path(site.machine.root), {"var/lib/courier/msgs/1/D1": "for a newer user"})
    with pytest.raises(errors.Failed, match="which bounce.*--ignore queue"):
        restore_on_pair(site)
    restore_on_pair(site, site.saved("queue"))


@pytest.mark.parametrize(
    "reply, is_released",
    [
        ("250 2.1.5 Ok", True),
        ("452 4.2.2 Mailbox is full", True),
        ("550 5.1.1 User unknown", False),
        ("450 4.1.1 User unknown", False),
        (ConnectionRefusedError(), False),
    ],
)
def test_held_message_is_released_only_if_the_site_has_all_its_recipients(
    site, monkeypatch, reply, is_released
):
    def send_envelope(sender, recipient):
        if recipient == "bert" and isinstance(reply, OSError):
            raise reply
        return reply if recipient == "bert" else "250 2.1.5 Ok"

    def attempt(node, argv, stdin="", **options):
        if argv == ["/sbin/postsuper", "-c", "/etc/postfix", "-H", "-"]:
            released.extend(stdin.split())
        return ProgramResult(0, "", "")

    released, client = [], SimpleNamespace(send_envelope=send_envelope)
    mails = [("A", "anna"), ("B", "bert"), ("B", "anna"), ("BY_ADMINISTRATOR", "anna")]
    queued = [QueuedMail(name, "hold", 0, "", recipient, "") for name, recipient in mails]
    postfix = PostfixInstance("/etc/postfix", {"command_directory": "/sbin"}, frozenset(), {}, {})
    monkeypatch.setattr(queues.instances, "running", lambda machine: [postfix])
    monkeypatch.setattr(queues.engine, "is_running", lambda machine: False)
    monkeypatch.setattr(queues.postqueue, "read", lambda machine, instance: queued)
    monkeypatch.setattr(queues.delivery, "connect", lambda address: contextlib.nullcontext(client))
    monkeypatch.setattr(Node, "attempt", attempt)
    warning = queues.release(site.machine, ["A", "B"], "192.0.2.200")
    assert sorted(released) == (["A", "B"] if is_released else ["A"])
    assert warning == "" if is_released else warning.endswith("for B")


@pytest.mark.parametrize("ip, asked", [("172.18.0.3", ["[172.18.0.3]:24"]), ("127.0.0.1", [])])
def test_lmtp_server_of_a_container_is_asked_only_at_its_own_address(site, monkeypatch, ip, asked):
    def connect(instance, address):
        addresses.append(address)
        raise ConnectionRefusedError

    addresses, container = [], PostfixContainer(("docker",), "postfix", 1)
    postfix = PostfixInstance("/etc/postfix", {}, frozenset(), {}, {}, container)
    server = queues.dependencies.Dependency(queues.dependencies.DELIVERY, "[dovecot]:24")
    found = ProgramResult(0, f"{ip}      STREAM dovecot\n", "")
    monkeypatch.setattr(queues.dependencies, "services", lambda instance: [server])
    monkeypatch.setattr(queues.dependencies, "connect", connect)
    monkeypatch.setattr(Node, "attempt", lambda node, argv: found)
    assert not queues._is_accepted_by_lmtp(site.machine, postfix, "anna") and addresses == asked
