# SPDX-License-Identifier: GPL-2.0-or-later
"""A restore of Kopano's tables and files, with a real MariaDB that has a disk of its own."""

from __future__ import annotations

import pytest
from exchanging import server

from mailha.products.counters import MIN_GAP, MIN_UID_GAP

pytestmark = pytest.mark.each_debian

FUNCTIONS = """
files=/var/lib/kopano/attachments
start() {
    mariadbd --user=mysql --skip-networking </dev/null >/dev/null 2>&1 &
    await "mariadb -e 'DO 1'"
}
stop() { mariadb-admin shutdown || :; await "! pgrep -r RSD -x mariadbd"; }
save() { exchange-data save kopano /var/lib/kopano /var/lib/mysql; }
sql() { mariadb -N kopano -e "$1"; }
"""

SETTINGS = "[mysqld]\ninnodb_log_file_size = 8M\nignore-db-dirs = lost+found\n"

# The columns that count, as kopano-server 8 to 11 creates them.
TABLES = """
CREATE DATABASE kopano; USE kopano;
CREATE TABLE singleinstances (instanceid INT UNSIGNED AUTO_INCREMENT, KEY (instanceid));
CREATE TABLE hierarchy (id INT UNSIGNED AUTO_INCREMENT KEY);
CREATE TABLE changes (id INT UNSIGNED AUTO_INCREMENT UNIQUE);
CREATE TABLE names (id INT AUTO_INCREMENT KEY);
CREATE TABLE settings (name VARCHAR(185) BINARY KEY, value BLOB NOT NULL);
INSERT INTO settings VALUES ('imapseq', '53'), ('source_key_auto_increment', X'3200000000000000');
INSERT INTO singleinstances VALUES (7);
"""

IN_USE = """INSERT INTO singleinstances VALUES (5000000); INSERT INTO hierarchy VALUES (6000000);
INSERT INTO changes VALUES (7000000); UPDATE settings SET value = '8000000' WHERE name = 'imapseq';
UPDATE settings SET value = X'4054890000000000' WHERE name LIKE 'source%'"""


@pytest.fixture
def kopano(checkout_layer):
    with server(checkout_layer, FUNCTIONS) as machine:
        machine.mount_disk("/var/lib/mysql")
        machine.write("/etc/mysql/conf.d/site.cnf", SETTINGS)
        machine.sh(f"""mkdir -p /etc/kopano /run/mysqld $files/7/0; : >/etc/kopano/server.cfg
            chown mysql: /var/lib/mysql /run/mysqld; mariadb-install-db --user=mysql --skip-test-db
            start; mariadb -e "{TABLES}" """)
        yield machine


def next_numbers(machine):
    """Return the next file number, object, change, UID, source key and property name."""
    insert = "INSERT INTO {} VALUES (NULL); SELECT LAST_INSERT_ID();".format
    *numbers, key, name = machine.sh(f"""sql "{insert("singleinstances")}{insert("hierarchy")}
        {insert("changes")} SELECT value FROM settings WHERE name = 'imapseq';
        SELECT HEX(value) FROM settings WHERE name LIKE 'source%'; {insert("names")}" """).split()
    return [*map(int, numbers), int.from_bytes(bytes.fromhex(key), "little"), int(name)]


def test_pair_gives_out_no_number_twice_and_can_be_backed_up_again(kopano):
    databases = kopano.sh("sql 'SHOW DATABASES'")
    kopano.sh(f'save; sql "{IN_USE}"')
    *known, _ = next_numbers(kopano)
    assert "warning" not in kopano.restore("pair")
    *now, name = next_numbers(kopano)
    assert all(old < new < old + 2 * MIN_GAP for old, new in zip(known, now)) and name == 1
    assert kopano.sh("sql 'SHOW DATABASES'") == databases
    kopano.sh(
        "ls /var/lib/mysql/lost+found/.before-restore-*/kopano; mariadb-upgrade --force; save"
    )


@pytest.mark.parametrize(
    "options, file",
    [("", "0/0/9000000.gz"), ("STOPPED=yes", f"00/00/s{'A' * 32}i9000000")],
    ids=["dump", "stopped"],
)
def test_fresh_machine_gives_out_no_number_of_a_saved_file(kopano, options, file):
    during = f"install -D /dev/null $files/{file}; touch $files/2024010112"
    during += "; . /root/functions; stop" if options else ""
    kopano.sh(f'export DURING="{during}" {options}; save')
    assert "warning" not in kopano.restore("fresh")
    file_number, *others, _ = next_numbers(kopano)
    assert MIN_UID_GAP < others.pop(2) < 2 * MIN_UID_GAP  # some programs walk through this gap
    assert 9000000 < file_number < 9000000 + 2 * MIN_GAP and min(others) > MIN_GAP
    kopano.sh("save")


def test_takeover_raises_the_counters_in_the_running_database(kopano):
    takeover = "exchange-data takeover 'mariadb kopano' /var/lib/mysql /var/lib/kopano"
    kopano.sh("touch $files/7/0/3000007")  # the disk of the files may be the newer one
    known = next_numbers(kopano)
    assert kopano.sh(takeover) == ""
    kopano.sh("stop; start")
    *now, name = next_numbers(kopano)
    assert all(new > old + MIN_UID_GAP for old, new in zip(known, now))
    assert now[0] > 3000007 and name == known[-1] + 1
    assert "cannot raise Kopano's counters" in kopano.sh(f"stop; ! {takeover} 2>&1")


