# SPDX-License-Identifier: GPL-2.0-or-later
"""A real Postfix on the shared queue: owners, mounts, and the port at which it is checked."""

from __future__ import annotations

import shutil
import sys
from pathlib import Path

import pytest

from conftest import SUITE
from mailha.products import programs
from mailserver.recipe import DOVECOT
from twonode import layer
from twonode.bare import BareSandbox
from waiting import wait_for

pytestmark = pytest.mark.each_debian

LOCAL, SHARED = "/var/spool/postfix", "/srv/mail/postfix"

PREPARE = """
cp /usr/share/postfix/master.cf.dist /etc/postfix/master.cf
printf '%s\\n' compatibility_level=2 myhostname=mail.town.example inet_protocols=ipv4 alias_maps= \\
    'relayhost=[127.0.0.1]:9' maillog_file=/var/log/mail.log >/etc/postfix/main.cf
install -m 600 /dev/null /var/log/mail.log; postfix post-install create-missing
mkdir -p /srv/mail; mount -t tmpfs mail /srv/mail
# As systemd has it.
mount --make-rshared /
"""

IMPORTS = f"""
from mailha.node.machine import Machine
from mailha.products.postfix import instances, integrity, listeners, postqueue, queue, queue_files
from mailha.services import banners
from mailha.services.service import Service
machine, places = Machine(), ("{SHARED}", "{LOCAL}", 60)
"""

LISTEN = "python3 -c 'import socket, sys; socket.socket(socket.AF_UNIX).bind(sys.argv[1])'"


class Node:
    """A machine with Postfix and the library."""

    def __init__(self, sandbox):
        self._sandbox = sandbox

    def sh(self, script):
        result = self._sandbox.run(["sh", "-euc", script], timeout=120)
        log = self._sandbox.path("/var/log/mail.log")
        assert result.returncode == 0, result.stderr + log.read_text()
        return result.stdout.strip()

    def python(self, code):
        return self.sh(f"PYTHONPATH=/opt/lib python3 - <<'END'\n{IMPORTS}{code}\nEND")

    def mount(self):
        self.python("queue.mount(machine, *places)")

    def unmount(self):
        self.python("queue.unmount(machine, *places)")

    def mounts(self):
        return self.sh("findmnt --list --noheadings --output ID,TARGET,SOURCE")

    def stop(self):
        self.sh("postfix stop")
        wait_for("the end of Postfix", lambda: not self.sh("pgrep -r RSD -u postfix || :"))

    def change_ids(self, uid):
        """Simulate the other node, on which the package has chosen a different uid and gid."""
        self.sh(f"""user=$(id -u postfix); group=$(getent group postdrop | cut -d : -f 3)
usermod --non-unique --uid {uid} postfix; groupmod --gid {uid} postdrop
find {LOCAL} /var/lib/postfix -user $user -exec chown postfix {{}} +
find {LOCAL} /usr/sbin -group $group -exec chgrp postdrop {{}} +
chmod 2555 /usr/sbin/postdrop /usr/sbin/postqueue""")

    def wait_for_deferred(self, count):
        wait_for("the deferred messages", lambda: self.sh(
            f"find {LOCAL}/deferred -type f | wc -l") == str(count))


@pytest.fixture
def node(image):
    packages = layer.ensure(SUITE, DOVECOT, lambda line: print(line, file=sys.stderr))
    with BareSandbox(image, layers=[packages]) as sandbox:
        shutil.copytree(Path(__file__).resolve().parents[2] / "lib", sandbox.path("/opt/lib"))
        machine = Node(sandbox)
        machine.sh(PREPARE)
        yield machine


def test_postfix_starts_with_another_uid_after_a_message_was_deferred(node):
    node.mount()
    node.sh("postfix start; echo x | sendmail first@elsewhere.example")
    node.wait_for_deferred(1)
    node.stop()
    node.sh("postsuper -r ALL || :; echo x | sendmail second@elsewhere.example")
    assert node.sh(f"ls {LOCAL}/maildrop | wc -l") == "2", "the first message was requeued"
    node.unmount()
    node.change_ids(444)
    node.mount()
    node.sh("postfix start; echo x | sendmail third@elsewhere.example")
    node.wait_for_deferred(3)
    assert node.sh("grep -c 'pickup.* uid=0 ' /var/log/mail.log") == "3", "root is still the sender"


