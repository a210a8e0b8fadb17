# SPDX-License-Identifier: GPL-2.0-or-later
"""MariaDB or MySQL, the database of Kopano.

agent       the agent ocf:mailha:mariadb
database    checks that a database accepts connections, using the MySQL protocol
durability  finds settings that lose acknowledged mail
product     the description of MariaDB for the mailha commands
"""
