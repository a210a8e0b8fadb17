# SPDX-License-Identifier: GPL-2.0-or-later
"""A stand-in for Kopano Core. This is not Kopano, and must not be used for real mail.

It allows testing a cluster where Kopano cannot be installed. It simulates kopano-server, -spooler,
-dagent, -monitor, -gateway and -ical as separate processes under their real names. It reads their
real configuration files, and stores mail in a real MariaDB and in attachment files.

Above all, it has the behaviour of Kopano 8.7.25 that is difficult for a cluster agent: exit code 0
after a failure, open ports that do not respond, stale PID files, and missing data that is silently
created again.

In the docstrings, *measured* means observed on an unmodified Kopano 8.7.25, and *invented* means
that it only fills a gap. Faults that cannot be provoked from outside are ``vices``, which are
enabled in /etc/kopano/standin.vices.

On a node the package is in /usr/lib/kopano-standin, and the executables only call ``program``.
"""

BANNER = "This is the STAND-IN of mailha's lab, not Kopano"
