# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha spare` on the fake pair with further machines: each option in each state."""

from __future__ import annotations

import json
import shutil
from types import SimpleNamespace

import fake_spare
import pytest
from fake_pair import interrupted, openssh
from fake_pair.interruptions import abort
from fake_pair.registry import REPLACEMENTS
from fake_spare import (
    FLOATING,
    MAIL,
    add_machine,
    former_spare,
    lose_pair,
    mail_of_copies,
    orphaned,
    receiving,
    released,
    send,
    serving_spare,
    stand_ins,  # noqa: F401
    succeed,
    taking_over,
    without_spare,
    words,
)
from test_task_frame import state as snapshot

from mailha.common import activity
from mailha.console import questions
from mailha.pair import keys
from mailha.peering.peers import AUTHORIZED_KEYS
from mailha.products.counters import CLIENTS_NOTE
from mailha.services import contents
from mailha.site.records import spare
from mailha.tasks.spare import command, copies, on_pair, plan, sending, serving
from mailha.tasks.spare.receiving import PAIR, SERVING
from mailha.tasks.spare.state import State

CAROL, OTHER = fake_spare.ADDRESSES["carol"], "198.51.100.8"

TAKE_OVER, UNDO = "spare --pair-is-gone --yes", "spare --undo --yes"


def files(pair):
    return snapshot(pair, ["*.lock"])


def refuse(pair, line, on="carol"):
    """Run a command that must fail before it changes anything, and return its words."""
    before = files(pair)
    assert pair.run(line, on=on).code in (1, 2), pair.result.out
    assert files(pair) == before and "cannot be undone" not in words(pair.result)
    return words(pair.result)


def during_prompt(monkeypatch, event):
    def answer(*arguments):
        event()
        return True

    monkeypatch.setattr(questions, "ask_yes_no", answer)


def host_of(pair):
    return json.loads(pair.run("status --json").out)["spare"]["host"]


# The table


def former_spare_with_a_spare():
    pair = former_spare()
    succeed(pair, "spare carol --yes")
    return pair


def released_and_lost():
    pair = released()
    lose_pair(pair)
    return pair


LINES = {
    "show": "spare",
    "host": "spare dave --yes",
    "copy": "spare --copy",
    "interval": "spare --interval 30",
    "in_unit": "spare --in-unit",
    "prove": "spare --prove",
    "store": "spare --store",
    "pair_is_gone": TAKE_OVER,
    "undo": UNDO,
}
OF_THE_PAIR, OF_THE_SPARE = "host copy interval in_unit", "prove store pair_is_gone"

ON_A_NODE = {
    "show": (0, "Spare carol: copy"),
    "host": (0, "Spare dave: copy"),
    "copy": (0, "send a copy to carol"),
    "interval": (0, "every 30 min"),
    "in_unit": (0, ""),
    OF_THE_SPARE: (1, "this machine is no spare; run the command on the spare"),
    "undo": (0, "The copies to carol end"),
}
WAITING = {
    OF_THE_PAIR: (1, "this machine is the spare; run the command on the active node"),
    "prove": (0, "has passed the restore test"),
    "store": (0, ""),
    "pair_is_gone": (0, f"serves at {CAROL} as a single server"),
}
UNFINISHED = {
    "show": (0, "is unfinished"),
    f"{OF_THE_PAIR} prove store undo": (1, "finish it with 'mailha spare --pair-is-gone'"),
    "pair_is_gone": (0, f"serves at {CAROL} as a single server"),
}

