# SPDX-License-Identifier: GPL-2.0-or-later
"""The stop of a real Dovecot or Cyrus while a real Postfix or Exim delivers through a pipe."""

import re
import time

import pytest
from exchanging import AWAIT, SUITE
from two_machines import ADDRESS, AGENTS

from mailha.products import programs
from mailha.services import contents
from mailha.site.inventory import missing_settings
from mailha.tasks.setup.disk_questions import MOUNT_POINT
from mailserver import recipe
from twonode import layer

pytestmark = pytest.mark.weekly

LOG = "/var/log/mta"

MAIL_LOCATION = (
    "mail_location = maildir:/mail/%n\nuserdb {\ndriver = passwd\n}\npassdb {\ndriver = pam\n}"
    if SUITE in ("bullseye", "bookworm")
    else "dovecot_config_version = 2.4.0\ndovecot_storage_version = 2.4.0\nmail_driver = maildir\n"
    "mail_path = /mail/%{user}\nuserdb passwd {\n}\npassdb pam {\n}"
)

PREPARE = {
    "dovecot": f"""
cat >/etc/dovecot/dovecot.conf <<'END'
{MAIL_LOCATION}
ssl = no
log_path = /var/log/dovecot
END
install -d -o anna /mail; install -m 666 /dev/null /var/log/dovecot
""",
    "cyrus": r"""
printf 'SERVICES {\nlmtp cmd="lmtpd" listen="/run/cyrus/socket/lmtp"\n}\n' >/etc/cyrus.conf
echo 'autocreate_post: yes' >>/etc/imapd.conf
install -d -o cyrus -g mail /run/cyrus /run/cyrus/socket; ln -s /var/spool/cyrus/mail /mail
usermod -g mail anna
""",
}
START = {
    "dovecot": "dovecot",
    "cyrus": "/usr/sbin/cyrmaster -d",
    "postfix": "postfix start",
    "exim": "exim4 -bd",
}
COMMAND = {"dovecot": "/usr/lib/dovecot/dovecot-lda -d anna", "cyrus": "/usr/sbin/cyrdeliver anna"}

# The scripts get the command in $1.
CONFIGURE = {
    "postfix": f"""
cp /usr/share/postfix/master.cf.dist /etc/postfix/master.cf; : >/etc/postfix/main.cf
postconf -F '*/*/chroot=n'
postconf -e compatibility_level=3.6 myhostname=alice.example maillog_file={LOG} alias_maps= \\
    inet_protocols=ipv4 in_flow_delay=0 default_transport=error mydestination=example.org \\
    local_transport=store store_destination_recipient_limit=1
postconf -M "store/unix=store unix - n n - - pipe user=anna argv=$1"
""",
    "exim": f"""
cat >/etc/exim4/exim4.conf <<END
keep_environment =
primary_hostname = alice.example
disable_ipv6 = true
log_file_path = {LOG}-%s
acl_smtp_rcpt = accept
smtp_accept_queue_per_connection = 0
smtp_accept_max_per_connection = 0
begin routers
store:
  driver = accept
  transport = store
begin transports
store:
  driver = pipe
  command = $1
  user = anna
  message_prefix =
begin retry
* * F,1d,1s
END
install -o Debian-exim /dev/null {LOG}-main; ln -s {LOG}-main {LOG}
""",
}
ROW = {"postfix": programs.POSTFIX_TO_CYRUS, "exim": programs.EXIM_TO_CYRUS}
FLUSH = {"postfix": "postqueue -f", "exim": "exim4 -qf"}
QUEUE = {"postfix": "postqueue -j", "exim": "exim4 -bp"}
BOUNCE = re.compile(r".*(?:status=bounced| \*\* |[Ff]rozen).*")

SEND = """
import itertools, os, smtplib, sys, time
with smtplib.SMTP("127.0.0.1", local_hostname="sender.example") as server:
    for number in range(int(sys.argv[1])):
        if os.path.exists("/root/enough"):
            break
        server.sendmail("bert@example.org", "anna@example.org", f"Subject: n{number}\\r\\n\\r\\nx")
        print(f"n{number}", flush=True)
        time.sleep(0.1)
"""

WRAPPER = "#!/bin/sh\n{command}\nexit $?\n"
PROCMAILRC = ":0 w\n| {command}\nEXITCODE=$?\nHOST\n"
# The delivery waits for the end of its input while /tmp/hold exists.
HOLDING_WRAPPER = """#!/bin/sh
{{ cat; while [ -e /tmp/hold ]; do sleep 0.1; done; }} | {command}
exit $?
"""


