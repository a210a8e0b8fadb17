# SPDX-License-Identifier: GPL-2.0-or-later
"""Parsing of cyrus.conf as Cyrus's master does it, and conflicts between two instances."""

from __future__ import annotations

import string
from typing import Dict, List, Sequence, Tuple

import pytest
from hypothesis import given
from hypothesis import strategies as st

from mailha.products.cyrus import conflicts, cyrusconf, imapd
from mailha.products.cyrus.cyrusconf import MasterEntry
from mailha.products.cyrus.imapd import ConfigurationUnusable

PATH = "/srv/server1/etc/cyrus.conf"
IMAPD = "/srv/server1/etc/imapd.conf"
ADDRESS = "192.0.2.11"
PORTS = {"imap": 143, "imaps": 993, "pop3": 110, "sieve": 4190}

SERVER = f"""\
# one of two
START {{
    recover  cmd="ctl_cyrusdb -C {IMAPD} -r"
}}
SERVICES {{
    imap     cmd="imapd -C {IMAPD} -U 30" listen="{ADDRESS}:imap" prefork=1 maxchild=100
    imaps    cmd="imapd -s -C {IMAPD}" listen="{ADDRESS}:993"
    pop3     cmd="pop3d -C {IMAPD}" listen="{ADDRESS}:pop3"
    lmtp     cmd="lmtpd -C {IMAPD} -a" listen="{ADDRESS}:24"
    sieve    cmd="timsieved -C {IMAPD}" listen="[{ADDRESS}]:4190" proto="tcp4"
    lmtpunix cmd="lmtpd -C {IMAPD}" listen="/srv/server1/data/conf/socket/lmtp"
}}
EVENTS {{
    checkpoint cmd="ctl_cyrusdb -C {IMAPD} -c" period=30
}}
DAEMON {{
    idled cmd="idled -C {IMAPD}"
}}
"""


def parse(text: "str | bytes") -> Tuple[List[MasterEntry], List[str]]:
    """Return the entries and the warnings of a cyrus.conf."""
    return cyrusconf.parse(text if isinstance(text, bytes) else text.encode(), PATH)


def refusal(text: "str | bytes") -> str:
    """Return the one-line error for a refused cyrus.conf."""
    with pytest.raises(ConfigurationUnusable) as caught:
        parse(text)
    assert caught.value.code == 5 and caught.value.remedy
    return str(caught.value)


def findings(text: str, *, address: str = ADDRESS, configuration: str = IMAPD) -> List[str]:
    """Return the findings that would refuse a start with this cyrus.conf."""
    entries, _ = parse(text)
    places = cyrusconf.parse_listeners(entries, PORTS)
    return [str(finding) for finding in conflicts.findings(
        entries, places, path=PATH, configuration=configuration, address=address)]


def line_of(text: str, part: str) -> int:
    """Return the number of the first line that contains this text."""
    return next(number for number, line in enumerate(text.split("\n"), 1) if part in line)


def test_correct_instance_has_no_finding() -> None:
    assert findings(SERVER) == []


def test_entries_are_read_with_section_line_and_arguments() -> None:
    entries, warnings = parse(SERVER)
    assert not warnings
    assert [(entry.section, entry.name) for entry in entries] == [
        ("START", "recover"), ("SERVICES", "imap"), ("SERVICES", "imaps"), ("SERVICES", "pop3"),
        ("SERVICES", "lmtp"), ("SERVICES", "sieve"), ("SERVICES", "lmtpunix"),
        ("EVENTS", "checkpoint"), ("DAEMON", "idled")]
    imap = entries[1]
    assert imap.place == f"{PATH} line 6"
    assert imap.words == ["imapd", "-C", IMAPD, "-U", "30"]
    assert imap.configuration == IMAPD and imap.max_children == 100
    assert entries[2].max_children == -1


def test_protocol_and_endpoint_of_each_service() -> None:
    places = cyrusconf.parse_listeners(parse(SERVER)[0], PORTS)
    assert [(place.speaks, place.host, place.port, place.path) for place in places] == [
        ("imap", ADDRESS, 143, ""), ("tls", ADDRESS, 993, ""), ("pop3", ADDRESS, 110, ""),
        ("lmtp", ADDRESS, 24, ""), ("sieve", ADDRESS, 4190, ""),
        ("lmtp", "", 0, "/srv/server1/data/conf/socket/lmtp")]


