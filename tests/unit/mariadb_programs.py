# SPDX-License-Identifier: GPL-2.0-or-later
"""What MariaDB's server prints about its defaults."""

from mailha.products.mariadb.durability import AS_NOBODY

HELP = """\
  -h, --datadir=name  Path to the database root directory
core-file                                                    FALSE
datadir                                                      {}/
deadlock-search-depth-long                                   15
"""
"""Lines of `mariadbd --no-defaults --verbose --help`, from 11.8.9."""


def set_default_directory(machine, directory="/var/lib/mysql", program="mariadbd"):
    """Install a server with this default, for root and for another user."""
    for prefix in (AS_NOBODY, ("env",)):
        machine.children.answer(prefix, code=127)
        machine.children.answer([*prefix, program], stdout=HELP.format(directory).encode())
