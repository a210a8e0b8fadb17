# SPDX-License-Identifier: GPL-2.0-or-later
"""Users who keep working with their mail, and a record of what each of them must still have."""

from __future__ import annotations

import contextlib
import http.client
import itertools
import random
import re
import smtplib
import threading
import time
import urllib.parse
from concurrent.futures import ThreadPoolExecutor

from bare_machines import ADDRESS, log_in
from mailserver.busy_sites import DOMAIN, USERS
from mailserver.sites import PASSWORD

WEIGHTS = {"receive": 30, "flag": 20, "move": 28, "delete": 10, "file_away": 6, "rename": 6}

LAST_LINE = "This is the last line."

_NUMBERS = itertools.count()


class Webmail:
    """A user's session with Roundcube."""

    def __init__(self, lab, user):
        self._lab, self._cookies, self._token = lab, {}, ""
        self._request("_task=login")
        self._request("_task=login&_action=login", _user=user, _pass=PASSWORD)
        self._request("_task=addressbook")

    def add_contact(self, name):
        fields = {"_name": name, "_email[home][]": f"{name}@elsewhere.example"}
        page = self._request("_task=addressbook&_action=save&_source=0&_framed=1", **fields)
        assert "Successfully saved" in page, page[-2000:]

    def _request(self, query, **fields):
        headers = {"Cookie": "; ".join(map("=".join, self._cookies.items()))}
        headers["Content-Type"] = "application/x-www-form-urlencoded"
        body = urllib.parse.urlencode({"_token": self._token, **fields}) if fields else None
        with contextlib.closing(http.client.HTTPConnection(ADDRESS)) as connection:
            connection.sock = self._lab.connect(ADDRESS, 80, 120)
            connection.request("POST" if fields else "GET", f"/roundcube/?{query}", body, headers)
            reply = connection.getresponse()
            page = reply.read().decode()
        for cookie in reply.headers.get_all("Set-Cookie", ()):
            name, _, value = cookie.partition(";")[0].partition("=")
            self._cookies[name] = value
        self._token = "".join(re.findall(r'"request_token":"(\w+)"', page)) or self._token
        return page


class User:
    """One user. Each method with a name from WEIGHTS is an action.

    messages, contacts: those that the server has acknowledged.
    deleted: the messages that the user has begun to delete.
    """

    def __init__(self, lab, name, has_webmail):
        self._lab, self.name = lab, name
        self.messages, self.contacts, self.deleted = set(), set(), set()
        self._imap = log_in(lab, name, PASSWORD)
        self._webmail = Webmail(lab, name) if has_webmail else None
        self.weights = {**WEIGHTS, "add_contact": 25 * has_webmail}
        self._folders = []
        for _ in range(20):
            subject, text = self._new_message()
            _ok(self._imap.append("INBOX", None, None, text))
            self.messages.add(subject)

    def receive(self):
        subject, text = self._new_message()
        with smtplib.SMTP(local_hostname="elsewhere.example") as client:
            client.sock = self._lab.connect(ADDRESS, 25, 120)
            client.getreply()
            client.sendmail("citizen@elsewhere.example", [f"{self.name}@{DOMAIN}"], text)
            self.messages.add(subject)

    def flag(self):
        for uid, _ in self._some_message():
            _ok(self._imap.uid("STORE", uid, random.choice("+-") + "FLAGS", r"(\Seen)"))

    def move(self, target=None):
        target = target or random.choice(["INBOX", *self._folders])
        for uid, _ in self._some_message(target):
            _ok(self._imap.uid("MOVE", uid, target))

    def delete(self):
        for uid, subject in self._some_message():
            self.deleted.add(subject)
            _ok(self._imap.uid("STORE", uid, "+FLAGS", r"(\Deleted)"))
            _ok(self._imap.expunge())

    def file_away(self):
        """Create a folder, and put a message there at once."""
        self._folders.append(f"INBOX.case{next(_NUMBERS)}")
        _ok(self._imap.create(self._folders[-1]))
        self.move(self._folders[-1])

    def rename(self):
        if self._folders:
            number, new = random.randrange(len(self._folders)), f"INBOX.case{next(_NUMBERS)}"
            _ok(self._imap.select("INBOX"))
            _ok(self._imap.rename(self._folders[number], new))
            self._folders[number] = new

    def add_contact(self):
        name = f"contact{next(_NUMBERS)}"
        self._webmail.add_contact(name)
        self.contacts.add(name)

    def _new_message(self):
        subject = f"{self.name}-{next(_NUMBERS)}"
        lines = [f"Subject: {subject}", f"Message-ID: <{subject}@elsewhere.example>", ""]
        lines += ["Dear clerk, this is my request."] * random.randrange(300)
        return subject, "\r\n".join([*lines, LAST_LINE, ""]).encode()

    def _some_message(self, excluded=None):
        """Select a folder, and yield the UID and the subject of one message, if it has any."""
        folder = random.choice(["INBOX", random.choice(["INBOX", *self._folders])])
        if folder != excluded and (count := int(_ok(self._imap.select(folder))[-1])):
            number = str(random.randint(1, count))
            reply = repr(_ok(self._imap.fetch(number, "(UID BODY.PEEK[HEADER.FIELDS (SUBJECT)])")))
            yield re.search(r"UID (\d+)", reply)[1], re.search(r"Subject: ([\w-]+)", reply)[1]


def _ok(reply):
    assert reply[0] == "OK", reply
    return reply[1]


class Office:
    """All users. actions: how many they have finished."""

    def __init__(self, lab, has_webmail):
        self.users = [User(lab, name, has_webmail) for name in USERS]
        self.actions = 0

    def all(self, kind):
        """Return the present union of User.messages, .contacts or .deleted."""
        return set().union(*(getattr(user, kind).copy() for user in self.users))

    @contextlib.contextmanager
    def working(self, per_second):
        """Let the users act at random moments. One who is behind catches up."""
        stop = threading.Event()

        def work(user):
            due = time.monotonic()
            while True:
                due += random.expovariate(per_second / len(self.users))
                if stop.wait(max(0, due - time.monotonic())):
                    return
                [action] = random.choices(list(user.weights), user.weights.values())
                getattr(user, action)()
                self.actions += 1

        with ThreadPoolExecutor(len(self.users)) as pool:
            results = pool.map(work, self.users)
            try:
                yield
            finally:
                stop.set()
            list(results)
