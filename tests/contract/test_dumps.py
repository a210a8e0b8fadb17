# SPDX-License-Identifier: GPL-2.0-or-later
"""A backup dumps the server that a unit runs, and a restore loads it there, with real databases."""

import os
import shlex

import pytest

from mailha.products import programs
from mailserver.recipe import DATABASES
from twonode import image, layer
from twonode.bare import BareSandbox

SUITE = "bookworm"
DUMPS = "/var/backups/mailha/dumps"

# The dump and the load of one database, as the two commands run them.
PROGRAM = f"""
import os, subprocess, sys, types
sys.path.insert(0, "/usr/lib/ocf/lib")
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.products.dumps import kind_of
from mailha.services.contents import Contents, SiteUnit
from mailha.site.backup import layout
from mailha.tasks import omitting
from mailha.tasks.restore import databases, record

verb, name = sys.argv[1:]
site = Contents("mail", units=[SiteUnit(name + ".service", "services", True)])
if verb == "dump":
    [dump] = layout.databases(Machine(), [], site)
    variables = dict(os.environ, HOME="/root", file=dump.file)
    sys.exit(subprocess.run(dump.command, env=variables).returncode)
if verb == "omitted":
    [dump] = layout.databases(Machine(), [], site)
    def run(command, environment):
        return Machine().children.run(command, timeout=60, environment=environment)
    for directory in omitting.data_directories(Machine(), [dump], ["/var/lib"]).values():
        print(*omitting.find(Machine(), dump, directory, run).paths)
    sys.exit()
restore = record.Restore(Machine())
place = record.DataPlace("/var/lib", "/var/lib", "/", "/var/lib")
restore.record = record.RestoreRecord("", "", [], "", places=[place])
saved = types.SimpleNamespace(dump_file=lambda name: f"{DUMPS}/{{name}}.{{kind_of(name).suffix}}")
saved.facts = types.SimpleNamespace(omitted={{}})
try:
    print(databases.load(restore, saved, name))
except errors.Failed as error:
    sys.exit(str(error))
"""

FUNCTIONS = r"""
cd /; ulimit -n 1024
dump() { python3 /root/program dump "$1"; }
load() { python3 /root/program load "$1"; }
omitted() { python3 /root/program omitted "$1"; }
refused() { ! "$@" 2>&1; }
await() { timeout 120 sh -c 'until "$@" >/dev/null 2>&1; do sleep 0.1; done' - "$@"; }
end() { pid=$(head -n 1 "$1"); kill $pid; await sh -c "! grep -v ') Z' /proc/$pid/stat"; }
drop_in() {
    mkdir -p /etc/systemd/system/$1.service.d
    printf '[Service]\n%s\n' "$2" >/etc/systemd/system/$1.service.d/own.conf
}
"""

SLAPD = r"""
mkdir -p /run/slapd /var/lib/ldap/own /etc/ldap/own.d
cat >/etc/ldap/slapd.conf <<END
include /etc/ldap/schema/core.schema
modulepath /usr/lib/ldap
moduleload back_mdb
pidfile /run/slapd/slapd.pid
database monitor
database mdb
suffix $suffix
directory /var/lib/ldap/own
END
printf 'dn: %s\nobjectClass: dcObject\nobjectClass: organization\no: x\n\n' $suffix >/tmp/entries
printf 'dn: cn=anna,%s\nobjectClass: person\nsn: anna\n' $suffix >>/tmp/entries
slapadd -f /etc/ldap/slapd.conf -l /tmp/entries
slaptest -Q -f /etc/ldap/slapd.conf -F /etc/ldap/own.d
chown -R openldap: /var/lib/ldap /run/slapd /etc/ldap/own.d
"""

USERS = "slapcat -f /etc/ldap/slapd.conf | grep ^sn:"
IN_DEFAULTS = "echo SLAPD_CONF=/etc/ldap/slapd.conf >>/etc/default/slapd"


@pytest.fixture
def sh(checkout_layer):
    """Runs a script on a new machine, and returns its output."""
    if os.geteuid():
        pytest.skip("the sandbox needs root")
    layers = [checkout_layer, layer.ensure(SUITE, DATABASES, print)]
    with BareSandbox(image.ensure(SUITE), layers=layers) as sandbox:

        def run(script):
            result = sandbox.run(["sh", "-ec", FUNCTIONS + script], timeout=600)
            assert result.returncode == 0, result.stdout + result.stderr
            return result.stdout.strip()

        sandbox.run(["tee", "/root/program"], input=PROGRAM, timeout=60)
        run(f"mkdir -p {DUMPS}")
        yield run


