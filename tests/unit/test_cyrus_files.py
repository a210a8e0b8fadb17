# SPDX-License-Identifier: GPL-2.0-or-later
"""The files that imapd.conf and cyrus.conf name must exist before Cyrus starts."""

from __future__ import annotations

import os
import pwd
import tempfile
from pathlib import Path

import pytest
from cyrus_instance import BIN, Instance, Node, prepare

from mailha.node.machine import Machine
from mailha.products.cyrus import files
from mailha.products.cyrus.imapd import Imapd, Option


@pytest.fixture
def node(tmp_path: Path, capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
         ) -> Node:
    """A node with two instances, neither of which runs."""
    node = Node(tmp_path, capfd)
    prepare(monkeypatch, node)
    return node


def service(instance: Instance, line: str, section: str = "SERVICES") -> None:
    """Put a line into a section of cyrus.conf."""
    instance.conf_text = instance.conf_text.replace(f"{section} {{", f"{section} {{\n  {line}") \
        if f"{section} {{" in instance.conf_text \
        else instance.conf_text + f"{section} {{\n  {line}\n}}\n"


def tls(instance: Instance, *, certificate: bool = True, key: bool = True) -> None:
    """Add an IMAP service with implicit TLS."""
    service(instance, f'imaps cmd="imapd -C {instance.imapd} -s" listen="{instance.address}:993"')
    for name, exists in (("cert", certificate), ("key", key)):
        path = Path(instance.root) / f"etc/{name}.pem"
        path.parent.mkdir(exist_ok=True)
        instance.imapd_text += f"tls_server_{name}: {path}\n"
        if exists:
            path.write_text(name)


def test_all_faults_of_cyrus_conf_are_reported_at_once(node: Node) -> None:
    instance = node.one
    service(instance, "bad1 listen=1.2.3.4:1")
    service(instance, 'bad2 cmd="imapd" listen="1.2.3.4:1" proto=sctp')
    service(instance, 'bad3 cmd="imapd')
    node.write(instance)
    answer = node.start()
    assert answer.code == 5 and "bad3: the value of cmd" in answer.reason
    for word in ("bad2: proto=sctp is unknown", "bad1: cmd is missing"):
        assert f"ERROR: {instance.conf}" in answer.log and word in answer.log
    warnings = node.call("validate-all").log
    assert all(word in warnings for word in ("bad1: ", "bad2: ", "bad3: "))
    strict = node.call("validate-all", level=10)
    assert strict.code == 5 and all(word in strict.log for word in ("bad1: ", "bad2: ", "bad3: "))


def test_all_wrong_commands_and_ports_are_reported_at_once(node: Node) -> None:
    instance = node.one
    instance.conf_text = instance.conf_text.replace(f" -C {instance.imapd}", "")
    node.write(instance)
    answer = node.start()
    assert answer.code == 5
    assert answer.log.count(f"has no '-C {instance.imapd}'") == 7      # the reason is one of them
    service(instance, 'a cmd="imapd" listen="nonesuch"')
    service(instance, 'b cmd="imapd" listen="nowhere"')
    node.write(instance)
    answer = node.start()
    assert "port 'nowhere' is not in" in answer.log and "port 'nonesuch' is not in" in answer.log


@pytest.mark.parametrize("name", ["nntpd", "/opt/nntpd"])
def test_service_with_missing_program_is_refused(node: Node, name: str) -> None:
    instance = node.one
    service(instance, f'news cmd="{name} -C {instance.imapd}" listen="{instance.address}:119"')
    node.write(instance)
    answer = node.start()
    assert answer.code == 5 and f"news: its program '{name}' does not exist" in answer.reason
    path = name if name.startswith("/") else f"{BIN}/{name}"
    node.machine.files.put(path, b"")
    assert "does not exist" not in node.call("validate-all").log


def test_event_with_missing_program_is_a_warning(node: Node) -> None:
    instance = node.one
    service(instance, f'prune cmd="tls_prune -C {instance.imapd}" at=0400', "EVENTS")
    node.write(instance)
    answer = node.start()
    assert answer.code == 0 and "prune: its program 'tls_prune' does not exist" in answer.log


def test_program_in_the_masters_prefix_is_found(node: Node) -> None:
    instance = node.one
    service(instance, f'news cmd="nntpd -C {instance.imapd}" listen="{instance.address}:119"')
    node.write(instance)
    node.machine.files.put("/usr/lib/cyrus/libexec/nntpd", b"")
    assert node.call("validate-all", level=10).code == 0