def test_postfix_with_a_log_file_starts_with_the_standbys_local_message(node):
    node.sh("echo x | sendmail first@elsewhere.example")
    node.mount()
    node.sh("postfix start")
    node.wait_for_deferred(1)


def test_postfix_with_a_log_file_starts_after_a_crash_left_temporary_files(node):
    node.mount()
    node.sh("echo x | sendmail first@elsewhere.example")
    node.sh(f"cd {LOCAL}; touch incoming/512345.123 maildrop/98765.4321")
    node.unmount()
    node.mount()
    node.sh("postfix start")
    node.wait_for_deferred(1)


@pytest.mark.parametrize("has_long_ids", ["no", "yes"])
def test_check_delays_the_start_only_if_it_has_work_to_do(node, has_long_ids):
    def postpones():
        return node.python(f"print(integrity.postpone_check(machine, '{LOCAL}', 60))") == "True"

    node.sh(f"postconf -e enable_long_queue_ids={has_long_ids}")
    node.mount()
    node.sh("postfix start; for n in 1 2 3; do echo x | sendmail $n@elsewhere.example; done")
    node.wait_for_deferred(3)
    node.stop()
    node.sh(f"touch {LOCAL}/corrupt/reported-by-the-check")
    assert postpones()
    node.sh("postfix start; ! grep reported-by-the-check /var/log/mail.log")
    node.stop()
    for directory in f"{LOCAL}/trace", "/var/lib/postfix":
        node.sh(f"rm -r {directory}")
        assert not postpones()
        node.sh("postfix post-install create-missing")
        assert postpones()
    node.sh(f"cd {LOCAL}; cp -a deferred copy; rm -r deferred; mv copy deferred")
    assert not postpones()
    node.sh(f"test ! -e {LOCAL}/quick-start")


def test_probe_counts_a_long_queue_and_reads_only_its_beginning(node):
    node.sh("postfix start; for n in 1 2 3; do echo x | sendmail $n@elsewhere.example; done")
    node.wait_for_deferred(3)
    assert node.python("""
queue_files.LONG = 2
[instance] = instances.running(machine)
sample, length = postqueue.sample(machine, instance)
print(len(sample), length)""") == "2 3"


def test_running_probe_does_not_keep_the_mail_disk_busy(node):
    node.mount()
    node.sh("postfix start")
    node.python("""
from mailha.products.postfix import instances, smtpd
child = smtpd.at_address(instances.running(machine), "127.0.0.1")[25].start_private(machine, {})
child.connection.settimeout(60)
assert child.connection.recv(1000).startswith(b"220")
queue.unmount(machine, *places)
assert child.connection.recv(1000) == b""
""")


MILTER = f"""
import socket
listener = socket.socket(socket.AF_UNIX)
listener.bind("{LOCAL}/run/dkim/socket")
listener.listen()
queue._units_with_sockets = lambda machine, inodes: ["dkim.service"]
queue.unmount(machine, *places)
"""


def test_milter_with_a_new_directory_in_the_chroot_starts_after_the_unmount(node):
    node.mount()
    node.sh(f"""install -d -o mail -g postfix -m 2750 {LOCAL}/run/dkim
cat >/usr/local/bin/systemctl <<'END'
#!/bin/sh
[ $1 = stop ] || runuser -u mail -- {LISTEN} {LOCAL}/run/dkim/socket
END
chmod +x /usr/local/bin/systemctl""")
    node.python(MILTER)
    assert node.sh(f"stat -c '%U %G %a' {LOCAL}/run/dkim") == "mail postfix 2750"
    node.mount()
    assert node.sh(f"stat -c %U {LOCAL}/run/dkim/socket") == "mail"


MESSAGES = f"""
mkdir -p {SHARED}/deferred/A {SHARED}/deferred/B
cd {SHARED}/deferred; touch A/A1 A/A2 B/B1 B/B2; chown -R postfix .
"""

ADOPT = "from mailha.products.postfix import ownership\nownership.adopt(places[0], {})"

POWER_CUT = """
import os
chown = os.chown
os.chown = lambda *arguments, **options: (chown(*arguments, **options), os._exit(0))
"""