@pytest.mark.parametrize(
    "choice",
    [
        IN_DEFAULTS,
        "echo 'SLAPD_CONF=\"/etc/ldap/own.d\" # new' >>/etc/default/slapd",
        "echo 'SLAPD_OPTIONS=\"-4 -F/etc/ldap/own.d\"' >>/etc/default/slapd",
    ],
    ids=["file", "directory", "options"],
)
def test_ldap_directory_of_the_running_server_is_saved_and_restored(sh, choice):
    sh(f"""suffix=dc=example,dc=org; {SLAPD}{choice}
        SYSTEMCTL_SKIP_REDIRECT=1 /etc/init.d/slapd start </dev/null >/dev/null 2>&1
        await ldapsearch -x -H ldapi:/// -b cn=anna,dc=example,dc=org
        dump slapd; end /run/slapd/slapd.pid
        printf 'dn: cn=bert,%s\\nobjectClass: person\\nsn: bert\\n' $suffix |
            slapadd -f /etc/ldap/slapd.conf""")
    assert sh("load slapd") == "" and sh(USERS) == "sn: anna"
    sh("truncate -s 100 /var/lib/ldap/own/data.mdb")
    assert "Entries in the dump: 2" in sh("load slapd") and sh(USERS) == "sn: anna"


@pytest.mark.parametrize("suffix", ["dc=example,dc=org", "$(slapcat | sed -n '1s/^dn: //p')"])
def test_old_dump_of_an_unused_ldap_directory_does_not_empty_the_real_one(sh, suffix):
    sh(f"suffix={suffix}; {SLAPD}{IN_DEFAULTS}; slapcat >{DUMPS}/slapd.ldif")
    assert "so its files are used" in sh("load slapd") and sh(USERS) == "sn: anna"


def test_damaged_ldap_directory_without_a_dump_is_not_emptied(sh):
    sh(f"suffix=dc=example,dc=org; {SLAPD}{IN_DEFAULTS}; : >{DUMPS}/slapd.ldif")
    # This slapcat fails after the last entry, as for a damaged page.
    sh("""printf '%s\\n' '#!/bin/sh' '/usr/sbin/real/slapcat "$@"' \\
        'case "$*" in *" -b "*) exit 1; esac' >/root/slapcat; mkdir /usr/sbin/real
        cp /usr/sbin/slapcat /usr/sbin/real; install /root/slapcat /usr/sbin/slapcat""")
    assert "has no dump, and damaged files" in sh("refused load slapd") and sh(USERS) == "sn: anna"


def test_mariadb_with_its_own_defaults_file_is_saved_and_restored(sh):
    functions = """
        sql() { mariadb --socket=/var/lib/own/socket -Ne "$1"; }
        start() {
            mariadbd --defaults-file=/etc/mysql/own.cnf </dev/null >/dev/null 2>&1 &
            await mariadb --socket=/var/lib/own/socket -e 'DO 1'
        }
    """
    sh(f"""{functions}
        printf '%s\\n' [mysqld] user=mysql datadir=/var/lib/own socket=/var/lib/own/socket \\
            pid-file=/var/lib/own/pid skip-networking innodb-log-file-size=4M >/etc/mysql/own.cnf
        printf '[client]\\nhost=127.0.0.1\\nport=1\\n' >/etc/mysql/conf.d/other.cnf
        drop_in mariadb Environment=MYSQLD_OPTS=--defaults-file=/etc/mysql/own.cnf
        mariadb-install-db --defaults-file=/etc/mysql/own.cnf --skip-test-db""")
    assert "runs no server" in sh("refused dump mariadb")
    sh(f"""{functions}
        mv /etc/mysql/conf.d/other.cnf /root; start; sql 'CREATE DATABASE saved'
        mv /root/other.cnf /root/.my.cnf; dump mariadb; rm /root/.my.cnf
        sql 'CREATE DATABASE later'; end /var/lib/own/pid; load mariadb""")
    assert sh("cd /var/lib/own; ls -d saved later || :") == "saved"
    sh(f"rm {DUMPS}/mariadb.origin; mv /var/lib/own/saved /var/lib/own/other")
    assert "the dump is of another server" in sh("refused load mariadb")


def test_dump_before_a_new_release_leaves_no_partial_file(sh):
    save = """echo '{"function": "mailha.tasks.update.release_dump.save", "arguments": {}}' |
        mailha setup --answer"""
    sh("""install -d -o mysql /run/mysqld; mariadb-install-db --user=mysql --skip-test-db
        mariadbd --user=mysql </dev/null >/dev/null 2>&1 & await mariadb -e 'DO 1'
        mount -t tmpfs -o size=1m none /var/backups/mailha""")
    assert "mariadb would fill the disk" in sh(f"! {save} 2>&1")
    assert sh("find /var/backups/mailha -type f") == ""
    assert "/mysqld.sock" in sh(f"umount /var/backups/mailha; {save}")
    assert sh("find /var/backups/mailha -type f -printf '%m %f'") == "600 mariadb.sql"


