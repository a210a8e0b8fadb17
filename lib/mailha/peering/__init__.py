# SPDX-License-Identifier: GPL-2.0-or-later
"""The restricted SSH login between paired nodes, which needs no password.

config-sync uses it, and so do status, check, why and the tasks. The root login of setup is
mailha.pair.ssh.

peers     the list of paired nodes, and the exchange of their keys
ssh       the SSH command for a peer, and the commands that a peer may run here
protocol  the replies of a peer, which may run a different release

May import: mailha.common, mailha.node and mailha.agent, but nothing of mailha.sync.
"""
