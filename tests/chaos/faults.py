# SPDX-License-Identifier: GPL-2.0-or-later
"""The table of faults: how to inject and heal each one, and what it may cause.

A script runs on the node as root, after PREAMBLE. A healing script runs on both nodes, because a
group may have moved. It must be harmless on a node without the fault.
"""

from __future__ import annotations

import math
import signal
from typing import Dict, List, NamedTuple, Tuple, Union

from chaos import harm, recipients, scarcity
from chaos.harm import Harm
from chaos.judge import GREEN_FOR
from twonode.lab import Lab

NOTHING_HERE = 3
"""Exit code of a script that has no target on its node. It then runs on the other node."""

SESSION_ENDED = 44
"""Exit code of TOO_MANY if a user was disconnected."""

HARDLY = 15.0
"""Allowed outage in seconds for a fault that should not interrupt mail; a busy machine stalls."""

UNTIL_HEALED = math.inf

DISK_AWAY = 240.0
"""Allowed outage in seconds. After a failed monitor, a hung disk has two minutes to recover."""

LONG = GREEN_FOR + 40
"""Seconds for a fault that the status must report before it is healed."""

CABLES = ("management", "lan", "interconnect")


class Fault(NamedTuple):
    """One kind of fault.

    text: the description, which follows the node's name. It also explains intended behaviour.
    hurt, heal: a script for the node, or a function that takes the lab and the node.
    lasts: minimum seconds until it is healed. A single fault is healed only after mail works
        again, so that the cluster must recover without help.
    away: the allowed mail outage in seconds before it is healed.
    fenced: True if the fault may cause fencing.
    finish: for a task, the command that its administrator repeats until it succeeds.
    """

    text: str
    hurt: Union[str, Harm]
    heal: Union[str, Harm] = ""
    lasts: float = 0.0
    away: float = 120.0
    fenced: bool = False
    finish: str = ""


# NODE and OTHER are the names of the nodes. TESTER, LOGIN and PASSWORD belong to the test mailbox.
# DISK is the mount point of the mail disk.
PREAMBLE = r"""
group() {
    cibadmin --query --xpath //group | sed -n 's/^ *<group id="\([^"]*\)".*/\1/p' | tail -n 1
}
mail_is_here() { grep -q " $DISK " /proc/mounts || exit 3; }
move() { mail_is_here; crm_resource --move --resource "$(group)" --node "$OTHER"; }
restart() {
    mail_is_here
    setsid crm_resource --restart --resource "$(group)" >/dev/null 2>&1 &
}
units() {
    systemctl list-units --plain --no-legend --state=active "$1.service" "$1@*.service" |
        cut -d ' ' -f 1
}
signal() {      # SIGNAL NAME: to all processes of a unit, or else to those of that name
    units=$(units "$2")
    if [ "$units" ]; then systemctl kill --signal="$1" $units; return; fi
    processes=$(pidof -x "$2") || exit 3
    kill -s "$1" $processes
}
fill() {
    fallocate -l "$(df --output=avail -B 1 "$1" | tail -n 1)" "$1/chaos-fill" 2>/dev/null
    for size in 64k 512; do dd if=/dev/zero of="$1/chaos-fill.$size" bs=$size 2>/dev/null; done
    :
}
# Kills the first mailha agent that runs this action within 30 s.
kill_agent() {
    for attempt in $(seq 600); do
        agent=$(pgrep -of "resource.d/mailha/[a-z-]* $1") && kill -s KILL "$agent" && return
        sleep 0.05
    done
    exit 3
}
"""

EMPTY = 'rm -rf "$DISK"/chaos-fill*'

# 20 clients that connect and disconnect twice a second, as a webmail server does.
CROWD = r"""
mail_is_here
ip -o -4 address | grep -o '198\.51\.100\.10[0-9]' >/run/chaos-addresses
python3 - <<'END' >/dev/null 2>&1 &
import socket, threading, time
def come_and_go(address):
    for visit in range(60):
        try:
            with socket.create_connection((address, 143), 1) as client:
                client.recv(99)
        except OSError:
            pass
        time.sleep(0.5)
for address in open("/run/chaos-addresses").read().split():
    for client in range(20):
        threading.Thread(target=come_and_go, args=(address,)).start()
END
sleep 4
move
"""

