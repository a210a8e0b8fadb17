# SPDX-License-Identifier: GPL-2.0-or-later
"""From two machines to a cluster that keeps mail available: what `mailha setup` does.

host            a command on this machine or on the other one, by SSH
answering       what a machine does for the setup that runs on the other one
corosync        the two machines become a cluster
fencing, bmc    each can switch the other one off, and is tried before there is mail
disk, blocks    what there is, and what is on it
drbd            or each has one of its own, and DRBD mirrors it
mailgroup       the mail server, and what moves with it
data            what of it is on the machines, and what changes there
symlinks        links in these data that would leave some of them behind
users           whom the mail belongs to, and who logs in, on both machines
move            the mail moves onto the disk, by a unit that nobody has to wait for
interruptions   Ctrl-C and a closed terminal wait while another service is stopped
configuration   the ordinary configuration for crmsh or pcs, which is shown and loaded
undo            the way back from all that comes before the mail moves

Nothing that it makes needs this package afterwards. All questions are asked in mailha.cli, by the
modules that begin with setup.
"""
