# SPDX-License-Identifier: GPL-2.0-or-later
"""Setup does not let mail leave from an address that other servers trust less than today's."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from test_task_setup import ADDRESS, SETUP, two_machines, without_scheduler  # noqa: F401
from test_task_setup_address import NEW, NEW6, OLD, sending_pair

from mailha.services import contents
from mailha.services.contents import Contents, SiteUnit
from mailha.site.addresses import senders
from mailha.site.addresses.dns_records import AddressRecords
from mailha.steps import corosync
from mailha.tasks.setup import sender_questions

LOSS = "is not permitted by the SPF record of example.com"


def spf_refuses(pair, *addresses):
    def remarks(machine, sources):
        return [f"{senders.LOSS_PREFIX}{ip} {LOSS}" for ip in sources if ip in addresses]

    pair.alice.functions["senders.remarks_before_binding"] = remarks


def test_new_pair_waits_for_the_dns_records():
    pair = two_machines("reset.alice: no\n")
    spf_refuses(pair, ADDRESS)
    code, out, err = pair.run(SETUP)
    assert code == 1 and f"{ADDRESS} {LOSS}" in " ".join(out.split())
    assert "sender-dns: yes" in err and not pair.alice.files.exists(corosync.FILE)
    spf_refuses(pair)
    assert pair.run(SETUP).code == 0


def test_answers_file_can_accept_the_rejections():
    pair = two_machines("reset.alice: no\nsender-dns: yes\n")
    spf_refuses(pair, ADDRESS)
    assert pair.run(SETUP).code == 0


@pytest.mark.parametrize(
    "names, spf, stops",
    [
        (["mx.example.com"], "pass", False),
        (["mx.example.com"], "fail", True),
        (["host.provider.example"], "pass", True),
        ([], "pass", True),
    ],
)
def test_forward_record_may_follow_after_setup(monkeypatch, names, spf, stops):
    old, new = "192.0.2.11", "192.0.2.25"
    records = {
        old: AddressRecords(["mx.example.com"], True, {"example.com": "pass"}),
        new: AddressRecords(names, False, {"example.com": spf}),
    }
    mta = senders.SendingMta(["mx.example.com", "example.com"], [4])
    monkeypatch.setattr(senders, "read_mta", lambda machine: mta)
    monkeypatch.setattr(senders.dns_records, "look_up", lambda *_: records)
    monkeypatch.setattr(senders.address_files, "bound_sources", lambda machine: [])
    monkeypatch.setattr(senders.routes, "own_sources", lambda *_: [old])
    [remark] = senders.remarks_before_binding(None, [new])
    assert remark.startswith(senders.LOSS_PREFIX) == stops
    assert stops or "right after setup" in remark


def test_name_server_without_an_answer_does_not_stop_setup():
    pair = two_machines("reset.alice: no\n")
    pair.alice.functions["senders.remarks_before_binding"] = lambda machine, sources: ["note: x"]
    assert pair.run(SETUP).code == 0


@pytest.mark.parametrize("name, address", [("address", NEW), ("address6", NEW6)])
def test_new_address_of_a_running_pair_waits_for_the_dns_records(name, address):
    pair = sending_pair()
    listed = pair.site.contents._replace(guarded={"postfix@-.service": "postfix"})
    for machine in (pair.alice, pair.bob):
        machine.write(contents.FILE, listed.to_json())
    spf_refuses(pair, address)
    for last_line in ("", "\n", "no\n"):
        result = pair.run("setup --change --yes", stdin=f"{name}\n{address}\n{last_line}")
        assert result.code == 1 and pair.reach(OLD) is pair.alice and not pair.reach(address)
    assert pair.run("setup --change --yes", stdin=f"{name}\n{address}\nyes\n").code == 0
    assert pair.reach(address) is pair.alice


@pytest.mark.parametrize(
    "transport, is_bound",
    [
        (".ifdef REMOTE_SMTP_INTERFACE\n  interface = REMOTE_SMTP_INTERFACE\n.endif\n", True),
        ("  # interface = REMOTE_SMTP_INTERFACE\n", False),
        ("", False),
    ],
)
def test_exim_sends_from_the_floating_address_only_with_debians_macro(transport, is_bound):
    node = SimpleNamespace(
        run=lambda argv: "/etc/exim4/exim4.conf",
        read={"/etc/exim4/exim4.conf": f"remote_smtp:\n  driver = smtp\n{transport}"}.get,
    )
    site = Contents(units=[SiteUnit("exim4.service", "mta")])
    assert sender_questions.will_be_bound(node, site) == is_bound