@pytest.fixture(params=["postfix", "exim"])
def mta(request):
    return request.param


@pytest.fixture
def machine_layers(mta):
    return [layer.ensure(SUITE, recipe.PIPES[mta], print)]


def run_row(host, script):
    return host.node.run_editor(programs.CONFIGURE_VARIABLES + script, ADDRESS, "")


class PipeSite:
    """An MTA and a mail server on one machine, with the settings that setup gives them."""

    def __init__(self, host, mta, server, wrapper="", then=":"):
        self.host, self.mta, self.server = host, mta, server
        command = COMMAND[server]
        if wrapper == PROCMAILRC:
            host.write("/etc/procmailrcs/store", wrapper.format(command=command))
            command = "/usr/bin/procmail -m /etc/procmailrcs/store"
        elif wrapper:
            host.write("/usr/local/bin/store", wrapper.format(command=command), 0o755)
            command = "/usr/local/bin/store"
        host.write("/root/send", SEND)
        self.sh(f"useradd -m anna\n{PREPARE[server]}")
        self.sh(CONFIGURE[mta] + then, command)
        if server == "cyrus":
            assert run_row(host, ROW[mta].inspect)
            assert run_row(host, ROW[mta].configure) == run_row(host, ROW[mta].inspect) == ""
        self.sh(START[mta] + " </dev/null >/dev/null 2>&1")
        self.sh("await 'ss -Hltn sport = 25 | grep .'")
        self.start()

    def sh(self, script, *arguments):
        return self.host.sh(AWAIT + script, *arguments, timeout=400)

    def start(self):
        self.sh(f"{START[self.server]} </dev/null >/dev/null 2>&1")
        self.sh("await 'ss -Hlx | grep -E \"auth-userdb|socket/lmtp\"'")

    def stop(self):
        """Run the stop action, which must succeed. Return its seconds."""
        begin = time.monotonic()
        self.sh(
            f"OCF_ROOT=/usr/lib/ocf OCF_RESOURCE_INSTANCE=server {AGENTS}/{self.server} stop\n"
            "! pgrep -r RSD -x 'dovecot|cyrmaster|lmtpd'"
        )
        return time.monotonic() - begin

    def await_log(self, pattern):
        """Wait for one more line with this pattern in the MTA's log."""
        count = f"$(grep -cE '{pattern}' {LOG})"
        self.sh(
            f'n={count} || :; timeout 120 sh -c "until [ \\{count} -gt $n ]; do sleep 0.1; done"'
        )

    def assert_all_arrive(self):
        assert not BOUNCE.findall(self.sh(f"cat {LOG}"))
        self.sh(f"await '{FLUSH[self.mta]}; sleep 1; ! {QUEUE[self.mta]} | grep .'")
        stored = self.sh("grep -rahoE '^Subject: n[0-9]+' /mail/ | cut -d ' ' -f 2").split()
        sent = self.host.read("/root/sent").split()
        assert sent and set(sent) <= set(stored)
        assert not BOUNCE.findall(self.sh(f"cat {LOG}"))


@pytest.mark.parametrize("wrapper", ["", WRAPPER, PROCMAILRC], ids=["direct", "script", "procmail"])
@pytest.mark.parametrize("server", ["dovecot", "cyrus"])
def test_stop_does_not_wait_for_the_end_of_the_mail_and_bounces_nothing(
    machines, mta, server, wrapper
):
    stop_under_mail(PipeSite(machines.alice, mta, server, wrapper))


@pytest.mark.parametrize("mta", ["postfix"])
@pytest.mark.parametrize("server", ["dovecot", "cyrus"])
def test_mailbox_command_bounces_nothing(machines, mta, server):
    # Cyrus rejects the first line that local(8) adds.
    local = "postconf -MX store/unix; postconf -X local_transport\n"
    local += 'postconf "mailbox_command=tail -n +2 | $1"'
    stop_under_mail(PipeSite(machines.alice, mta, server, then=local))


def stop_under_mail(site):
    site.sh("setsid python3 /root/send 100000 </dev/null >/root/sent 2>&1 &")
    seconds = []
    for _ in range(3):
        site.await_log("status=sent| => ")
        seconds.append(site.stop())
        site.await_log("status=(deferred|bounced)| (==|[*][*]) ")
        site.start()
    site.sh("touch /root/enough; await '! pgrep -f /root/[s]end'")
    print("seconds of the stops:", *(f"{value:.1f}" for value in seconds))
    site.assert_all_arrive()
    assert max(seconds) < 30


