# SPDX-License-Identifier: GPL-2.0-or-later
"""The part of ``mailha setup`` that asks for the mail disks."""

from __future__ import annotations

import itertools
from functools import partial
from typing import Mapping, Sequence

from mailha.common import errors
from mailha.console.questions import YES, FatalError, Questions, validate_yes_no
from mailha.console.terminal import Terminal
from mailha.pair.copying import COPY_TIMEOUT
from mailha.pair.node import Node
from mailha.products.product import Volume
from mailha.site.inventory import source_mounts
from mailha.steps import disk, drbd, luns, proofs
from mailha.steps.corosync import CommonNetwork
from mailha.tasks.setup.steps import data

MIRRORED = "drbd"
"""The answer for machines without a shared disk."""

NONE = "none"
"""The answer for machines without any free disk."""

UNENCRYPTED = "unencrypted"

MOUNT_POINT = "/var/lib/mailha-disk"
"""The mount point of the first mail disk. It is not below /srv, because /srv moves as a whole."""


def confirm_erasing(
    terminal: Terminal,
    questions: Questions,
    host: Node,
    name: str,
    content: str,
    sharing: Sequence[Node] = (),
) -> None:
    """Have the administrator give up the contents of a disk by its name. Raises errors.Failed.

    The question is not repeated while the disk is unchanged.

    content: the result of disk.describe_contents().
    sharing: the machines that may erase it, if they see the same contents.
    """
    content = "a copy of the mail" if content == disk.LABEL else content
    terminal.warn(f"{name} on {host.name} holds {content}; all of it would be lost")
    subject = proofs.disk_contents(host, name)
    was_given_up = proofs.has(host, subject)
    is_confirmed = was_given_up and not questions.is_unattended
    if not is_confirmed and not questions.confirm_word(
        "erase", f"to erase {name} on {host.name}, type its name again", name
    ):
        remedy = "specify an empty disk"
        if was_given_up:
            remedy = f"an earlier run was to erase it; to continue, answer 'erase: {name}'"
        raise errors.Failed(f"{name} holds {content}", remedy=remedy)
    if questions.is_dry_run:
        return
    for node in sharing or [host]:
        proofs.record(node, subject)


def _distribute(directories: Sequence[str], devices: Sequence[str], group: str) -> list[Volume]:
    """Give each disk one directory, and the last disk all remaining ones."""
    volumes = []
    for index, device in enumerate(devices):
        is_last = index == len(devices) - 1
        held = list(directories[index:]) if is_last else [directories[index]]
        if index == 0:
            place, resource = MOUNT_POINT, f"{group}_disk"
        else:
            place, resource = f"{MOUNT_POINT}-{index + 1}", f"{group}_{index + 1}_disk"
        volumes.append(Volume(device, place, held, resource))
    return volumes


