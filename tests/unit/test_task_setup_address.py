# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha setup` changes the floating address of the fake pair, or adds one for IPv6."""

from __future__ import annotations

import pytest
from fake_pair import interrupted, serving_pair

from mailha.services import contents
from mailha.site.model import model
from mailha.tasks.setup import change
from mailha.tasks.setup.steps.addresses import CHANGED

OLD, NEW, NEW6 = "203.0.113.100", "203.0.113.7", "2001:db8::7"
MASTER = "/etc/postfix/master.cf"
SETUP = "setup --change --yes"


def sending_pair():
    """Return a pair whose Postfix sends from the floating address."""
    pair = serving_pair()
    for number, machine in enumerate((pair.alice, pair.bob), 11):
        machine.address6 = f"2001:db8::{number}"
        machine.missing_programs.add("update-exim4.conf")
        machine.write("/etc/postfix/main.cf", "myhostname = mail.example.com\n")
        machine.write(MASTER, f"smtp unix - - y - - smtp\n    -o smtp_bind_address={OLD}\n")
    pair.bob.add_unit("mailha-postfix.service", active=True)
    pair.bob.children.answer(["postqueue", "-c"])
    answer = pair.alice.children.answer
    answer(["postconf", "-h", "config_directory"], stdout=b"/etc/postfix\n")
    answer(["postconf", "-c", "/etc/postfix", "-h", "queue_directory"], stdout=b"/queue\n")
    answer(["test", "/queue/pid/master.pid", "-nt"], code=1)
    answer(["postfix", "-c", "/etc/postfix"])
    return pair


def has_run(machine, line):
    return any(" ".join(ran.argv) == line for ran in machine.children.ran)


def assert_serves_at(pair, *addresses):
    with pair.nodes() as (alice, _):
        site = model.read(alice)
    assert tuple(address.ip for address in site.addresses) == addresses
    assert all(pair.reach(address) is pair.alice for address in addresses)
    for machine in (pair.alice, pair.bob):
        assert all(f"={address}\n" in machine.read(MASTER) for address in addresses)
        assert all(f'"{address}"' in machine.read(contents.FILE) for address in addresses)
        assert machine.read(CHANGED) is None and machine.read(change.RECORD) is None


@pytest.mark.all
def test_change_of_the_address_is_continued():
    for pair in interrupted(sending_pair, SETUP, stdin=f"address\n{NEW}\n"):
        assert_serves_at(pair, NEW)
        assert pair.reach(OLD) is None
        assert has_run(pair.bob, "systemctl restart mailha-postfix")


@pytest.mark.all
def test_addition_of_an_ipv6_address_is_continued():
    for pair in interrupted(sending_pair, SETUP, stdin=f"address6\n{NEW6}\n"):
        assert_serves_at(pair, OLD, NEW6)
        assert has_run(pair.alice, "postfix -c /etc/postfix reload")


@pytest.mark.all
def test_addition_of_further_addresses_is_continued():
    for pair in interrupted(sending_pair, SETUP, stdin=f"more-addresses\n{NEW} {NEW6}\n"):
        assert all(pair.reach(address) is pair.alice for address in (OLD, NEW, NEW6))
        for machine in (pair.alice, pair.bob):
            listed = contents.read(machine)
            assert (listed.address6, listed.more_addresses) == ("", [NEW, NEW6])
            assert NEW6 not in machine.read(MASTER)
    result = pair.run(SETUP, stdin=f"more-addresses\n{NEW6}\n")
    assert result.code == 1 and f"cannot remove the address {NEW}" in result.err


@pytest.mark.parametrize(
    "address, reason",
    [
        ("203.0.113.12", "is already in use"),
        ("203.0.113.255", "is not a host address"),
        ("192.0.2.7", "is not in any network of alice, which has 203.0.113.0/24"),
        (NEW, f"listens on {OLD}:80"),
    ],
)
def test_refused_address_changes_nothing(address, reason):
    pair = sending_pair()
    pair.alice.listening.append(f"{OLD}:80")
    code, _, err = pair.run(SETUP, stdin=f"address\n{address}\n")
    assert code != 0 and reason in " ".join(err.split())
    assert_serves_at(pair, OLD)
