# SPDX-License-Identifier: GPL-2.0-or-later
"""A real Cyrus or Dovecot has all old mail after the repair of a copy from different moments."""

from __future__ import annotations

import json
import re

import pytest
from exchanging import SUITE, server
from test_restore_uids import (
    CYRUS_FUNCTIONS,
    DOVECOT_FUNCTIONS,
    add,
    start_cyrus,
    start_dovecot,
)

from mailha.tasks import description
from mailserver.recipe import DOVECOT, MAIL

pytestmark = pytest.mark.each_debian

HAS_2_3 = SUITE in ("bullseye", "bookworm")

# Runs IMAP commands. Without any, it prints the subjects in each folder.
CLIENT = """
import imaplib, json, re, sys
imap = imaplib.IMAP4("127.0.0.1")
imap.login("anna", "secret")
for command in sys.argv[1:]:
    imap.send(f"x {command}\\r\\n".encode())
    while not (line := imap.readline()).startswith(b"x "):
        pass
    assert line.startswith(b"x OK"), line
folders = {}
for line in [] if sys.argv[1:] else imap.list()[1]:
    name = line.decode().split(" ", line.count(b" ", 0, line.index(b")")) + 2)[-1]
    if not re.search(rb"(?i)noselect|nonexistent", line):
        result, [count] = imap.select(name)
        assert result == "OK", name
        items = imap.fetch("1:*", "BODY.PEEK[]")[1] if int(count) else []
        texts = [item[1] for item in items if isinstance(item, tuple)]
        assert len(texts) == int(count) and all(b"text" in text for text in texts), name
        folders[name.strip('"')] = sorted(text.split()[1].decode() for text in texts)
print(json.dumps(folders))
"""

CYRUS = f"""{CYRUS_FUNCTIONS}
PATH=$PATH:/usr/lib/cyrus/bin
inbox() {{ mbpath -m user/anna; }}
purge() {{ cyr_expire -E 1 -X 0 -D 0; }}
"""

DOVECOT_TOOLS = f"""{DOVECOT_FUNCTIONS}
inbox() {{ doveadm mailbox path -u anna -t index INBOX; }}
purge() {{ doveadm purge -u anna; }}
"""

# As BlueMind has it.
BY_NAME = """mailbox_legacy_dirs: yes
metapartition-default: /mail/meta
metapartition_files: header index cache
"""


def configure_cyrus(machine, settings):
    machine.sh(f"""stop; install -d -o cyrus /mail/meta
        printf '{settings}' >>/etc/imapd.conf; start""")


@pytest.fixture
def store(request, checkout_layer):
    kind, *options = request.param.split()
    is_cyrus = kind == "cyrus"
    software = (CYRUS, MAIL) if is_cyrus else (DOVECOT_TOOLS, DOVECOT)
    with server(checkout_layer, *software) as machine:
        machine.write("/root/imap", CLIENT)
        start_cyrus(machine) if is_cyrus else start_dovecot(machine, kind, *options)
        if is_cyrus and options:
            configure_cyrus(machine, BY_NAME)
        yield machine


def stores(*kinds, weekly=()):
    slow = [pytest.param(kind, marks=pytest.mark.weekly) for kind in weekly]
    return pytest.mark.parametrize("store", [*kinds, *slow], indirect=True)


def imap(machine, *commands):
    result = machine.sandbox.run(["python3", "/root/imap", *commands], timeout=300)
    assert result.returncode == 0, result.stderr
    return json.loads(result.stdout)


def describe(machine, **facts):
    path = f"/backup{description.FILE}"
    machine.write(path, json.dumps({**json.loads(machine.sandbox.path(path).read_text()), **facts}))


def restore_mixed(machine, *commands):
    """Restore a copy that has all new files, but of the changed ones only those of the INBOX."""
    machine.sh("touch /root/began; save")
    imap(machine, *commands)
    changed = machine.sh("""rsync -aRdI --no-r $(inbox)/ /backup
        rsync -aR --ignore-existing /mail /backup
        find /mail -cnewer /root/began \\( -type d -print -o -printf '%h\\n' \\)""")
    describe(machine, changed=changed.splitlines())
    machine.restore("fresh")


def repair(machine):
    return machine.sh("exchange-data repair 2>&1 || echo 'the jobs wait'")


def open_folders(machine):
    return machine.sh("exchange-data open_folders 2>&1 || :")