EXPECTED = {
    "node without a spare": (
        without_spare,
        "alice",
        {
            "show": (0, "This pair has no spare"),
            "host": (0, "Spare dave: copy"),
            "copy interval in_unit undo": (1, "this pair has no spare"),
            OF_THE_SPARE: (1, "this machine is no spare"),
        },
    ),
    "node with a spare": (receiving, "alice", ON_A_NODE),
    "standby": (
        receiving,
        "bob",
        {
            "show": (0, "Spare carol"),
            "interval": (0, "every 30 min"),
            "host copy in_unit undo": (1, "this is the standby; run the command on alice"),
            OF_THE_SPARE: (1, "this machine is no spare"),
        },
    ),
    "receiving": (
        orphaned,
        "carol",
        {**WAITING, "show": (0, "is the spare of"), "undo": (1, "has not given up this spare")},
    ),
    "released": (
        released_and_lost,
        "carol",
        {**WAITING, "show": (0, "has given up this spare"), "undo": (0, "are deleted")},
    ),
    "taking over": (taking_over, "carol", UNFINISHED),
    "taking over with a dead service": (lambda: taking_over("start"), "carol", UNFINISHED),
    "serving": (
        serving_spare,
        "carol",
        {
            "show": (0, "has taken over from"),
            f"{OF_THE_PAIR} prove store": (1, "is a single server; 'mailha setup'"),
            "pair_is_gone": (0, f"already serves at {CAROL}"),
            "undo": (0, "The site keeps serving"),
        },
    ),
    "former spare": (
        former_spare,
        "alice",
        {
            "show": (0, "has taken over from"),
            "host": (0, "Spare dave: copy"),
            "copy interval in_unit": (1, "this pair has no spare"),
            OF_THE_SPARE: (1, "is now a node of a pair"),
            "undo": (0, "The site keeps serving"),
        },
    ),
    "former spare with a spare": (former_spare_with_a_spare, "alice", ON_A_NODE),
}


def test_table_has_one_entry_for_each_option_and_state():
    assert set(LINES) == {"show", *command._OPTIONS}
    for option in LINES:
        for state in State:
            assert command.look_up(option, state)


@pytest.mark.all
@pytest.mark.parametrize("name", EXPECTED)
def test_each_option_runs_or_is_refused_with_its_remedy(name):
    make, machine, cells = EXPECTED[name]
    assert sorted(" ".join(cells).split()) == sorted(LINES)
    unchanged = make()
    for options, (code, text) in cells.items():
        for option in options.split():
            if code:
                assert text in refuse(unchanged, LINES[option], machine), option
                continue
            pair = make()
            had_copies = bool(mail_of_copies(pair.machines[machine]))
            assert text in succeed(pair, LINES[option], machine), option
            has_copies = had_copies and not text.endswith(("deleted", "keeps serving"))
            assert bool(mail_of_copies(pair.machines[machine])) == has_copies, option


# --undo on the spare


def test_undo_on_the_pair_and_then_on_the_spare_needs_no_further_option():
    pair = released()
    succeed(pair, UNDO, "carol")
    assert not pair.carol.glob(f"{copies.DIRECTORY}/*")
    assert not pair.carol.files.exists(spare.STATE_DIRECTORY)
    assert "last restore test" in succeed(pair, "spare carol --yes")


def test_undo_does_not_delete_the_copies_after_a_failed_takeover():
    assert "unfinished" in refuse(taking_over(), f"{UNDO} --ignore only-copy")


def test_spare_that_the_pair_could_not_release_is_deleted_only_on_request():
    pair = receiving()
    pair.carol.power_off()
    assert "may still list the pair's key" in succeed(pair, UNDO)
    pair.carol.power_on()
    assert "--ignore only-copy" in refuse(pair, UNDO)
    succeed(pair, f"{UNDO} --ignore only-copy", "carol")
    assert not mail_of_copies(pair.carol)


@pytest.mark.parametrize("keys", ["", "ssh-ed25519 AAAA admin\n", None])
def test_lost_key_does_not_let_undo_delete_the_only_mail(keys):
    pair = orphaned()
    pair.carol.files.remove(AUTHORIZED_KEYS)
    if keys is not None:
        pair.carol.write(AUTHORIZED_KEYS, keys)
    output = succeed(pair, "spare", "carol")
    assert "is the spare of" in output and "lacks the pair's key" in output
    assert "has not given up this spare" in refuse(pair, UNDO)
    succeed(pair, TAKE_OVER, "carol")
    assert pair.carol.read(MAIL) == "second"


