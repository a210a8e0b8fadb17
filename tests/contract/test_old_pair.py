# SPDX-License-Identifier: GPL-2.0-or-later
"""The procedure "If the old pair comes back" of docs/spare.md, with real Cyrus and Dovecot."""

from __future__ import annotations

import json
import shutil
import time

import pytest
from exchanging import AWAIT, CHECKOUT, SUITE, documented
from test_restore_uids import (
    CYRUS_FUNCTIONS,
    CYRUS_SERVICES,
    DOVECOT_2_3,
    DOVECOT_2_4,
    DOVECOT_FUNCTIONS,
    IMAPD,
)

from mailha.pair.node import shell
from mailha.pair.paths import KEY
from mailserver.recipe import DOVECOT, IMAPFILTER, MAIL
from twonode import layer

pytestmark = pytest.mark.each_debian

ANNA, BERT = "anna", "bert.b@example.org"
COPIED = int(time.time()) // 60 * 60 - 3600
BEFORE, AFTER = COPIED - 60, COPIED + 60
ODD_FOLDER = "Entw&APw-rfe &- &2D3eAA-"

CLIENT = r"""
import imaplib, json, re, sys
user, actions = json.load(sys.stdin)
imap = imaplib.IMAP4("127.0.0.1")
imap.login(user, "secret")
for verb, folder, *words in actions:
    imap.create(f'"{folder}"')
    if verb == "add":
        reply = imap.append(f'"{folder}"', words[0], words[1], words[2].encode())
        assert reply[0] == "OK", (folder, reply)
        continue
    imap.select(f'"{folder}"')
    [number] = imap.search(None, "SUBJECT", words[0])[1][0].split()
    if verb == "move":
        imap.create(words[1])
        assert imap.copy(number, words[1])[0] == "OK"
    imap.store(number, "+FLAGS", r"(\Deleted)")
    imap.expunge()
found = []
for line in filter(None, imap.list()[1]):
    if isinstance(line, tuple):
        name = b'"%s"' % line[1].replace(b'"', b'\\"')
    else:
        name = re.sub(rb'^\(.*?\) "." ', b"", line)
    if imap.select(name, readonly=True)[1] == [b"0"] or imap.state != "SELECTED":
        continue
    for reply in imap.fetch("1:*", "(FLAGS INTERNALDATE BODY.PEEK[])")[1][::2]:
        flags = sorted(set(map(bytes.decode, imaplib.ParseFlags(reply[0]))) - {r"\Recent"})
        date = int(imaplib.time.mktime(imaplib.Internaldate2tuple(reply[0])))
        folder = re.sub(r'^"(.*)"$', r"\1", name.decode())
        found.append([folder, " ".join(flags), date, reply[1].decode()])
print(json.dumps(found))
"""


def weekly(server):
    return pytest.param(server, marks=pytest.mark.weekly)


def message(subject, date, folder="INBOX", flags="", header=None):
    header = f"Message-ID: <{subject}@example.net>\r\n" if header is None else header
    return [folder, flags, date, f"{header}Subject: {subject}\r\n\r\ntext ä of {subject}\r\n"]


def use(host, user, *actions):
    """Act as a mail program, and return all messages. An action may be a message to add."""
    steps = [["add", *action] if isinstance(action, list) else action for action in actions]
    return sorted(json.loads(host.sh("python3 /root/client", stdin=json.dumps([user, steps]))))


@pytest.fixture
def machine_layers(server):
    recipes = (MAIL if server == "cyrus" else DOVECOT, IMAPFILTER)
    return [layer.ensure(SUITE, recipe, print) for recipe in recipes]


def install(host, server):
    """Return the shell functions `start` and `stop`."""
    host.write("/root/client", CLIENT)
    if server == "cyrus":
        # Only the test's own client gets in without a password and without TLS.
        settings = f"{IMAPD}virtdomains: userid\ndefaultdomain: home.example\n"
        strict = settings.replace("alwaystrue", "auxprop").replace(
            "plaintext: yes", "plaintext: no"
        )
        host.write("/etc/imapd.conf", strict)
        host.write("/etc/open.conf", settings)
        host.write("/etc/cyrus.conf", CYRUS_SERVICES.replace("imapd", "imapd -C /etc/open.conf"))
        host.sh("install -d -o cyrus /mail /mail/conf /mail/spool /run/cyrus /run/cyrus/lock")
        host.sh("install -d -o cyrus /run/cyrus/proc")
        return AWAIT + CYRUS_FUNCTIONS
    is_old = SUITE in ("bullseye", "bookworm")
    settings = (DOVECOT_2_3 if is_old else DOVECOT_2_4).format(driver=server, index="")
    userdb = "userdb passwd-file {\n  passwd_file_path = /etc/users\n}\n"
    if is_old:
        userdb = "userdb {\n  driver = passwd-file\n  args = /etc/users\n}\n"
    settings = settings[: settings.index("userdb")] + userdb
    settings += "protocols = imap\nlisten = 127.0.0.1\nssl = no\nlog_path = /var/log/dovecot.log\n"
    host.write("/etc/dovecot/dovecot.conf", settings)
    host.write("/etc/users", "".join(f"{user}::5000:5000::/mail/{user}\n" for user in (ANNA, BERT)))
    host.sh("install -d -o 5000 -g 5000 /mail")
    return AWAIT + DOVECOT_FUNCTIONS