# More clients than Dovecot, Cyrus and Postfix admit by default, for longer than two monitors of
# depth 10 take. Each has its own address, because Dovecot also limits the clients of one address.
TOO_MANY = rf"""
mail_is_here
python3 - <<'END'
import contextlib, imaplib, os, socket, ssl, threading, time
TLS = ssl._create_unverified_context()
def connect(port, number):
    return socket.create_connection(("198.51.100.100", port), 60, ("127.0.1.%d" % number, 0))
def log_in(number):
    class Client(imaplib.IMAP4):
        def _create_socket(self, timeout):
            return connect(143, number)
    client = Client("mail")
    if "STARTTLS" in client.capabilities:
        client.starttls(TLS)
    client.login(os.environ["LOGIN"], os.environ["PASSWORD"])
    return client
def stay(open_session, *arguments):
    while True:
        with contextlib.suppress(OSError, imaplib.IMAP4.error):
            return sessions.append(open_session(*arguments))
        time.sleep(10)
sessions = [log_in(1)]
for number in range(2, 122):
    for arguments in (log_in, number), (connect, 25, number):
        threading.Thread(target=stay, args=arguments, daemon=True).start()
    time.sleep(0.1)
try:
    for turn in range(30):
        time.sleep(5)
        sessions[0].noop()
except (OSError, imaplib.IMAP4.error):
    os._exit({SESSION_ENDED})
print(len(sessions), "of 241 clients were connected", flush=True)
os._exit(0)
END
"""

# A node's root is on the host's disk, which must not fill up. So each directory is copied to a
# small tmpfs.
FILL_VAR = r"""
for directory in /var/lib/pacemaker /var/lib/corosync /var/log /var/tmp; do
    size=$(($(du -sk $directory | cut -f 1) * 5 / 4 + 64))
    mount -t tmpfs -o mode=755,size=${size}k chaos-var /mnt
    cp -a $directory/. /mnt/
    chown --reference=$directory /mnt; chmod --reference=$directory /mnt
    mount --bind /mnt $directory; umount /mnt
    fill $directory
done
"""

READ_ONLY_RUN = "mount --bind --make-private /run /run && mount -o remount,bind,ro /run"
WRITABLE_RUN = "findmnt -n -o OPTIONS /run | grep -q ^ro && umount -l /run"

MOUNT_BY_HAND = r"""
grep -q " $DISK " /proc/mounts && exit 3
mkdir -p /run/chaos-disk
mount -o ro,noload /dev/san-mail /run/chaos-disk
crm_resource --move --resource "$(group)" --node "$NODE"
"""

LOCK_ACCOUNT = """
pidof mariadbd >/dev/null || exit 3
mariadb -N -e "SELECT CONCAT('ALTER USER ', QUOTE(User), '@', QUOTE(Host), ' ACCOUNT %s;')
               FROM mysql.user WHERE User = 'kopano'" | mariadb
"""


# Restart what needrestart would after an upgrade of the C library: almost all running services.
RESTART_ALL = r"""
systemctl list-units --type=service --state=running --plain --no-legend | cut -d ' ' -f 1 |
    grep -vE '^(dbus|systemd-|getty|user@|serial|console)' | xargs systemctl restart
:
"""

NO_INODES = r"""
mail_is_here
mkdir "$DISK/chaos-fill"
cd "$DISK/chaos-fill"
number=0
while touch "$number" 2>/dev/null; do number=$((number + 1)); done
"""

# Each matching service may open only one more file.
NO_DESCRIPTORS = r"""
mail_is_here
for unit in $(units %s); do
    process=$(systemctl show --value --property=MainPID "$unit")
    # Root on a node may not change the limits of other users.
    setpriv --reuid="$(stat -c %%u "/proc/$process")" --regid="$(stat -c %%g "/proc/$process")" \
        --clear-groups \
        prlimit --nofile=$(($(ls "/proc/$process/fd" | wc -l) + 1)) --pid "$process"
done
"""

# After FS_IOC_SHUTDOWN every access fails, as with a broken path to the disk.
DISK_DIES = r"""
mail_is_here
python3 -c 'import fcntl, os, struct, sys
fcntl.ioctl(os.open(sys.argv[1], os.O_RDONLY), 0x8004587d, struct.pack("I", 2))' "$DISK"
"""

NO_NAMES = r"""
mail_is_here
cp /etc/resolv.conf /etc/resolv.conf.chaos
echo nameserver 198.51.100.77 >/etc/resolv.conf
"""