def test_lost_key_is_installed_again_by_the_command_that_the_warning_names():
    pair = receiving()
    pair.carol.write(AUTHORIZED_KEYS, "")
    assert "run 'mailha spare HOST' on the active node" in succeed(pair, "spare", "carol")
    succeed(pair, "spare carol --yes")
    assert "warning" not in succeed(pair, "spare", "carol")


def test_record_of_release_1_5_0_opens_and_is_no_release():
    pair = receiving()
    record = {"addresses": [FLOATING], "caller": pair.alice.address, "called": 1700000000.0}
    pair.carol.write(PAIR, json.dumps(record))
    assert "has not given up this spare" in refuse(pair, UNDO)
    succeed(pair, UNDO)
    succeed(pair, UNDO, "carol")
    assert not mail_of_copies(pair.carol)


def test_release_ends_when_the_machine_becomes_the_spare_again():
    pair = released()
    succeed(pair, "spare carol --yes")
    lose_pair(pair)
    pair.carol.write(AUTHORIZED_KEYS, "")
    assert "has not given up this spare" in refuse(pair, UNDO)


def test_release_ends_with_the_next_copy():
    """The pair's --undo was interrupted after its request, and the key is still there."""
    pair = receiving()
    record = json.loads(pair.carol.read(PAIR))
    pair.carol.write(PAIR, json.dumps({**record, "is_released": True}))
    send(pair, "second")
    assert "has not given up this spare" in refuse(pair, UNDO)


def test_new_pair_at_the_old_address_does_not_displace_the_only_mail():
    lost = orphaned().carol
    pair = without_spare()
    for directory in (copies.DIRECTORY, spare.STATE_DIRECTORY):
        shutil.copytree(lost.path(directory), pair.carol.path(directory))
    assert "the copies of an earlier pair" in refuse(pair, "spare carol --yes", "alice")
    succeed(pair, f"{UNDO} --ignore only-copy", "carol")
    succeed(pair, "spare carol --yes")


def test_damaged_record_does_not_let_another_pair_take_the_copies():
    pair = receiving()
    pair.carol.write(PAIR, "")
    assert "is not empty" in refuse(pair, "spare carol --yes", "alice")


@pytest.mark.parametrize("make", [serving_spare, former_spare])
@pytest.mark.parametrize("record", [None, ""], ids=["lost", "of 1.4"])
def test_undo_keeps_the_copies_if_the_served_one_is_unknown(make, record):
    pair = make()
    machine = pair.carol if make is serving_spare else pair.alice
    machine.files.remove(SERVING)
    if record is not None:
        machine.write(SERVING, record)
    assert "does not know from which copy" in refuse(pair, UNDO, machine.name)
    succeed(pair, f"{UNDO} --ignore only-copy", machine.name)


def test_undo_keeps_the_copy_that_is_newer_than_the_served_one():
    pair = orphaned()
    older, newer = copies.finished(pair.carol)
    succeed(pair, f"{TAKE_OVER} --from {older}", "carol")
    assert pair.carol.read(MAIL) == "first"
    assert f"only the copy {newer} has the later mail" in refuse(pair, UNDO)
    succeed(pair, f"{UNDO} --ignore only-copy", "carol")


def test_undo_deletes_nothing_if_a_takeover_has_begun_during_its_prompt(monkeypatch):
    pair = released()
    during_prompt(monkeypatch, lambda: pair.carol.write(SERVING, ""))
    assert "nothing was changed" in pair.run("spare --undo", on="carol").err
    assert mail_of_copies(pair.carol) == ["first"]


# The takeover


@pytest.mark.parametrize("address", ["192.0.2.77", "127.0.0.1", "0.0.0.0", "198.51.100.255"])
def test_unusable_address_is_refused_before_the_plan(address):
    assert "in no network of this machine" in refuse(orphaned(), f"{TAKE_OVER} --address {address}")


def test_takeover_is_refused_for_a_used_address_an_unknown_copy_or_a_living_pair():
    pair = receiving()
    assert "the pair still serves" in refuse(pair, TAKE_OVER)
    lose_pair(pair)
    assert "another machine has" in refuse(pair, f"{TAKE_OVER} --address {pair.dave.address}")
    assert "no complete copy 2020" in refuse(pair, f"{TAKE_OVER} --from 2020")


