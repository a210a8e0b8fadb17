# SPDX-License-Identifier: GPL-2.0-or-later
"""A pair that `mailha setup` has made from a site."""

from __future__ import annotations

import contextlib

from bare_machines import set_up_unattended
from chaos.laboratory import HOME, Laboratory
from chaos.sites import Site
from failover.mail import Smtp
from journeys import repeat_until_success

MESSAGES_PER_SECOND = 1.0
"""Each round reads all messages since the start."""

# A cleanup during a resource's first monitor would make the transition wait for two minutes.
TIDY_UP = """
cibadmin --delete-all --force --xpath '//rsc_location[starts-with(@id, "cli-")]'
crm_resource --wait --timeout 60s
crm_resource --cleanup
stonith_admin --cleanup --history '*'
"""


class SetupPair(Laboratory):
    """The pair of a site. HOME is the active node when a round begins."""

    # Two faults may ban a resource from both nodes, and setup expires a failure after ten minutes.
    well_within = 720.0
    calm = 10.0
    queue_limit = 420.0  # Postfix retries after five minutes

    def __init__(self, site: Site) -> None:
        """Create the single server and the empty second machine."""
        self._tester = site.tester
        cleanups = contextlib.ExitStack()
        lab = cleanups.enter_context(site.single_server())
        super().__init__(lab, cleanups, site.user, (25, Smtp), MESSAGES_PER_SECOND)

    def _make_cluster(self) -> None:
        with contextlib.redirect_stdout(None):
            result = set_up_unattended(
                self.lab,
                f"test-mailbox: {self._tester.address}",
                f"test-user: {self._tester.login}",
                f"test-password: {self._tester.password}",
            )
        assert result.returncode == 0, f"setup has failed: {result.stderr}"

    def environment(self, node: str) -> dict[str, str]:
        """Return the mail disk and the test mailbox."""
        return {
            "DISK": "/var/lib/mailha-disk",
            "TESTER": self._tester.address,
            "LOGIN": self._tester.login,
            "PASSWORD": self._tester.password,
        }

    def send_home(self) -> None:
        """Clean up all failures and constraints, and make HOME the active node of a green pair."""
        self.lab.execute(HOME, ["sh", "-c", TIDY_UP], timeout=300, check=False)
        with contextlib.redirect_stdout(None):
            repeat_until_success(self.lab, HOME, "status", "--probe")
            repeat_until_success(self.lab, HOME, "switchover", HOME, "--yes")
