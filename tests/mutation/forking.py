# SPDX-License-Identifier: GPL-2.0-or-later
"""A plugin of pytest that collects the tests once, and then forks for each mutant.

It reads requests from the socket $CHANNEL, and answers each; trials.py is the other end.
"""

import gc
import itertools
import json
import os
import signal
import socket
import tempfile

import pytest
from hypothesis import Phase, settings

from mutation.loaded import LoadedCode

SURVIVED, KILLED = 80, 81
RESULTS = {SURVIVED: "survived", -signal.SIGPROF: "timed out"}
IMPORT_SECONDS = 30


def pytest_collectstart(collector):
    # The simplest failing example is of no use here, and the search for it takes long.
    if isinstance(collector, pytest.Module):
        phases = (Phase.explicit, Phase.generate)
        settings.register_profile("mutation", settings.default, phases=phases)
        settings.load_profile("mutation")


def pytest_runtestloop(session):
    items = {item.nodeid: item for item in session.items}
    loaded = LoadedCode(session.config.rootpath)
    gc.freeze()  # or else each child's collector would copy all memory
    with socket.socket(fileno=int(os.environ["CHANNEL"])) as channel:
        for line in channel.makefile():
            answer = _try(json.loads(line), loaded, items)
            channel.sendall(f"{json.dumps(answer)}\n".encode())
    return True


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_makereport(call):
    """End the child at the first failure, before pytest spends time on describing it."""
    if call.excinfo and not call.excinfo.errisinstance(pytest.skip.Exception):
        os._exit(KILLED)


def _try(request, loaded, items):
    """Return the result, and the test that has failed."""
    with tempfile.TemporaryFile("w+") as started:
        print("the import", file=started, flush=True)
        child = os.fork()
        if child == 0:
            try:
                _run_tests(request, loaded, items, started)
                os._exit(SURVIVED)
            finally:
                os._exit(KILLED)
        code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        started.seek(0)
        last = started.read().splitlines()[-1]
    return RESULTS.get(code, "killed"), "" if code == SURVIVED else last


def _run_tests(request, loaded, items, started):
    limits = request["tests"]
    code = compile(request["source"], request["path"], "exec", dont_inherit=True)
    tests = [items[name] for name in limits]
    if not loaded.replace_function(code, request["line"]):
        signal.setitimer(signal.ITIMER_PROF, IMPORT_SECONDS)
        loaded.reload(code)
        tests = _collected_again(tests, items)
    for test, following in itertools.pairwise(itertools.chain(tests, [None])):
        print(test.nodeid, file=started, flush=True)
        signal.setitimer(signal.ITIMER_PROF, limits.get(test.nodeid, IMPORT_SECONDS))
        test.config.hook.pytest_runtest_protocol(item=test, nextitem=following)


def _collected_again(tests, known):
    """Yield the tests with their new parameters. A changed parameter can rename a test."""
    names = [test.nodeid for test in tests]
    for old in dict.fromkeys(test.getparent(pytest.Module) for test in tests):
        module = pytest.Module.from_parent(old.parent, path=old.path)
        collected = {test.nodeid: test for test in old.session.genitems(module)}
        if not collected:
            raise ImportError(old.path)
        yield from (collected[name] for name in names if name in collected)
        yield from (test for name, test in collected.items() if name not in known)
