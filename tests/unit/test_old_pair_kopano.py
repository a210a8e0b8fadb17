# SPDX-License-Identifier: GPL-2.0-or-later
"""examples/old-pair/fetch-kopano, with stand-ins for kopano-backup and for ssh."""

from __future__ import annotations

import calendar
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

CHECKOUT = Path(__file__).resolve().parents[2]

# At this time it is already the next day on the new server, and still the same on the old pair.
COPIED = calendar.timegm((2026, 3, 14, 15, 15, 0))
AS_SHOWN = "2026-03-15 00:15"

PROGRAMS = {
    "kopano-backup": f'exec {sys.executable} -I {CHECKOUT}/lab/kopano/standin/backup.py "$@"',
    "ssh": """while [ "$1" != -- ]; do shift; done
        [ "$2" = old ] || { echo 'No route to host' >&2; exit 255; }
        TZ=XXX+16 STANDIN_STORES=$HOME/old exec sh -c "$3"
    """,
}


def store(*keys, rules="old", fault=""):
    """Return a store. The item "early" is days older than the copy, and the others are newer."""
    items = []
    for key in keys:
        delivered = COPIED + (-2 * 86400 if key == "early" else 1)
        items.append({"key": key, "folder": "Inbox", "delivered": delivered})
    return {"items": items, "rules": rules, "fault": fault}


class Servers:
    def __init__(self, top, release):
        self._top, self._release = top, release
        for directory in ("bin", "tmp"):
            (top / directory).mkdir()
        for name, script in PROGRAMS.items():
            (top / "bin" / name).write_text(f"#!/bin/sh\n{script}\n")
            (top / "bin" / name).chmod(0o755)

    def fill(self, **servers):
        for name, stores in servers.items():
            (self._top / name).write_text(json.dumps({"release": self._release, "stores": stores}))

    def stores(self, server):
        return json.loads((self._top / server).read_text())["stores"]

    def fetch(self, *users, host="old", time=AS_SHOWN):
        top = self._top
        variables = {"HOME": str(top), "TMPDIR": f"{top}/tmp", "STANDIN_STORES": f"{top}/new"}
        variables.update(PATH=f"{top}/bin:{os.environ['PATH']}", TZ="XXX-9")
        command = ["bash", CHECKOUT / "examples/old-pair/fetch-kopano", host, time, *users]
        result = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=300)
        assert not os.listdir(top / "tmp")
        return result


@pytest.fixture
def servers(tmp_path, request):
    return Servers(tmp_path, getattr(request, "param", 11))


def test_users_get_the_newer_mail_once_and_keep_their_own_mail_and_rules(servers):
    odd = "firm/o'b $x@firm"
    old = {"anna": store("early", "both", "new"), odd: store("new"), "public": store("new")}
    servers.fill(
        old=old, new={"anna": store("both", "later", rules="new"), odd: store(), "public": store()}
    )
    for count in (1, 0):
        result = servers.fetch()
        assert (result.returncode, result.stderr) == (0, "")
        assert f"anna: {count} copied" in result.stdout
        anna = store("both", "later", "new", rules="new")
        assert servers.stores("new") == {"anna": anna, odd: store("new"), "public": store("new")}
    assert servers.stores("old") == old


@pytest.mark.parametrize("servers", [8, 11], indirect=True)
def test_each_user_who_fails_is_named_and_the_others_get_their_mail(servers):
    names = ["crashes", "deleted", "full", "unreadable", "zoe"]
    old = {name: store("first", "second") for name in names}
    old["unreadable"]["fault"] = "item"
    new = {"crashes": store(fault="store"), "full": store(fault="item")}
    servers.fill(old=old, new={**new, "unreadable": store(), "zoe": store()})
    result = servers.fetch(*names)
    assert "missing for: crashes, deleted, full, unreadable. Fix" in result.stderr
    assert result.returncode == 1 and "MAPIErrorStoreFull" in result.stderr
    assert servers.stores("new")["zoe"] == store("first", "second")
    assert servers.stores("new")["unreadable"] == store("second")


@pytest.mark.parametrize(
    "users, missing",
    [([], "each user who is not listed above"), (["anna"], "anna"), (["a b"], "a b")],
)
def test_store_that_is_not_exported_is_no_success(servers, users, missing):
    servers.fill(old={"anna": store("new", fault="store")}, new={"anna": store()})
    result = servers.fetch(*users)
    assert result.returncode == 1 and f"missing for: {missing}. Fix" in result.stderr


@pytest.mark.parametrize(
    "options, code, text",
    [
        ({"host": "gone"}, 1, "No mail was fetched from gone"),
        ({"time": "23:59 tomorrow"}, 2, "is in the future"),
        ({"time": ""}, 2, "usage"),
        ({"time": "soon"}, 1, "invalid date"),
    ],
)
def test_wrong_host_or_time_is_no_success(servers, options, code, text):
    result = servers.fetch(**options)
    assert result.returncode == code and text in result.stderr


def test_time_is_accepted_as_mailha_spare_prints_it_on_the_same_day(servers):
    servers.fill(old={"anna": store()}, new={"anna": store()})
    assert servers.fetch(time="00:00 today").returncode == 0