def test_floating_address_that_is_local_on_the_spare_does_not_hide_the_pair(monkeypatch):
    pair = orphaned()
    pair.bob.power_on()  # the last copy came from alice
    for machine in (pair.bob, pair.carol):
        machine.sockets.addresses.add(FLOATING)
    monkeypatch.setattr(serving.lost_addresses, "listed", lambda machine: {FLOATING})
    assert f"of {FLOATING} accepts connections" in refuse(pair, TAKE_OVER)


def test_takeover_does_not_begin_if_the_pair_returns_during_its_prompt(monkeypatch):
    pair = orphaned()
    during_prompt(monkeypatch, pair.alice.power_on)
    assert "the pair still serves" in pair.run("spare --pair-is-gone", on="carol").err
    assert not pair.carol.files.exists(SERVING)


def test_finished_takeover_reports_its_real_address_and_refuses_a_change():
    pair = orphaned()
    older, newer = copies.finished(pair.carol)
    succeed(pair, f"{TAKE_OVER} --address {OTHER}", "carol")
    for options in ("", f"--address {OTHER} --from {newer}"):
        output = succeed(pair, f"{TAKE_OVER} {options}", "carol")
        assert f"gets {OTHER}" in output and CAROL not in output
    for option in (f"--address {CAROL}", f"--from {older}"):
        assert f"already serves at {OTHER}, so" in refuse(pair, f"{TAKE_OVER} {option}")


def test_unfinished_takeover_can_change_its_copy_and_address_until_they_are_in_use():
    pair = taking_over("address", f"--address {OTHER}")
    older, newer = copies.finished(pair.carol)
    pair.carol.failing = "start"
    result = pair.run(f"{TAKE_OVER} --from {older} --address 198.51.100.7", on="carol")
    assert result.code == 1 and "gets 198.51.100.7" in words(result)
    for option in (f"--address {OTHER}", f"--from {newer}"):
        assert "can no longer be changed" in refuse(pair, f"{TAKE_OVER} {option}")
    pair.carol.failing = ""
    assert "gets 198.51.100.7" in succeed(pair, f"{TAKE_OVER} --ignore pair-serves", "carol")
    assert pair.carol.read(MAIL) == "first"


def test_screen_of_the_takeover_says_each_thing_once(monkeypatch):
    def plan(restore, saved):
        saved.facts.failed_dumps = {"redis": "it is down"}
        return ["It becomes the server.", CLIENTS_NOTE, "warning: it is down", "warning: news"]

    pair = receiving()
    pair.described = {"failed_dumps": {"redis": "it is down"}}
    send(pair, "second")
    lose_pair(pair)
    monkeypatch.setitem(REPLACEMENTS, "mailha.tasks.restore.on_machine.MachineRestore.plan", [plan])
    output = succeed(pair, TAKE_OVER, "carol")
    for text in (CLIENTS_NOTE, "the step open", "it is down", "warning: news"):
        assert output.count(text) == 1, text
    assert "becomes" not in output


def test_gaps_of_the_copy_are_shown_before_the_confirmation():
    pair = receiving()
    pair.described = {"unsettled": ["/var/vmail/anna"], "failed_dumps": {"redis": "it is down"}}
    send(pair, "second")
    lose_pair(pair)
    for line in ("spare", "spare --pair-is-gone --dry-run"):
        output = succeed(pair, line, "carol")
        assert "/var/vmail/anna, which kept" in output and "no dump of redis" in output


def test_failed_test_is_shown_with_the_copy_that_has_passed():
    pair = orphaned()
    pair.carol.failing = "copy"
    assert pair.run("spare --prove --ignore redis", on="carol").code == 1
    assert "the last restore test has failed" in succeed(pair, "spare", "carol")
    plan = succeed(pair, "spare --pair-is-gone --dry-run", "carol")
    assert f"--from {copies.finished(pair.carol)[0]} has passed" in plan and "ignores redis" in plan


