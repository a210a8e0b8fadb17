# SPDX-License-Identifier: GPL-2.0-or-later
"""kopano-gateway's IMAP: banner and login as measured, and enough to store and find mail.

No message is ever deleted, although the replies report success.
"""

from __future__ import annotations

import base64
import contextlib
import re
import shlex
import socket
from typing import Callable, List, Optional

from .lines import Conversation
from .link import ServerRefused, ServerUnreachable, Session

_CAPABILITIES = "IMAP4rev1 LITERAL+"
_WITHOUT_LOGIN = " AUTH=PLAIN"
_AFTER_LOGIN = " CHILDREN XAOL-OPTION NAMESPACE QUOTA IDLE"
LogOn = Callable[[str, str], Session]


def talk(connection: socket.socket, log_on: LogOn, complain: Callable[[str], None]) -> None:
    """Answer one client until it leaves.

    log_on: opens a user's session on the server. The banner does not need the server, so it proves
    only that the gateway runs (measured).
    complain: logs an error.
    """
    conversation = Conversation(connection)
    try:
        conversation.say(f"* OK [CAPABILITY {_CAPABILITIES}{_WITHOUT_LOGIN}] IMAP gateway ready")
        dialogue = Dialogue(conversation, log_on, complain)
        while dialogue.answer():
            pass
    except OSError:
        return  # the client has gone


def words(line: str) -> List[str]:
    """Split a command into its words, quoted ones included."""
    try:
        return shlex.split(line)
    except ValueError:
        return line.split()


