# SPDX-License-Identifier: GPL-2.0-or-later
"""Setup refuses, and check reports, an Exim that delivers to Kopano by LMTP. Exim is real."""

import pytest
from test_unsynced import mail  # noqa: F401

ASK = """
import sys
sys.path.insert(0, "/usr/lib/ocf/lib")
from mailha.check import settings
from mailha.cluster import cib
from mailha.common import errors
from mailha.node.machine import Machine
from mailha.products import refused_settings

agent = sys.argv[1]
cluster = cib.parse(f'''<cib>
<configuration><nodes><node id="1" uname="alice"/></nodes><resources>
    <primitive id="mail" class="ocf" provider="mailha" type="{agent}"/>
</resources></configuration></cib>'''.encode())
unknown = []
dangers = settings.collect(Machine(), cluster, [], unknown)
assert not unknown, unknown
try:
    refused_settings.require_none(Machine(), [f"{agent}-server.service"])
    assert not dangers, dangers
except errors.Failed as error:
    assert error.reason == ": ".join(dangers[0][:2])
    print(error.reason)
"""

PIPE = "driver = pipe\ncommand = /usr/sbin/kopano-dagent anna\ntemp_errors = 75:73:70"


def refusal(run, transport, agent="kopano"):
    run(f"printf 'begin transports\\nto_store:\\n%s\\n' '{transport}' >/etc/exim4/exim4.conf")
    return run(f"python3 - {agent} <<'END'\n{ASK}\nEND")


@pytest.mark.parametrize(
    "transport", ["driver = smtp\nprotocol = LMTP", "driver = lmtp\nsocket = /run/lmtp"]
)
def test_lmtp_to_kopano_is_refused_until_it_is_a_pipe(mail, transport):  # noqa: F811
    assert refusal(mail, transport).startswith("Exim has the LMTP transport to_store: mail for")
    assert not refusal(mail, transport, agent="dovecot")
    assert not refusal(mail, PIPE)