def test_machine_that_is_in_use_does_not_become_the_spare():
    pair = receiving()
    pair.carol.write(PAIR, json.dumps({"addresses": ["192.0.2.1"]}))
    assert "is the spare of the pair at 192.0.2.1" in refuse(pair, "spare carol --yes", "alice")
    assert "already has a mail server" in refuse(pair, "spare bob --yes", "alice")
    pair.dave.write(f"{copies.DIRECTORY}/own", "")
    assert "is not empty" in refuse(pair, "spare dave --yes", "alice")


def test_spare_says_that_its_newest_copy_is_of_the_previous_release():
    pair = receiving()
    assert "1.4" not in succeed(pair, "spare", "carol")
    pair.described = {"changed": None}
    send(pair, "second")
    assert "upgrade mailha on the pair" in succeed(pair, "spare", "carol")


@pytest.mark.parametrize("relay", ["", "[relay.example.net]"])
def test_dns_list_has_the_name_of_the_server_also_with_a_relay_host(relay):
    pair = orphaned()
    pair.carol.relay = relay
    output = succeed(pair, TAKE_OVER, "carol")
    assert f"mail.example.com, and each other name that has {FLOATING}, gets {CAROL}" in output
    assert ("relay host" in output) == bool(relay)


def boot_old_pair(pair):
    """Return the active node. No copy is due."""
    for node in (pair.alice, pair.bob):
        node.power_on()
    pair.clock.sleep(300)
    pair.requests.clear()
    return json.loads(pair.run("status --json").out)["mail"]["node"]


def test_pair_that_boots_learns_of_the_takeover_before_its_next_copy():
    pair = serving_spare()
    active = boot_old_pair(pair)
    succeed(pair, "watch", active)
    assert "has taken over, and serves the site" in words(pair.run("status", on=active))


def test_pair_that_boots_asks_its_spare_until_that_has_answered_once():
    pair = orphaned()
    pair.carol.power_off()
    active = boot_old_pair(pair)
    assert "spare" not in succeed(pair, "watch", active)
    pair.carol.power_on()
    for _ in range(2):
        succeed(pair, "watch", active)
    assert pair.requests == ["state", "state"]
    assert "the last copy has failed" not in succeed(pair, "spare", active)


# mailha spare HOST


@pytest.mark.parametrize(
    "options, text",
    [
        ("status", "did you mean 'mailha spare'?"),
        ("undo", "did you mean 'mailha spare --undo'?"),
        ("30", "did you mean 'mailha spare --interval 30'?"),
        ("'' --yes", "cannot be empty"),
        ("--pair-is-gone --from ''", "cannot be empty"),
        ("--interval 15m", "argument --interval: invalid int value: '15m'"),
        ("--pair-is-gone --address 192.0.2.8/24", "invalid IPv4Address value"),
        ("--undo --ignore pair-serves", "--undo takes only only-copy"),
    ],
)
def test_mistyped_argument_is_explained(options, text):
    result = without_spare().run(f"spare {options}")
    assert result.code == 2 and text in result.err


def test_unknown_name_gets_no_key_to_install():
    pair = without_spare()
    pair.alice.children.answer(["ssh"], code=255, stderr=b"ssh: Could not resolve hostname crol")
    output = refuse(pair, "spare crol --yes", "alice")
    assert "Could not resolve" in output and "--join" not in output


def test_machine_without_ipv4_or_with_another_release_is_refused_before_the_plan():
    pair = without_spare()
    add_machine(pair, "carol", "2001:db8::9")
    pair.dave.children.answer(["mailha", "--version"], stdout=b"mailha 1.3.0\n")
    for host, text in (("carol", "no IPv4 address"), ("dave", "dave has mailha 1.3.0")):
        output = refuse(pair, f"spare {host} --yes", "alice")
        assert text in output and "becomes the spare" not in output