@pytest.mark.weekly
def test_an_interrupted_adoption_is_finished_by_the_next_start(node):
    def owners():
        return set(node.sh(f"find {SHARED}/deferred -printf '%U '").split())

    node.mount()
    node.unmount()
    node.sh(MESSAGES)
    first = node.sh("id -u postfix")
    node.python(POWER_CUT + ADOPT.format(444))
    assert owners() == {first, "444"}
    node.python(ADOPT.format(first))
    assert owners() == {first}


MOUNTS = f"""
mkdir -p /run/saslauthd/inner {LOCAL}/var/run/saslauthd {LOCAL}/etc {LOCAL}/out /run/out
mkdir -p {LOCAL}/linked
mount --bind /run/saslauthd {LOCAL}/var/run/saslauthd
mount -t tmpfs inner {LOCAL}/var/run/saslauthd/inner; touch {LOCAL}/var/run/saslauthd/inner/file
echo node >/run/hosts; touch {LOCAL}/etc/hosts; mount --bind /run/hosts {LOCAL}/etc/hosts
mount --bind {LOCAL}/out /run/out
ln -s {LOCAL}/linked /run/linked; {LISTEN} /run/linked/mux
mkdir -p {SHARED}/etc; ln -s /etc/hosts {SHARED}/etc/hosts
"""

# A service with a private mount namespace, as with PrivateTmp=.
SERVICE = "unshare --mount --propagation slave sh -c 'echo $$; exec sleep 600 >/dev/null 2>&1' &"


@pytest.mark.weekly
@pytest.mark.parametrize("propagation", ["rshared", "rprivate"])
def test_mounts_below_the_queue_stay_visible_and_the_disk_can_move(node, propagation):
    node.sh(f"mount --make-{propagation} /\n{MOUNTS}")
    before, services = node.mounts(), [node.sh(SERVICE)]
    node.mount()
    services.append(node.sh(SERVICE))
    node.sh(f"{LISTEN} /run/saslauthd/mux; {LISTEN} /run/out/mux; cd {LOCAL}\n"
            "ls var/run/saslauthd/mux var/run/saslauthd/inner/file out/mux linked/mux")
    assert node.sh(f"cat {LOCAL}/etc/hosts") == "node" != node.sh("cat /etc/hosts")
    node.unmount()
    assert node.mounts() == before
    node.sh("umount /srv/mail")
    for pid in services if propagation == "rshared" else ():
        assert "/srv/mail" not in node.sh(f"cat /proc/{pid}/mountinfo")


@pytest.mark.weekly
def test_mounts_that_a_killed_start_has_left_are_removed(node):
    node.sh(f"mount --make-rprivate /\n{MOUNTS}")
    before = node.mounts()
    for _ in range(2):
        node.mount()
        node.sh(f"umount --lazy {LOCAL}")
    node.unmount()
    assert node.mounts() == before


@pytest.mark.weekly
def test_a_mount_whose_source_was_replaced_does_not_fail_the_start(node):
    node.sh(f"{MOUNTS}\nrm /run/hosts; mkdir /run/gone {LOCAL}/gone; "
            f"mount --bind /run/gone {LOCAL}/gone; rmdir /run/gone")
    before = node.mounts()
    node.mount()
    assert node.sh(f"findmnt --noheadings --output SOURCE {LOCAL}") == "mail[/postfix]"
    node.unmount()
    assert node.mounts() == before


@pytest.mark.weekly
def test_mount_added_on_active_node_survives_stop(node):
    node.mount()
    node.sh(f"mkdir -p /run/late {LOCAL}/run/late; touch /run/late/mux\n"
            f"echo '/run/late {LOCAL}/run/late none bind' >>/etc/fstab; mount {LOCAL}/run/late")
    node.unmount()
    node.sh(f"ls {LOCAL}/run/late/mux; umount /srv/mail")


@pytest.mark.weekly
def test_the_stop_leaves_the_administrators_file_system_mounted(node):
    node.sh(f"mkdir {SHARED} /srv/mail/other; mount --bind /srv/mail/other {LOCAL}")
    before = node.mounts()
    node.unmount()
    assert node.mounts() == before


@pytest.mark.weekly
def test_the_stop_unmounts_the_queue_of_a_disk_that_was_unmounted_first(node):
    node.mount()
    node.sh("umount --lazy /srv/mail")
    node.unmount()
    assert "mail[" not in node.mounts()