@pytest.mark.parametrize("listen, words", [
    ("imap", "every address"), ("*:143", "every address"), ("0.0.0.0:143", "every address"),
    ("[::]:143", "every address"), ("localhost:143", "all instances share"),
    ("127.0.0.1:143", "all instances share"),
    ("[::1]:143", "all instances share"), ("127.0.0.2:143", "all instances share"),
    ("192.0.2.12:143", "not the address"), ("server1.example.org:143", "is a host name")])
def test_instance_must_listen_on_its_own_address(listen: str, words: str) -> None:
    text = SERVER.replace(f"{ADDRESS}:imap", listen)
    finding, = findings(text)
    assert words in finding and f"{PATH} line 6: imap:" in finding
    assert f'write listen="{ADDRESS}:143"' in finding


def test_ipv6_address_matches_in_any_spelling() -> None:
    text = SERVER.replace(ADDRESS, "[2001:db8:0::11]").replace("[[", "[").replace("]]", "]")
    text = text.replace('proto="tcp4"', "")
    assert findings(text, address="2001:db8::11") == []
    problems = findings(text, address="2001:db8::12")
    assert 'write listen="[2001:db8::12]:143"' in problems[0]


@pytest.mark.parametrize("part, section", [
    ("imapd -C {} -U 30", "imap"), ("ctl_cyrusdb -C {} -c", "checkpoint"),
    ("idled -C {}", "idled")])
def test_command_without_option_c_is_refused(part: str, section: str) -> None:
    text = SERVER.replace(part.format(IMAPD), part.replace(" -C {}", ""))
    finding, = findings(text)
    assert f"line {line_of(SERVER, part.format(IMAPD))}: {section}:" in finding
    assert f"has no '-C {IMAPD}'" in finding and "/etc/imapd.conf" in finding


def test_command_with_the_buddys_configuration_is_refused() -> None:
    finding, = findings(SERVER.replace(f"pop3d -C {IMAPD}", "pop3d -C /srv/server2/etc/imapd.conf"))
    assert "line 8: pop3: it reads /srv/server2/etc/imapd.conf" in finding


def test_default_imapd_conf_need_not_be_named() -> None:
    text = SERVER.replace(f" -C {IMAPD}", "")
    assert findings(text, configuration="/etc/imapd.conf") == []


def test_debians_wrapper_is_recognised() -> None:
    text = SERVER.replace("ctl_cyrusdb -C", "/usr/sbin/cyrus ctl_cyrusdb -C")
    assert findings(text) == []
    problems = findings(SERVER.replace(f"ctl_cyrusdb -C {IMAPD} -r",
                                       "/usr/sbin/cyrus ctl_cyrusdb -r"))
    assert len(problems) == 1 and "'/usr/sbin/cyrus' has no '-C" in problems[0]


def test_foreign_program_needs_no_configuration() -> None:
    text = SERVER.replace("EVENTS {", 'EVENTS {\n  hello cmd="/usr/bin/logger hello" period=5')
    assert findings(text) == []


@pytest.mark.parametrize("change", ["-C /srv/server1/etc/imapd.conf -r", "remove"])
def test_missing_recovery_is_reported_with_the_line_to_add(change: str) -> None:
    recover = f'recover  cmd="ctl_cyrusdb -C {IMAPD} -r"'
    text = SERVER.replace(recover, "" if change == "remove" else
                          f'checkpoint cmd="ctl_cyrusdb -C {IMAPD} -c"')
    finding, = findings(text)
    assert f'recover cmd="ctl_cyrusdb -C {IMAPD} -r"' in finding and "START" in finding


def test_recovery_outside_start_does_not_count() -> None:
    moved = SERVER.replace("START {", "EVENTS {", 1).replace("EVENTS {\n    checkpoint",
                                                             "START {\n    checkpoint")
    assert any("ctl_cyrusdb -r" in finding for finding in findings(moved))


def test_file_without_services_is_refused() -> None:
    finding, = findings(f'START {{\n a cmd="ctl_cyrusdb -C {IMAPD} -r"\n}}\n')
    assert "no service" in finding


def test_two_services_on_one_endpoint_are_refused() -> None:
    finding, = findings(SERVER.replace(f"{ADDRESS}:993", f"{ADDRESS}:143"))
    assert "line 7: imaps:" in finding and "imap on line 6" in finding


def test_two_services_with_one_name_are_refused() -> None:
    """Cyrus exits on this. It is a common way to write one service for IPv4 and one for IPv6."""
    reason = refusal("""SERVICES {
        imap cmd="imapd" listen="192.0.2.11:143"
        imap cmd="imapd" listen="[2001:db8::11]:143" proto=tcp6
    }""")
    assert "line 3: imap: line 2 already has a service with this name" in reason