def postfix_setting(name: str, value: str) -> Tuple[str, str]:
    """Return the scripts that change a setting of Postfix, and restore it on the active node."""
    return (f"mail_is_here; postconf {name} >$DISK/chaos-{name}; sync; "
            f"postconf -e {name}={value}; postfix reload",
            f'mail_is_here; postconf -e "$(cat $DISK/chaos-{name})"; postfix reload; postqueue -f')


FAULTS: Dict[str, Fault] = {
    # -- power and cables
    "poweroff": Fault("loses power", Lab.poweroff, fenced=True),
    "reset": Fault("is reset", Lab.reset, fenced=True),
    "pull-plug": Fault("loses power together with its BMC; by design, the failover waits for the "
                       "BMC", Lab.pull_plug, harm.plug_in, 40, UNTIL_HEALED, fenced=True),
    "blink": Fault("loses power, and boots before the cluster notices", harm.blink, fenced=True),
    "both-off": Fault("loses power together with its peer", harm.both(Lab.poweroff),
                      harm.both(Lab.poweron), 5, UNTIL_HEALED, fenced=True),
    "both-off-one-late": Fault("loses power together with its peer, and returns long before it; "
                               "by design, it waits (wait_for_all)", harm.late_return,
                               harm.start_other, 60, UNTIL_HEALED, fenced=True),
    "reboot": Fault("is rebooted", "systemctl reboot"),
    "shutdown": Fault("is shut down", Lab.shutdown, Lab.poweron, 20),
    "off-during-change": Fault("is off while its peer gets a new recipient; after a blackout both "
                               "boot", recipients.add_while_off, harm.both(Lab.poweron), 5,
                               UNTIL_HEALED, fenced=True),
    "restart-alone": Fault("restarts the cluster while its peer is off for repair; by design, it "
                           "waits (wait_for_all)", harm.restart_alone,
                           harm.start_other, 20, UNTIL_HEALED, fenced=True),
    "cut-all": Fault("has no network", harm.cut(*CABLES), harm.heal(*CABLES), 40, fenced=True),
    "cut-lan": Fault("has lost the mail network, but not the cluster's second one",
                     harm.cut("lan"), harm.heal("lan"), 40),
    "cut-interconnect": Fault("has lost the cluster's second network",
                              harm.cut("interconnect"), harm.heal("interconnect"), 20, HARDLY),
    "flap": Fault("has a loose plug in the mail network", harm.flap),
    "lose-packets": Fault("loses 30 % of its packets", harm.lose(30), harm.deliver, 60,
                          fenced=True),
    "deaf": Fault("can send packets, but receives none", harm.lose(100, [harm.RECEIVES]),
                  harm.deliver, 60, fenced=True),
    "mute": Fault("receives packets, but cannot send", harm.lose(100, [harm.SENDS]),
                  harm.deliver, 60, fenced=True),
    "deaf-lan": Fault("can send packets on the mail network, but receives none",
                      harm.lose(100, [harm.RECEIVES], ["eth0"]), harm.deliver, 60),
    "mute-lan": Fault("receives packets on the mail network, but cannot send",
                      harm.lose(100, [harm.SENDS], ["eth0"]), harm.deliver, 60),
    "double-packets": Fault("sends each packet twice", harm.double_packets,
                            harm.deliver, 40, HARDLY),
    "same-address": Fault("shares the floating address with a third machine", harm.take_address,
                          away=UNTIL_HEALED),
    "switch-restarts": Fault("has lost the mail network, and so has its peer",
                             harm.both(harm.cut("lan", "management")),
                             harm.both(harm.heal("lan", "management")), 45, UNTIL_HEALED),
    "all-switches-restart": Fault("has lost all networks, and so has its peer",
                                  harm.both(harm.cut(*CABLES)), harm.both(harm.heal(*CABLES)), 45,
                                  UNTIL_HEALED, fenced=True),
    "no-pings": Fault("gets no ping replies, and neither does its peer", harm.no_pings,
                      harm.deliver, 60, HARDLY),
    "no-names": Fault("has a name server that does not respond, which delays banners", NO_NAMES,
                      "[ ! -e /etc/resolv.conf.chaos ] || "
                      "mv /etc/resolv.conf.chaos /etc/resolv.conf", 60, UNTIL_HEALED),
    # -- fencing
    "late-bmc": Fault("hangs, and its BMC takes 20 s for the first command",
                      harm.each(harm.wake_slowly(20), harm.hang), harm.each(harm.obey, harm.go_on),
                      60, fenced=True),
    "too-late-bmc": Fault("hangs, and its BMC takes 150 s for the first command, longer than the "
                          "fencing timeout", harm.each(harm.wake_slowly(150), harm.hang),
                          harm.each(harm.obey, harm.go_on), 170, 240, fenced=True),
    "bmc-restarts": Fault("hangs, and its BMC restarts at the first command", harm.restart_at_order,
                          harm.each(harm.obey, harm.go_on), 30, fenced=True),
    "cut-management": Fault("cannot reach the BMCs",
                            harm.cut("management"), harm.heal("management"), 40, HARDLY),
    "mute-bmc": Fault("has a BMC that does not answer",
                      Lab.suspend_ipmi, Lab.resume_ipmi, 40, HARDLY),
    "bmc-ignores": Fault("has a BMC that acknowledges commands and ignores them",
                         harm.ignore_orders, harm.obey, 40, HARDLY),
    "no-fencing": Fault("runs a command that disables fencing",
                        "crm_attribute --type crm_config --name stonith-enabled --update false",
                        "crm_attribute --type crm_config --name stonith-enabled --update true",
                        40, HARDLY),
    "broken-device": Fault("has lost the password of the BMCs",
                           "mv /etc/mailha/bmc-password /etc/mailha/bmc-password.away",
                           "mv /etc/mailha/bmc-password.away /etc/mailha/bmc-password",
                           40, HARDLY),
    # -- killed agents, as with the OOM killer
    "kill-monitor": Fault("kills a monitor", "kill_agent monitor"),
    "kill-start": Fault("kills a start", "restart; kill_agent start", fenced=True),
    "kill-stop": Fault("kills a stop: Pacemaker then fences the node", "move; kill_agent stop",
                       fenced=True),
    # -- space
    "full-disk": Fault("has a full mail disk: new mail waits", 'mail_is_here; fill "$DISK"', EMPTY,
                       40, UNTIL_HEALED),
    "full-disk-and-move": Fault("has a full mail disk that moves to the other node",
                                'mail_is_here; fill "$DISK"; move', EMPTY, 60, UNTIL_HEALED),
    "full-run": Fault("has a full /run",
                      "mount -o remount,size=$(($(df -k --output=used /run | tail -n 1) + 64))k "
                      "/run; fill /run", "rm -f /run/chaos-fill*; mount -o remount,size=50% /run",
                      40),
    "full-var": Fault("has a full /var", FILL_VAR,
                      "grep ^chaos-var /proc/mounts | cut -d ' ' -f 2 | xargs -r umount -l", 40),
    "readonly-run": Fault("has a read-only /run", READ_ONLY_RUN, WRITABLE_RUN, 40),
    "readonly-run-and-move": Fault("switches over while its /run is read-only; then all resources "
                                   "are refreshed",
                                   f"mail_is_here; {READ_ONLY_RUN} && move",
                                   f"{WRITABLE_RUN} && crm_resource --refresh", 20),
    "no-inodes": Fault("has a mail disk with free space, but no free inode", NO_INODES, EMPTY, 40,
                       UNTIL_HEALED),
    # -- long outages in which every resource runs, so that only the status can report them
    "full-disk-for-long": Fault("has a full mail disk for minutes", 'mail_is_here; fill "$DISK"',
                                EMPTY, LONG, UNTIL_HEALED),
    "missing-table": Fault("has a Postfix that lacks a lookup table",
                           *postfix_setting("virtual_alias_maps", "hash:/etc/postfix/gone"), LONG,
                           UNTIL_HEALED),
    "dead-milter": Fault("has a Postfix whose milter is not running",
                         *postfix_setting("smtpd_milters", "inet:127.0.0.1:9"), LONG, UNTIL_HEALED),
    "deferred-delivery": Fault("has a Postfix that accepts mail, and delivers none",
                               *postfix_setting("defer_transports", "lmtp,local"), LONG,
                               UNTIL_HEALED),
    # -- processes, memory, processor
    "too-many-clients": Fault("has more clients than its servers admit; those that are connected "
                              "stay connected", TOO_MANY, away=HARDLY),
    "no-processes": Fault("can start hardly any process", scarcity.limit_processes(60),
                          away=UNTIL_HEALED, fenced=True),
    "no-memory": Fault("has hardly any memory left", scarcity.limit_memory(45), away=UNTIL_HEALED,
                       fenced=True),
    "starved": Fault("runs a tenth of the time", scarcity.starve(60), fenced=True),
    # -- hangs and crashes
    "hang": Fault("hangs completely, as in a kernel lockup", harm.hang, harm.go_on, 25,
                  fenced=True),
    "disk-dies": Fault("gets nothing but errors from the mail disk", DISK_DIES, fenced=True),
    "disk-hangs": Fault("has a mail disk on which all writes block", scarcity.stall_disks(600),
                        away=DISK_AWAY, fenced=True),
    "disk-stalls": Fault("has a mail disk on which writes block for a minute, as for a snapshot",
                         scarcity.stall_disks(60), away=60 + HARDLY),
    "slow-disk": Fault("has a mail disk on which a write takes seconds",
                       scarcity.stall_disks(2, times=30), away=UNTIL_HEALED),
    "freeze-systemd": Fault("has a systemd that hangs", harm.send_systemd(signal.SIGSTOP),
                            harm.send_systemd(signal.SIGCONT), 60, fenced=True),
    "freeze-journald": Fault("has a hung journald, which blocks programs that log much",
                             "signal STOP systemd-journald", "signal CONT systemd-journald", 60,
                             UNTIL_HEALED),
    "kill-dbus": Fault("has D-Bus killed", "signal KILL dbus-daemon", away=HARDLY),
    # -- a busy disk
    "busy-namespace": Fault("has another mount namespace that keeps the disk when it moves",
                            "mail_is_here; unshare --mount --propagation private sleep 90 "
                            ">/dev/null 2>&1 & sleep 1; move", fenced=True),
    "busy-process": Fault("has a process on the disk that ignores SIGTERM when it moves",
                          'mail_is_here; (cd "$DISK"; trap "" TERM; exec sleep 300) >/dev/null 2>&1'
                          " & sleep 1; move"),
    "mounted-by-hand": Fault("gets a group whose disk is still mounted read-only by hand",
                             MOUNT_BY_HAND, "umount /run/chaos-disk 2>/dev/null"),
    # -- administrators
    "move": Fault("switches over to its peer", "move"),
    "crowd-and-move": Fault("switches over while 20 clients connect and disconnect", CROWD),
    "standby": Fault("goes to standby", 'crm_standby -N "$NODE" -v on', 'crm_standby -N "$NODE" -D',
                     15),
    "cleanup": Fault("cleans up all resources", "crm_resource --cleanup", away=HARDLY),
    "refresh": Fault("refreshes all resources", "crm_resource --refresh",
                     away=HARDLY),
    "upgrade": Fault("reinstalls mailha, and so does its peer", harm.reinstall,
                     away=HARDLY),
    "half-upgrade": Fault("has an upgrade of mailha killed in the middle", harm.upgrade_halfway,
                          harm.reinstall, 40, HARDLY),
    "upgrade-cluster": Fault("upgrades Corosync and Pacemaker, and starts them again if another "
                             "fault kept them down",
                             "dpkg-reconfigure --frontend=noninteractive corosync pacemaker",
                             "systemctl start corosync pacemaker", 60),
    "reload-and-move": Fault("switches over during systemctl daemon-reload",
                             "mail_is_here; move & "
                             "for n in $(seq 15); do systemctl daemon-reload; done; wait"),
    "reexec-and-move": Fault("switches over during systemctl daemon-reexec",
                             "mail_is_here; move & sleep 1; systemctl daemon-reexec; sleep 1; "
                             "systemctl daemon-reexec; wait"),
    "restart-all": Fault("has all its services restarted, as after an upgrade of the C library",
                         RESTART_ALL),
}

