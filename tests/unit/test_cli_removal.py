# SPDX-License-Identifier: GPL-2.0-or-later
"""`mailha removal` runs before a package is removed. No running resource may lose its agent."""

from __future__ import annotations

import pytest
from cli_machine import activate, call, guarded, kopano, node

from mailha.products import removal
from mailha.site.records import watch_settings

FENCE = '<primitive id="fence_bob" class="stonith" type="fence_ipmi"/>'
OTHER = '<primitive id="fence_bob" class="stonith" type="fence_ipmilan"/>'


pytestmark = pytest.mark.usefixtures("as_root")


def test_no_output_if_mailha_is_not_in_use() -> None:
    result = call(node(), "removal")
    assert (result.code, result.out, result.err) == (0, "", "")


@pytest.mark.parametrize("directory", removal.STATE_DIRECTORIES)
def test_running_resource_blocks_removal(directory: str) -> None:
    machine = node()
    machine.files.put(f"{directory}/mail", b"")
    began = machine.clock.monotonic()
    result = call(machine, "removal")
    assert result.code == 1 and "'mail' is running on this node" in result.err
    assert machine.clock.monotonic() == began, "it must not wait for the cluster"
    for command in ("mailha maintenance on", "mailha setup --undo", "crm node standby",
                    "pcs node standby", "crm resource stop", "pcs resource delete", "--force"):
        assert command in result.err


def test_other_runtime_files_do_not_block_removal() -> None:
    machine = node()
    machine.files.put("/run/mailha/cyrus-storage/.master-of-mail", b"")
    assert call(machine, "removal").code == 0


def test_force_warns_and_removes_guards_of_running_resources() -> None:
    machine = node(kopano("mail", services="server"))
    call(machine, "guards", "on", "mail")
    activate(machine, "mail")
    refused = call(machine, "removal")
    assert refused.code == 1 and guarded(machine)
    result = call(machine, "removal", "--force")
    assert result.code == 0 and not guarded(machine)
    assert "warning: the resource 'mail' is running on this node" in result.err


def test_guards_are_removed_with_the_package() -> None:
    machine = node(kopano("mail", services="server"))
    call(machine, "guards", "on", "mail")
    result = call(machine, "removal")
    assert result.code == 0 and not guarded(machine) and "guard removed" in result.out


def test_fence_agent_in_use_blocks_removal() -> None:
    result = call(node(FENCE), "removal")
    assert result.code == 1 and "fence_bob" in result.err and "could no longer fence" in result.err
    assert "crm cluster stop" in result.err and "pcs cluster stop" in result.err
    assert call(node(OTHER), "removal").code == 0


@pytest.mark.parametrize("code, words", [(0, "is disabled"), (1, "warning: cannot disable")])
def test_timer_is_disabled_before_removal(code: int, words: str) -> None:
    machine = node()
    machine.files.put(watch_settings.LINK, b"")
    machine.children.answer(["systemctl", "disable", "--quiet", "--now", watch_settings.TIMER],
                            code=code)
    result = call(machine, "removal")
    assert result.code == 0 and words in result.out + result.err
