# SPDX-License-Identifier: GPL-2.0-or-later
"""After a restore or a takeover, a real Dovecot or Cyrus uses no UID that a client has seen."""

from __future__ import annotations

import json

import pytest
from exchanging import SUITE, documented, server

from mailha.products.counters import MIN_UID_GAP
from mailserver.recipe import DOVECOT, MAIL

pytestmark = pytest.mark.each_debian

# Adds messages to a folder, and prints what the clients then see.
CLIENT = """
import imaplib, json, poplib, re, sys
folder, *subjects = sys.argv[1:]
imap = imaplib.IMAP4("127.0.0.1")
imap.login("anna", "secret")
imap.create(folder)
for subject in subjects:
    message = f"Subject: {subject}\\r\\n\\r\\ntext\\r\\n".encode()
    assert imap.append(folder, None, None, message)[0] == "OK"
assert imap._simple_command("SELECT", folder, "(CONDSTORE)")[0] == "OK"
imap.state = "SELECTED"
seen = {name: int(imap.response(name)[1][0] or 0) for name in ("UIDVALIDITY", "HIGHESTMODSEQ")}
seen["uids"] = {}
for item in imap.uid("FETCH", "1:*", "(BODY.PEEK[HEADER.FIELDS (SUBJECT)])")[1]:
    if isinstance(item, tuple):
        seen["uids"][item[1].split()[1].decode()] = int(re.search(rb"UID (\\d+)", item[0])[1])
imap.logout()
pop = poplib.POP3("127.0.0.1")
pop.user("anna")
pop.pass_("secret")
seen["uidls"] = [line.split()[1].decode() for line in pop.uidl()[1]]
pop.quit()
print(json.dumps(seen))
"""

DOVECOT_FUNCTIONS = """
start() { dovecot </dev/null >/dev/null 2>&1; await "ss -ltn | grep :143"; }
stop() { doveadm stop; await "! pgrep -r RSD -x 'dovecot|imap|pop3|anvil'"; }
save() { exchange-data save dovecot /mail; }
complaints() { grep -E 'Error|Warning|Panic' /var/log/dovecot.log | grep -v 'master: ' || :; }
"""

# This user database cannot list its users.
DOVECOT_2_3 = """mail_location = {driver}:~/mail{index}
disable_plaintext_auth = no
passdb {{
  driver = static
  args = password=secret
}}
userdb {{
  driver = static
  args = uid=5000 gid=5000 home=/mail/%n allow_all_users=yes
}}
"""

DOVECOT_2_4 = """dovecot_config_version = 2.4.0
dovecot_storage_version = 2.4.0
mail_driver = {driver}
mail_path = ~/mail
mail_index_path = {index}
mail_home = /mail/%{{user}}
mail_uid = 5000
mail_gid = 5000
passdb static {{
  password = secret
}}
userdb static {{
  allow_all_users = yes
}}
"""

CYRUS_FUNCTIONS = """
start() {
    setsid /usr/lib/cyrus/bin/master -d -p /run/cyrus/pid </dev/null >/dev/null 2>&1
    await "ss -ltn | grep :143"
}
stop() { kill $(cat /run/cyrus/pid); await "! pgrep -r RSD -u cyrus"; }
save() { exchange-data save cyrus /mail; }
complaints() {    # reconstruct prints each mailbox, and what it would repair
    runuser -u cyrus -- /usr/lib/cyrus/bin/reconstruct -n -r user/anna | grep ' ' || :
}
"""

IMAPD = """configdirectory: /mail/conf
partition-default: /mail/spool
defaultpartition: default
unixhierarchysep: yes
autocreate_quota: 0
allowplaintext: yes
sasl_pwcheck_method: alwaystrue
mboxname_lockpath: /run/cyrus/lock
proc_path: /run/cyrus/proc
conversations: yes
"""

CYRUS_SERVICES = """START {
 recover cmd="/usr/sbin/cyrus ctl_cyrusdb -r"
}
SERVICES {
 pop3 cmd="pop3d" listen="127.0.0.1:110"
 imap cmd="imapd" listen="127.0.0.1:143"
}
"""


