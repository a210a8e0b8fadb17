# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha check` finds changes to a running Cyrus that would make the next start fail."""

from __future__ import annotations

import pytest
from cli_machine import configuration
from cyrus_instance import BIN, USER, Node, prepare
from situations import with_fact

from mailha.check import next_start, settings
from mailha.cluster import cib
from mailha.common import errors
from mailha.findings import catalog
from mailha.node.commands import ChildResult
from mailha.products.cyrus.product import PRODUCT


@pytest.fixture(params=["alone", "one of several"])
def node(tmp_path, capfd, monkeypatch, request):
    """A node on which Cyrus does not run."""
    node = Node(tmp_path, capfd)
    prepare(monkeypatch, node)
    if request.param == "alone":
        node.install_alone(tmp_path)
    return node


def checked(node):
    """Return the findings of `mailha check` about the settings."""
    pairs = "".join(f'<nvpair id="{name}" name="{name}" value="{value}"/>'
                    for name, value in {**node.one.parameters, "user": USER}.items())
    node.machine.children.answer(cib.QUERY, stdout=configuration(
        f'<primitive id="{node.one.resource}" class="ocf" provider="mailha" type="cyrus">'
        f'<instance_attributes id="a">{pairs}</instance_attributes></primitive>'))
    cluster = cib.read(node.machine, 5.0)
    facts = settings.collect(node.machine, cluster, [PRODUCT], [])
    problems = next_start.collect(node.machine, cluster, [])
    return [*settings.find_problems(with_fact("dangers", {"alice": facts})),
            *next_start.find_problems(with_fact("next_start", {"alice": problems}, cluster))]


@pytest.mark.parametrize("active", [True, False])
def test_check_reports_a_duplicate_service(node, active, capfd):
    assert not active or node.start().code == 0
    node.one.conf_text += "EVENT {\n}\n"        # only a warning at the start
    node.write(node.one)
    assert checked(node) == [] and capfd.readouterr() == ("", "")
    node.one.conf_text = node.one.conf_text.replace("  pop3 cmd", "  imap cmd")
    node.write(node.one)
    [finding] = checked(node)
    assert finding.level == "warning" and finding.check == ("cannot-start" if active else "setting")
    assert f"{node.one.conf} line 6: imap: line 5 already has a service" in finding.found
    assert "rename it" in finding.remedy


@pytest.mark.parametrize("plaintext, can_take_over", [("no", False), ("yes", True)])
def test_check_reports_a_lost_key_with_which_cyrus_still_starts(node, plaintext, can_take_over):
    assert node.start().code == 0
    node.one.imapd_text += f"allowplaintext: {plaintext}\ntls_server_key: /nonexistent/mail.key\n"
    node.write(node.one)
    [finding] = checked(node)
    assert finding.level == "warning" and "'/nonexistent/mail.key' does not exist" in finding.found
    assert (finding.kind is catalog.SETTING) is can_take_over


def test_sieve_without_a_directory_stores_nothing_and_is_not_refused(node):
    node.one.imapd_text = node.one.imapd_text.replace("sievedir:", "# sievedir:")
    node.write(node.one)
    assert node.start().code == 0 and checked(node) == []
    node.machine.files.directories.add("/usr/sieve")
    [finding] = checked(node)
    assert finding.check == "cannot-start" and "without sievedir" in finding.found


def test_setup_refuses_sieve_scripts_that_would_stay_behind(node):
    stock = b"configdirectory: /var/lib/cyrus\npartition-default: /var/spool/cyrus/mail\n"
    node.machine.files.put("/etc/imapd.conf", stock)
    assert PRODUCT.databases(node.machine) == []
    node.machine.files.directories.add("/usr/sieve")
    with pytest.raises(errors.Failed, match="'sievedir: /var/lib/cyrus/sieve'"):
        PRODUCT.databases(node.machine)
    node.machine.files.put("/etc/imapd.conf", stock + b"sievedir: /var/lib/cyrus/sieve\n")
    assert PRODUCT.databases(node.machine) == []


def test_check_reports_imapd_conf_that_cyrus_refuses(node):
    assert node.start().code == 0
    node.machine.children.answer([f"{BIN}/cyr_info"], code=78,
                                 stderr=b"fatal error: invalid value for allowplaintext\n")
    assert "invalid value for allowplaintext" in checked(node)[0].found


def test_check_reports_a_misspelt_tls_option(node):
    def cyr_info(ran):
        known = b"tls_server_cert: x\n" if "conf-all" in ran.argv else b""
        return ChildResult(0, known + b"tls_sever_cert: /etc/ssl/mail.pem\n")

    assert node.start().code == 0
    node.machine.children.answer([f"{BIN}/cyr_info"], function=cyr_info)
    [finding] = checked(node)
    assert "unknown option tls_sever_cert" in finding.found and "tls_server_cert" in finding.remedy


def test_missing_file_is_reported_only_on_the_active_node(node):
    assert node.start().code == 0
    node.machine.files.remove(node.one.conf)
    assert f"{node.one.conf} does not exist" in checked(node)[0].found
    assert node.stop().code == 0 and checked(node) == []