def service(name, *options, program="smtpd"):
    return f"postconf -M '{name}/inet={name} inet n - n - 1 {program} " \
        f"{' '.join(f'-o {option}' for option in options)}'\n"


POSTSCREEN = service("smtp", program="postscreen") \
    + "postconf -M 'smtpd/pass=smtpd pass - - n - - smtpd'\n"
NO_25 = "postconf -MX smtp/inet\n"
PROXY = "smtpd_upstream_proxy_protocol=haproxy"


@pytest.mark.weekly
@pytest.mark.parametrize("script, checked", [
    (POSTSCREEN, "smtp 25"),
    (POSTSCREEN + "postconf -e postscreen_access_list=", "smtp 25"),
    (POSTSCREEN + "postconf -e postscreen_access_list= postscreen_greet_banner=", "tcp 25"),
    (POSTSCREEN + "postconf -e postscreen_upstream_proxy_protocol=haproxy", "tcp 25"),
    (f"postconf -e {PROXY}", "tcp 25"),
    (NO_25 + service("127.0.0.1:25") + service("127.0.0.2:25", PROXY), "smtp 25"),
    (service("smtp", "smtpd_delay_reject=no", "smtpd_client_restrictions=reject"), "tcp 25"),
    (NO_25 + service("submission", "smtpd_sasl_auth_enable=yes") + service("2525"), "smtp 2525"),
    (NO_25 + service("465", "smtpd_tls_wrappermode=yes"), "tcp 465"),
    (NO_25 + service("127.0.0.2:submission"), "smtp 587"),
    (service("2525") + "postconf -e master_service_disable=smtp/inet", "smtp 2525"),
    (service("2525") + "postconf -e 'master_service_disable=!2525.inet,inet'", "smtp 2525"),
    ("postconf -e master_service_disable=inet", "")], ids=lambda value: value[-45:].strip())
def test_postfix_starts_whatever_it_listens_on(node, script, checked):
    node.sh(f"{script}\npostconf -F '*/*/chroot=n'; postfix start")
    assert node.python("""
listens = listeners.read(machine, 60)
for listening in listens:
    assert listening.port in [listener.port for listener in machine.sockets.listeners()]
    print(listening.protocol, listening.port)
banners.check(machine, Service("postfix", "", listens=listens), 60)""") == checked


SITE = """
import os, socket, threading
def serve(listener):
    replies = {b"DATA": b"354 go on", b"RCPT": b"451 4.7.1 later" if IS_STRICT else b"250 ok"}
    with listener.accept()[0] as client, client.makefile("rb") as lines:
        client.sendall(b"220 site\\r\\n")
        for line in lines:
            client.sendall(replies.get(line[:4], b"250 ok") + b"\\r\\n")
            if line.startswith(b"DATA"):
                list(iter(lines.readline, b".\\r\\n"))
                client.sendall(b"250 ok\\r\\n")
threading.Thread(target=serve, args=[socket.create_server(("127.0.0.9", 25))]).start()
"""
"""Serves one SMTP session in place of the active node."""


@pytest.mark.weekly
def test_mail_that_waits_on_the_standby_is_reported_until_the_remedy(node):
    def run(code):
        return node.python("from mailha.check.local_mail import collect\n"
                           "from mailha.steps.local_mail import offer, root_address\n"
                           f"from mailha.pair.node import local\n{code}")

    node.sh("systemctl() { postfix -c /etc/mailha/postfix start; }\n"
            f"address=127.0.0.9 origin=town.example\n{programs.POSTFIX.standby}")
    assert run(f"IS_STRICT = True{SITE}address = root_address(local(machine))\n"
               "print(collect(machine), address, offer(machine, '127.0.0.9', address))"
               ) == "None root@town.example 451 4.7.1 later"
    node.sh("echo test | sendmail root")
    node.wait_for_deferred(1)
    assert "Connection refused" in run("print(collect(machine))")
    node.sh(f"mount --bind {LOCAL} {LOCAL}")        # as on the active node
    assert run("print(collect(machine))") == "None"
    node.sh(f"umount {LOCAL}")
    run(f"IS_STRICT = False{SITE}os.system('postqueue -f')")
    wait_for("the delivery", lambda: run("print(collect(machine))") == "None")