# Kills the task as soon as it has begun the step with this text.
KILL_TASK = r"""
rm -f /run/mailha/task/log
mailha %s --yes &
timeout 120 sh -c 'until grep -qs "%s" /run/mailha/task/log; do sleep 0.1; done'
systemctl kill --signal=KILL mailha-task
"""

TASKS: Dict[str, Fault] = {
    "switchover": Fault("runs mailha switchover", "mailha switchover --yes"),
    "killed-switchover": Fault("has mailha switchover killed",
                               KILL_TASK % ("switchover", "switch over")),
    "maintenance": Fault("is taken out of service", "mailha maintenance on --yes",
                         finish="mailha maintenance off --yes"),
    "backup": Fault("stops the services for a backup",
                    "mail_is_here; mailha backup --stop -- sh -c 'sleep 10'",
                    # An aborted backup is a warning until the next one succeeds.
                    "rm -f /var/lib/mailha/watch/backup.*"),
    "drill": Fault("powers off its peer in a drill",
                   'mailha here && exit 3; echo "$PASSWORD" | '
                   'mailha drill --yes --account "$LOGIN" --mail-to "$TESTER"', fenced=True),
    "takeover": Fault("loses power together with its BMC, and its peer runs mailha takeover",
                      harm.take_over, harm.plug_in, away=UNTIL_HEALED, fenced=True),
    "change": Fault("changes the node timeout with mailha setup",
                    "echo node-timeout: $(shuf -i 8-12 -n 1) >/root/change; "
                    "mailha setup --answers /root/change", away=HARDLY,
                    finish="echo node-timeout: 10 >/root/change; "
                           "mailha setup --answers /root/change"),
    "update": Fault("runs mailha update for a new Postfix", harm.update("postfix"),
                    finish="mailha update --yes"),
    "update-and-reboot": Fault("runs mailha update for a new Pacemaker, which reboots both nodes",
                               harm.update("pacemaker"), finish="mailha update --yes"),
}
"""The tasks of the administrator. Every third round disturbs one of them with another fault."""

