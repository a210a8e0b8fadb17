# SPDX-License-Identifier: GPL-2.0-or-later
"""Runs on a node: `python3 - FUNCTION ARGUMENT...` prints the function's result as JSON."""

from __future__ import annotations

import json
import os
import random
import re
import shutil
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

SAVED = Path("/root/undamaged")
"""A copy of the damaged path."""

ELSEWHERE = Path("/moved")
"""The directory on the local disk into which a link leads."""

SQUATTER = """
import socket, sys, time
while True:
    try:
        server = socket.create_server(("", int(sys.argv[1])))
        time.sleep(86400)
    except OSError:
        time.sleep(0.1)
"""
"""Takes a port as soon as it is free."""

OTHER_UID = 64321


def run(*argv: str | Path, check: bool = True) -> str:
    """Return the output of a program."""
    return subprocess.run(argv, check=check, stdout=subprocess.PIPE, text=True).stdout


def look() -> dict[str, object]:
    """Return this node's units, their processes and ports, its addresses and its mounts."""
    uptime = float(Path("/proc/uptime").read_text().split()[0])
    unit_of: dict[str, str] = {}
    ages: dict[str, float] = {}
    uids: dict[str, list[int]] = {}
    for members in Path("/sys/fs/cgroup/system.slice").rglob("*.service/cgroup.procs"):
        unit = members.parent.name
        with suppress(OSError):
            for pid in members.read_text().split():
                unit_of[pid] = unit
                with suppress(OSError):
                    ticks = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[19]
                    ages[unit] = max(ages.get(unit, 0.0), uptime - int(ticks) / 100)
                    status = Path(f"/proc/{pid}/status").read_text()
                    uids.setdefault(unit, []).append(int(status.split("\nUid:")[1].split()[1]))
    ports: dict[str, str] = {}
    for line in run("ss", "-Hltnp").splitlines():
        for pid in re.findall(r"pid=(\d+)", line):
            ports[line.split()[3].rpartition(":")[2]] = unit_of.get(pid, "")
    units = run("systemctl", "list-units", "--state=active", "--plain", "--no-legend")
    addresses = run("ip", "-4", "-oneline", "address", "show", "secondary")
    mounts = run("findmnt", "--raw", "--noheadings", "--nofsroot", "--output=SOURCE,FSROOT,TARGET")
    return {
        "units": [line.split()[0] for line in units.splitlines()],
        "ages": ages,
        "uids": uids,
        "ports": ports,
        "addresses": re.findall(r" inet (\S+)", addresses),
        "mounts": [line.split() for line in mounts.splitlines() if line.startswith("/dev/san-")],
    }


def kinds(*paths: str) -> dict[str, str]:
    """Return "file" or "directory" for each path that is one."""
    found = {}
    for path in paths:
        if os.path.isdir(path):
            found[path] = "directory"
        elif os.path.isfile(path):
            found[path] = "file"
    return found


def paths_of_packages(*roots: str) -> list[str]:
    """Return the paths of the essential packages, of some others, and of all that they need."""
    fields = "${Package}|${Essential}|${Provides}|${Pre-Depends},${Depends}\n"
    needs: dict[str, list[str]] = {}
    providers: dict[str, str] = {}
    wanted = list(roots)
    for line in run("dpkg-query", "--show", f"--showformat={fields}").splitlines():
        name, essential, provides, depends = line.split("|", 3)
        needs[name] = re.findall(r"(?:^|,)\s*([\w.+-]+)", depends)
        providers.update(dict.fromkeys(re.findall(r"(?:^|,)\s*([\w.+-]+)", provides), name))
        if essential == "yes":
            wanted.append(name)
    packages = set()
    while wanted:
        name = wanted.pop()
        name = name if name in needs else providers.get(name, "")
        if name and name not in packages:
            packages.add(name)
            wanted += needs[name]
    listed = run("dpkg-query", "--listfiles", *packages, check=False).splitlines()
    return sorted({os.path.realpath(path) for path in listed if path.startswith("/")})