def test_service_behind_haproxy_has_no_banner_check() -> None:
    entries, _ = parse("""SERVICES {
        imap cmd="imapd -H" listen="192.0.2.11:143"
        lmtp cmd="lmtpd -U 30" listen="192.0.2.11:24"
    }""")
    assert [place.speaks for place in cyrusconf.parse_listeners(entries, {})] == ["cyrus", "lmtp"]


def test_byte_order_mark_before_a_comment_is_accepted() -> None:
    entries, _ = parse(b"\xef\xbb\xbf# ours\nSERVICES {\n imap cmd=imapd listen=143\n}\n")
    assert len(entries) == 1


def test_unknown_port_is_refused_because_cyrus_only_logs_it() -> None:
    with pytest.raises(ConfigurationUnusable) as caught:
        findings(SERVER.replace(f"{ADDRESS}:24", f"{ADDRESS}:lmtp"))
    assert "line 9: lmtp:" in str(caught.value) and "24 for LMTP" in str(caught.value)


@pytest.mark.parametrize("listen", ["192.0.2.11:0", "192.0.2.11:65536", "192.0.2.11:99999999",
                                    "192.0.2.11:", "[192.0.2.11]"])
def test_invalid_port_is_refused(listen: str) -> None:
    with pytest.raises(ConfigurationUnusable):
        findings(SERVER.replace(f"{ADDRESS}:imap", listen))


def test_repeated_section_is_ignored_with_a_warning() -> None:
    entries, warnings = parse(SERVER + 'SERVICES {\n  more cmd="imapd" listen="*:1143"\n}\n')
    assert len(entries) == 9
    assert "second SERVICES section" in warnings[0] and "line 5" in warnings[0]


def test_unknown_section_is_reported() -> None:
    _, warnings = parse(SERVER + "SERVICE {\n  nonsense\n}\n")
    assert "unknown section SERVICE" in warnings[0]


def test_section_may_be_lower_case_and_without_a_blank() -> None:
    assert len(parse(SERVER.replace("START {", "start{"))[0]) == 9


def test_comment_begins_anywhere_even_inside_quotes() -> None:
    assert parse('START {\n  a cmd="x" # a="b"\n}\n')[0][0].arguments == {"cmd": "x"}
    assert "no closing quote" in refusal('START {\n  a cmd="x #1"\n}\n')


@pytest.mark.parametrize("text, words", [
    ("START {\n  a_b cmd=\"x\"\n}\n", "an alphanumeric name"),
    ("START {\n  a cmd=\n}\n", "cmd is missing"), ("START {\n  a\n}\n", "cmd is missing"),
    ("SERVICES {\n  a cmd=\"x\"\n}\n", "listen is missing"),
    ("SERVICES {\n  a cmd=\"x\" listen=\"1\" proto=\"sctp\"\n}\n", "proto=sctp is unknown"),
    ("START {\n  a cmd=\"x\" max-child=3\n}\n", "KEY=VALUE"),
    ("START {\n  a cmd = \"x\"\n}\n", "KEY=VALUE"),
    ("START {\n  a cmd=\"x\"\n", "is not closed"), ("START\n{\n}\n", "does not open a section"),
    ("}\n", "does not open a section"), ("START { a cmd=\"x\" }\n", "does not open a section"),
    ("START {\n" + "a" * 5000 + "\n}\n", "4094 characters"), (b"START {\n\0\n}\n", "NUL byte")])
def test_invalid_syntax_is_refused_in_one_line(text: "str | bytes", words: str) -> None:
    reason = refusal(text)
    assert words in reason and PATH in reason and "\n" not in reason


_NAME = st.text(string.ascii_letters + string.digits, min_size=1, max_size=8)
_VALUE = st.text(st.characters(blacklist_characters='"#\n\0', blacklist_categories=["Cs"]),
                 max_size=20)


@given(st.dictionaries(_NAME, _VALUE, max_size=4), _NAME, st.sampled_from(["", " ", "\t  "]))
def test_quoted_values_are_preserved(arguments: Dict[str, str], name: str, blank: str) -> None:
    arguments = {"cmd": "x", **arguments}
    if not arguments["cmd"].split():
        arguments["cmd"] = "x"
    line = blank + name + " " + " ".join(f'{key}="{value}"' for key, value in arguments.items())
    entry, = parse(f"EVENTS {{\n{line}\n}}\n")[0]
    assert (entry.name, entry.arguments) == (name, arguments)


@given(st.one_of(st.binary(max_size=300), st.text(
    st.sampled_from('START{}SERVICES \n\t#"=acmdlisten:143[]/-C'), max_size=120).map(str.encode)))
