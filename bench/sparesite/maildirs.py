# SPDX-License-Identifier: GPL-2.0-or-later
"""Write and change the messages of the benchmark. This file runs as a program on the active node.

Usage: maildirs.py fill COUNT | change COUNT | move
"""

from __future__ import annotations

import base64
import glob
import os
import random
import socket
import sys
import time
import uuid

FOLDER_SIZE = 2000
MOVES_PER_SECOND = 100
VMAIL = 5000


def write_message(directory: str) -> None:
    """Write a message that compresses as badly as an attachment."""
    text = b"Subject: old\n\n" + base64.encodebytes(os.urandom(1470))
    name = f"1700000000.M{uuid.uuid4().hex[:12]}P1.alice,S={len(text)}:2,"
    with open(f"{directory}/{name}", "wb") as file:
        file.write(text)


def fill(homes: list[str], count: int) -> None:
    """Distribute new messages among the users."""
    for number in range(count):
        home, own_number = homes[number % len(homes)], number // len(homes)
        folder = f"{home}/Maildir/.Folder{own_number // FOLDER_SIZE}"
        if not own_number % FOLDER_SIZE:
            for part in ("cur", "new", "tmp"):
                os.makedirs(f"{folder}/{part}")
        write_message(f"{folder}/cur")


def change(messages: list[str], count: int) -> None:
    """Add a third of so many messages, mark a third as read, and delete a third."""
    for number, path in enumerate(random.sample(messages, count)):
        if number % 3 == 0:
            write_message(os.path.dirname(path))
        elif number % 3 == 1:
            os.rename(path, f"{path}S")
        else:
            os.remove(path)


def move(messages: list[str]) -> None:
    """Move random messages to other folders, until the process is ended."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.sendto(b"READY=1", os.environ["NOTIFY_SOCKET"])
    while True:
        number, directory = (
            random.randrange(len(messages)),
            os.path.dirname(random.choice(messages)),
        )
        target = f"{directory}/{os.path.basename(messages[number])}"
        os.rename(messages[number], target)
        messages[number] = target
        time.sleep(1 / MOVES_PER_SECOND)


def main(action: str, count: str = "0") -> None:
    """Do one action as the owner of the mail."""
    with open("/etc/dovecot/users", encoding="utf-8") as users:
        homes = [line.split(":")[5] for line in users]
    os.setgid(VMAIL)
    os.setuid(VMAIL)
    messages = glob.glob("/var/vmail/*/Maildir/.Folder*/cur/*")
    if action == "fill":
        fill(homes, int(count))
    elif action == "change":
        change(messages, int(count))
    else:
        move(messages)


if __name__ == "__main__":
    main(*sys.argv[1:])