# Prints the number of matches, and the CPU seconds that Cyrus has needed for the search.
SEARCH = """
import imaplib, os, subprocess
def used():
    rows = subprocess.getoutput("pgrep -x imapd | xargs -I PID cat /proc/PID/stat").splitlines()
    return sum(sum(map(int, row.split()[13:15])) for row in rows) / os.sysconf("SC_CLK_TCK")
imap = imaplib.IMAP4("127.0.0.1")
imap.login("anna", "secret")
imap.select()
before = used()
print(len(imap.search(None, "SUBJECT", "later")[1][0].split()), used() - before)
"""


def start_dovecot(machine, driver, index=""):
    if SUITE in ("bullseye", "bookworm"):
        settings = DOVECOT_2_3.format(driver=driver, index=index and f":INDEX={index}")
    else:
        settings = DOVECOT_2_4.format(driver=driver, index=index)
    settings += "protocols = imap pop3\nlisten = 127.0.0.1\nssl = no\n"
    machine.write("/etc/dovecot/dovecot.conf", f"{settings}log_path = /var/log/dovecot.log\n")
    machine.sh("install -d -o 5000 -g 5000 /mail; start")


def start_cyrus(machine):
    machine.write("/etc/imapd.conf", IMAPD)
    machine.write("/etc/cyrus.conf", CYRUS_SERVICES)
    machine.sh("""install -d -o cyrus /mail /mail/conf /mail/spool /run/cyrus /run/cyrus/lock
        install -d -o cyrus /run/cyrus/proc; start""")


@pytest.fixture
def dovecot(checkout_layer):
    with server(checkout_layer, DOVECOT_FUNCTIONS, DOVECOT) as machine:
        yield machine


@pytest.fixture
def cyrus(checkout_layer):
    with server(checkout_layer, CYRUS_FUNCTIONS, MAIL) as machine:
        start_cyrus(machine)
        yield machine


@pytest.fixture(params=["maildir", "sdbox", "mdbox", "mdbox ~/indexes", "mbox", "cyrus"])
def store(request):
    if request.param == "cyrus":
        return request.getfixturevalue("cyrus")
    machine = request.getfixturevalue("dovecot")
    start_dovecot(machine, *request.param.split())
    return machine


def add(machine, *subjects, folder="INBOX"):
    machine.write("/root/client", CLIENT)
    return json.loads(machine.sh(f"python3 /root/client {folder} {' '.join(subjects)}"))


def wait_for_later_uidvalidity(machine, *folders):
    """Wait until the time in seconds, as a new UIDVALIDITY, is above those of the folders."""
    latest = max(folder["UIDVALIDITY"] for folder in folders)
    machine.sh(f"await '[ $(date +%s) -gt {latest} ]'")


def test_new_message_gets_no_known_uid(store):
    add(store, "saved")
    add(store, "saved", folder="Unchanged")
    store.sh("save")
    known = add(store, "lost", "also-lost")
    for where, subject in (("pair", "first"), ("pair", "second"), ("fresh", "third")):
        assert "warning" not in store.restore(where)
        assert add(store)["HIGHESTMODSEQ"] > known["HIGHESTMODSEQ"]
        now, last = add(store, subject), max(known["uids"].values())
        assert now["UIDVALIDITY"] == known["UIDVALIDITY"] and now["uidls"][0] == known["uidls"][0]
        assert now["uidls"][1] not in known["uidls"]
        if where == "pair":
            assert now["uids"] == {"saved": 1, subject: last + 1}
            assert add(store, "new", folder="Unchanged")["uids"]["new"] == last - 1
        else:
            assert now["uids"].pop(subject) > MIN_UID_GAP and now["uids"] == {"saved": 1}
        known = now
    assert store.sh("complaints; save") == ""


def test_takeover_with_an_older_copy_uses_no_uid_again(store):
    add(store, "mirrored")
    store.sh("cp -a /mail /copy")  # the server is running, as it is when a node dies
    known = add(store, "lost", "also-lost")
    store.sh("stop; find /mail -mindepth 1 -delete; cp -a /copy/. /mail")
    for subject in ("first", "second"):
        assert store.sh("exchange-data takeover dovecot /mail; start") == ""
        now = add(store, subject)
        assert now["UIDVALIDITY"] == known["UIDVALIDITY"] and now["uidls"][0] == known["uidls"][0]
        assert now["uids"][subject] > max(known["uids"].values()) and now["uids"]["mirrored"] == 1
        assert now["uidls"][-1] not in known["uidls"]
        assert now["HIGHESTMODSEQ"] > known["HIGHESTMODSEQ"]
        assert store.sh("complaints; stop") == ""
        known = now


