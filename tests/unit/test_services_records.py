# SPDX-License-Identifier: GPL-2.0-or-later
"""After an update, a stop or a monitor still knows all that the earlier start has recorded."""

from fake_machine import FakeMachine

from mailha.node.files import pack
from mailha.services import records
from mailha.services.service import Group, Listening, Service

RECORD_OF_1_4 = """\
manager direct
service imapd
unit cyrus.service
program /usr/sbin/master
main net.Main
configuration /etc/two.conf
default /etc/one.conf
option -C
leader master
pidfile /run/two.pid
directory /srv/two
listen imap 192.0.2.200 143
ask lmtp /run/lmtp 0
pipe /run/pipe
needs saslauthd
daemon -d
tool -V
helpers /usr/lib/cyrus imapd lmtpd
tools /usr/bin deliver
data
process 4711 99
mount /srv
without ical"""

SERVICE = Service(
    "imapd",
    "cyrus.service",
    program="/usr/sbin/master",
    main="net.Main",
    configuration="/etc/two.conf",
    default_configuration="/etc/one.conf",
    option="-C",
    leader="master",
    pid_file="/run/two.pid",
    data_directory="/srv/two",
    listens=(Listening("imap", "192.0.2.200", 143),),
    extra_banners=(Listening("lmtp", "/run/lmtp", 0),),
    pipes=("/run/pipe",),
    needs=("saslauthd",),
    daemon_options=("-d",),
    tool_options=("-V",),
    helpers=("/usr/lib/cyrus/imapd", "/usr/lib/cyrus/lmtpd"),
    tools=("/usr/bin/deliver",),
    touches_data=True,
    stop_timeout=0,
)
GROUP = Group("mail", "direct", [SERVICE], (), ["/srv"], ["ical"], {"imapd": (4711, 99)})


def test_no_line_of_a_record_of_the_previous_release_is_ignored():
    machine = FakeMachine()
    machine.files.put(records.path_of("mail"), pack(RECORD_OF_1_4.splitlines()))
    assert records.read(machine, "mail") == GROUP


def test_start_records_all_that_identifies_the_processes():
    machine = FakeMachine()
    records.write(machine, GROUP)
    assert records.read(machine, "mail") == GROUP
