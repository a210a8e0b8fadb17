# SPDX-License-Identifier: GPL-2.0-or-later
"""shellcheck reads the library's scripts, and those that the table of programs joins."""

import subprocess

from formatting import CHECKOUT

from mailha.products import programs


def require_clean(*arguments):
    # SC3013: every sh has "test -ef", and POSIX has had it since 2024.
    command = ["shellcheck", "--norc", "--shell=sh", "--exclude=SC3013", *arguments]
    result = subprocess.run(command, capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr


def test_scripts_of_the_library_pass_shellcheck():
    require_clean(*CHECKOUT.glob("lib/**/*.sh"))


def test_joined_scripts_of_the_programs_pass_shellcheck(tmp_path):
    scripts = {programs.CHANGE_RELAY_ORIGIN}
    for row in programs.TABLE:
        if row.settings:
            scripts.add(programs.CONFIGURE_VARIABLES + row.inspect)
        scripts.add(programs.CONFIGURE_VARIABLES + row.configure)
        scripts.add(programs.BIND_VARIABLES + row.bind)
        scripts.add(programs.STANDBY_VARIABLES + row.standby)
        scripts.add(row.reload)
    for number, script in enumerate(sorted(scripts)):
        (tmp_path / f"{number}.sh").write_text(f"set -eu\n{script}")
    # These scripts use only some of their variables (SC2034), split lists of host names (SC2046),
    # and have keys that look like a subtraction (SC2100).
    require_clean("--severity=warning", "--exclude=SC2034,SC2046,SC2100", *tmp_path.iterdir())