def take_over(machines, server, *messages):
    """Give the old pair, bob, some messages of anna, and start alice from a copy."""
    new, old = machines.hosts
    functions = install(old, server)
    install(new, server)
    old.write("/root/.bashrc", "export TZ=XXX+7\n")  # Dovecot reports its dates in this zone
    old.sh(f"{functions}start")
    use(old, ANNA, *messages)
    use(old, BERT)
    old.sh(f"{functions}stop; tar -cf /root/copy /mail; start")
    shutil.copy(old.path("/root/copy"), new.path("/root/copy"))
    new.sh(f"{functions}tar -xf /root/copy -C /; start; cp {KEY} /root/.ssh/id_ed25519")
    new.sh(f"ssh-keyscan -t ed25519 {old.address} >>/root/.ssh/known_hosts")
    shutil.copytree(CHECKOUT / "examples", new.path("/usr/share/doc/mailha/examples"))
    return new, old


def fetch(new, old, *users):
    command = documented("fetch-mail", "spare.md").strip().replace("198.51.100.11", old.address)
    local_time = new.sh(f"TZ=XXX-9 date -d @{COPIED} '+%F %R'")
    command = command.replace("2026-03-14 09:15", local_time)
    result = new.node.attempt(shell(f"TZ=XXX-9 {command} {' '.join(users)}"), timeout=300)
    assert new.sh("ip netns list; pgrep -r RSD -f '^(systemd-socket|ssh )' || :") == ""
    return result


@pytest.mark.parametrize("server", ["cyrus", "mdbox", weekly("maildir"), weekly("sdbox")])
def test_users_get_the_mail_that_only_the_old_pair_has_and_nothing_twice(machines, server):
    copied = [message(name, BEFORE) for name in ("same", "deleted", "moved-on-old")]
    new, old = take_over(machines, server, *copied, message("moved-on-new", AFTER))
    missing = [
        message("new", AFTER, flags="$Label1 \\Flagged \\Seen"),
        message("new", AFTER, "Sent"),
        message("filed", AFTER + 1, ODD_FOLDER + ("" if server == "cyrus" else ' \\"x\\"')),
        message("no-id", AFTER, header=""),
        message("no-id", AFTER + 1, header=""),
        message("to-both", AFTER, "login"),
        ["INBOX", "", AFTER, "Subject: no body\r\n\r\n"],
        ["INBOX", "", AFTER, "Subject: large\r\n\r\n" + "* BYE\r\n1000 OK\r\n" * 50000],
    ]
    on_old = use(
        old,
        ANNA,
        *missing,
        message("queued", AFTER),
        message("thrown-away", AFTER, "Junk", "\\Deleted"),
        ("move", "INBOX", "moved-on-old", "Old"),
    )
    of_bert = use(old, BERT, message("to-both", AFTER))
    redelivered = "Received: by spare\r\nMessage-Id:\r\n <queued@example.net>\r\n"
    on_new = use(
        new,
        ANNA,
        message("queued", AFTER + 600, header=redelivered),
        message("later", AFTER + 600),
        ("move", "INBOX", "moved-on-new", "Archive"),
        ("delete", "INBOX", "deleted"),
    )
    for count in (len(missing), 0):
        code, output, errors = fetch(new, old)
        assert (code, errors) == (0, "") and f"anna: {count} copied" in output
        assert use(new, ANNA) == sorted([*on_new, *missing]) and use(new, BERT) == of_bert
    assert use(old, ANNA) == on_old


@pytest.mark.parametrize("server", [weekly("cyrus"), weekly("maildir")])
def test_unreadable_folder_is_reported_and_the_other_mail_is_fetched(machines, server):
    new, old = take_over(machines, server)
    readable = use(old, ANNA, message("readable", AFTER))
    use(old, ANNA, message("locked-away", AFTER, "Broken"))
    of_bert = use(old, BERT, message("other", AFTER))
    old.sh("grep -rl locked-away /mail | grep -v conf/ | xargs dirname | xargs chmod 0")
    code, _, errors = fetch(new, old, ANNA, BERT)
    assert code == 1 and "Broken on the old pair" in errors and "missing for: anna." in errors
    assert use(new, ANNA) == readable and use(new, BERT) == of_bert