@pytest.mark.parametrize(
    "path, text",
    [
        ("/etc/saslauthd.conf", "ldap_servers: ldaps://192.0.2.53/"),
        ("/etc/imapd.conf", "sasl_sql_hostnames: 192.0.2.53"),
        ("/etc/dovecot-sql.conf.ext", "connect = host=192.0.2.53 dbname=mail"),
        ("/etc/pam_ldap.conf", "uri ldap://192.0.2.53"),
    ],
)
def test_logins_at_a_remote_server_are_reported_with_the_plan(path, text):
    pair = without_spare()
    fake_spare.answer(pair.alice, ["getent"], lambda ran: f"{ran.argv[-1]} STREAM\n")
    pair.alice.write(path, text.replace("192.0.2.53", "127.0.0.1"))
    assert "warning" not in succeed(pair, "spare carol --dry-run")
    pair.alice.write(path, text)
    assert "directory or database at 192.0.2.53" in succeed(pair, "spare carol --dry-run")


@pytest.mark.parametrize(
    "free, code, text",
    [
        (309, 1, "but the spare needs 310"),
        (310, 0, "but the spare needs 390"),
        (390, 0, "becomes the spare"),
    ],
)
def test_spare_needs_room_for_a_database_once_and_for_its_dumps(monkeypatch, free, code, text):
    pair = without_spare()
    disk = SimpleNamespace(used=110 << 30, free=free << 30)
    monkeypatch.setattr(plan.space, "measure", lambda *arguments: [disk])
    monkeypatch.setattr(plan, "_size_of_databases", lambda *arguments: 10 << 30)
    result = pair.run("spare carol --dry-run")
    assert result.code == code and text in words(result)
    assert ("the spare needs" in words(result)) == (free < 390)


def test_new_host_key_of_the_spare_is_accepted_only_after_the_join_command():
    pair = receiving()
    openssh.create_host_key(pair.carol)
    assert pair.run("spare --copy").code == 1
    for _ in range(2):
        assert "its host key is new" in refuse(pair, "spare carol --yes", "alice")
    [join] = [line for line in pair.result.out.splitlines() if "--join" in line]
    succeed(pair, join.strip().removeprefix("mailha "), "carol")
    succeed(pair, "spare carol --yes")
    send(pair, "second")
    assert mail_of_copies(pair.carol)[-1] == "second" and not pair.alice.files.exists(keys.KEY)


def test_new_spare_releases_the_previous_one():
    pair = receiving()
    succeed(pair, "spare dave --yes")
    succeed(pair, UNDO, "carol")
    send(pair, "second")
    assert mail_of_copies(pair.dave)[-1] == "second"


def test_same_machine_under_another_name_is_not_released():
    pair = receiving()
    succeed(pair, f"spare {CAROL} --yes")
    send(pair, "second")
    assert host_of(pair) == CAROL


@pytest.mark.parametrize("failing", ["key", "transfer", "copy"])
def test_failed_change_leaves_the_present_spare_working(failing):
    pair = receiving()
    before = succeed(pair, "spare")
    pair.dave.failing = failing
    if failing == "key":
        pair.dave.children.answer(["mailha", "spare", "--receive"], code=1)
    assert pair.run("spare dave --yes --interval 30").code == 1
    assert succeed(pair, "spare").partition("; ")[2] == before.partition("; ")[2]
    send(pair, "second")
    assert mail_of_copies(pair.carol)[-1] == "second"
    if failing != "key":
        pair.dave.failing = ""
        assert "Spare dave" in succeed(pair, "spare dave --yes")


def test_failed_change_names_its_cause_also_if_the_previous_spare_has_died():
    def power_off_carol(text):
        if pair.dave.files.exists(copies.MIRROR):
            pair.carol.is_up = False

    pair = receiving()
    pair.dave.failing, pair.before_any_command = "transfer", power_off_carol
    result = pair.run("spare dave --yes")
    assert result.code == 1 and "No space left" in result.err.splitlines()[-1]
    assert "dave stays the spare, because the copies cannot return to carol" in result.err


