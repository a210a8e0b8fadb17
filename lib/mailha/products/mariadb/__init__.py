# SPDX-License-Identifier: GPL-2.0-or-later
"""MariaDB or MySQL, the database of Kopano.

agent       the agent ocf:mailha:mariadb
database    whether a database accepts connections, asked in its own protocol
product     what the administrator's commands know of it
"""
