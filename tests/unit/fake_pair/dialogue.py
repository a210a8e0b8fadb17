# SPDX-License-Identifier: GPL-2.0-or-later
"""Stand-ins for setup's preflight, its alerts, its node timeout, and the adoption of a service.

machine.alerts: the recipient of each test alert that the machine has sent.
"""

from __future__ import annotations

import contextlib
import time

from fake_machine import ip_listing
from fake_pair import isolation
from fake_pair.registry import on, program, remote, replaces, script

import mailha
from mailha.alerts import events
from mailha.cluster import quorum
from mailha.console import questions
from mailha.site.model.model import ALERT_PROGRAM
from mailha.site.records import watch_settings
from mailha.steps import corosync
from mailha.tasks import preflight
from mailha.tasks.setup.steps import adoption


@on("new")
def install_sendmail(machine):
    machine.alerts = []
    machine.write(events.SENDMAIL, "", 0o755)


@script(preflight.HAS_LXML)
@script(adoption.COPY_LATE_FILES)
@program("postconf", "-xh", "relayhost")
def succeed(machine, command):
    return 0


@program("mailha", "--version")
def version(machine, command):
    return f"mailha {mailha.__version__}\n"


@program("hostname", "-s")
def host_name(machine, command):
    return f"{machine.name}\n"


@replaces("mailha.tasks.setup.session.load")
def load_answers(path):
    machine = isolation.current_pair().processes[-1].machine
    return questions.load(str(machine.path(path)))


@remote("next_steps.realm")
def no_sasl_realm(machine):
    return ""


@remote("lock.holder")
def no_other_setup(machine):
    return None


@replaces("mailha.tasks.setup.lock.guest_on")
def without_guest_thread(machine, other):
    return contextlib.nullcontext()


@program("postconf", "-xh", "mydestination")
def local_domains(machine, command):
    return "localhost, example.com\n"


@program("ip", "-json", "address", "show")
def addresses(machine, command):
    if command.arguments[3:] not in ([], ["scope", "global"]):
        return NotImplemented
    return ip_listing(f"{machine.address}/24")


@program("mailha", "alert", "test", "--here")
def send_alert_of_timer(machine, command):
    settings, _ = watch_settings.parse(machine.files.read(watch_settings.FILE))
    machine.alerts.append(settings.alert_to or settings.alert_webhook)


@program(ALERT_PROGRAM.rpartition("/")[2])
def send_alert_of_pacemaker(machine, command):
    machine.alerts.append(command.environment["CRM_alert_recipient"])


@remote("watch_timer.try_login")
def try_login(machine, address, user, password):
    return "" if password == "secret" else f"the IMAP login of {user} failed"


@program("corosync-cmapctl", "runtime.config.totem.")
def running_timeouts(machine, command):
    if not machine.is_active("corosync.service"):
        return 1
    values = quorum.settings(machine.read(corosync.FILE))[0]
    return "".join(f"runtime.config.{name} (u32) = {value}\n" for name, value in values.items())


@remote("adoption.units_using")
def units_using(machine, directories, names):
    """NAME.service uses each directory with the name NAME, and vmail holds messages."""
    users = {}
    for directory in directories:
        base = directory.rpartition("/")[2]
        users[directory] = [name for name in names if name == f"{base}.service"]
        if base == "vmail":
            users[directory].append(adoption.MAIL)
    return users


@program("date", "-u", "-d", "30 minutes")
def in_half_an_hour(machine, command):
    return time.strftime("%FT%TZ", time.gmtime(machine.clock.wall() + 1800))


@program("df", "--output=avail", "--block-size=1M")
def free_space(machine, command):
    return "Avail\n81920\n"
