# SPDX-License-Identifier: GPL-2.0-or-later
"""The real MariaDB in the directory that its package has chosen, which no file names."""

import os

import pytest
from test_dumps import DUMPS, FUNCTIONS, PROGRAM

from twonode import image
from twonode.bare import BareSandbox

pytestmark = [pytest.mark.weekly, pytest.mark.each_debian]

MORE = r"""
start() {
    install -d -o mysql /run/mysqld
    mariadb-install-db --user=mysql --skip-test-db >/dev/null
    mariadbd --user=mysql </dev/null >/dev/null 2>&1 &
    await mariadb -e 'DO 1'
}
stop() { end /run/mysqld/mysqld.pid; }
ask() {
    PYTHONPATH=/usr/lib/ocf/lib python3 -c "from mailha.node.machine import Machine
from mailha.products.mariadb import data_directory, release
print($1)"
}
"""


@pytest.fixture
def sh(checkout_layer):
    """Runs a script on a new machine, and returns its output."""
    if os.geteuid():
        pytest.skip("the sandbox needs root")
    base = image.ensure(os.environ.get("LAB_SUITE", "bookworm"))
    with BareSandbox(base, layers=[checkout_layer]) as sandbox:

        def run(script):
            result = sandbox.run(["sh", "-ec", FUNCTIONS + MORE + script], timeout=600)
            assert result.returncode == 0, result.stdout + result.stderr
            return result.stdout.strip()

        sandbox.run(["tee", "/root/program"], input=PROGRAM, timeout=60)
        run(f"mkdir -p {DUMPS}")
        yield run


def test_default_is_the_servers_directory_and_the_question_writes_nothing_there(sh):
    directory = sh("start; mariadb -Ne 'SELECT @@datadir'; stop").rstrip("/")
    for mode in ("755", "700"):
        before = sh(f"chmod {mode} {directory}; stat -c %y {directory}")
        assert sh("ask 'release.data_directory(Machine())'") == directory
        assert sh(f"stat -c %y {directory}") == before


@pytest.mark.parametrize("age", [":", f"rm {DUMPS}/mariadb.origin"], ids=["new", "older"])
def test_backup_is_restored_into_the_default_directory(sh, age):
    sh(f"""start; mariadb -e 'CREATE DATABASE mail; CREATE TABLE mail.t AS SELECT 7'
        dump mariadb; {age}; mariadb -e 'DELETE FROM mail.t'; stop; load mariadb""")
    assert sh("start; mariadb -Ne 'SELECT * FROM mail.t'; stop") == "7"


@pytest.mark.parametrize("directory", ["/var/lib/mysql", "/var/lib/mariadb"])
def test_server_uses_the_pinned_directory_whatever_its_default_is(sh, directory):
    # Debian 11 names the directory in a file, which must win.
    sh("sed -i /^datadir/d /etc/mysql/mariadb.conf.d/50-server.cnf")
    sh(f"""ask 'data_directory.pin(Machine(), ["/var/vmail", "{directory}"])'""")
    assert sh("start; mariadb -Ne 'SELECT @@datadir'; stop") == f"{directory}/"
