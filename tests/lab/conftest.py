# SPDX-License-Identifier: GPL-2.0-or-later
"""Fixtures of the tests that run in a real cluster.

They need root and a machine that can run a lab. Without root they are skipped. On an unsuitable
machine they fail, because a skipped cluster test looks like a passed one.
"""

from __future__ import annotations

import functools
import itertools
import os
import re
import sys
import time
from pathlib import Path
from typing import Any, Callable, Dict, Generator, List, Optional

import pytest

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "lab"))

# A failed assertion in a helper shows its values, as in a test.
pytest.register_assert_rewrite("bare_machines", "dead_disks", "drbd_pair", "journeys", "mirrored",
                               "newer_packages", "watchdog_setup")

import agent_node  # noqa: E402
import bluemind_nodes  # noqa: E402
from kopano import provision  # noqa: E402
from labs import SUITE, end_labs_of_dead_sessions, keep, running_labs  # noqa: E402
from ledger import book  # noqa: E402
from mailserver.recipe import MAIL  # noqa: E402
from runner import plugin  # noqa: E402
from twonode import evidence, layer, preflight  # noqa: E402
from twonode import image as root_image  # noqa: E402
from twonode.cpulog import CpuLog  # noqa: E402
from twonode.lab import Lab  # noqa: E402

from serving_cluster import ServingCluster  # noqa: E402

IN_LEDGER = ("test_journey_", "test_cluster_", "test_bluemind_newer_build")
"""How the names of the modules begin whose clusters count for the ledger."""

_serving: List[ServingCluster] = []
_failed: List[pytest.Item] = []
_beginnings: Dict[pytest.Item, float] = {}


@pytest.fixture(scope="session")
def image() -> Path:
    """Return the root image of the release, and build it if necessary."""
    if os.geteuid() != 0:
        pytest.skip("only root can make machines")
    findings = preflight.check(SUITE)
    assert not findings, "; ".join(findings)
    return root_image.ensure(SUITE, lambda line: print(line, file=sys.stderr))


@pytest.fixture(scope="session")
def mail_layer(image: Path) -> Path:
    """Return the layer with real mail software, and build it if necessary."""
    return layer.ensure(SUITE, MAIL, lambda line: print(line, file=sys.stderr))


@pytest.fixture(scope="module")
def make_lab(image: Path) -> Generator[Callable[..., Lab], None, None]:
    """Return a function that brings up a lab, with the keywords of Lab; it ends with the module."""
    end_labs_of_dead_sessions()
    numbers = itertools.count()
    labs: List[Lab] = []

    def make(**options: Any) -> Lab:
        lab = Lab(f"t{os.getpid()}-{next(numbers)}", **{"suite": SUITE, **options})
        labs.append(lab)
        running_labs.append(lab)
        lab.up()
        return lab

    yield make
    for lab in labs:
        running_labs.remove(lab)
        lab.down()


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    """Note when a test begins, before its first fixture."""
    _beginnings[item] = time.time()


@pytest.fixture(autouse=True)
def records(request: pytest.FixtureRequest) -> Generator[None, None, None]:
    """Report the CPU time of the nodes. For the modules of IN_LEDGER, also report the steps, and
    add what has succeeded to the ledger."""
    yield
    since, cpu, steps = _beginnings[request.node], 0.0, []
    for lab in running_labs:
        log = CpuLog(lab.places.cpu_log)
        cpu += log.seconds(since, time.time())
        if request.module.__name__.startswith(IN_LEDGER):
            book.collect(lab)
            for begin, end, name in book.times(lab, since):
                steps.append((name, end - begin, log.seconds(begin, end)))
    request.node.user_properties += [(plugin.NODES_CPU, cpu), (plugin.STEPS, steps)]


@pytest.fixture(scope="session")
def bluemind_machines(image: Path, request: pytest.FixtureRequest
                      ) -> Generator[Dict[str, bluemind_nodes.Node], None, None]:
    """Return a node for each BlueMind release that the selected tests need, by name.

    The nodes share one lab, so one boot serves the tests of the stand-in and of the agent.
    """
    named = [value for item in request.session.items if hasattr(item, "callspec")
             for value in item.callspec.params.values()]
    lab = bluemind_nodes.lab(f"t{os.getpid()}-b", SUITE, [
        name for name in bluemind_nodes.RELEASES if name in ("target", "five", *named)])
    with keep(lab):
        lab.up()
        yield bluemind_nodes.prepared(lab)


@pytest.fixture(scope="session")
def agents_node(image: Path) -> Generator[agent_node.Node, None, None]:
    """Return the node that all tests of the Kopano agent share."""
    end_labs_of_dead_sessions()
    lab = Lab(f"t{os.getpid()}-a", suite=SUITE,
              provision=[functools.partial(provision.provision, image=image)])
    running_labs.append(lab)
    try:
        lab.up()
        node = agent_node.prepared(lab)
        yield node
        node.close()
    finally:
        running_labs.remove(lab)
        lab.down()


@pytest.fixture
def node(agents_node: agent_node.Node, request: pytest.FixtureRequest
         ) -> Generator[agent_node.Node, None, None]:
    """Return that node with nothing started. A test must stop all that it starts."""
    yield agents_node
    left = agents_node.living()
    agents_node.reset()
    assert not left or request.node in _failed, f"the test has left processes: {left}"


@pytest.fixture
def cluster(image: Path) -> Generator[ServingCluster, None, None]:
    """Return the shared cluster, healthy and receiving mail. The first test creates it.

    After each test the cluster is restored, and every acknowledged message is verified.
    """
    if _serving and _serving[0].spoilt:
        _end_serving()
    if not _serving:
        end_labs_of_dead_sessions()
        new_cluster = ServingCluster(f"t{os.getpid()}-9", SUITE)
        _serving.append(new_cluster)
        running_labs.append(new_cluster.lab)
        new_cluster.up(lambda line: print(line, file=sys.stderr))
    serving = _serving[0]
    serving.begin()
    yield serving
    serving.end()


def _end_serving() -> None:
    """Take down the whole cluster."""
    for serving in _serving:
        running_labs.remove(serving.lab)
        serving.lab.down()
    _serving.clear()


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_teardown(nextitem: Optional[pytest.Item]) -> Generator[None, None, None]:
    """Take down the cluster if the next test does not need it, because it uses CPU."""
    yield
    if "cluster" not in getattr(nextitem, "fixturenames", ()):
        _end_serving()


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, None]:
    """Save the logs and state of the nodes when a test fails."""
    outcome = yield
    report = outcome.get_result()
    if report.failed:
        _failed.append(item)
        test = re.sub(r"[^\w.-]+", "_", item.nodeid)
        for lab in running_labs:
            evidence.save(lab, evidence.PLACE / test / lab.name)
            report.sections.append(("Logs of the nodes", str(evidence.PLACE / test / lab.name)))
