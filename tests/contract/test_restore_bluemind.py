# SPDX-License-Identifier: GPL-2.0-or-later
"""A restore of the tables in which BlueMind 5 counts, with a real PostgreSQL."""

from __future__ import annotations

import pytest
from exchanging import SUITE, documented, server

from mailha.products.counters import MIN_UID_GAP
from mailserver.recipe import DATABASES
from twonode import image

FUNCTIONS = """
cd /; version=$(ls /usr/lib/postgresql)
control() { pg_ctlcluster --skip-systemctl-redirect $version own $1 >/dev/null 2>&1; }
start() { control start; }
stop() { ! control status || control stop; }
save() { exchange-data save bluemind /var/lib/postgresql; }
sql() { runuser -u postgres -- psql -qAt -d bj-data -c "$1"; }
installed() {
    printf '%s\\n' '' 'Package: bm-core' 'Status: install ok installed' 'Architecture: all' \\
        "Version: $1" 'Maintainer: none' 'Description: none' >>/var/lib/dpkg/status
}
"""

TABLES = """CREATE TABLE t_container (id serial PRIMARY KEY);
CREATE TABLE t_mailbox_replica (last_uid int8, highest_mod_seq int8, uid_validity int8);
INSERT INTO t_container DEFAULT VALUES; INSERT INTO t_mailbox_replica VALUES (7, 9, 1)"""


@pytest.fixture
def bluemind(checkout_layer):
    with server(checkout_layer, FUNCTIONS, DATABASES) as machine:
        machine.sh(f"""rm -rf /etc/postgresql/* /var/lib/postgresql/*
            pg_createcluster --port 5432 -o fsync=off $version own -- --no-sync; start
            runuser -u postgres createdb bj-data; sql '{TABLES}'""")
        yield machine


def numbers(machine):
    """Return the last UID, the modseq, and the UIDVALIDITY of a new folder."""
    query = "SELECT last_uid, highest_mod_seq, nextval('t_container_id_seq') FROM t_mailbox_replica"
    return [int(number) for number in machine.sh(f'sql "{query}"').split("|")]


def test_pair_starts_above_the_present_numbers_and_the_manual_raises_them_too(bluemind):
    bluemind.sh("""installed 5.1.0; save; sql "SELECT setval('t_container_id_seq', 7000000);
        UPDATE t_mailbox_replica SET last_uid = 5000000, highest_mod_seq = 90" """)
    known = numbers(bluemind)
    assert "warning" not in bluemind.restore("pair")
    restored = numbers(bluemind)
    bluemind.sh(documented("t_mailbox_replica"))
    for first, second, third in zip(known, restored, numbers(bluemind)):
        assert first + MIN_UID_GAP < second < third - MIN_UID_GAP


@pytest.mark.parametrize("version, gaps", [("5.1.0", 1), ("4.9.0", 0)])
def test_files_of_a_stopped_database_get_a_gap_unless_cyrus_counts(bluemind, version, gaps):
    bluemind.sh(f"installed {version}; export STOPPED=yes DURING='. /root/functions; stop'; save")
    assert "warning" not in bluemind.restore("fresh")
    assert numbers(bluemind)[0] // MIN_UID_GAP == gaps


def test_takeover_raises_the_counters_of_a_database_that_has_crashed(bluemind):
    bluemind.sh("installed 5.1.0; sql 'UPDATE t_mailbox_replica SET last_uid = 500000'")
    known = numbers(bluemind)
    bluemind.sh("""data=/var/lib/postgresql/$version/own; cp -a $data/postmaster.pid /root
        pg_ctlcluster --skip-systemctl-redirect $version own stop -m immediate
        cp -a /root/postmaster.pid $data; mkdir /other""")
    assert "is not on the mail disk" in bluemind.sh("! exchange-data takeover bluemind /other 2>&1")
    assert bluemind.sh("exchange-data takeover bluemind /var/lib/postgresql; start") == ""
    assert all(new > old + MIN_UID_GAP for old, new in zip(known, numbers(bluemind)))


@pytest.mark.weekly
def test_numbers_that_cannot_be_raised_are_reported(bluemind):
    bluemind.sh("installed 5.1.0; sql 'ALTER TABLE t_mailbox_replica ADD CHECK (last_uid < 9)'")
    assert "--ignore bm-postgresql" in bluemind.sh(
        "save; ! exchange-data pair '. /root/functions; stop' 2>&1"
    )
    bluemind.sh("start; runuser -u postgres dropdb bj-data; save")
    assert "--ignore counters" in bluemind.sh("! exchange-data pair '. /root/functions; stop' 2>&1")
    bluemind.sh("start")
    assert "cannot raise BlueMind's counters" in bluemind.restore("pair", ignored="counters")


def test_services_of_a_disabled_target_start_at_boot(checkout_layer):
    with server(checkout_layer, FUNCTIONS, DATABASES) as machine:
        stand_in = machine.sandbox.path(machine.sh("command -v systemctl"))
        stand_in.write_bytes((image.place(SUITE) / "usr/bin/systemctl").read_bytes())
        machine.sh(r"""cd /usr/lib/systemd/system
            printf '[Install]\nWantedBy=multi-user.target\n' | tee bluemind.target other.target
            printf '[Install]\nWantedBy=bluemind.target halt.target\n' >bm-core.service
            echo '{"function": "mailha.steps.units.enable",
                   "arguments": {"names": ["bm-core.service"]}}' |
                mailha setup --answer""")
        states = machine.sh("systemctl is-enabled bluemind.target other.target halt.target || :")
    assert states.split() == ["enabled", "disabled", "disabled"]
