# SPDX-License-Identifier: GPL-2.0-or-later
"""A real PostgreSQL in a locale that the standby lacks, as a cloud image does."""

import os
import subprocess

import pytest
from two_machines import LIBRARY

from mailha.steps import configuration
from mailserver import recipe
from twonode import layer

pytestmark = pytest.mark.weekly

CLUSTER = "$(ls /usr/lib/postgresql) main"
CONTROL = f"cd /; pg_ctlcluster --skip-systemctl-redirect {CLUSTER}"
QUIETLY = "</dev/null >/dev/null 2>&1"

USED = f"""cd {LIBRARY}/..; python3 -c "
from mailha.check.needs import locales, sources
from mailha.node.machine import Machine
service = sources.ServiceSources([], [], [], ['/var/lib/postgresql'], dict())
print(*locales.collect(Machine(), service).used.items())"
"""


@pytest.fixture
def machine_layers():
    return [layer.ensure(os.environ.get("LAB_SUITE", "bookworm"), recipe.MAIL, print)]


def test_locale_of_a_database_is_seen_and_built_on_the_standby(machines):
    alice, bob = machines.hosts
    alice.sh(
        f"""echo 'en_US.UTF-8 UTF-8' >>/etc/locale.gen; locale-gen
pg_createcluster --locale en_US.UTF-8 {CLUSTER} -- --no-sync
sed -i /^lc_/d /etc/postgresql/*/main/postgresql.conf; {CONTROL} start {QUIETLY}""",
        timeout=300,
    )
    try:
        used = alice.sh(USED)
    finally:
        alice.sh(f"{CONTROL} stop", timeout=300)
    assert "en_US.UTF-8" in used and "global/1262" in used
    assert "en_US" not in bob.sh("locale -a")

    pair = machines.plan(directories=["/var/lib/postgresql"])
    configuration.CopyConfiguration(pair.standby, pair).apply()
    mail_disk = ["cp", "-a", alice.path("/var/lib/postgresql"), bob.path("/var/lib")]
    subprocess.run(mail_disk, check=True)
    bob.sh(f"{CONTROL} start {QUIETLY}", timeout=300)
    try:
        assert bob.sh("cd /; runuser -u postgres -- psql -Atc 'select 1'") == "1"
    finally:
        bob.sh(f"{CONTROL} stop", timeout=300)
