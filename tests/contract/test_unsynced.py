# SPDX-License-Identifier: GPL-2.0-or-later
"""Setup refuses, and check reports, each program that acknowledges mail without a sync."""

import os

import pytest

from mailserver import recipe
from twonode import image, layer
from twonode.bare import BareSandbox

SUITE = "bookworm"

ASK = """
import sys
sys.path.insert(0, "/usr/lib/ocf/lib")
from mailha.check import settings
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.products import refused_settings

unknown = []
dangers = settings.collect(Machine(), None, [], unknown)
assert not unknown, unknown
try:
    refused_settings.require_none(Machine(), sys.argv[1:])
    assert not dangers, dangers
except errors.Failed as error:
    assert error.reason == ": ".join(dangers[0][:2])
    print(dangers[0][0], error.remedy, sep="\\n")
"""

PSQL = "runuser -u postgres -- psql -qc"


def start(checkout_layer, software):
    if os.geteuid():
        pytest.skip("the sandbox needs root")
    layers = [checkout_layer, layer.ensure(SUITE, software, print)]
    with BareSandbox(image.ensure(SUITE), layers=layers) as sandbox:

        def run(script):
            result = sandbox.run(["sh", "-ec", f"cd /; {script}"], timeout=600)
            assert result.returncode == 0, result.stdout + result.stderr
            return result.stdout.strip()

        sandbox.run(["tee", "/root/ask"], input=ASK, timeout=60)
        yield run


@pytest.fixture(scope="module")
def mail(checkout_layer):
    yield from start(checkout_layer, recipe.PIPES["exim"])


@pytest.fixture(scope="module")
def postgresql(checkout_layer):
    for run in start(checkout_layer, recipe.DATABASES):
        run("install -d -o postgres /run/postgresql")
        yield run


def refusal(run, unit):
    """Return the setting for which setup refuses and the remedy, or nothing."""
    return run(f"python3 /root/ask {unit}").splitlines()


def test_dovecot_without_fsync_is_refused(mail):
    mail("printf 'protocol lda {\\n mail_fsync = never\\n}\\n' >/etc/dovecot/local.conf")
    setting, remedy = refusal(mail, "dovecot.service")
    assert setting == "Dovecot has mail_fsync = never" and "remove it" in remedy
    mail("sed -i /mail_fsync/d /etc/dovecot/local.conf")
    assert not refusal(mail, "dovecot.service")


def test_cyrus_without_fsync_is_refused(mail):
    mail("echo 'skiplist_unsafe: yes' >/etc/own.conf")
    mail("echo '@include: /etc/own.conf' >>/etc/imapd.conf")
    assert refusal(mail, "cyrus-imapd.service") == [
        "Cyrus has skiplist_unsafe: yes (/etc/own.conf line 1)",
        "remove that line, and restart Cyrus",
    ]
    mail("sed -i 1d /etc/own.conf")
    assert not refusal(mail, "cyrus-imapd.service")


def test_exim_without_fsync_is_refused(mail):
    """Debian's build lacks the option, so another boolean option takes its name."""
    assert not refusal(mail, "exim4.service")
    mail("""mv /usr/sbin/exim4 /usr/sbin/real; echo queue_only >/etc/own-exim.conf
cat >/usr/sbin/exim4 <<'END'
#!/bin/sh
/usr/sbin/real -C /etc/own-exim.conf -bP queue_only | sed "s/queue_only/$2/"
END
chmod +x /usr/sbin/exim4""")
    assert refusal(mail, "exim4.service")[0] == "Exim has disable_fsync"
    mail(": >/etc/own-exim.conf")
    assert not refusal(mail, "exim4.service")


def test_postgresql_without_fsync_is_refused_until_each_remedy_is_followed(postgresql):
    run = postgresql
    run("""pg_createcluster --port 5440 15 own -o fsync=0 -o full_page_writes=no \\
        -o synchronous_commit=off -- --no-sync >/dev/null
    pg_ctlcluster --skip-systemctl-redirect 15 own start >/dev/null 2>&1""")
    run(f"""{PSQL} 'CREATE ROLE "Bm"' -c 'ALTER ROLE "Bm" SET synchronous_commit = off' \\
        -c 'ALTER DATABASE postgres SET synchronous_commit = false' \\
        -c 'ALTER ROLE postgres IN DATABASE template1 SET synchronous_commit = off' \\
        -c 'ALTER ROLE postgres SET synchronous_commit = local' -p 5440""")
    for expected in (
        "fsync = off",
        "full_page_writes = off",
        "synchronous_commit = off",
        "synchronous_commit = off for DATABASE postgres",
        'synchronous_commit = off for ROLE "Bm"',
        "synchronous_commit = off for ROLE postgres IN DATABASE template1",
    ):
        setting, remedy = refusal(run, "postgresql@15-own.service")
        assert setting == f"PostgreSQL has {expected} (port 5440)"
        run(remedy.removeprefix("run: "))
    assert not refusal(run, "postgresql@15-own.service")

    run("pg_ctlcluster --skip-systemctl-redirect -o -F 15 own restart >/dev/null 2>&1")
    assert "the options with which PostgreSQL starts" in refusal(run, "bm-postgresql.service")[1]
    run("pg_ctlcluster --skip-systemctl-redirect 15 own stop")
