# SPDX-License-Identifier: GPL-2.0-or-later
"""Setup judges the settings of a real MySQL 8. Debian has none, so it comes from conda-forge."""

import re
import shutil
import subprocess

import pytest

from mailha.common import errors
from mailha.site.inventory import survey

pytestmark = [pytest.mark.weekly, pytest.mark.timeout(1800)]

PREFIX = "/usr/local/mysql"

MY_CNF = f"""[client]
socket = /run/mysqld/mysqld.sock
[mysqld]
user = mysql
basedir = {PREFIX}
datadir = /var/lib/mysql
socket = /run/mysqld/mysqld.sock
pid_file = /run/mysqld/mysqld.pid
log_error = /var/log/mysql/error.log
skip-networking
mysqlx = 0
"""

REPLACE_MARIADB = f"""rm -rf /usr/*bin/maria* /usr/*bin/mysql* /etc/mysql/*
ln -sf {PREFIX}/bin/my* /usr/bin
install -d -o mysql /run/mysqld /var/lib/mysql /var/log/mysql /var/log/tables
"""

START = f'{PREFIX}/bin/mysqld --daemonize "$@" >/dev/null 2>&1'


@pytest.fixture
def machine_layers(tmp_path):
    if not shutil.which("micromamba"):
        pytest.skip("install micromamba, which fetches MySQL")
    command = ["micromamba", "create", "--quiet", "--yes", "--override-channels"]
    command += ["--channel", "conda-forge", "--root-prefix", tmp_path / "cache"]
    command += ["--prefix", f"{tmp_path}/layer{PREFIX}", "mysql-server=8.0", "mysql-client=8.0"]
    subprocess.run(command, check=True)
    yield [tmp_path / "layer"]
    shutil.rmtree(tmp_path)


def test_setup_refuses_what_loses_mail_and_each_remedy_works(machines):
    alice = machines.alice

    def configure(*lines):
        alice.write("/etc/mysql/my.cnf", MY_CNF + "\n".join([*lines, ""]))

    def sql(statement):
        alice.node.run(["mysql", "--execute", statement])

    def restart(*options):
        alice.sh(f"mysqladmin shutdown; {START}", *options, timeout=600)

    def moving():
        return survey.survey_node(alice.node, strict=True).databases

    def refusal(reason):
        """Return the command or the line that the remedy quotes."""
        with pytest.raises(errors.Failed, match=reason) as refused:
            moving()
        return re.findall("'(.*?)'", str(refused.value))[-1]

    alice.sh(REPLACE_MARIADB)
    configure()
    alice.sh(f"{PREFIX}/bin/mysqld --initialize-insecure; {START}", timeout=600)
    alice.add_unit("mysql.service", package="mysql-server-8.0", source="mysql-8.0")
    assert moving() == ["/var/lib/mysql"]

    configure("!includedir /missing")
    refusal("cannot read the database's settings")
    configure("[mysqld-8.0]", "sync_binlog = 0")
    lines = [refusal(r"sync_binlog = 0 \(/etc/mysql/my.cnf:13\)")]
    configure("innodb_doublewrite = DETECT_ONLY")
    lines.append(refusal("innodb_doublewrite"))
    configure(*lines, "log_bin = /var/log/mysql/mysql-bin.log")
    sql("SET PERSIST_ONLY innodb_flush_log_at_trx_commit = 2")
    sql(refusal(r"innodb_flush_log_at_trx_commit = 2 \(mysqld-auto.cnf\)"))
    restart("--innodb-directories=/var/log/tables")
    assert moving() == ["/var/lib/mysql", "/var/log/mysql", "/var/log/tables"]

    sql("SET GLOBAL sync_binlog = 9; ALTER USER root@localhost IDENTIFIED BY 'hush'")
    assert moving() == ["/var/lib/mysql", "/var/log/mysql"], "without a login, the files decide"
    alice.write("/root/.my.cnf", "[client]\npassword = hush\n", 0o600)
    refusal("sync_binlog = 9")
