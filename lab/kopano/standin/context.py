# SPDX-License-Identifier: GPL-2.0-or-later
"""The state of a starting service, and the steps that all services share."""

from __future__ import annotations

import os
import signal
import socket
import threading
import time
from pathlib import Path
from typing import Callable, List, NoReturn, Sequence, Set

from . import journal, lifecycle
from .configuration import Settings
from .journal import Journal
from .release import Release
from .vices import Vices

Handler = Callable[[socket.socket], None]


class ConfigurationUnreadable(Exception):
    """run_as_user cannot read the service's configuration file."""


class Context:
    """One start of one service.

    service: its short name, such as server; foreground: whether -F (or dagent's -l) was given;
    options: the long options of the command line, without their dashes; configuration: the file
    that the settings came from.
    """

    def __init__(self, service: str, release: Release, settings: Settings, vices: Vices, *,
                 foreground: bool, options: Sequence[str] = (),
                 configuration: Path = Path("/dev/null")) -> None:
        self.service = service
        self.program = f"kopano-{service}"
        self.release = release
        self.settings = settings
        self.vices = vices
        self.foreground = foreground or not release.daemonises
        self.options = options
        self._configuration = configuration
        self.log = Journal(self.program, settings)
        self._threads: Set[threading.Thread] = set()
        self._leaked: Set[threading.Thread] = set()
        self._unanswered: List[socket.socket] = []

    def check_user(self) -> None:
        """Raise KeyError if run_as_user or run_as_group do not exist."""
        lifecycle.account(self.settings["run_as_user"], self.settings["run_as_group"])

    def become_user(self) -> None:
        """Give up root as run_as_user says, log file included, and read the configuration again.

        ConfigurationUnreadable is raised where only root may read it.
        """
        user, group = self.settings["run_as_user"], self.settings["run_as_group"]
        if os.geteuid() == 0 and user:
            self.log.give_to(*lifecycle.account(user, group))
            lifecycle.become(user, group)
        if self._configuration.exists() and not os.access(self._configuration, os.R_OK):
            raise ConfigurationUnreadable(
                f"Unable to open config file {self._configuration}: Permission denied")

    def go_to_background(self) -> None:
        """Daemonise, unless the command line or the release selects the foreground."""
        if not self.foreground:
            lifecycle.daemonise()

    def hang_if_configured(self) -> None:
        """Hang forever if ``hang_on_start`` is set. SIGTERM still kills the process."""
        if self.vices.has("hang_on_start"):
            self.log(journal.NOTICE, "stand-in vice: hanging on start")
            while True:
                signal.pause()

    def write_pid_file(self, mode: int, *, refuse: bool = False) -> None:
        """Write the PID file, if the release has one. refuse: see lifecycle.write_pid_file."""
        path = self.settings["pid_file"]
        if not self.release.writes_pid_files or not path:
            return
        pid = lifecycle.predecessor(path, self.program)
        if pid and not refuse:
            self.log(journal.WARNING, f"Process {self.program} may still run as pid {pid}, "
                                      f"going on; pidfile {path}")
        try:
            lifecycle.write_pid_file(path, self.program, mode, refuse=refuse)
        except OSError as error:
            self.log(journal.ERROR, f"Unable to open pidfile '{path}': {error.strerror}")

    def signals(self) -> lifecycle.Signals:
        """Install the signal handlers and the vices that belong to a running service."""
        signals = lifecycle.Signals(self._hang_up, ignore_stop=self.vices.has("ignore_term"))
        if self.vices.seconds("crash_after"):
            lifecycle.crash_in(self.vices.seconds("crash_after"))
        return signals

    def _hang_up(self) -> None:
        self.log.reopen()
        self.log(journal.WARNING, "Log connection was reset")

    def serve(self, signals: lifecycle.Signals, listeners: Sequence[socket.socket],
              handler: Callable[[socket.socket], Handler], *, fork: bool = False,
              most: int = 0) -> None:
        """Answer connections until SIGTERM.

        handler: returns the function that serves the clients of one listener.
        fork: a process for each client instead of a thread.
        most: the maximum number of concurrent clients, 0 for no limit; the others wait.
        """
        if self.vices.has("ignore_term_child"):
            lifecycle.leave_stubborn_child(listeners)
        while not signals.stopping:
            if most and self.sessions(signals) >= most:
                signals.wait([], 0.1)
                continue
            for listener in signals.wait(listeners, None):
                try:
                    connection, _ = listener.accept()
                except OSError:
                    continue  # the client has already disconnected
                if self.vices.is_unresponsive():
                    self._unanswered.append(connection)
                elif fork:
                    signals.fork(lambda: handler(listener)(connection), listeners)
                    connection.close()
                else:
                    thread = threading.Thread(
                        target=self._talk, args=(handler(listener), connection), daemon=True)
                    self._threads.add(thread)
                    thread.start()

    def _talk(self, handler: Handler, connection: socket.socket) -> None:
        try:
            handler(connection)
        finally:
            connection.close()
            self._threads.discard(threading.current_thread())

    def sessions(self, signals: lifecycle.Signals) -> int:
        """Return the number of sessions that the service counts."""
        return len(self._threads | self._leaked) + len(signals.children)

    def leak_thread(self) -> None:
        """Count the calling thread as a session for ever. A forked child changes only its copy."""
        self._leaked.add(threading.current_thread())

    def wait_for_sessions(self, signals: lifecycle.Signals, seconds: int) -> None:
        """Wait up to ``seconds`` for the sessions to end. Check once a second, as Kopano does."""
        signals.sleep(0)  # forget the signal that brought us here
        for remaining in range(seconds, 0, -1):
            if not self.sessions(signals):
                break
            if remaining % 5 == 0:
                self.log(journal.WARNING,
                         f"Waiting for {self.sessions(signals)} processes/threads to exit")
            signals.sleep(1)
        if self.sessions(signals):
            self.log(journal.WARNING, f"Forced shutdown with {self.sessions(signals)} "
                                      "processes/threads left")

    def end(self, code: int = 0) -> NoReturn:
        """End the process, without waiting for threads."""
        if self.vices.seconds("slow_stop"):
            time.sleep(self.vices.seconds("slow_stop"))
        os._exit(code)

    @property
    def attachment_directory(self) -> Path:
        """The server's ``attachment_path``."""
        return Path(self.settings["attachment_path"])
