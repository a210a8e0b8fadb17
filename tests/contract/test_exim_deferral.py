# SPDX-License-Identifier: GPL-2.0-or-later
"""A real Exim bounces nothing while its node may have an old configuration."""

import re
from pathlib import Path

import pytest
from exchanging import SUITE
from two_machines import ADDRESS

from mailha.products import programs
from mailha.sync import deferral
from mailserver import recipe
from twonode import layer

pytestmark = pytest.mark.weekly

ROW = programs.EXIM_DEFERRAL
MANUAL = Path(__file__).resolve().parents[2] / "docs/config-sync.md"

BEGIN = f"mkdir -p {deferral.DIRECTORY}; touch {deferral.FLAG}"
END = f"rm {deferral.FLAG}"

DEBIAN = """
sed -i "s/^dc_eximconfig_configtype=.*/dc_eximconfig_configtype='internet'/
    s/^dc_other_hostnames=.*/dc_other_hostnames='example.org'/
    s/^dc_use_split_config=.*/dc_use_split_config='$1'/" /etc/exim4/update-exim4.conf.conf
update-exim4.conf
"""

OWN_MACRO = """
echo 'MAIN_ACL_CHECK_RCPT = acl_check_rcpt' |
    tee /etc/exim4/exim4.conf.localmacros >/etc/exim4/conf.d/main/00_local
"""

# In any.example, Exim accepts each user, and the mail server decides.
OWN_FILE = """\
keep_environment =
domainlist local_domains = example.org : any.example
acl_smtp_rcpt = recipients
begin acl
recipients:
  accept domains = +local_domains
         verify = recipient
begin routers
users:
  driver = accept
  domains = example.org
  check_local_user
  transport = store
everyone:
  driver = accept
  domains = any.example
  transport = refuse
begin transports
store:
  driver = appendfile
  file = /var/mail/$local_part_data
  group = mail
refuse:
  driver = pipe
  command = /bin/false
  user = anna
begin retry
* * F,1d,1s
"""


@pytest.fixture
def machine_layers():
    return [layer.ensure(SUITE, recipe.PIPES["exim"], print)]


@pytest.fixture
def host(machines):
    machines.alice.sh("useradd -m anna")
    return machines.alice


def run_row(host, script):
    return host.node.run_editor(programs.CONFIGURE_VARIABLES + script, ADDRESS, "")


def configure(host):
    assert len(run_row(host, ROW.inspect).splitlines()) == len(ROW.settings)
    assert run_row(host, ROW.configure) == run_row(host, ROW.inspect) == ""


def send(host, recipient):
    """Send a message as a client on another machine, and return the reply to its recipient."""
    session = f"HELO x\nMAIL FROM:<>\nRCPT TO:<{recipient}>\nDATA\nSubject: x\n\nx\n.\nQUIT\n"
    # Exim exits with 1 if it takes the refused message for commands.
    output = host.sh('printf %s "$1" | exim4 -bs -odq -oMa 192.0.2.9 || :', session)
    return int(re.findall(r"(?m)^(\d{3}) ", output)[3])


def run_queue(host):
    """Return the recipients that still wait afterwards."""
    queue = host.sh("exim4 -q; exim4 -bp")
    assert " ** " not in host.read("/var/log/exim4/mainlog")
    return re.findall(r"(?m)^ {10}(\S+)$", queue)


def require_deferral(host):
    assert send(host, "carla@example.org") == 550
    host.sh("useradd carla")
    assert send(host, "carla@example.org") == 250
    host.sh(f"userdel carla; {BEGIN}")
    assert send(host, "carla@example.org") == 451
    assert send(host, "anna@example.org") == 250
    assert run_queue(host) == ["carla@example.org"]
    host.sh(f"grep Subject /var/mail/anna; useradd -m carla; {END}")
    assert run_queue(host) == []
    host.sh("grep Subject /var/mail/carla")
    assert send(host, "zoe@example.org") == 550


@pytest.mark.parametrize("has_own_macro", [False, True])
@pytest.mark.parametrize("split", ["true", "false"])
def test_debians_exim_defers_only_what_it_would_bounce(host, split, has_own_macro):
    host.sh(OWN_MACRO + DEBIAN if has_own_macro else DEBIAN, split)
    configure(host)
    require_deferral(host)


def test_mail_waits_if_only_the_mail_server_knows_the_users(host):
    host.write("/etc/exim4/exim4.conf", OWN_FILE)
    configure(host)
    host.sh(BEGIN)
    assert send(host, "carla@any.example") == 250
    assert send(host, "carla@new.example") == 451
    assert send(host, "anna@example.org") == 250
    assert run_queue(host) == ["carla@any.example"]


def test_inline_acl_does_not_become_an_open_relay(host):
    inline = "acl_smtp_rcpt = accept domains = example.org"
    host.write("/etc/exim4/exim4.conf", OWN_FILE.replace("acl_smtp_rcpt = recipients", inline))
    configure(host)
    assert [send(host, "anna@example.org"), send(host, "carla@any.example")] == [250, 550]
    host.sh(BEGIN)
    assert send(host, "carla@any.example") == 451


def test_lines_of_the_manual_defer(host):
    lines = re.search(r"(?s)```\n(acl_smtp_rcpt = .*?)```", MANUAL.read_text())[1]
    text = OWN_FILE.replace("acl_smtp_rcpt = recipients\n", lines.replace("YOUR_ACL", "recipients"))
    host.write("/etc/exim4/exim4.conf", text)
    assert run_row(host, ROW.inspect) == ""
    require_deferral(host)
