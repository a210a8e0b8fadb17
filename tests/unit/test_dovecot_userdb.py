# SPDX-License-Identifier: GPL-2.0-or-later
"""A reload of Dovecot replaces the socket of the user database, and ends its auth process."""

from unittest import mock

import pytest
from fake_machine import FakeMachine

from mailha.node.sockets import ConnectionFailed
from mailha.products.dovecot import userdb


def find_after(*causes):
    machine, connection = FakeMachine(), mock.MagicMock()
    connection.__enter__().receive_line.return_value = b"USER\t1\tanna\tuid=5000"
    failures = [ConnectionFailed(cause, cause) for cause in causes]
    machine.sockets.connect = mock.Mock(side_effect=[*failures, connection])
    return userdb.find(machine, "/run/dovecot/auth-userdb", "anna", 5.0)


@pytest.mark.parametrize("cause", ["missing", "refused", "reset", "closed"])
def test_reload_is_no_failure_of_the_user_database(cause):
    assert find_after(cause) == {"uid": "5000"}


@pytest.mark.parametrize("causes", [["missing", "missing"], ["timeout"]])
def test_lasting_failure_is_reported(causes):
    with pytest.raises(userdb.UserdbUnavailable):
        find_after(*causes)
