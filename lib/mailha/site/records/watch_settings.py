# SPDX-License-Identifier: GPL-2.0-or-later
"""The settings of `mailha watch`, which a timer runs on each node: the test mailbox and alerts.

They include passwords and the URL of a webhook, so they are in a file that only root can read, and
never in the cluster's configuration. Both nodes have the same file.
"""

from __future__ import annotations

import difflib
from dataclasses import asdict, dataclass, field

from mailha.common import errors, text_files
from mailha.node.machine import Machine

FILE = "/etc/mailha/watch.conf"
MODE = 0o600

RUN_DIRECTORY = "/run/mailha/watch"
"""The results of the timer's last run. They are in memory, so a full disk does not stop alerts."""

STATE_DIRECTORY = "/var/lib/mailha/watch"
"""The state that the timer keeps across a boot."""

TIMER = "mailha-watch.timer"
LINK = f"/etc/systemd/system/timers.target.wants/{TIMER}"
"""Exists if the timer is enabled."""


@dataclass
class WatchSettings:
    """The settings. Each field is a line "name: value", with "-" for "_". Unset fields are "".

    alert_to: email addresses, separated by blanks or commas.
    alert_from: the sender.
    alert_relay: "HOST" or "HOST:PORT" of a mail server outside the cluster.
    alert_user, alert_password: the login for the relay.
    alert_webhook: a URL.
    ignore: the names of findings to ignore.
    test_mailbox: the address that receives a test message every minute.
    test_user: the mailbox's login name, if it differs from the address.
    prometheus_file: where the timer writes the metrics.
    """

    alert_to: str = ""
    alert_from: str = ""
    alert_relay: str = ""
    alert_user: str = ""
    alert_password: str = field(default="", repr=False)
    alert_webhook: str = field(default="", repr=False)
    ignore: str = ""
    test_mailbox: str = ""
    test_user: str = ""
    test_password: str = field(default="", repr=False)
    prometheus_file: str = ""

    @property
    def has_alerts(self) -> bool:
        """True if alerts can be sent by email or to the webhook."""
        return bool(self.alert_to and self.alert_relay or self.alert_webhook)

    @property
    def ignored(self) -> list[str]:
        """The names of the findings that are left out."""
        return self.ignore.replace(",", " ").split()

    def to_text(self) -> str:
        """Return the content of the file."""
        return "# Settings of 'mailha watch': see 'man mailha-status'. Keep them equal on both " \
            "nodes.\n" + "".join(f"{name.replace('_', '-')}: {value}\n"
                                 for name, value in asdict(self).items() if value)


NAMES = [name.replace("_", "-") for name in asdict(WatchSettings())]


def parse(data: bytes) -> tuple[WatchSettings, list[errors.Failed]]:
    """Parse the content of the file. Return the settings and the errors.

    An invalid line is skipped, so that the other settings can still send the alert about it.
    """
    values, mistakes = {}, []
    for number, line in enumerate(data.splitlines(), 1):
        try:
            values.update({name.lower(): value
                           for name, value in text_files.parse_settings(line, FILE, FILE).items()})
        except errors.Failed:
            mistakes.append(errors.Failed(
                f"line {number} of {FILE} is not 'name: value', and is ignored",
                remedy="correct it, and save the file as UTF-8"))
    mistakes += [errors.Failed(f"{FILE} contains the unknown setting '{name}'", remedy=(
        f"correct it; did you mean '{difflib.get_close_matches(name, NAMES, 1, 0)[0]}'?"))
        for name in values if name not in NAMES]
    return WatchSettings(**{name.replace("-", "_"): value for name, value in values.items()
                            if name in NAMES}), mistakes


def read(machine: Machine) -> tuple[WatchSettings, list[errors.Failed]]:
    """Return the settings of this node, and the errors in the file. The file may be missing."""
    try:
        return parse(machine.files.read(FILE))
    except FileNotFoundError:
        return WatchSettings(), []
    except OSError as error:
        return WatchSettings(), [errors.Failed(f"cannot read {FILE}: {error.strerror}")]
    except errors.Failed as error:
        return WatchSettings(), [error]