def test_disk_without_lost_and_found_can_be_backed_up_and_restored_again(kopano):
    kopano.sh("stop; sed -i /ignore/d /etc/mysql/conf.d/site.cnf; rmdir /var/lib/mysql/lost+found")
    kopano.sh("start; save")
    assert "warning" not in kopano.restore("pair")
    kopano.sh("mariadb-upgrade --force; save")
    assert "warning" not in kopano.restore("pair")
    assert kopano.sh("sql 'SELECT * FROM singleinstances'; save") == "7"


SAVED_DIRECTORY, DUMP = "/backup/var/lib/mysql", "/backup/var/backups/mailha/dumps/mariadb.sql"

DESCRIPTION = "/backup/var/backups/mailha/dumps/description.json"

OTHER_KINDS = """CREATE DATABASE \\`web-mail\\`; USE \\`web-mail\\`;
CREATE TABLE old (id INT) ENGINE=MyISAM; CREATE VIEW seen AS SELECT * FROM old;
CREATE TABLE parts (id INT) PARTITION BY HASH (id) PARTITIONS 2;
CREATE TABLE words (body TEXT, FULLTEXT (body)); INSERT INTO words VALUES ('saved')"""


def saved_names(machine):
    return set(machine.sh(f"ls {SAVED_DIRECTORY}").split())


@pytest.mark.weekly
def test_database_is_saved_once_and_no_restore_goes_without_it(kopano):
    kopano.sh(f"""sql "{OTHER_KINDS}"; cd /var/lib/mysql; install -d -o mysql exports
        touch key.pem notes exports/old.sql; cd /; save; sql 'DROP DATABASE `web-mail`' """)
    names = saved_names(kopano)
    assert {"key.pem", "notes", "exports", "lost+found"} <= names
    assert names.isdisjoint(["kopano", "mysql", "web@002dmail", "ibdata1", "ib_logfile0"])
    kopano.sh(f"sed -i s/saved/corrected/ {DUMP}")
    assert "or load it as it is with --ignore mariadb" in kopano.sh("! exchange-data pair : 2>&1")
    assert "warning" not in kopano.restore("pair", ignored="mariadb")
    assert kopano.sh("sql 'SELECT * FROM `web-mail`.words'") == "corrected"
    assert kopano.sh("stat -c %U /var/lib/mysql; ls /var/lib/mysql/key.pem").startswith("mysql")
    for damage in ("truncate -s -200", "rm"):
        refusal = kopano.sh(f"{damage} {DUMP}; ! IGNORED=mariadb exchange-data fresh : 2>&1")
        assert "the backup has no other copy of mariadb" in refusal


@pytest.mark.weekly
def test_database_is_restored_from_its_dump_without_the_description(kopano):
    group = """<group id="all"><primitive id="disk" class="ocf" provider="heartbeat"
        type="Filesystem"><instance_attributes id="a"><nvpair id="b" name="fstype" value="ext4"/>
        <nvpair id="c" name="directory" value="/var/lib/mysql"/>
        </instance_attributes></primitive>"""
    kopano.sh(f"save; sql 'DROP DATABASE kopano'; rm {DESCRIPTION}")
    cib = kopano.sandbox.path(DUMP).with_name("cib.xml")
    text = cib.read_text().replace("<resources>", f"<resources>{group}")
    cib.write_text(text.replace("</resources>", "</group></resources>"))
    kopano.restore("pair", ignored="mariadb")
    assert kopano.sh("stat -c %U /var/lib/mysql; sql 'SELECT * FROM singleinstances'") == "mysql\n7"


@pytest.mark.weekly
def test_spare_gets_the_files_only_while_the_dump_lacks_a_table(kopano):
    copy = "exchange-data copy kopano /var/lib/kopano /var/lib/mysql; du -sb /backup"
    kopano.write("/root/.my.cnf", "[mysqldump]\nignore-table=kopano.changes\n")
    print(kopano.sh(copy))
    assert {"kopano", "ibdata1"} <= saved_names(kopano)
    print(kopano.sh(f"rm /root/.my.cnf; {copy}; sql 'DROP DATABASE kopano'"))
    assert saved_names(kopano).isdisjoint(["kopano", "ibdata1"])
    assert "warning" not in kopano.restore("fresh")
    assert kopano.sh("sql 'SELECT * FROM singleinstances'") == "7"


@pytest.mark.weekly
def test_files_are_saved_too_if_the_dump_lacks_anything(kopano):
    for option in (
        "ignore-table=kopano.changes",
        "ignore-table-data=kopano.changes",
        "ignore-database=kopano",
        "no-data",
        "where=0",
    ):
        kopano.write("/root/.my.cnf", f"[mysqldump]\n{option}\n")
        kopano.sh("save")
        assert {"kopano", "ibdata1"} <= saved_names(kopano), option
    kopano.sh("rm /root/.my.cnf; save")
    assert "kopano" not in saved_names(kopano)
    for change in (
        "printf '[mysqld]\\ndatadir=/var/lib/kopano\\n' >/etc/mysql/mariadb.conf.d/zz.cnf",
        "rm /etc/mysql/mariadb.conf.d/zz.cnf; touch /var/lib/mysql/binlog.index",
    ):
        kopano.sh(f"{change}; save")
        assert {"kopano", "ibdata1"} <= saved_names(kopano), change


@pytest.mark.weekly
@pytest.mark.parametrize("ignored", ["", "mariadb"])
def test_backup_of_1_5_is_restored_from_its_dump_or_its_files(kopano, ignored):
    kopano.sh(f"""export WHOLE=yes DURING='. /root/functions; stop'; save; start
        sed -i 's/, "omitted": {{}}//' {DESCRIPTION}
        sql 'DROP DATABASE kopano' """)
    kopano.restore("pair", ignored)
    assert kopano.sh("sql 'SELECT * FROM singleinstances'") == "7"
