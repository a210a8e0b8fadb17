# SPDX-License-Identifier: GPL-2.0-or-later
"""For the tests of `mailha update`: a repository with newer builds of the installed packages."""

from __future__ import annotations

import re

from mirrored import LONG_TIMEOUT, query, task
from twonode.package import ensure, parts
from waiting import wait_for
from whole_sites import sh, succeeds

REPOSITORY = "/root/repository"

BUILD = r"""
# Pack an installed package again with a higher version, and offer it in the repository.
import hashlib, os, re, shutil, subprocess, sys
repository, name, version, script = sys.argv[1:]
def run(*argv):
    return subprocess.run(argv, check=True, text=True, stdout=subprocess.PIPE).stdout
tree = "/root/tree"
shutil.rmtree(tree, ignore_errors=True)
os.makedirs(f"{tree}/DEBIAN")
for path in run("dpkg-query", "-L", name).splitlines():
    if path.startswith("/") and os.path.lexists(path):
        if os.path.isdir(path) and (path.count("/") == 1 or not os.path.islink(path)):
            os.makedirs(tree + path, exist_ok=True)
        else:
            shutil.copy2(path, tree + path, follow_symlinks=False)
for path in run("dpkg-query", "--control-path", name).split():
    shutil.copy(path, f"{tree}/DEBIAN/{path.rpartition('.')[2]}")
status = run("dpkg-query", "-s", name)
with open(f"{tree}/DEBIAN/conffiles", "w") as file:
    file.writelines(f"{path}\n" for path in re.findall(r"(?m)^ (/\S+) \w{32}$", status)
                    if os.path.exists(tree + path))
# apt keeps a package back if it newly recommends one that this repository lacks.
control = re.sub(r"(?m)^(Status|Conffiles|Config-Version|Recommends):.*\n( .*\n)*", "", status)
control = re.sub(r"(?m)^(Source: \S+) .*", r"\1", control)
control = re.sub(r" \(= [^)]*\)", "", control).strip() + "\n"
old = re.search(r"(?m)^Version: (.*)", control)[1]
control = control.replace(f"Version: {old}", f"Version: {version or old + '+1'}")
open(f"{tree}/DEBIAN/control", "w").write(control)
subprocess.run(["sh", "-ec", script], cwd=tree, check=True)
file = f"{repository}/{name}.deb"
run("dpkg-deb", "-Znone", "-b", tree, file)
data = open(file, "rb").read()
open(f"{repository}/{name}.entry", "w").write(
    f"{control}Filename: ./{name}.deb\nSize: {len(data)}\n"
    f"SHA256: {hashlib.sha256(data).hexdigest()}\n\n")
"""

INDEX = f"cat {REPOSITORY}/*.entry >{REPOSITORY}/Packages"

OFFER = r"""cd /var/cache/offer
for file in *.deb; do
    dpkg-deb --field "$file"; stat --printf 'Filename: ./%n\nSize: %s\n' "$file"
    printf 'SHA256: %.64s\n\n' "$(sha256sum "$file")"
done >Packages
echo "deb [trusted=yes] file:$PWD ./" >/etc/apt/sources.list.d/offer.list"""


def offer_this_release(lab, node):
    """Give a node a repository with the packages of the checkout."""
    for file in parts(ensure(lab.plan.suite)):
        lab.copy_in(node, f"/var/cache/offer/{file.name}", file.read_bytes(), 0o644)
    sh(lab, node, OFFER)


def add_repository(lab):
    for node in lab.plan.nodes:
        sh(lab, node, f"mkdir -p {REPOSITORY}; touch {REPOSITORY}/Packages; "
           f"echo 'deb [trusted=yes] file:{REPOSITORY} ./' >/etc/apt/sources.list")


def publish(lab, name, *, version="", script="", nodes=("alice", "bob")):
    """Offer a newer build of a package. script: a shell script that changes the package's tree."""
    for node in nodes:
        siblings = []
        if name == "dovecot-core":      # the other packages depend on its exact version
            siblings = re.findall(r"(?m)^installed (dovecot-(?!core)\S+)", packages(lab, node))
        for package in [name, *siblings]:
            lab.execute(node, ["python3", "-c", BUILD, REPOSITORY, package, version,
                               script if package == name else ""], timeout=300)
        sh(lab, node, INDEX)


def postinst(line, name="postinst"):
    """Return the script that gives a package this postinst, or another named script."""
    return f"printf '#!/bin/sh\\n%s\\n' '{line}' >DEBIAN/{name}; chmod 755 DEBIAN/{name}"


def packages(lab, node):
    return sh(lab, node, "dpkg-query -W -f '${db:Status-Status} ${Package} ${Version}\\n'")


def boots(lab):
    return {node: sh(lab, node, "systemctl show -p UserspaceTimestampMonotonic")
            for node in lab.plan.nodes}


def starts(lab):
    """Return how often Pacemaker has started Dovecot on both nodes."""
    return sum(int(sh(lab, node, "journalctl -q --merge -u pacemaker | grep -c 'Result of start "
                      "operation for dovecot_imapd' || :")) for node in lab.plan.nodes)


def finish(lab):
    """Wait until no node runs the update, and print its logs."""
    def is_over():
        states = [query(lab, node, "systemctl is-active mailha-task; attrd_updater -n mailha-task "
                        "-QA | grep -o update; crm_mon -1 | grep -o standby")
                  for node in lab.plan.nodes]
        return states == ["inactive\n"] * 2

    wait_for("the end of the update", is_over, timeout=LONG_TIMEOUT)
    for node in lab.plan.nodes:
        print(query(lab, node, "cat /run/mailha/task/log /run/mailha/task/record.json"))


def require_finished(lab, relay=None):
    assert packages(lab, "alice") == packages(lab, "bob")
    assert "nothing to update" in task(lab, "alice", "update").stdout
    assert "in doubt" not in task(lab, "bob", "status", "--probe").stdout
    assert succeeds(lab, "bob", "mailha status")
    for node in lab.plan.nodes:
        assert not succeeds(lab, node, "ls /usr/sbin/policy-rc.d || ls /run/reboot-required || "
                            "crm_mon -1rf | grep -E 'standby|fail-count'")
    assert not relay or [message["Subject"] for message in relay.messages] == []