@pytest.mark.parametrize("store", ["maildir"], indirect=True)
@pytest.mark.parametrize("ahead", ["dovecot-uidlist", "dovecot.index.log"])
def test_interrupted_takeover_may_raise_one_file_of_a_folder_twice(store, ahead):
    add(store, "mirrored")
    store.sh(f"""stop; file=/mail/anna/mail/{ahead}; cp -a /mail /copy
        exchange-data takeover dovecot /mail; cp -a $file /root/raised; cp -a /copy/. /mail
        cp -a /root/raised $file; exchange-data takeover dovecot /mail; start""")
    uids = add(store, "new")["uids"]
    assert uids["mirrored"] == 1 and uids["new"] > MIN_UID_GAP
    assert store.sh("complaints") == ""


@pytest.mark.parametrize("store", ["maildir", "sdbox"], indirect=True)
def test_folder_that_is_made_again_gets_a_new_uidvalidity(store):
    add(store, "saved", folder="dovecot-uidvalidity")
    store.sh("save; doveadm mailbox create -u anna $(seq 60)")  # faster than the clock
    known = add(store, "lost", folder="Junk")
    for where in ("pair", "fresh"):
        assert "warning" not in store.restore(where)
        now = add(store, "new", folder="Junk")
        assert now["UIDVALIDITY"] > known["UIDVALIDITY"] and now["uids"] == {"new": 1}
        known = now
    assert add(store, folder="dovecot-uidvalidity")["uids"] == {"saved": 1}
    assert store.sh("complaints") == ""


def test_gap_does_not_slow_each_search_of_cyrus(cyrus):
    cyrus.sh("stop; sed -i '/^conversations/c search_engine: squat' /etc/imapd.conf; start")
    add(cyrus, "saved")
    cyrus.sh("save")
    cyrus.date_back(7)
    cyrus.restore("fresh")
    add(cyrus, "later")
    cyrus.write("/root/search", SEARCH)
    cyrus.sh("runuser -u cyrus /usr/lib/cyrus/bin/squatter; find /mail -name '*.squat' | grep .")
    matches, seconds = cyrus.sh("python3 /root/search").split()
    assert matches == "1" and float(seconds) < 1


def test_deleted_mailbox_continues_after_a_gap(dovecot):
    start_dovecot(dovecot, "maildir")
    saved = add(dovecot, "saved")
    dovecot.sh("save; rm -r /mail/anna")
    wait_for_later_uidvalidity(dovecot, saved)
    assert add(dovecot, "in-another-inbox")["UIDVALIDITY"] != saved["UIDVALIDITY"]
    assert "warning" not in dovecot.restore("pair")
    dovecot.sh("find /mail/anna -name 'dovecot.index*' -delete")  # as administrators do
    assert add(dovecot, "new")["uids"]["new"] > MIN_UID_GAP
    assert dovecot.sh("complaints; save") == ""


def test_busy_folder_with_a_rotated_log_continues(dovecot):
    start_dovecot(dovecot, "sdbox")
    dovecot.sh("""printf 'mail_index_log_rotate_max_size = 4k\\n' >>/etc/dovecot/dovecot.conf
        doveadm reload""")
    add(dovecot, *map(str, range(60)))
    dovecot.sh("ls /mail/anna/mail/mailboxes/INBOX/dbox-Mails/dovecot.index.log.2; save")
    known = add(dovecot, *map(str, range(60, 120)))
    assert "warning" not in dovecot.restore("pair")
    assert add(dovecot)["HIGHESTMODSEQ"] > known["HIGHESTMODSEQ"]
    assert add(dovecot, "new")["uids"]["new"] == 121
    assert dovecot.sh("complaints; save") == ""


# What a power cut or a live backup does to the log of a folder that also has an index.
DAMAGES = (
    "truncate -s -6 $log",
    "truncate -s +4096 $log",
    ": >$log",
    "rm $log",
)

OTHER_FORMATS = [
    pytest.param(driver, marks=pytest.mark.weekly) for driver in ("maildir", "sdbox", "mdbox")
]