DAEMONS = ("corosync", "pacemakerd", "pacemaker-based", "pacemaker-fenced", "pacemaker-execd",
           "pacemaker-attrd", "pacemaker-schedulerd", "pacemaker-controld")

SERVICES: Dict[str, List[str]] = {
    "kopano": ["kopano-server", "kopano-dagent", "kopano-spooler", "kopano-gateway", "mariadb"],
    "cyrus": ["cyrus-imapd", "imapd", "lmtpd", "postfix"],
    "dovecot": ["dovecot", "auth", "lmtp", "postfix", "opendkim", "redis-server"],
    "bluemind": ["bm-core", "bm-node", "bm-cyrus-imapd", "bm-lmtpd", "bm-nginx", "postfix",
                 "postgresql"],
}
"""Product -> names of units, or of processes without a unit. systemctl-stop uses the first."""

PACKAGES = {"kopano": "mariadb-server", "cyrus": "cyrus-common postfix",
            "dovecot": "dovecot-core postfix", "bluemind": "postgresql-common postfix"}
"""Product -> the Debian packages whose upgrade restarts some of its services."""

DATABASES = ("mariadb", "postgresql")

DATABASE_AWAY = 480.0
"""Allowed outage in seconds. A hung database may be recovering, so the agent waits 5 minutes.

Its monitor, the stop of the mail server and its stop take up to three more minutes.
"""


