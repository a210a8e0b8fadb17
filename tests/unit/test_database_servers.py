# SPDX-License-Identifier: GPL-2.0-or-later
"""Which server a dump asks, and which configuration its load uses."""

import pytest
from fake_machine import FakeMachine
from fake_programs import Program

from mailha.node.machine import Machine
from mailha.products import dumps

SYSTEM, OWN = "lib/systemd/system", "etc/systemd/system"

DEBIAN_13 = """EnvironmentFile=-/etc/default/slapd
ExecStart=sh -c '[ -d "$SLAPD_CONF" ] && flag=-F || flag=-f; \\
    exec /usr/sbin/slapd ${SLAPD_CONF:+$flag "$SLAPD_CONF"} $SLAPD_OPTIONS'"""

CASES = {
    "Debian 13": (
        "slapd",
        {f"{SYSTEM}/slapd.service": DEBIAN_13, "etc/default/slapd": "SLAPD_CONF=/etc/x.conf"},
        "-f /etc/x.conf",
    ),
    "environment file": (
        "slapd",
        {
            f"{SYSTEM}/slapd.service": "EnvironmentFile=/etc/sysconfig/slapd\n"
            "ExecStart=/usr/sbin/slapd -u ldap -h ${SLAPD_URLS} $SLAPD_OPTIONS",
            "etc/sysconfig/slapd": "# it's new\nSLAPD_OPTIONS='-4 -F /etc/own.d'",
        },
        "-F /etc/own.d",
    ),
    "drop-in without the script": (
        "slapd",
        {
            f"{OWN}/slapd.service.d/a.conf": 'ExecStart=\nExecStart=/usr/sbin/slapd -F "/etc/a.d"',
            "etc/default/slapd": "SLAPD_CONF=/etc/unused.conf",
        },
        "-F /etc/a.d",
    ),
    "SUSE": (
        "slapd",
        {"etc/sysconfig/openldap": 'OPENLDAP_CONFIG_BACKEND="files"'},
        "-f /etc/openldap/slapd.conf",
    ),
    "instance": (
        "mariadb@two",
        {
            f"{SYSTEM}/mariadb@.service": "ExecStart=/usr/sbin/mariadbd $MULTI --port=1\n"
            "Environment='MULTI=--defaults-group-suffix=.%I'",
            f"{OWN}/mariadb@.service.d/a.conf": 'Environment="MULTI=--defaults-file=/etc/%I.cnf"',
        },
        "--defaults-file=/etc/two.cnf",
    ),
}


@pytest.mark.parametrize("name, files, options", CASES.values(), ids=CASES)
def test_load_uses_the_options_of_the_unit(tmp_path, name, files, options):
    for path, text in files.items():
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).write_text(text)
    kind, file = dumps.kind_of(name), f"{tmp_path}/dump"
    assert f"options={options}" in dumps.load_variables(Machine(str(tmp_path)), kind, name, file)


@pytest.mark.parametrize(
    "cgroup, is_used",
    [
        ("/system.slice/slapd.service", True),
        ("/system.slice/pacemaker.service", True),
        ("/user.slice/user-105.slice/session-c1.scope", True),
        ("/system.slice/other.service", False),
        ("/user.slice/user-1000.slice/user@1000.service/app.slice/slapd.service", False),
    ],
)
def test_dump_asks_only_the_process_of_the_service(cgroup, is_used):
    machine = FakeMachine()
    program = Program("/usr/sbin/slapd", arguments=["slapd", "-f", "/etc/x.conf"])
    machine.processes.run(program, cgroup=cgroup)
    kind = dumps.kind_of("slapd")
    command = dumps.client_command(machine, kind, "dump", "slapd", ["pacemaker.service"])
    assert ("options=-f /etc/x.conf" in command) == is_used