@pytest.mark.parametrize("driver", ["mbox", *OTHER_FORMATS])
def test_takeover_with_a_torn_log_uses_no_uid_again(dovecot, driver):
    start_dovecot(dovecot, driver)
    dovecot.sh("""printf 'mail_index_log_rotate_max_size = 4k\\n' >>/etc/dovecot/dovecot.conf
        doveadm reload""")
    mirrored = add(dovecot, *map(str, range(60)))
    dovecot.sh("cp -a /mail /copy")
    known = add(dovecot, "lost", "also-lost")
    for damage in DAMAGES:
        script = f"""stop; find /mail -mindepth 1 -delete; cp -a /copy/. /mail
            log=$(find /mail -name dovecot.index.log); test -f ${{log%.log}}; {damage}
            exchange-data takeover dovecot /mail; start"""
        assert dovecot.sh(script) == "", damage
        add(dovecot)
        now = add(dovecot, "new")
        assert now["uids"].keys() == {*mirrored["uids"], "new"}, damage
        assert now["UIDVALIDITY"] == known["UIDVALIDITY"], damage
        assert now["uids"]["new"] > MIN_UID_GAP and now["uidls"][-1] not in known["uidls"], damage
        assert set(now["uids"].values()).isdisjoint([61, 62]), damage
        assert now["HIGHESTMODSEQ"] > known["HIGHESTMODSEQ"], damage
        if driver == "maildir":
            assert now["uidls"][:-1] == mirrored["uidls"], damage


@pytest.mark.weekly
@pytest.mark.parametrize(
    "store, index, repair",
    [
        ("sdbox", "dovecot.index.log", "doveadm force-resync -u anna INBOX"),
        ("mdbox", "dovecot.index.log", "doveadm force-resync -u anna INBOX"),
        ("cyrus", "cyrus.index", "runuser -u cyrus /usr/lib/cyrus/bin/reconstruct user/anna"),
    ],
    indirect=["store"],
)
def test_folder_that_has_lost_its_index_gets_a_new_uidvalidity(store, index, repair):
    add(store, "saved")
    store.sh(f"save; find /backup/mail -name {index} -exec shred -n 0 -z -s 100 {{}} +")
    known = add(store, "lost")
    wait_for_later_uidvalidity(store, known)
    assert "warning" not in store.restore("pair")
    store.sh(f"{repair} || {repair}")
    now = add(store, "new")
    assert now["UIDVALIDITY"] > known["UIDVALIDITY"] and now["uids"].keys() == {"saved", "new"}
    assert now["uidls"][-1] not in known["uidls"]


def test_mbox_without_a_usable_index_is_refused_and_the_manual_renumbers_it(dovecot):
    """Dovecot itself keeps the UIDVALIDITY of an mbox whose index it rebuilds."""
    start_dovecot(dovecot, "mbox")
    add(dovecot, "saved")
    add(dovecot, "saved", folder="Other")
    dovecot.sh("save; seq 999 >/backup/mail/anna/mail/.imap/Other/dovecot.index.log")
    known = add(dovecot, "lost", folder="Other")
    assert "--ignore counters" in dovecot.sh("! exchange-data pair false 2>&1")
    assert "/Other is damaged" in dovecot.restore("pair", ignored="counters")
    assert add(dovecot, folder="Other")["UIDVALIDITY"] == known["UIDVALIDITY"]
    wait_for_later_uidvalidity(dovecot, known)
    dovecot.sh(documented("uid-validity").replace("anna@example.org", "anna"))
    assert add(dovecot, "new", folder="Other")["UIDVALIDITY"] > known["UIDVALIDITY"]


def test_manual_renumbers_the_folders_that_the_plan_warns_of(dovecot):
    start_dovecot(dovecot, "mbox", "MEMORY")
    add(dovecot, "saved")
    add(dovecot, "saved", folder="Other")
    dovecot.sh("save")
    known = [add(dovecot, "lost", folder=folder) for folder in ("INBOX", "Other")]
    assert "--ignore counters" in dovecot.sh("! exchange-data pair false 2>&1")
    assert "finds no folder of Dovecot or Cyrus" in dovecot.restore("pair", ignored="counters")
    wait_for_later_uidvalidity(dovecot, *known)
    dovecot.sh(documented("uid-validity").replace("anna@example.org", "anna"))
    now = [add(dovecot, "new", folder=folder) for folder in ("INBOX", "Other")]
    assert all(new["UIDVALIDITY"] > old["UIDVALIDITY"] for new, old in zip(now, known))
    assert len(now[0]["uidls"]) == 2 and not set(now[0]["uidls"]) & set(known[0]["uidls"])
    dovecot.sh("save")