class DiskQuestions:
    """Asks for the mail disks of both machines.

    links: the networks that the machines have in common.
    setup_id: distinguishes the mail that this setup has put on a disk from that of an earlier one.

    choose() sets two attributes:
    mirrored: True if each machine has a local disk, mirrored by DRBD.
    named: the chosen disks, by machine name.
    """

    def __init__(
        self,
        terminal: Terminal,
        questions: Questions,
        hosts: Sequence[Node],
        links: Sequence[CommonNetwork],
        setup_id: str,
    ) -> None:
        self._terminal = terminal
        self._questions = questions
        self._hosts = hosts
        self._original = hosts[0]
        # DRBD prefers the second network, which is usually a direct cable between the machines.
        self._drbd_network = links[1] if links[1:] else links[0]
        self._setup_id = setup_id
        self.named: dict[str, list[str]] = {}
        self.mirrored = False
        self._has_asked_unencrypted = False

    def choose(
        self,
        original: Node,
        group: str,
        directories: Sequence[str],
        staying_paths: Sequence[str],
        *,
        reuse: bool,
    ) -> list[Volume]:
        """Return the disks, each with the directories that it will hold. Changes nothing.

        original: the machine that currently runs the mail server.
        group: the prefix of the resource names.
        staying_paths: the paths that do not move to the mail disk.
        reuse: True if an earlier run has already completed these questions.

        Raises errors.Failed.
        """
        self._original = original
        reuse = reuse and self._questions.is_given("disk")
        self._has_asked_unencrypted |= reuse
        for problem in luns.find_without_map(self._hosts):
            self._terminal.warn(str(problem))
        shared = disk.shared_disks(self._hosts)
        free = {host.name: disk.free_disks(host, shared) for host in self._hosts}
        names = self._ask_disks(shared, free, directories, reuse)
        self.mirrored = names == [MIRRORED]
        if self.mirrored:
            self._ask_backing_disks(free, len(directories), reuse)
            names = drbd.devices(len(self.named[self._original.name]))
        else:
            self.named = {host.name: names for host in self._hosts}
        volumes = _distribute(directories, names, group)
        for warning in data.require_space(self._original, volumes, self._sizes(), staying_paths):
            self._terminal.warn(warning)
        for number, volume in enumerate(volumes):
            self._compare_storage(number, volume, staying_paths)
        self.confirm(0)
        return volumes

    def confirm(self, scan_seconds: float = disk.SCAN_SECONDS) -> None:
        """Ask for confirmation before a disk that may hold data is erased. Raises errors.Failed.

        scan_seconds: how long to search for data on a disk without a known file system or partition
            table. With 0, only a few samples are read.
        """
        if self.mirrored and all(
            drbd.has_metadata(host, self._devices(host)) for host in self._hosts
        ):
            # The mirror may hold a message that arrived during a rehearsal.
            for name in drbd.devices(len(self.named[self._original.name])):
                if disk.signature(self._original, name):
                    self._confirm_disk(self._original, name, 0, is_reusable=True)
            return
        if scan_seconds and self._questions.is_unattended:
            # Nobody is waiting at a terminal, so there is time for a longer scan.
            scan_seconds = COPY_TIMEOUT
        for host in self._hosts if self.mirrored else [self._original]:
            for name in self._devices(host):
                if not disk.exists(host, name):
                    continue  # a logical volume that setup will create
                disk.require_free([host] if self.mirrored else self._hosts, name)
                if scan_seconds:
                    self._terminal.say(f"Looking for data on {name} of {host.name}.")
                self._confirm_disk(host, name, scan_seconds, is_reusable=not self.mirrored)

    # The questions

    def _ask_disks(
        self,
        shared: Mapping[str, str],
        free: Mapping[str, Mapping[str, str]],
        directories: Sequence[str],
        reuse: bool,
    ) -> list[str]:
        """Return the shared disks that the administrator chooses, or [MIRRORED]."""
        choices = {name: f"{size}, shared by both machines" for name, size in shared.items()}
        if all(free.values()):
            choices[MIRRORED] = "a local disk or partition on each machine, mirrored by DRBD"
        # An unattended run never defaults to DRBD, because no one sees which local disks it would
        # use.
        default = (
            next(iter(shared), "") if self._questions.is_unattended else next(iter(choices), NONE)
        )
        for name, size in disk.lookalike_disks(self._hosts).items():
            choices[name] = (
                f"{size}, the same serial number on both machines; choose it only "
                "if you know that it is one disk"
            )
        check = partial(self._validate, self._hosts, limit=len(directories))
        if self._questions.will_ask("disk", check, reuse):
            self._show_choices(choices, free, directories)
        names = self._questions.ask(
            "disk",
            "disk for the mail; it is formatted only after you confirm the last question",
            default,
            check,
            reuse=reuse,
            listed=[*choices],
        ).split()
        if names == [NONE]:
            raise FatalError(
                "there is no disk for the mail, and nothing was changed",
                remedy="connect a SAN disk to both machines, or give each machine a "
                "disk, a partition or free space in a volume group for DRBD; "
                "then run 'mailha setup' again",
            )
        return names

    def _ask_backing_disks(
        self, free: Mapping[str, Mapping[str, str]], limit: int, reuse: bool
    ) -> None:
        """Check that both machines can run DRBD, and ask for the disks of each."""
        drbd.require_drbd(self._hosts)
        for host in self._hosts:
            drbd.require_no_foreign_resource(host)
            self.named[host.name] = self._ask_local_disks(host, free[host.name], limit, reuse)
        if len({len(disks) for disks in self.named.values()}) > 1:
            raise errors.Failed(
                "the machines have different numbers of disks for the mail",
                remedy="specify the same number of disks for each machine",
            )
        first, second = self._hosts
        for name, other_name in itertools.product(self._devices(first), self._devices(second)):
            luns.require_two_disks(first, name, second, other_name)

    def _confirm_disk(
        self, host: Node, name: str, scan_seconds: float, *, is_reusable: bool
    ) -> None:
        """Confirm one disk. is_reusable: True if a file system of this setup is used as it is."""
        content = disk.describe_contents(host, name, self._setup_id, scan_seconds)
        if content and not (is_reusable and content == disk.LABEL):
            confirm_erasing(self._terminal, self._questions, host, name, content)

    def _compare_storage(self, number: int, volume: Volume, staying_paths: Sequence[str]) -> None:
        """Report what the data would lose on a mail disk. Losing encryption needs a yes."""
        trees = self._original.call(
            source_mounts.describe, directories=volume.directories, kept=staying_paths
        )
        for path, _, _, lost in trees:
            if lost:
                self._terminal.warn(
                    f"{path} loses the mount option {','.join(lost)}, because it "
                    "shares one mount with files that do not have it"
                )
        if limited := [path for path, _, has_quota, _ in trees if has_quota]:
            self._terminal.warn(
                f"the file system quotas of {errors.join_names(limited)} do not "
                "move to the mail disk; the mail server's own quotas do"
            )
        by_device = {device: path for path, device, *_ in trees if device.startswith("/dev/")}
        encrypted = [
            path for device, path in by_device.items() if disk.is_encrypted(self._original, device)
        ]
        if not encrypted:
            return
        for host in self._hosts:
            name = self.named[host.name][number]
            if not disk.is_encrypted(host, name):
                self._confirm_unencrypted(
                    f"{encrypted[0]} is on an encrypted disk, but {name} on "
                    f"{host.name} is not encrypted"
                )

    def _confirm_unencrypted(self, problem: str) -> None:
        self._terminal.warn(problem)
        if (
            self._questions.ask(
                UNENCRYPTED,
                "store the mail without encryption, yes or no",
                "no",
                validate_yes_no,
                reuse=self._has_asked_unencrypted,
            ).lower()
            not in YES
        ):
            self._questions.forget(UNENCRYPTED)
            raise errors.Failed(
                problem,
                remedy="specify a LUKS device that each machine opens at "
                f"boot, or answer '{UNENCRYPTED}: yes'",
            )
        self._has_asked_unencrypted = True

    def _show_choices(
        self,
        choices: Mapping[str, str],
        free_disks: Mapping[str, Mapping[str, str]],
        directories: Sequence[str],
    ) -> None:
        """Show the disks that are available."""
        if choices:
            self._terminal.say(
                "These disks can hold the mail. Answer with a number or a name. A "
                "shared disk without a serial number, as on some virtual machines, "
                "is not listed; type its name."
            )
            self._show(choices)
        else:
            without_disk = " and ".join(name for name, disks in free_disks.items() if not disks)
            self._terminal.say(
                "No free shared disk was found. DRBD could mirror a local disk of each machine, "
                f"but there is no free disk, partition or volume group on {without_disk}. If "
                f"setup has missed a disk, type its name (or '{MIRRORED}')."
            )
        if len(directories) > 1:
            self._terminal.say(
                "One disk is enough. If you enter several, separated by spaces, "
                f"{directories[0]} goes to the first disk, and so on. The last disk "
                "gets all remaining directories."
            )

    def _show(self, choices: Mapping[str, str]) -> None:
        """Print a numbered list."""
        self._terminal.items(
            [
                (f"  {number}", f"{name} ({description})")
                for number, (name, description) in enumerate(choices.items(), 1)
            ]
        )

    def _ask_local_disks(
        self, host: Node, free_disks: Mapping[str, str], limit: int, reuse: bool
    ) -> list[str]:
        """Ask for the disks of one machine that DRBD will mirror."""
        check = partial(self._validate, [host], limit=limit)
        if free_disks and self._questions.will_ask(f"disk.{host.name}", check, reuse):
            self._terminal.say(
                f"Free on {host.name} (in a volume group, setup takes as much space "
                "as the other machine has, unless you add a size, as in vg0:500G):"
            )
            self._show(free_disks)
        return self._questions.ask(
            f"disk.{host.name}",
            f"disk or partition of {host.name} for the mail",
            next(iter(free_disks), ""),
            check,
            reuse=reuse,
            listed=[*free_disks],
        ).split()

    @staticmethod
    def _validate(hosts: Sequence[Node], text: str, limit: int) -> str:
        """Return the problem with an answer that names disks, "" if there is none.

        limit: the maximum number of disks.

        Raises errors.Failed for a disk that is in use, or that is only one path to a SAN.
        """
        names = text.split()
        if len(hosts) > 1:
            if text in (MIRRORED, NONE):
                return ""
            if not all(name.startswith("/dev/") for name in names):
                return "that is not a device"
        devices = disk.resolve(hosts[0], [disk.device(name) for name in names])
        if len(set(devices)) < len(devices):
            return "the same disk is named twice"
        for host in hosts:
            for name in names:
                disk.capacity(host, name)
                if name.startswith("/"):
                    disk.require_free([host], name)
        for name in names:
            luns.require_usable(hosts, disk.device(name))
        return "" if len(names) <= limit else f"specify at most {limit} disks"

    # DRBD

    def _sizes(self) -> list[int]:
        """Return the size of each volume in bytes, taken from the machine where it is smaller."""
        by_host = []
        for host in self._hosts:
            by_host.append([disk.capacity(host, answer) for answer in self.named[host.name]])
        return [min(sizes) for sizes in zip(*by_host)]

    def _devices(self, host: Node) -> list[str]:
        return [disk.device(answer) for answer in self.named[host.name]]

    def resource(self) -> str:
        """Return the DRBD resource definition for the chosen disks."""
        devices = {host.name: self._devices(host) for host in self._hosts}
        return drbd.resource_text(self._hosts, self._drbd_network, devices)
