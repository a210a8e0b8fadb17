# SPDX-License-Identifier: GPL-2.0-or-later
"""ocf:mailha:site-mounts: where the mail goes after a start, and what a stop leaves mounted."""

import errno
import shutil
import subprocess

import pytest
from fake_agent_machine import run_agents_on
from fake_machine import FakeMachine, Program
from fake_mounts import FakeMounts

from mailha.agent import run
from mailha.node.commands import ChildResult
from mailha.services import contents, data
from mailha.site.agents import mounts_agent

DIRECTORIES = ("/var/vmail", "/var/mail", "/var/spool/mail", "/home")


class Node:
    """A node with the mail disk at /disk. Its directories and /proc are real, below `root`."""

    def __init__(self, root):
        self.root, self.machine = root, FakeMachine()
        self.machine.root = str(root)
        self.mounts = FakeMounts(self.machine)
        self.mounts.add("/disk")
        self.mounts.is_busy = self._is_busy
        self._used = {}
        for directory in DIRECTORIES:
            self.path(directory).mkdir(parents=True)
            self.path(f"/disk{directory}").mkdir(parents=True)
        for program in ("mkdir", "touch", "find"):
            self.machine.children.answer([program], function=self._run)
        self.machine.children.programs["sleep"] = Program("/usr/bin/sleep")
        self.list_site()

    def path(self, path):
        return self.root / path.lstrip("/")

    def list_site(self, directories=DIRECTORIES, **more):
        sources = {directory: f"/disk{directory}" for directory in directories}
        site = contents.Contents("mail", mounts=sources, **more)
        self.machine.files.put(contents.FILE, site.to_json().encode())

    def call(self, action):
        environment = {"OCF_RESOURCE_INSTANCE": "mail_mounts", "HA_logfacility": "none"}
        return run.perform(mounts_agent.AGENT, ["site-mounts", action], environment)

    def use(self, path, link="cwd", **behaviour):
        """Start a process that uses a path through one of its links in /proc."""
        process = self.machine.processes.run(Program("/usr/bin/bash", **behaviour))
        proc = self.path(f"/proc/{process.pid}")
        for name in ("fd", "map_files"):
            (proc / name).mkdir(parents=True)
        for name, target in {"cwd": "/", "exe": "/usr/bin/bash", link: path}.items():
            (proc / name).symlink_to(target)
        self._used[process] = path
        return process

    def _is_busy(self, point):
        paths = [path for process, path in self._used.items() if process.here]
        return any(f"{path}/".startswith(f"{point}/") for path in paths)

    def _run(self, ran):
        argv = [f"{self.root}{word}" if word.startswith("/") else word for word in ran.argv]
        result = subprocess.run(argv, cwd=self.root, capture_output=True)
        return ChildResult(result.returncode, result.stdout, result.stderr)


@pytest.fixture
def node(tmp_path, monkeypatch, as_root):
    node = Node(tmp_path)
    run_agents_on(monkeypatch, node.machine)
    return node


@pytest.fixture
def started(node):
    assert node.call("start") == 0
    return node


def test_mail_goes_to_the_mail_disk_from_the_start_to_the_stop(started):
    for directory in DIRECTORIES:
        assert started.mounts.shows(f"{directory}/anna") == f"/dev/drbd0:{directory}/anna"
    assert [started.call(action) for action in ("monitor", "stop", "monitor")] == [0, 0, 7]
    assert started.mounts.points() == ["/disk"]


def test_second_start_mounts_nothing_twice(started):
    before = started.mounts.points()
    assert started.call("start") == 0 and started.mounts.points() == before


@pytest.mark.parametrize("system_disk", ["/var", "/var/lib", "/srv"])
def test_separate_system_disk_is_not_taken_for_the_mail_disk(node, system_disk):
    node.mounts.add(system_disk, "/dev/vda2")
    site = contents.Contents("mail", mounts={"/var/vmail": f"{system_disk}/disk/vmail"})
    node.machine.files.put(contents.FILE, site.to_json().encode())
    assert node.call("start") == 1 and "/var/vmail" not in node.mounts.points()


def test_other_directory_of_the_mail_disk_does_not_count_as_the_mount(node):
    node.mounts.bind("/disk/old", "/var/vmail")
    assert node.call("start") == 0
    assert node.mounts.shows("/var/vmail") == "/dev/drbd0:/var/vmail"


def test_mail_does_not_go_to_the_system_disk_after_an_unmount_by_hand(started):
    started.mounts.remove("/var/vmail")
    assert started.mounts.shows("/var/vmail") == "barrier:/"
    assert [started.call(action) for action in ("monitor", "stop")] == [1, 0]
    assert started.mounts.points() == ["/disk"]


def test_mail_server_does_not_start_on_the_barrier_of_an_unmounted_directory(started):
    assert data.require(started.machine, "/var/vmail", timeout=60) == "/var/vmail"
    started.mounts.remove("/var/vmail")
    with pytest.raises(data.NotMounted, match="is not a mount point"):
        data.require(started.machine, "/var/vmail", timeout=60)


def test_directory_keeps_its_mount_options(node):
    node.list_site(mount_options={"/home": "nosuid,nodev"})
    assert node.call("start") == 0 and node.mounts.options == {"/home": "nosuid,nodev"}


def test_start_succeeds_without_tmpfs_and_without_find(node):
    node.machine.children.answer(["mount", "-t", "tmpfs"], code=32)
    node.machine.children.answer(["find"], code=1)
    assert node.call("start") == 0 and node.call("monitor") == 0


def test_missing_mount_point_is_created(node):
    node.path("/var/vmail").rmdir()
    assert node.call("start") == 0 and node.path("/var/vmail").is_dir()