@pytest.mark.parametrize("missing", ["cert", "key"])
def test_tls_without_certificate_or_key_is_refused(node: Node, missing: str) -> None:
    instance = node.one
    tls(instance, certificate=missing != "cert", key=missing != "key")
    node.write(instance)
    answer = node.start()
    path = f"{instance.root}/etc/{missing}.pem"
    assert answer.code == 5 and f"tls_server_{missing}: '{path}' does not exist" in answer.reason
    Path(path).write_text("x")
    assert "does not exist" not in node.call("validate-all").log


@pytest.mark.parametrize("more", ["", "tls_server_cert: disabled\n"])
def test_tls_without_configured_certificate_is_refused(node: Node, more: str) -> None:
    instance = node.one
    service(instance, f'imaps cmd="imapd -s -C {instance.imapd}" listen="{instance.address}:993"')
    instance.imapd_text += more
    node.write(instance)
    answer = node.start()
    assert answer.code == 5
    assert f"imaps: it uses TLS (-s), but {instance.imapd} sets no certificate" in answer.reason


def test_missing_certificate_without_tls_service_is_a_warning(node: Node) -> None:
    """STARTTLS fails, but a relay that does not use it can still deliver mail."""
    instance = node.one
    instance.imapd_text += "tls_server_cert: /none/c\ntls_client_ca_file: /none/ca\n"
    node.write(instance)
    answer = node.start()
    assert answer.code == 0
    assert "'/none/c' does not exist" in answer.log and "'/none/ca' does not exist" in answer.log


def test_configured_sasldb_must_exist(node: Node) -> None:
    instance = node.one
    path = Path(instance.root) / "sasldb2"
    instance.imapd_text += f"sasl_pwcheck_method: auxprop\nsasl_sasldb_path: {path}\n"
    node.write(instance)
    answer = node.start()
    assert answer.code == 5 and f"sasl_sasldb_path: '{path}' does not exist" in answer.reason
    path.write_text("x")
    assert node.start().code == 0


@pytest.mark.parametrize("lines", [
    "sasl_pwcheck_method: saslauthd", "sasl_auxprop_plugin: sql"])
def test_unused_sasldb_may_be_missing(node: Node, lines: str) -> None:
    instance = node.one
    instance.imapd_text += f"{lines}\nsasl_sasldb_path: /etc/sasldb2-missing\n"
    node.write(instance)
    answer = node.start()
    assert answer.code == 0 and "sasldb2-missing" not in answer.log


def test_error_of_cyrus_is_quoted(node: Node) -> None:
    """With 'allowplaintext: Yes', the master would start and every service would fail."""
    node.machine.children.answer(
        [f"{BIN}/cyr_info", "-C", node.one.imapd, "conf"], code=78,
        stderr=b"fatal error: non-switch value for allowplaintext in line 4\n")
    answer = node.start()
    assert answer.code == 5
    assert "imapd.conf: non-switch value for allowplaintext in line 4" in answer.reason


def test_undefined_default_partition_is_refused(node: Node) -> None:
    instance = node.one
    instance.imapd_text += "defaultpartition: Main\n"
    node.write(instance)
    answer = node.start()
    assert answer.code == 5 and "defaultpartition: partition-Main is not defined" in answer.reason
    instance.imapd_text += f"partition-main: {instance.root}/data/main\n"
    node.write(instance)
    assert node.start().code == 0


USER = "nobody" if os.geteuid() == 0 else pwd.getpwuid(os.geteuid()).pw_name


def complaints(path: Path) -> list[str]:
    """Return the findings for a key that the user must be able to read."""
    options = [Option("configdirectory", "/var/lib/cyrus", "/etc/imapd.conf", 1),
               Option("tls_server_key", str(path), "/etc/imapd.conf", 2)]
    imapd = Imapd("/etc/imapd.conf", options, ["/etc/imapd.conf"])
    return [finding.reason for finding, _ in files.unreadable_files(
        Machine(), imapd, (), USER, 60.0)]


def test_unreadable_key_is_reported() -> None:
    # All users can enter this directory; pytest's directories are private.
    with tempfile.TemporaryDirectory(dir="/tmp") as directory:
        os.chmod(directory, 0o755)
        key, link = Path(directory) / "key.pem", Path(directory) / "link.pem"
        key.write_text("x")
        link.symlink_to(key)
        assert complaints(link) == []
        key.chmod(0)
        assert complaints(link) == [
            f"/etc/imapd.conf line 2: tls_server_key: the user '{USER}' cannot read '{link}'"]
        key.unlink()
        assert complaints(link)[0].endswith("does not exist")