def test_cyrus_does_not_exit_under_a_delivery(machines, mta):
    """deliver has connected, and gets its message only after the stop has begun."""
    wrapper = HOLDING_WRAPPER.replace("[ -e /tmp/hold ]", "[ -e /run/cyrus/socket/lmtp ]")
    site = PipeSite(machines.alice, mta, "cyrus", wrapper)
    site.sh("python3 /root/send 1 >/root/sent; await 'pgrep -x lmtpd'")
    site.stop()
    site.sh(f"await \"grep -E 'status=|=>|==|[*][*]' {LOG}\"; grep -E 'status=sent| => ' {LOG}")


@pytest.mark.parametrize("server", ["dovecot", "cyrus"])
def test_hung_delivery_is_ended_and_its_message_is_deferred(machines, mta, server):
    site = PipeSite(machines.alice, mta, server, HOLDING_WRAPPER)
    running = "pgrep -r RSD -x 'dovecot-lda|cyrdeliver'"
    site.sh(f'touch /tmp/hold; python3 /root/send 1 >/root/sent; await "{running}"')
    site.stop()
    site.sh(f"! {running}")
    site.sh("rm /tmp/hold; await '! pgrep -r RSD -x store'")
    site.start()
    site.assert_all_arrive()


@pytest.mark.parametrize("mta", ["exim"])
@pytest.mark.parametrize(
    "server, tool",
    [("dovecot", "doveadm user anna"), ("cyrus", "/usr/lib/cyrus/bin/ctl_mboxlist -d")],
)
def test_stop_does_not_wait_for_a_job_that_keeps_starting_a_tool(machines, mta, server, tool):
    site = PipeSite(machines.alice, mta, server)
    job = f"while sleep 0.05; do {tool} & touch /root/ran; done"
    site.sh(f"setsid sh -c '{job}' </dev/null >/dev/null 2>&1 & await test -e /root/ran")
    assert site.stop() < 30


@pytest.mark.parametrize("server", ["dovecot", "cyrus"])
def test_mta_that_outlives_the_server_writes_nothing_below_the_mount_point(machines, mta, server):
    """The mount point is writable here, so only the stopped server keeps the delivery out."""
    site = PipeSite(machines.alice, mta, server)
    site.stop()
    directories = "/mail/ /var/lib/cyrus"
    site.sh(f"for path in {directories}; do mount -t tmpfs -o mode=777 none $path; done")
    site.sh(f"python3 /root/send 3 >/root/sent; await \"grep -E 'status=| (==|[*][*]) ' {LOG}\"")
    site.sh("await '! pgrep -r RSD -x \"dovecot-lda|cyrdeliver\"'")
    assert site.sh(f"find {directories} -mindepth 1") == ""
    site.sh(f"umount --lazy {directories}")
    site.start()
    site.assert_all_arrive()


@pytest.mark.parametrize("mta", ["exim"])
def test_site_mounts_ends_a_delivery_without_a_bounce(machines, mta):
    """Any program can start such a delivery with sendmail, also after the stop of the MTA."""
    host, directories = machines.alice, ["/mail", "/var/spool/exim4"]
    site = PipeSite(host, mta, "dovecot", HOLDING_WRAPPER.replace("\n", "\ncd /mail\n", 1))
    listed = machines.plan(machines.add_disk(hosts=[host]), directories).site.contents
    host.write(contents.FILE, listed.to_json())
    agent = f"OCF_ROOT=/usr/lib/ocf OCF_RESOURCE_INSTANCE=mounts {AGENTS}/site-mounts"
    site.sh(
        f"""kill $(pgrep -x exim4); mkfs.ext4 -q /dev/san; mkdir -p {MOUNT_POINT}
        mount /dev/san {MOUNT_POINT}; cp -a --parents "$@" {MOUNT_POINT}; {agent} start
        touch /tmp/hold; echo n0 >/root/sent
        echo 'Subject: n0' | sendmail anna@example.org >/dev/null 2>&1
        await pgrep -x dovecot-lda; {agent} stop
        test -z "$(pgrep -r RSD -x dovecot-lda; ls -A /mail)"; rm /tmp/hold; {agent} start""",
        *directories,
    )
    site.assert_all_arrive()


EXIM_FILE = """\
keep_environment =
CODES = 64 : 75
begin routers
store:
  driver = accept
  transport = store
begin transports
  store:
    # temp_errors = 1
    driver = pipe
    command = /usr/local/bin/store
store_twice:
  driver = pipe
  temp_errors = CODES
any_error:
  driver = pipe
  temp_errors = *
by_lmtp:
  driver = lmtp
  socket = /run/cyrus/socket/lmtp
"""


