# SPDX-License-Identifier: GPL-2.0-or-later
"""What an OCF resource agent is.

An agent declares its parameters and actions (:class:`mailha.agent.declaration.Agent`) and is run by
:func:`mailha.agent.run.main`. All the rest is done here, after the OCF resource agent API 1.1:
meta-data, parsing, defaults, validation, dispatch, the timeout, the log, the one reason of a
failure, the exit code. A handler gets a :class:`mailha.agent.declaration.Call`, returns if it
succeeded and raises one of :mod:`mailha.common.errors` if not.
"""