def test_postgresql_on_another_port_is_saved_and_restored(sh):
    functions = """
        version=$(ls /etc/postgresql); data=/var/lib/postgresql/$version/own
        sql() { runuser -u postgres -- psql -p 5440 -Atc "$1"; }
        control() { pg_ctlcluster --skip-systemctl-redirect $version own $1 >/dev/null 2>&1; }
    """
    sh(f"""{functions}
        pg_createcluster --port 5440 $version own -- --no-sync; control start
        sql 'CREATE TABLE saved ()'; dump bm-postgresql; sql 'DROP TABLE saved'; control stop
        load bm-postgresql; control start; sql 'TABLE saved'; dump bm-postgresql""")


@pytest.mark.weekly
def test_postgresql_is_restored_without_the_files_that_its_dump_replaces(sh):
    functions = """
        version=$(ls /etc/postgresql); name=postgresql@$version-main
        sql() { runuser -u postgres -- psql -Atc "$@"; }
        control() { pg_ctlcluster --skip-systemctl-redirect $version main $1 >/dev/null 2>&1; }
    """
    sh(f"""{functions} [ -d /var/lib/postgresql/$version/main/base ] ||
            {{ pg_dropcluster $version main; pg_createcluster $version main -- --no-sync; }}
        control start; sql 'CREATE DATABASE mail'; sql 'CREATE TABLE saved ()' mail""")
    allow = "sql 'ALTER DATABASE mail ALLOW_CONNECTIONS {}'; dump $name; omitted $name".format
    assert "/" not in sh(functions + allow("false"))
    paths = sh(functions + allow("true")).partition("\n")[2]
    assert "/base " in paths and "/pg_wal " in paths and "conf" not in paths
    sh(f"""{functions} control stop; rm -rf {paths}
        load $name; control start; sql 'TABLE saved' mail""")


def test_redis_with_another_configuration_is_saved_and_restored(sh):
    start = "redis-server /etc/redis/own.conf; await test -s /run/own.pid; await $cli ping"
    cli = "export REDISCLI_AUTH=hush; cli='redis-cli -p 6390'"
    sh(f"""{cli}; install -d -o redis /var/lib/own
        printf '%s\\n' 'port 6390' 'bind 127.0.0.1' 'dir /var/lib/own' 'requirepass hush' \\
            'daemonize yes' 'pidfile /run/own.pid' 'repl-diskless-sync-delay 0' >/etc/redis/own.conf
        drop_in redis-server 'ExecStart=/usr/bin/redis-server /etc/redis/own.conf'
        {start}; $cli set name saved; dump redis-server; $cli set name later; end /run/own.pid
        chown -R redis /var/lib/own; mv {DUMPS}/redis-server.origin /root""")
    assert "may be of another server" in sh("load redis-server")
    assert sh("grep -ac later /var/lib/own/dump.rdb") == "1"
    sh(f"echo /var/lib/redis >{DUMPS}/redis-server.origin")
    assert "is of the server in /var/lib/redis" in sh("refused load redis-server")
    sh(f"mv /root/redis-server.origin {DUMPS}; load redis-server")
    assert sh(f"{cli}; {start}; dump redis-server >&2; $cli get name") == "saved"


# The redis.conf of Debian 14 ends with such an include.
REDIS_INCLUDES = """
mkdir /etc/redis/post.d; cli=redis-cli
printf '%s\\n' 'include /etc/redis/post.d/*.conf' 'repl-diskless-sync-delay 0' \\
    'pidfile /run/own.pid' >>/etc/redis/redis.conf
"""


def test_redis_is_not_empty_after_a_restore_if_an_included_file_has_appendonly(sh):
    start = "redis-server /etc/redis/redis.conf; await test -s /run/own.pid; await $cli ping"
    restored = sh(f"""{REDIS_INCLUDES}
        printf 'AppendOnly yes' >/etc/redis/post.d/journal.conf
        {start}; $cli set name saved >&2; dump redis-server >&2; end /run/own.pid
        chown -R redis /var/lib/redis; load redis-server >&2; {start}; $cli get name""")
    assert restored == "saved"


def test_redis_is_not_taken_for_durable_if_an_included_file_turns_appendonly_off(sh):
    inspect = f"sh -euc {shlex.quote(programs.REDIS.inspect)}"
    sh(f"sed -i 's/^appendonly no/appendonly yes/' /etc/redis/redis.conf; {REDIS_INCLUDES}")
    assert sh(inspect) == ""
    sh("printf '%s\\n' 'appendonly no' 'include /etc/redis/post.d/*' >/etc/redis/post.d/off.conf")
    assert sh(inspect) == "redis-journal /etc/redis/redis.conf:appendonly=yes"
