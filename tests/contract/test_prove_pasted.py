# SPDX-License-Identifier: GPL-2.0-or-later
"""``mailha prove`` gives no verdict about a draft that was damaged by pasting or typing."""

import pytest
from proving import LIMIT, NODES, found, prove

SCRIPT = """# nodes: alice bob
pcs stonith create bmc fence_ipmilan pcmk_host_list="alice bob"
pcs resource create disk Filesystem device=/dev/sdb directory=/srv --group mail
pcs property set stonith-enabled=true
"""
FILE = f"""{NODES}primitive bmc stonith:fence_ipmilan params pcmk_host_list="alice bob"
primitive disk Filesystem \\
  params device=/dev/sdb directory=/srv
property stonith-enabled=true
"""
RULE = """property later: rule date gt 2099-01-01 stonith-enabled=false
"""


@pytest.mark.parametrize(
    "text, words",
    [
        (SCRIPT.replace("true", "“true”"), "stonith-enabled of the cluster has the invalid value"),
        (FILE.replace("true", "“true”"), "stonith-enabled of the cluster has the invalid value"),
        (FILE.replace("true", "ture"), "the invalid value 'ture'; write true or false"),
        (FILE.replace("=true", " true"), "stonith-enabled"),
        (SCRIPT.replace("--group", "–group"), "line 3: unexpected word '–group'"),
        (FILE.replace("  params", "\xa0\xa0params"), "line 5: unexpected invisible character"),
        (SCRIPT.replace("pcs resource", "$ sudo pcs resource"), "line 3: '$ sudo pcs ...' looks"),
        (FILE.replace("property", "$ crm configure property"), "crm rejects"),
    ],
    ids=["script quotes", "quotes", "typo", "no =", "dash", "spaces", "prompt", "crm prompt"],
)
def test_damaged_draft_gets_no_verdict(sandbox, text, words):
    sandbox.path("/draft").write_text(text, encoding="utf-8")
    result = sandbox.run(["mailha", "prove", "/draft"], timeout=LIMIT)
    assert (result.returncode, result.stdout) == (3, ""), result.stdout + result.stderr
    assert words in result.stderr


@pytest.mark.parametrize(
    "text", [SCRIPT, FILE.replace("property stonith-enabled=true\n", RULE)], ids=["plain", "rule"]
)
def test_one_bmc_for_both_nodes_is_found_while_fencing_may_be_on(sandbox, text):
    assert any("wrong-node" in finding for finding in found(prove(sandbox, text, code=1)))