@stores("cyrus", "mdbox", weekly=["cyrus by-name", "sdbox", "sdbox ~/indexes", "mdbox ~/indexes"])
def test_message_that_moved_during_the_copy_is_not_lost(store):
    add(store, "filed", "in-new", "stays")
    add(store, "old", folder="Filed")
    add(store, "renamed", folder="Projects")
    moves = ["SELECT INBOX", "UID MOVE 1 Filed", 'CREATE "New one"', 'UID MOVE 2 "New one"']
    restore_mixed(store, *moves, "RENAME Projects Work")
    raised = add(store, "later", folder="Filed")
    assert "filed" not in raised["uids"] and raised["uids"]["later"] > 10_000
    assert repair(store) == ""
    folders = imap(store)
    # Dovecot may put a message back where it was, or show it in both folders.
    assert "filed" in folders["Filed"] + folders["INBOX"] and folders["New one"] == ["in-new"]
    assert {"later", "old"} <= set(folders["Filed"]) and "stays" in folders["INBOX"]
    names = sorted(folders.keys() & {"Projects", "Work"})
    assert names and all(folders[name] == ["renamed"] for name in names)
    assert repair(store) == "" and imap(store) == folders
    now = add(store, "last", folder="Filed")
    assert now["UIDVALIDITY"] == raised["UIDVALIDITY"]
    assert now["HIGHESTMODSEQ"] > raised["HIGHESTMODSEQ"]
    assert now["uids"]["last"] > raised["uids"]["later"]
    assert add(store, "last")["uids"]["last"] > 10_000
    for duplicate in names[:-1]:
        imap(store, f"DELETE {duplicate}")
    store.sh("purge")
    assert imap(store)[names[-1]] == ["renamed"]


@pytest.mark.weekly
@stores("mbox")
def test_mbox_files_that_are_newer_than_their_indexes_have_each_message(store):
    add(store, "filed", "stays")
    add(store, "old", folder="Filed")
    store.sh("save")
    imap(store, "SELECT INBOX", "UID MOVE 1 Filed")
    store.sh("rsync -aRI --exclude='dovecot*' /mail /backup")
    store.restore("fresh")
    assert repair(store) == "" and int(open_folders(store)) >= 2
    assert imap(store) == {"INBOX": ["stays"], "Filed": ["filed", "old"]}


@pytest.mark.weekly
@pytest.mark.parametrize("store", ["mdbox"], indirect=True)
def test_purge_spares_a_renamed_folder_of_a_user_who_has_no_inbox(store):
    store.sh("""doveadm mailbox create -u anna Projects
        printf 'Subject: renamed\\n\\ntext\\n' | doveadm save -u anna -m Projects; save
        doveadm mailbox rename -u anna Projects Work; rsync -aR --ignore-existing /mail /backup""")
    describe(store, changed=[store.sh("doveadm mailbox path -u anna Work")])
    store.restore("fresh")
    assert repair(store) == ""
    store.sh("doveadm mailbox delete -u anna Projects; purge")
    assert imap(store)["Work"] == ["renamed"]


@stores("cyrus", "sdbox", weekly=["cyrus by-name", "mdbox", "maildir", "maildir ~/indexes"])
def test_damaged_folder_fails_the_test_and_odd_ones_do_not(store):
    add(store, "first")
    add(store, "last", folder="Damaged")
    odd = ["Empty", '"a (b) c"', "-x", "&AMQ-rger", "x@y"]
    imap(store, *(f"CREATE {name}" for name in [*odd, "Gone"]), "DELETE Gone")
    store.sh("save")
    assert int(open_folders(store)) >= len(odd) + 2
    store.sh("grep -rlZ '^Subject: last' /mail --exclude='*.cache' | xargs -0 chmod 0")
    store.sh("find /mail -name '[0-9]*.' -perm 0 -delete")  # Cyrus's tool only looks for the file
    assert "the mail server cannot read" in (failure := open_folders(store))
    assert "Damaged" in failure or "INBOX" in failure  # mdbox has both in one file


@pytest.mark.weekly
@stores("cyrus", "cyrus by-name")
def test_cyrus_folder_without_directory_or_with_a_torn_index_opens_again(store):
    for folder in ("Lost", "Torn", "Garbage", "Lacking", "parent/child", '"st*r"'):
        add(store, "one", "two", folder=folder)
    imap(store, "SELECT Torn", "STORE 1 +FLAGS \\Flagged")
    torn = add(store, folder="Torn")
    store.sh("""save; rm -rf /backup$(mbpath user/anna/Lost) /backup$(mbpath -m user/anna/Lost)
        rm /backup$(mbpath user/anna/Lacking)/1.
        truncate -s -10 /backup$(mbpath -m user/anna/Torn)/cyrus.index
        truncate -s 7 /backup$(mbpath -m user/anna/Garbage)/cyrus.index""")
    store.restore("fresh")
    named = re.findall(r"user/anna/(\w+)", open_folders(store))
    assert sorted(named) == ["Garbage", "Lacking", "Lost", "Torn"]
    assert repair(store) == "" and open_folders(store).isdigit()
    folders = imap(store)
    assert [len(folders[name]) for name in ("Lost", "Lacking", "Torn", "Garbage")] == [0, 1, 2, 2]
    assert add(store, folder="Torn")["UIDVALIDITY"] == torn["UIDVALIDITY"]
    assert "Flagged: 1" in store.sh("mbexamine user/anna/Torn")