def test_any_bytes_are_read_or_refused_in_one_line(content: bytes) -> None:
    try:
        entries, warnings = parse(content)
        places = cyrusconf.parse_listeners(entries, PORTS)
        problems: Sequence[object] = list(conflicts.findings(
            entries, places, path=PATH, configuration=IMAPD, address=ADDRESS))
    except ConfigurationUnusable as error:
        problems = [error]
    else:
        problems = [*problems, *warnings]
    assert all("\n" not in str(problem) for problem in problems)


@given(st.text(max_size=40))
def test_any_listen_value_is_split(listen: str) -> None:
    host, port = cyrusconf.split(listen)
    assert len(host) + len(port) <= len(listen)


@given(st.binary(max_size=200))
def test_any_services_file_is_read(content: bytes) -> None:
    assert all(0 <= port < 100000 for port in cyrusconf.parse_services(content).values())


def test_services_file_is_read_with_its_aliases() -> None:
    ports = cyrusconf.parse_services(b"imap2\t143/tcp\timap # mail\ndomain 53/udp\n#x 1/tcp\n")
    assert ports == {"imap2": 143, "imap": 143}


@pytest.mark.parametrize("command, expected", [
    ("imapd -C /a", "/a"), ("imapd -C/a", "/a"), ("imapd -sC /a", "/a"), ("imapd -U 30", ""),
    ("imapd -C", ""), ("ctl_cyrusdb -c", "")])
def test_configuration_of_a_command_is_found(command: str, expected: str) -> None:
    [entry] = parse(f'START {{\n  a cmd="{command}"\n}}\n')[0]
    assert entry.configuration == expected


def claimed(number: int, more: str = "", *, unix: str = "") -> List[conflicts.PathClaim]:
    """Return the paths that an instance claims."""
    root = f"/srv/server{number}"
    text = (f"configdirectory: {root}/data/conf\npartition-default: {root}/data/partition1\n"
            f"sievedir: {root}/data/sieve\n{more}").encode()
    configuration = imapd.read(lambda path: text, f"{root}/etc/imapd.conf")
    entries, _ = parse(f'SERVICES {{\n l cmd="lmtpd" listen="{unix or root}/lmtp"\n}}\n')
    return conflicts.claims(configuration, cyrusconf.parse_listeners(entries, PORTS))


def test_two_instances_in_their_own_trees_share_nothing() -> None:
    assert conflicts.find_shared_path(claimed(1), claimed(2), "server2") is None
    assert conflicts.claims_outside(claimed(1), "/srv/server1") == []


@pytest.mark.parametrize("more, words", [
    ("proc_path: /run/cyrus/proc\n", "proc_path"), ("lmtpsocket: /run/cyrus/lmtp\n", "lmtpsocket"),
    ("partition-x: /srv/mail\n", "partition-x"), ("mboxlist_db_path: /srv/m.db\n", "mboxlist")])
def test_shared_path_is_reported_with_both_lines(more: str, words: str) -> None:
    conflict = conflicts.find_shared_path(claimed(1, more), claimed(2, more), "server2")
    assert conflict is not None and conflict.code == 5
    assert f"/srv/server1/etc/imapd.conf line 4: {words}" in str(conflict)
    assert "'server2' (/srv/server2/etc/imapd.conf line 4" in str(conflict)


def test_path_inside_the_other_instances_path_conflicts() -> None:
    conflict = conflicts.find_shared_path(claimed(1), claimed(2, "partition-x: "
                                                                 "/srv/server1/data/conf/x\n"),
                                          "b")
    assert conflict is not None and "/srv/server1/data/conf/x" in str(conflict)


def test_shared_socket_is_reported() -> None:
    conflict = conflicts.find_shared_path(claimed(1, unix="/run"), claimed(2, unix="/run"),
                                          "server2")
    assert conflict is not None and f"{PATH} line 2: l" in str(conflict)


def test_temp_path_may_be_shared() -> None:
    more = "temp_path: /var/tmp\n"
    assert conflicts.find_shared_path(claimed(1, more), claimed(2, more), "server2") is None


def test_paths_with_a_common_prefix_do_not_conflict() -> None:
    mine, theirs = [conflicts.PathClaim("/srv/a", "x")], [conflicts.PathClaim("/srv/ab", "y")]
    assert conflicts.find_shared_path(mine, theirs, "server2") is None


def test_path_outside_of_the_tree_is_found() -> None:
    claims = conflicts.claims_outside(claimed(1, "proc_path: /run/server1/proc\n"), "/srv/server1")
    assert [claim.path for claim in claims] == ["/run/server1/proc"]
