# SPDX-License-Identifier: GPL-2.0-or-later
"""The framework for OCF resource agents.

An agent declares its parameters and actions (:class:`mailha.agent.declaration.Agent`), and
:func:`mailha.agent.run.main` runs it. This package implements the rest of the OCF resource agent
API 1.1: meta-data, parsing, defaults, validation, dispatch, the timeout, logging, the exit reason
and the exit code. A handler receives a :class:`mailha.agent.declaration.Call`. It returns on
success and raises an exception from :mod:`mailha.common.errors` on failure.
"""
