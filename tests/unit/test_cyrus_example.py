# SPDX-License-Identifier: GPL-2.0-or-later
"""The example files for Cyrus pass the checks of a start and agree with each other."""

from __future__ import annotations

import re
from typing import Dict, List

import pytest
from failover.product import EXAMPLES
from failover.products import buddies

from mailha.products import programs
from mailha.products.cyrus import conflicts, cyrusconf, imapd
from mailha.products.cyrus.conflicts import PathClaim

FOLDER = EXAMPLES / "cyrus-buddies"
ROOT = "/usr/local/cyrus-server1"
PORTS: Dict[str, int] = {}
"""The example uses only port numbers, because port names differ between nodes."""


def text(name: str) -> str:
    """Return a file of the example."""
    return (FOLDER / name).read_text()


def findings(imapd_conf: str, cyrus_conf: str, root: str, address: str) -> List[str]:
    """Return the findings and warnings of a start with these files."""
    entries, warnings = cyrusconf.parse(cyrus_conf.encode(), f"{root}/etc/cyrus.conf")
    problems = [str(finding) for finding in conflicts.findings(
        entries, cyrusconf.parse_listeners(entries, PORTS), path=f"{root}/etc/cyrus.conf",
        configuration=f"{root}/etc/imapd.conf", address=address)]
    configuration = imapd.read(lambda path: imapd_conf.encode(), f"{root}/etc/imapd.conf")
    return [*problems, *warnings, *configuration.warnings]


def claimed(imapd_conf: str, cyrus_conf: str) -> List[PathClaim]:
    """Return the paths that an instance with these files claims."""
    entries, _ = cyrusconf.parse(cyrus_conf.encode(), "cyrus.conf")
    configuration = imapd.read(lambda path: imapd_conf.encode(), "imapd.conf")
    return conflicts.claims(configuration, cyrusconf.parse_listeners(entries, PORTS))


def test_example_files_pass_the_start_checks() -> None:
    address, = set(re.findall(r"instance_root=\S+server1 ip=(\S+)", text("cluster.crm")))
    assert findings(text("nodes/imapd.conf"), text("nodes/cyrus.conf"), ROOT, address) == []


def test_imap_pop3_lmtp_and_sieve_have_banner_checks() -> None:
    entries, _ = cyrusconf.parse(text("nodes/cyrus.conf").encode(), "cyrus.conf")
    assert [place.speaks for place in cyrusconf.parse_listeners(entries, PORTS)] == [
        "imap", "tls", "pop3", "lmtp", "sieve", "lmtp"]


def test_only_transient_paths_are_outside_the_tree() -> None:
    claims = claimed(text("nodes/imapd.conf"), text("nodes/cyrus.conf"))
    assert [claim.path for claim in conflicts.claims_outside(claims, ROOT)] == [
        "/run/cyrus-server1/proc", "/run/cyrus-server1/lock"]


def test_second_instance_shares_nothing_with_the_first() -> None:
    files = [[text(f"nodes/{name}").replace("server1", server) for name in
              ("imapd.conf", "cyrus.conf")] for server in ("server1", "server2")]
    assert conflicts.find_shared_path(claimed(*files[0]), claimed(*files[1]), "server2") is None


@pytest.mark.parametrize("server", buddies.SERVERS, ids=lambda server: server.name)
def test_lab_files_pass_the_start_checks(server: buddies.Server) -> None:
    files = buddies.configuration_files(server)
    assert findings(files["imapd.conf"], files["cyrus.conf"], server.root, server.address) == []


@pytest.mark.parametrize("name", ["cluster.crm", "cluster.pcs.sh", "ring.crm", "ring.pcs.sh"])
def test_disk_tree_address_and_name_share_the_instance_number(name: str) -> None:
    numbers = re.findall(r"server(\d)", text(name))
    for number in sorted(set(numbers)):
        assert f"/dev/mapper/cyrus-server{number} directory=/usr/local/cyrus-server{number}" \
            in text(name)
        assert f"instance_root=/usr/local/cyrus-server{number} ip=203.0.113.11{number}" \
            in text(name)
        assert f"imapd_conf=/usr/local/cyrus-server{number}/etc/imapd.conf" in text(name)
        assert text(name).count(f"ip=203.0.113.11{number}") == 2


def test_standby_postfix_files_match_those_of_setup() -> None:
    script = programs.POSTFIX.standby.replace("$address", "203.0.113.100")
    for name in ("main.cf", "master.cf"):
        example = (EXAMPLES / f"cyrus-shared-storage/nodes/standby-{name}").read_text()
        assert re.sub(r"^#.*\n", "", example, flags=re.M) in script
