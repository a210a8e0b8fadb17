# SPDX-License-Identifier: GPL-2.0-or-later
"""MariaDB or MySQL, the database that Kopano uses.

agent       the ocf:mailha:mariadb agent
database    checks that a database accepts connections, using the MySQL protocol
durability  finds settings that lose acknowledged mail
product     the MariaDB-specific parts of the mailha commands
"""
