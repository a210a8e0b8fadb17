# SPDX-License-Identifier: GPL-2.0-or-later
"""Values in `cibsecret`. The files, and what Pacemaker makes of them, are those of 2.1.5."""

import errno

import pytest
from fake_machine import FakeMachine

from mailha.cluster import secrets
from mailha.common import errors

FILE = "/var/lib/pacemaker/lrm/secrets/fence_bob/password"
VALUE, SIGN = b"s3cret\n", b"33e1b232a4e6fa0028a6670753749a17\n"


def machine_with(value, sign):
    machine = FakeMachine()
    for path, data in (FILE, value), (f"{FILE}.sign", sign):
        if data is not None:
            machine.files.put(path, data)
    return machine


@pytest.mark.parametrize(
    "value, sign",
    [(VALUE, SIGN), (VALUE, SIGN.upper()), (b"s3cret  \n", SIGN), (b"s3cret\nmore\n", SIGN)],
)
def test_secret_is_read_as_pacemaker_reads_it(value, sign):
    assert secrets.read(machine_with(value, sign), "fence_bob", "password") == "s3cret"


@pytest.mark.parametrize(
    "value, sign, reason",
    [
        (None, SIGN, "fence_bob/password: No such file"),
        (VALUE, None, "password.sign: No such file"),
        (b"s3cret2\n", SIGN, "does not match its checksum"),
        (b" s3cret\n", SIGN, "does not match its checksum"),
    ],
)
def test_secret_that_pacemaker_rejects_is_not_used(value, sign, reason):
    with pytest.raises(secrets.SecretUnusable, match=reason) as raised:
        secrets.read(machine_with(value, sign), "fence_bob", "password")
    assert "s3cret" not in str(raised.value)


def test_secret_is_not_called_unusable_because_the_caller_is_not_root():
    machine = machine_with(VALUE, SIGN)
    machine.files.failing["/var/lib/pacemaker/lrm"] = errno.EACCES
    with pytest.raises(errors.NotRoot):
        secrets.read(machine, "fence_bob", "password")