def damage(kind: str, way: str, target: str, salt: str) -> str:
    """Do one damage. Return a description, or "" if this node lacks the target.

    salt: chooses the line of a file.
    """
    if kind == "port":
        run("systemd-run", "--quiet", "--unit=squatter", "python3", "-c", SQUATTER, target)
        return "taken"
    path = _path_of(kind, target)
    if not path.exists():
        return ""
    if way == "fill":
        return _fill(path)
    run("cp", "--archive", path, SAVED)
    if kind == "account":
        return _damage_account(path, way, target)
    description = damage_path(path, way, salt)
    if kind == "unit":
        run("systemctl", "daemon-reload")
    return description


def keep(kind: str, target: str) -> None:
    """Copy the target on a node that is not damaged, because the damage may spread to it."""
    if kind != "port" and _path_of(kind, target).exists():
        run("cp", "--archive", _path_of(kind, target), SAVED)


def undo(kind: str, target: str) -> None:
    """Undo damage(), except for a full file system."""
    if kind == "port":
        run("systemctl", "stop", "--quiet", "squatter", check=False)
        return
    if SAVED.exists():
        path = _path_of(kind, target)
        run("rm", "-rf", path, ELSEWHERE)
        run("mv", SAVED, path)
    if kind == "unit":
        run("systemctl", "daemon-reload")


def damage_path(path: Path, way: str, salt: str) -> str:
    """Damage a file or directory, and return a description."""
    if way == "delete":
        run("find", path, "-xdev", "-delete", check=False)  # a mount point stays, but empty
    elif way == "owner":
        shutil.chown(path, "nobody", "nogroup")
    elif way == "link":
        ELSEWHERE.mkdir(parents=True)
        run("mv", path, ELSEWHERE)
        path.symlink_to(ELSEWHERE / path.name)
    else:
        return _change_line(path, way, salt)
    return way


def _path_of(kind: str, target: str) -> Path:
    return Path("/etc/passwd" if kind == "account" else target)


def _change_line(path: Path, way: str, salt: str) -> str:
    """Garble a line that is no comment. To let the file differ, leave that line out."""
    lines = path.read_bytes().splitlines(keepends=True) or [b"empty\n"]
    settings = [number for number, line in enumerate(lines) if line.strip()[:1] not in b"#"]
    number = random.Random(salt).choice(settings or [0])
    old = lines[number]
    # Of the same length, so that a binary file keeps its layout.
    lines[number] = re.sub(rb"[^\n]", b"%", old) if way == "garble" else b""
    if lines[0].startswith(b"\x7fELF"):  # a running program cannot be written
        run("cp", "--archive", path, f"{path}.new")
        os.rename(f"{path}.new", path)
    path.write_bytes(b"".join(lines))
    return f"{way} line {number + 1}: {old.strip()[:70]!r}"


def _damage_account(passwd: Path, way: str, name: str) -> str:
    """Delete an account, or give it another uid. Its files keep their owner."""
    text = passwd.read_text()
    line = rf"(?m)^({re.escape(name)}:[^:]*):\d+(:.*\n)"
    changed, count = re.subn(line, "" if way == "delete" else rf"\1:{OTHER_UID}\2", text)
    passwd.write_text(changed)
    return way if count else ""


def _fill(directory: Path) -> str:
    """Leave no free block in the file system of a directory."""
    shown = run("findmnt", "--noheadings", "--output=FSTYPE,TARGET", "--target", directory)
    kind, point = shown.splitlines()[-1].split()
    if kind == "overlay":
        # The local disk is the host's, so the directory first gets a file system of its own.
        ELSEWHERE.mkdir(parents=True)
        run("mount", "--types=tmpfs", "tmpfs", ELSEWHERE)
        run("cp", "--archive", f"{directory}/.", ELSEWHERE)
        run("mount", "--bind", ELSEWHERE, directory)
        run("umount", ELSEWHERE)
        kind, point = "tmpfs", str(directory)
    if kind == "tmpfs":
        run("mount", "--options", f"remount,size={shutil.disk_usage(point).used + 65536}", point)
    with open(f"{point}/filler", "wb") as filler:
        size, step = 0, 1 << 26
        while step >= 1024:
            try:
                os.posix_fallocate(filler.fileno(), size, step)
                size += step
            except OSError:
                step //= 2
    return f"fill {point}"


if __name__ == "__main__":
    print(json.dumps(globals()[sys.argv[1]](*sys.argv[2:])))