def tasks_of(product: str) -> Dict[str, Fault]:
    """Return the tasks of a product by their names. `mailha update` refuses BlueMind."""
    return {name: task for name, task in TASKS.items()
            if product != "bluemind" or not name.startswith("update")}


def of(product: str) -> Dict[str, Fault]:
    """Return the faults of a product by their names."""
    faults = {**FAULTS, **tasks_of(product)}
    for name in (*DAEMONS, *SERVICES[product]):
        fenced = name in DAEMONS
        away = DATABASE_AWAY if name in DATABASES else 120.0
        faults[f"kill-{name}"] = Fault(f"has {name} killed", f"signal KILL {name}", fenced=fenced)
        faults[f"freeze-{name}"] = Fault(f"has {name} frozen", f"signal STOP {name}",
                                         f"signal CONT {name}", 60, away, fenced)
    faults["kill-corosync"] = Fault(
        "has corosync killed; by design, nothing starts it again if its peer cannot fence it",
        "signal KILL corosync", "systemctl start corosync", 60, fenced=True)
    unit = SERVICES[product][0]
    for verb in ("stop", "restart"):
        faults[f"systemctl-{verb}"] = Fault(f"runs systemctl {verb} {unit}",
                                            f"mail_is_here; systemctl {verb} $(units {unit})")
    faults["upgrade-server"] = Fault(
        f"has {PACKAGES[product]} upgraded",
        f"mail_is_here; dpkg-reconfigure --frontend=noninteractive {PACKAGES[product]}")
    faults["no-descriptors"] = Fault("has a mail server that may open one more file",
                                     NO_DESCRIPTORS % unit)
    if product == "kopano":
        faults["database-refuses"] = Fault("has a database that refuses Kopano for some seconds",
                                           LOCK_ACCOUNT % "LOCK", LOCK_ACCOUNT % "UNLOCK", 15,
                                           UNTIL_HEALED)
    database = SERVICES[product][-1]
    if database in DATABASES:
        faults["database-hangs"] = Fault("has a database that hangs for some seconds",
                                         f"signal STOP {database}", f"signal CONT {database}", 15,
                                         UNTIL_HEALED)
    return faults
