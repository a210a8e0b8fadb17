# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha setup` changes, extends and converts a running fake pair."""

from __future__ import annotations

import pytest
from fake_pair import interrupted, serving_pair
from fake_pair.inventory import add_service

from mailha.check import safety
from mailha.check.site import SiteFacts
from mailha.pair.paths import BACKUP_SUFFIX, KEY
from mailha.peering.peers import AUTHORIZED_KEYS
from mailha.services import contents, guards
from mailha.site.hardware.devices import BMC_PASSWORD
from mailha.site.records import watch_settings
from mailha.steps import corosync
from mailha.steps.fencing_changes import NEW_PASSWORD_SUFFIX


def set_up(make, answers, on="alice"):
    """Yield the pair after each interrupted and repeated setup, which must leave no key behind."""

    def with_answers():
        pair = make()
        pair.machines[on].write("/root/answers", answers, 0o600)
        return pair

    for pair in interrupted(with_answers, "setup --answers /root/answers", on=on):
        for machine in (pair.alice, pair.bob):
            assert machine.read(KEY) is None
            assert "mailha-setup" not in machine.read(AUTHORIZED_KEYS)
        yield pair


def recipients(pair):
    return pair.cluster.cib.xpath("//alert/recipient/@value")


def without_relay():
    pair = serving_pair()
    for machine in (pair.alice, pair.bob):
        machine.files.remove(watch_settings.FILE)
    return pair


@pytest.mark.all
def test_node_timeout_is_changed_on_both_nodes():
    for pair in set_up(lambda: serving_pair(recipient=""), "node-timeout: 7"):
        assert "token: 7000\n" in pair.alice.read(corosync.FILE)
        assert pair.bob.read(corosync.FILE) == pair.alice.read(corosync.FILE)
        assert pair.cluster.active == "alice"


@pytest.mark.all
def test_new_password_of_the_bmcs_is_stored_on_both_nodes():
    for pair in set_up(lambda: serving_pair(recipient=""), "bmc-password: rotated"):
        for machine in (pair.alice, pair.bob):
            assert machine.read(BMC_PASSWORD).endswith(" rotated\n")
            assert machine.read(BMC_PASSWORD + NEW_PASSWORD_SUFFIX) is None
        assert pair.cluster.active == "alice"


def test_new_recipient_gets_one_test_alert():
    for pair in set_up(without_relay, "alert-to: new@example.net"):
        assert recipients(pair) == pair.alice.alerts == ["new@example.net"]


@pytest.mark.all
def test_relay_replaces_the_alert_of_pacemaker():
    for pair in set_up(without_relay, "alert-to: new@example.net\nalert-relay: relay.example.net"):
        assert not recipients(pair)
        for machine in (pair.alice, pair.bob):
            assert "relay.example.net" in machine.read(watch_settings.FILE)
            assert set(machine.alerts) == {"new@example.net"}


def with_new_services():
    pair = serving_pair(recipient="")
    add_service(pair.alice, "rspamd.service", "/var/lib/rspamd")
    add_service(pair.alice, "unbound.service")
    pair.bob.add_unit("unbound.service")
    pair.alice.facts["site"] = SiteFacts(units=["rspamd.service", "unbound.service"])
    return pair


def of_an_earlier_release():
    """Return a pair in which only the services with a resource of their own move."""
    pair = with_new_services()
    root = pair.cluster.cib
    for element in root.xpath("(//primitive | //constraints/*)[@*[contains(., '_site_')]]"):
        element.getparent().remove(element)
    root.find(".//nvpair[@name='profile']").set("value", "dovecot")
    pair.cluster.place()
    for machine in (pair.alice, pair.bob):
        machine.files.remove(contents.FILE)
    for machine in (pair.alice, pair.bob):
        machine.write("/usr/lib/ocf/resource.d/mailha/clients", "", 0o755)
    return pair


def assert_is_on_the_mail_disk(pair, directory, text):
    listed = contents.read(pair.alice)
    assert contents.read(pair.bob) == listed
    # The fake cluster does not carry the files of a disk to the other node.
    assert pair.alice.read(f"{listed.mounts[directory]}/data") == text
    assert pair.alice.read(f"{directory}{BACKUP_SUFFIX}/data") == text


@pytest.mark.all
def test_one_new_service_moves_with_the_mail_and_one_runs_on_both_nodes():
    for pair in set_up(with_new_services, "service.unbound.service: both"):
        assert_is_on_the_mail_disk(pair, "/var/lib/rspamd", "rspamd.service")
        assert pair.alice.is_active("rspamd.service") and not pair.bob.is_active("rspamd.service")
        for machine in (pair.alice, pair.bob):
            assert machine.read(guards.path_of("rspamd.service"))
            assert machine.is_active("unbound.service")
            assert not machine.glob("/run/systemd/system/*/*hold*")


@pytest.mark.all
def test_mail_server_runs_again_after_a_directory_with_messages_has_moved():
    def with_messages():
        pair = serving_pair(recipient="")
        pair.alice.write("/srv/vmail/data", "a message")
        return pair

    for pair in set_up(with_messages, "move: /srv/vmail", on="bob"):
        assert_is_on_the_mail_disk(pair, "/srv/vmail", "a message")
        assert pair.cluster.places(pair.site.server[-1].name) == ["alice"]
        assert not pair.cluster.cib.xpath("//nvpair[@name='target-role']")


def test_directory_of_the_system_on_the_mail_disk_is_reported_with_its_remedy():
    pair = serving_pair(recipient="")
    pair.alice.facts["site"] = SiteFacts(of_system=["/var/lib/selinux"])
    with pair.alice.process():
        findings = safety.run_checks(pair.alice, [], login=True).findings
    [remedy] = [finding.remedy for finding in findings if finding.check == "site-system-data"]
    assert "install mailha 1.5.0 on both nodes" in remedy


@pytest.mark.all
def test_earlier_pair_is_converted_and_tested_with_a_switchover():
    for pair in set_up(of_an_earlier_release, "convert: yes"):
        assert pair.applied.count("SwitchoverTest") == 1
        # A test that is killed before it has compared the listeners is repeated, back to alice.
        assert pair.cluster.active == "bob" or "alice: test a switchover" in pair.result.out
        assert_is_on_the_mail_disk(pair, "/var/lib/rspamd", "rspamd.service")
        assert pair.cluster.cib.xpath("//nvpair[@name='profile']/@value") == ["site"]
        for part in ("mounts", "services", "jobs"):
            assert pair.cluster.places(f"dovecot_site_{part}") == [pair.cluster.active]


@pytest.mark.parametrize("again_on", ["alice", "bob"])
def test_failed_switchover_of_a_conversion_is_not_skipped_by_the_next_run(again_on):
    pair, line = of_an_earlier_release(), "setup --answers /root/answers"
    for machine in (pair.alice, pair.bob):
        machine.write("/root/answers", "convert: yes", 0o600)
    pair.cluster.broken["dovecot_site_services", "bob"] = "rspamd.service did not start"
    assert pair.run(line).code == 1 and pair.cluster.active == "alice"
    pair.alice.facts.clear()
    pair.cluster.broken.clear()
    pair.alice.execute("crm_resource", "--cleanup")

    code, out, _ = pair.run(line, on=again_on)
    assert code == 0 and "bob: test a switchover" in out
    for name in ("alice", "bob"):
        assert pair.run(line, on=name).code == 0 and pair.cluster.active == "bob"