@pytest.mark.parametrize("directory", ["/var/mail", "/var/spool/mail"])
def test_stale_lock_is_removed_but_no_mailbox(node, directory):
    spool = node.path(f"/disk{directory}")
    (spool / "folder.lock").mkdir()
    kept = {"anna": "", "door.lock": "From a Thu Jan  1 00:00:00 1970\n", "folder.lock/x.lock": ""}
    for name, text in {**kept, "anna.lock": "4711\n"}.items():
        (spool / name).write_text(text)
    (spool / "link.lock").symlink_to("anna")
    node.path("/disk/var/vmail/anna.lock").touch()
    assert node.call("start") == 0
    left = {str(path.relative_to(spool)) for path in spool.rglob("*")}
    assert left == {*kept, "folder.lock", "link.lock"}
    assert node.path("/disk/var/vmail/anna.lock").exists()


@pytest.mark.parametrize("create", ["mkdir", "touch"])
def test_path_of_the_machine_stays_visible_and_does_not_block_the_stop(node, create):
    getattr(node.path("/home/admin"), create)()
    node.machine.files.put("/home/admin", b"")
    node.list_site(machine=["/home/admin", "/home/absent", "/etc"])
    assert node.call("start") == 0
    assert node.mounts.shows("/home/admin") == "/dev/vda1:/home/admin"
    assert [path.name for path in node.path("/disk/home").iterdir()] == ["admin"]
    assert node.path("/disk/home/admin").is_dir() == (create == "mkdir")
    assert node.call("stop") == 0 and node.mounts.points() == ["/disk"]


@pytest.mark.parametrize("link, directory", [("/home", "/disk/home"), ("/disk/home", "/home")])
def test_link_of_a_user_does_not_choose_what_is_mounted(node, link, directory):
    node.path(f"{link}/anna").symlink_to(node.path("/var/vmail"))
    node.path(f"{directory}/anna/share").mkdir(parents=True)
    node.machine.files.put("/home/anna/share", b"")
    node.list_site(machine=["/home/anna/share"])
    assert node.call("start") == 0
    assert not [point for point in node.mounts.points() if point.endswith("share")]


def drop_directory(node):
    node.list_site(DIRECTORIES[1:])


def drop_directory_and_start_again(node):
    drop_directory(node)
    assert node.call("start") == 0


def damage_site_list(node):
    node.machine.files.put(contents.FILE, b"{")


def lose_record(node):
    node.machine.files.remove(f"{mounts_agent.DIRECTORY}/mail_mounts")


def damage_record(node):
    node.machine.files.put(f"{mounts_agent.DIRECTORY}/mail_mounts", b"\xff")


def make_run_read_only(node):
    node.machine.files.failing["/run"] = errno.EROFS


def mount_below(node):
    node.mounts.add("/home/anna/share", "server:/share", "nfs4")
    node.mounts.add("/home/anna/share/deeper", "server:/deeper", "nfs4")


def mount_on_top(node):
    node.mounts.bind("/disk/home", "/home")


@pytest.mark.parametrize(
    "change",
    [
        drop_directory,
        drop_directory_and_start_again,
        damage_site_list,
        lose_record,
        damage_record,
        make_run_read_only,
        mount_below,
        mount_on_top,
    ],
)
def test_stop_frees_the_disk_whatever_has_changed_since_the_start(started, change):
    change(started)
    assert started.call("stop") == 0 and started.mounts.points() == ["/disk"]


def test_stop_frees_the_disk_after_a_start_that_failed_halfway(node):
    node.machine.children.answer(["mount", "--rbind", "/disk/home"], code=32)
    assert node.call("start") == 1
    damage_site_list(node)
    assert node.call("stop") == 0 and node.mounts.points() == ["/disk"]


def test_stop_on_the_standby_leaves_the_disks_of_the_machine_mounted(node):
    node.mounts.remove("/disk")
    node.mounts.add("/home", "/dev/vda3")
    assert node.call("stop") == 0 and node.mounts.points() == ["/home"]


def test_barrier_that_stays_does_not_fence_the_node(started):
    started.machine.children.answer(["umount", "--lazy"], code=32)
    assert started.call("stop") == 0


@pytest.mark.parametrize("link", ["cwd", "exe", "fd/3", "map_files/7f00-7f10"])
def test_process_that_keeps_a_directory_busy_is_ended_and_no_other(started, link):
    user, other = started.use("/home/anna/x", link), started.use("/homework", link)
    assert started.call("stop") == 0 and started.mounts.points() == ["/disk"]
    assert not user.here and user.terms == 1 and other.here


def test_process_that_ignores_sigterm_is_killed_after_kill_after(started):
    user, clock = started.use("/home/anna", ignores_term=True), started.machine.clock
    begin = clock.monotonic()
    assert started.call("stop") == 0 and not user.here
    assert 5 <= clock.monotonic() - begin < 6


def test_process_that_ends_during_the_search_hides_no_other(started):
    shutil.rmtree(started.path(f"/proc/{started.use('/').pid}"))
    started.use("/home/anna")
    assert started.call("stop") == 0


def test_stop_fails_while_a_process_can_write_to_the_disk(started, capfd):
    started.use("/home/anna", unkillable=True)
    assert started.call("stop") == 1 and "cannot unmount /home" in capfd.readouterr().err
    assert started.mounts.shows("/home") == "/dev/drbd0:/home"


def test_no_process_is_searched_if_umount_fails_but_nothing_stays_mounted(started, monkeypatch):
    def umount(ran):
        result = started.mounts._umount(ran)
        return result if "--lazy" in ran.argv else ChildResult(32, b"", b"not mounted")

    started.machine.children.answer(["umount"], function=umount)
    monkeypatch.delattr(mounts_agent, "_signal_users")
    assert started.call("stop") == 0 and started.mounts.points() == ["/disk"]