@pytest.mark.parametrize("mta", ["exim"])
@pytest.mark.parametrize(
    "row, code", [(programs.EXIM_TO_CYRUS, 78), (programs.EXIM_TO_KOPANO, 70)], ids=["78", "70"]
)
def test_each_pipe_of_exim_keeps_its_codes_and_gets_one_more(machines, mta, row, code):
    host = machines.alice
    host.write("/etc/exim4/exim4.conf", EXIM_FILE)
    assert run_row(host, row.configure) == run_row(host, row.inspect) == ""
    expected = EXIM_FILE.replace("temp_errors = CODES", f"temp_errors = 64:75:{code}")
    expected = expected.replace("    command", f"  temp_errors = 75:73:{code}\n    command")
    assert host.read("/etc/exim4/exim4.conf") == expected


@pytest.mark.parametrize("mta", ["exim"])
@pytest.mark.parametrize("split", ["true", "false"])
def test_debians_exim_is_changed_only_if_it_uses_a_pipe(machines, mta, split):
    host, row = machines.alice, programs.EXIM_TO_CYRUS
    host.sh(f"echo dc_use_split_config={split} >>/etc/exim4/update-exim4.conf.conf")
    assert run_row(host, row.inspect) == ""
    host.write("/etc/procmailrc", f":0 w\n| {COMMAND['cyrus']}\n")
    assert run_row(host, row.inspect).endswith(":procmail_pipe/temp_errors=75:73:78")
    assert run_row(host, row.configure) == run_row(host, row.inspect) == ""
    assert host.sh("update-exim4.conf; exim4 -bP transports | grep -c :78") == "1"


@pytest.mark.parametrize("mta", ["postfix"])
def test_postfix_is_changed_only_if_it_runs_a_command_and_keeps_its_filter(machines, mta):
    host, row = machines.alice, programs.POSTFIX_TO_CYRUS
    host.sh("cp /usr/share/postfix/master.cf.dist /etc/postfix/master.cf")
    host.write("/etc/postfix/main.cf", "default_delivery_status_filter = regexp:/etc/postfix/own\n")
    host.write("/etc/postfix/own", "/^5.7.1 / 4.7.1 later\n")
    assert run_row(host, row.inspect) == "" and not missing_settings.postfix_runs_commands(
        host.node
    )
    host.sh("postconf mailbox_command=/usr/bin/procmail")
    assert missing_settings.postfix_runs_commands(host.node)
    assert run_row(host, row.configure) == run_row(host, row.inspect) == ""
    tables = "regexp:/etc/postfix/cyrus-replies, regexp:/etc/postfix/own"
    assert host.sh("postconf -h local_delivery_status_filter") == tables
    host.sh("rm /etc/postfix/cyrus-replies")
    assert run_row(host, row.inspect)
    assert run_row(host, row.configure) == run_row(host, row.inspect) == ""
    assert host.sh("postconf -h local_delivery_status_filter") == tables


def test_row_of_the_other_mta_finds_nothing(machines, mta):
    [other] = [row for name, row in ROW.items() if name != mta]
    assert run_row(machines.alice, other.inspect) == run_row(machines.alice, other.configure) == ""


def test_only_lda_without_a_lookup_delivers_without_dovecot(machines, mta):
    host = machines.alice
    host.sh("useradd anna")
    host.sh(CONFIGURE[mta], COMMAND["dovecot"])
    assert not missing_settings.delivers_without_dovecot(host.node)
    host.sh("sed -i 's/ -d anna/ -f bert/' /etc/postfix/master.cf /etc/exim4/exim4.conf || :")
    assert missing_settings.delivers_without_dovecot(host.node)


@pytest.mark.parametrize("mta", ["postfix"])
def test_forward_file_with_kopano_dagent_is_found(machines, mta):
    host, row = machines.alice, programs.POSTFIX_TO_KOPANO
    host.sh("cp /usr/share/postfix/master.cf.dist /etc/postfix/master.cf; : >/etc/postfix/main.cf")
    host.sh("useradd -m anna; useradd -m bert; mkfifo /home/bert/.forward")
    assert run_row(host, row.inspect).startswith("postfix-dagent-forward ")
    host.write("/home/anna/.forward", '"|/usr/sbin/kopano-dagent anna"\n')
    assert run_row(host, row.inspect).startswith("postfix-dagent ")
    assert run_row(host, row.configure) == run_row(host, row.inspect) == ""
    assert "kopano" in host.sh("postconf -h local_delivery_status_filter")