def test_site_whose_test_fails_everywhere_can_change_its_spare():
    pair = without_spare()
    pair.carol.failing = pair.dave.failing = "copy"
    for host in ("carol", "dave"):
        assert "its restore test has failed" in pair.run(f"spare {host} --yes").err
        assert host_of(pair) == host


# Interruptions


def test_ctrl_c_during_the_first_copy_leaves_it_running():
    def press_once(text):
        if "list-units" in text and pair.alice.is_active("mailha-spare.service"):
            pair.before_any_command = lambda text: None
            abort(pair)

    pair = without_spare()
    pair.before_any_command = press_once
    assert "The copy continues" in pair.run("spare carol --yes").out
    assert pair.carol.read(MAIL) == "first"


def require_working_spare(pair):
    """Whichever machine the cluster names must get the next copy."""
    send(pair, "next")
    assert mail_of_copies(pair.machines[host_of(pair)])[-1] == "next"


@pytest.mark.all
def test_interrupted_change_of_the_spare_leaves_one_that_works_and_can_be_repeated():
    def again(pair):
        require_working_spare(pair)
        pair.run("spare dave --yes")

    for pair in interrupted(receiving, "spare dave --yes", at="change", again=again):
        assert host_of(pair) == "dave" and pair.dave.read(MAIL) and mail_of_copies(pair.carol)


@pytest.mark.all
@pytest.mark.parametrize(
    "line, machine", [("--copy", "alice"), ("--interval 30", "alice"), ("--prove", "carol")]
)
def test_interrupted_command_leaves_the_spare_working(line, machine):
    for pair in interrupted(receiving, f"spare {line}", on=machine, at="change"):
        require_working_spare(pair)
        assert mail_of_copies(pair.carol)[0] == "first"


@pytest.mark.all
def test_interrupted_takeover_keeps_the_copies_and_is_finished_by_the_same_command():
    def again(pair):
        if not pair.carol.files.exists(contents.RESTORED_SITE):
            refuse(pair, UNDO)
        pair.run(line, on="carol")

    line = f"{TAKE_OVER} --address {OTHER}"
    for pair in interrupted(orphaned, line, on="carol", at="change", again=again):
        assert pair.carol.read(MAIL) == "second" and f"gets {OTHER}" in words(pair.result)
        assert serving.served_copy(pair.carol) == copies.finished(pair.carol)[-1]


@pytest.mark.all
def test_interrupted_undo_is_finished_by_the_same_commands():
    def on_the_pair(pair):
        if host_of(pair):
            succeed(pair, UNDO)
        pair.run(UNDO, on="carol")

    for pair in interrupted(receiving, UNDO, at="change", again=on_the_pair):
        assert not pair.alice.glob(f"{pair.site.volumes[0].place}/{spare.KEYS}/*")
    for pair in interrupted(released, UNDO, on="carol", at="change"):
        assert not pair.carol.glob(f"{copies.DIRECTORY}/*")


def test_copy_leaves_its_progress_for_the_terminal_and_prints_none(monkeypatch):
    pair = receiving()
    transfer = sending.SpareCopy.transfer
    notes = []

    def transfer_with_note(copy):
        activity.note("3 MiB sent to the spare")
        notes.append(pair.alice.read(sending.NOTE))
        return transfer(copy)

    monkeypatch.setattr(sending.SpareCopy, "transfer", transfer_with_note)
    result = pair.run("spare --copy")
    assert result.code == 0, result.err
    assert notes == ["3 MiB sent to the spare"]
    assert not pair.alice.read(sending.NOTE)
    assert "MiB" not in words(result)


def test_line_of_a_copy_counts_seconds_while_nothing_is_sent(monkeypatch):
    pair, notes = receiving(), []
    sending.write_note(pair.alice, "0 MiB sent to the spare")
    answers, running = [[sending.UNIT]], on_pair.units.running
    monkeypatch.setattr(
        on_pair.units, "running", lambda *given: answers.pop() if answers else running(*given)
    )
    with activity.passed_to(notes.append):
        assert pair.run("spare --copy").code == 0
    assert notes[0] == "0 MiB sent to the spare (0 s)"