@pytest.mark.weekly
@pytest.mark.skipif(SUITE == "bullseye", reason="Cyrus 3.2 names each directory after its folder")
@stores("cyrus")
def test_new_cyrus_folder_does_not_take_the_name_of_an_old_one(store):
    add(store, "moved")
    add(store, "old", folder="Archive")
    restore_mixed(store, "RENAME Archive Older", "CREATE Archive", "SELECT INBOX", "MOVE 1 Archive")
    assert repair(store) == ""
    assert sorted(imap(store).values()) == [[], ["moved"], ["old"]]


@pytest.mark.weekly
@stores("cyrus")
def test_cyrus_keeps_the_messages_of_a_partition_that_is_not_mounted(store):
    store.sh("install -d -o cyrus /archive")
    configure_cyrus(store, "archive_enabled: yes\\narchivepartition-default: /archive\\n")
    configure_cyrus(store, "archive_maxsize: 0\\n")
    add(store, "archived")
    store.sh("save; grep -rq archived /archive; mv /archive /unmounted")
    assert "user/anna is damaged; mount /archive" in repair(store)
    store.sh("mv /unmounted /archive")
    assert add(store)["uids"] == {"archived": 1}


@pytest.mark.weekly
@stores("cyrus")
def test_healthy_folder_that_the_tools_cannot_name_keeps_its_entry(store):
    configure_cyrus(store, "virtdomains: userid\\n")
    add(store, "one", folder="x@y")
    entries = store.sh("save; ctl_mboxlist -d")
    assert "Cyrus's tools do not find the folder" in repair(store)
    assert store.sh("ctl_mboxlist -d") == entries and open_folders(store) == "1"


@pytest.mark.weekly
@stores("cyrus", "mdbox")
def test_unsettled_mailbox_is_named(store):
    add(store, "one")
    store.sh("save")
    describe(store, changed=[], unsettled=[store.sh("inbox"), "/mail/other"])
    warnings = repair(store).splitlines()
    assert warnings[0].startswith("warning: /mail/other kept changing")
    assert warnings[1].partition(" kept")[0].endswith(("user/anna", "the mailbox of anna"))


USERS_2_3 = """userdb {
  driver = passwd-file
  args = /etc/dovecot/users
}
namespace inbox {
  inbox = yes
  prefix = INBOX/
  separator = /
}
namespace {
  type = public
  prefix = Public/
  separator = /
  location = sdbox:/mail/public
}
"""

USERS_2_4 = """userdb passwd-file {
  passwd_file_path = /etc/dovecot/users
}
namespace inbox {
  inbox = yes
  prefix = INBOX/
  separator = /
}
namespace public {
  type = public
  prefix = Public/
  separator = /
  mail_path = /mail/public
}
"""


@pytest.mark.weekly
@stores("sdbox")
def test_public_folder_and_home_without_the_name_of_its_user_are_repaired(store):
    store.write("/etc/dovecot/users", "anna::5000:5000::/mail/1001\nnobody::1:1::/nonexistent\n")
    store.write("/root/users", USERS_2_3 if HAS_2_3 else USERS_2_4)
    store.sh("""stop; sed -i '/^userdb/,/^}/d' /etc/dovecot/dovecot.conf
        cat /root/users >>/etc/dovecot/dovecot.conf; start""")
    add(store, "private", "public")
    for folder in ("INBOX/Filed", "Public/News"):
        add(store, "old", folder=folder)
    restore_mixed(store, "SELECT INBOX", "UID MOVE 1 INBOX/Filed", "UID MOVE 2 Public/News")
    assert repair(store) == ""
    folders = imap(store)
    assert folders["INBOX/Filed"] == ["old", "private"]
    assert folders["Public/News"] == ["old", "public"] and open_folders(store) == "3"


@pytest.mark.weekly
@stores("sdbox")
def test_folder_without_a_user_is_named(store):
    add(store, "one")
    store.sh("cp -a /mail/anna/mail /mail/+former; save")
    assert "the index in /mail/+former/mailboxes/INBOX/dbox-Mails was not rebuilt" in repair(store)
    assert store.sh("ls /mail").split() == ["+former", "anna"]