class Dialogue:
    """The commands of one client."""

    def __init__(self, conversation: Conversation, log_on: LogOn,
                 complain: Callable[[str], None]) -> None:
        self._conversation = conversation
        self._complain = complain
        self._log_on = log_on
        self._session: Optional[Session] = None
        self._user = ""

    def answer(self) -> bool:
        """Answer one command; False when the session is over."""
        line = self._conversation.hear()
        if line is None:
            self._complain("Client disconnected")
            return False
        tag, command, *arguments = words(line) + ["", ""]
        command = command.upper()
        say = self._conversation.say
        if command == "CAPABILITY":
            login = "" if self._session else _WITHOUT_LOGIN
            say(f"* CAPABILITY {_CAPABILITIES}{login}{_AFTER_LOGIN}",
                f"{tag} OK CAPABILITY Completed")
        elif command == "NOOP":
            say(f"{tag} OK NOOP completed")
        elif command == "LOGIN" and len(arguments) >= 4:
            self._log_in(tag, arguments[0], arguments[1])
        elif command == "AUTHENTICATE" and arguments[0].upper() == "PLAIN":
            self._conversation.say("+ ")
            _, user, password = base64.b64decode(self._conversation.hear() or "").split(b"\0")
            self._log_in(tag, user.decode(), password.decode())
        elif command == "LOGOUT":
            if self._conversation.has_left():
                self._complain(
                    "HrProcessCommand threw KMAPIError: network error. (errno=Broken pipe)")
                return False
            say("* BYE server logging out", f"{tag} OK LOGOUT completed")
            return False
        elif self._session is None:
            say(f"{tag} NO {command} error no session")
        elif command in ("SELECT", "EXAMINE"):
            self._select(tag, command)
        elif command == "IDLE":
            return self._idle(tag)
        elif command == "APPEND":
            return self._append(tag, arguments, self._session)
        elif command == "LIST":
            say('* LIST (\\HasNoChildren) "/" "INBOX"', f"{tag} OK LIST completed")
        elif command == "FETCH" and "(RFC822)" in arguments:
            self._fetch(tag, arguments[0], self._session)
        elif command == "FETCH" and "(FLAGS)" in arguments:
            say(f"{tag} OK FETCH completed")        # no message has flags
        elif command in ("SEARCH", "FETCH"):
            self._read(tag, command, arguments, self._session)
        elif command in ("STORE", "EXPUNGE"):
            say(f"{tag} OK {command} completed")
        else:
            say(f"{tag} BAD Command not supported")
        return True

    def _log_in(self, tag: str, user: str, password: str) -> None:
        try:
            session = self._log_on(user, password)
            allowed = "imap" in session.features()
        except ServerRefused:
            self._conversation.say(f"{tag} NO LOGIN wrong username or password")
        except ServerUnreachable:
            self._conversation.say(f"{tag} BAD Internal error: OpenECSession failed")
        else:
            if not allowed:
                self._complain(f'IMAP not enabled for user "{user}"')
                self._conversation.say(f"{tag} NO LOGIN imap feature disabled")
                return
            self._session, self._user = session, user
            self._conversation.say(
                f"{tag} OK [CAPABILITY {_CAPABILITIES}{_AFTER_LOGIN}] LOGIN completed")

    def _select(self, tag: str, command: str) -> None:
        assert self._session is not None
        try:
            count = len(self._session.items())
        except (ServerRefused, ServerUnreachable):
            self._conversation.say(f"{tag} NO {command} error opening folder")
            return
        self._conversation.say(f"* {count} EXISTS", f"{tag} OK [READ-WRITE] {command} completed")

    def _append(self, tag: str, arguments: List[str], session: Session) -> bool:
        size = re.fullmatch(r"\{(\d+)\+?\}", " ".join(arguments).split()[-1])
        if size is None:
            self._conversation.say(f"{tag} BAD APPEND without a message")
            return True
        self._conversation.say("+ OK")
        message = self._conversation.hear_bytes(int(size[1]))
        if self._conversation.hear() is None:
            return False
        try:
            session.deliver(self._user, message)
        except (ServerRefused, ServerUnreachable):
            self._conversation.say(f"{tag} NO APPEND error saving message")
        else:
            self._conversation.say(f"{tag} OK APPEND completed")
        return True

    def _fetch(self, tag: str, wanted: str, session: Session) -> None:
        """Send one whole message, or all of them for "1:*"."""
        try:
            for number, item in enumerate(session.items(), 1):
                if wanted not in (str(number), "1:*"):
                    continue
                with contextlib.suppress(ServerRefused):        # its file is lost
                    text = session.fetch(item.number).decode("utf-8", "replace")
                    self._conversation.say(
                        f"* {number} FETCH (RFC822 {{{len(text.encode())}}}\r\n{text})")
        except (ServerRefused, ServerUnreachable):
            self._conversation.say(f"{tag} NO FETCH error reading folder")
        else:
            self._conversation.say(f"{tag} OK FETCH completed")

    def _read(self, tag: str, command: str, arguments: List[str], session: Session) -> None:
        """Search for a subject, or return the subjects of a range of messages."""
        try:
            items, start = session.items(), 1
            if command == "FETCH":
                first, _, last = arguments[0].partition(":")
                start = int(first)
                items = items[start - 1:int(last or first)]
            messages = [session.fetch(item.number) for item in items]
        except (ServerRefused, ServerUnreachable):
            self._conversation.say(f"{tag} NO {command} error reading folder")
            return
        subjects = [re.search(rb"^Subject:.*", message, re.M | re.I) for message in messages]
        lines = [match[0].decode("utf-8", "replace").strip() if match else "" for match in subjects]
        if command == "SEARCH":
            wanted = [word for word in arguments if word][-1]
            numbers = " ".join(str(number)
                               for number, line in enumerate(lines, 1) if wanted in line)
            self._conversation.say(f"* SEARCH {numbers}".rstrip())
        else:
            for number, line in enumerate(lines, start):
                text = f"{line}\r\n\r\n"
                self._conversation.say(f"* {number} FETCH (BODY[HEADER.FIELDS (SUBJECT)] "
                                       f"{{{len(text)}}}\r\n{text})")
        self._conversation.say(f"{tag} OK {command} completed")

    def _idle(self, tag: str) -> bool:
        self._conversation.say("+ waiting for notifications")
        line = self._conversation.hear()
        if line is None:
            return False
        self._conversation.say(f"{tag} OK IDLE complete")
        return True
