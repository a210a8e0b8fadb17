# SPDX-License-Identifier: GPL-2.0-or-later
"""The steps that edit and copy the administrator's files, on two machines."""

import os

import pytest
from two_machines import ADDRESS

from mailha.common import errors
from mailha.pair import keys, node
from mailha.peering.peers import AUTHORIZED_KEYS
from mailha.products import programs
from mailha.steps import config_sync, configuration, host_names, queue_mounts, users
from mailha.tasks.setup.steps import edited_files, program_settings
from mailserver import recipe
from twonode import layer

REDIS = "/etc/redis/redis.conf"


@pytest.fixture
def machine_layers():
    return [layer.ensure(os.environ.get("LAB_SUITE", "bookworm"), recipe.POSTFIX, print)]


def test_key_of_root_survives_setup(machines):
    own = "ssh-rsa AAAA joinedssh-ed25519 BBBB mailha-setup\nssh-rsa CCCC no-newline"
    machines.bob.write(AUTHORIZED_KEYS, own, 0o600)
    machines.bob.sh("mailha setup --join 'ssh-ed25519 DDDD mailha-setup'")
    assert machines.bob.read(AUTHORIZED_KEYS) == f"{own}\nssh-ed25519 DDDD mailha-setup\n"
    keys.remove_keys(machines.nodes)
    assert machines.bob.read(AUTHORIZED_KEYS) == f"{own}\n"


def test_settings_keep_lines_owners_and_links_and_are_rolled_back(machines):
    alice, pair = machines.alice, machines.plan(directories=[])
    rows = [programs.REDIS, programs.POSTFIX_NAME, programs.FAIL2BAN]
    old = {REDIS: "appendonly no\r\nrequirepass secret", "/etc/site/main.cf": "biff = no",
           "/etc/logrotate.d/fail2ban": "\tfail2ban-client flushlogs 1>/dev/null\n"}
    for path, text in old.items():
        alice.write(path, text, 0o640)
    alice.write("/usr/local/bin/redis-cli", "#!/bin/sh\necho OK  # a stand-in\n", 0o755)
    alice.sh("chown -R mail: /etc/redis; ln -sf ../site/main.cf /etc/postfix/main.cf")
    alice.node.call(edited_files.save, patterns=program_settings.files_of(rows))
    program_settings.configure(pair, rows)
    assert alice.read(REDIS) == "requirepass secret\r\nappendonly yes\r\n"
    assert alice.sh(f"stat -c '%U %a' {REDIS}") == "mail 640"
    assert alice.read("/etc/site/main.cf").startswith("biff = no\n\nmyhostname = ")
    assert alice.path("/etc/postfix/main.cf").is_symlink()
    assert alice.read("/etc/logrotate.d/fail2ban").endswith("null || true\n")

    alice.write("/etc/other", "root's")
    alice.sh(f"ln -sf ../other {REDIS}; chown -h mail {REDIS}")
    with pytest.raises(errors.Failed, match="link that a user can change"):
        program_settings.configure(pair, [programs.REDIS])
    program_settings.restore(alice.node)
    assert {path: alice.read(path) for path in old} == old and alice.read("/etc/other") == "root's"


def test_setup_does_not_wait_for_main_cf_after_each_setting(machines):
    """After a change of main.cf, postconf waits about two seconds before it reads the file."""
    alice = machines.alice
    alice.write("/etc/postfix/main.cf", "myhostname = mail.example\nqueue_run_delay = 7s\n")
    alice.sh("cp /usr/share/postfix/master.cf.dist /etc/postfix/master.cf")
    counting = 'postconf() { echo "$1" >>/run/calls; command postconf "$@"; }\n'
    script = counting + programs.CONFIGURE_VARIABLES + programs.POSTFIX.configure
    for _ in ("first run", "second run"):
        alice.node.run_editor(script, ADDRESS, "")
        assert alice.read("/run/calls").split().count("-e") == 1
    names = "queue_run_delay minimal_backoff_time lmtp_destination_concurrency_limit mynetworks"
    *values, networks = alice.sh(f"postconf -h {names}").splitlines()
    assert values == ["7s", "30s", "8"] and networks.endswith(f" cidr:{programs.TRUSTED_TABLE}")


def test_settings_that_a_template_has_removed_are_found_and_restored(machines):
    alice = machines.alice
    template = "virtual_mailbox_maps = static:x\nsmtpd_sasl_type = dovecot\n"
    alice.write("/etc/postfix/main.cf", template)
    alice.write("/etc/imapd.conf", "")
    alice.sh("cd /etc/postfix; cp /usr/share/postfix/master.cf.dist master.cf")

    def run(script):
        alice.sh("touch -d yesterday /etc/postfix/*.cf")  # or postconf would wait
        arguments = (ADDRESS, alice.address, "fd00::7", "carol")
        return alice.node.run_editor(programs.CONFIGURE_VARIABLES + script, *arguments)

    for row in (programs.POSTFIX_NAME, programs.POSTFIX, programs.DOVECOT, programs.CYRUS):
        before = alice.sh("grep -r . /etc/postfix /etc/imapd.conf")
        keys = {line.split()[0] for line in run(row.inspect).splitlines()}
        assert keys == {setting.key for setting in row.settings} - {"postfix-nodes"}
        assert alice.sh("grep -r . /etc/postfix /etc/imapd.conf") == before
        assert run(row.configure) == run(row.inspect) == ""
    assert alice.sh("postconf -h myhostname").startswith("carol.")
    alice.sh("postconf -X myhostname")
    run(f"myhostname=mail.example.com\n{programs.POSTFIX_NAME.configure}")
    assert alice.sh("postconf -h myhostname") == "mail.example.com"
    assert alice.sh("postconf -Ph smtp/unix/smtp_bind_address6") == "fd00::7"
    alice.sh(f"rm {programs.TRUSTED_TABLE}")
    assert run(programs.POSTFIX.inspect).startswith("postfix-nodes ")
    assert run(programs.POSTFIX.configure) == run(programs.POSTFIX.inspect) == ""


def test_link_of_a_user_does_not_redirect_a_mount_of_the_chroot(machines):
    directory = "/var/spool/postfix/filter"
    machines.alice.sh(f"""mkdir -p /run/filter {directory}/run/socket
        echo '/run/filter {directory}/run/socket none bind 0 0' >>/etc/fstab
        mount {directory}/run/socket""")
    machines.bob.sh(f"install -d -o mail {directory}; cd {directory}; "
                    "ln -s /etc run; chown -h mail run")
    step = queue_mounts.CopyQueueMounts(machines.plan(directories=[]))
    assert "link that a user can change" in str(step.apply())
    assert not machines.bob.path("/etc/socket").exists()
    machines.bob.sh(f"rm {directory}/run")
    assert step.apply() is None and step.done()


def test_standby_gets_the_logs_and_keeps_its_keys_and_names(machines):
    alice, bob = machines.hosts
    pair = machines.plan(directories=[])
    pair.site.contents = pair.site.contents._replace(owned=["/etc/filter"])
    for host in machines.hosts:
        host.write("/etc/crypttab", "a UUID=1 /etc/keys/disk\nb UUID=2 /etc/keys/both\n")
        host.write("/etc/keys/disk", host.name)
        host.write("/etc/keys/both", host.name)
        host.sh(f"echo {alice.address} ha1 >>/etc/hosts")
    alice.sh(f"echo {alice.address} imap >>/etc/hosts")
    alice.write("/etc/filter/settings", "key = /etc/keys/both")
    bob.write("/etc/filter/-a\nb", "unused")
    logs = ["/var/log/imap/of-root.log", "/var/log/imap/a\nmail mail 644 /etc/nologin"]
    for path in ("/etc/keys/dkim", *logs):
        alice.write(path, "text")
    redirected, fixed = host_names.describe(pair)
    assert "address: imap." in redirected and "alice: ha1." in fixed
    assert "/etc/keys/disk (named in /etc/crypttab)" in configuration.describe_own_files(pair)[0]

    warning = configuration.CopyConfiguration(pair.standby, pair).apply()
    assert "both /etc/crypttab and /etc/filter/settings use /etc/keys/both" in warning
    assert bob.sh("cd /etc/keys; cat disk both dkim") == "bobbobtext"
    assert [bob.read(path) for path in (*logs, "/etc/nologin")] == ["", "", None]
    assert bob.read("/etc/hosts").endswith(f"{alice.address} ha1\n{ADDRESS} imap\n")
    assert bob.read(f"{configuration.OVERWRITTEN}/etc/filter/-a\nb") == "unused"


def test_pairing_uses_the_port_in_ssh_config_and_notices_a_redirected_name(machines):
    alice, bob = machines.hosts
    bob.sh("/usr/sbin/sshd -p 2222 -o PidFile=none")
    alice.write("/root/.ssh/config", "Host second\nHostName ha2\nPort 2222\n")
    alice.sh(f"echo {bob.address} ha2 >>/etc/hosts")
    peer = node.Node(alice.machine, "bob", "second")
    config_sync.PairNodes(alice.node, peer).apply()
    assert '"address": "ha2", "port": 2222' in alice.read("/etc/mailha/sync/peers/bob")
    assert '"port": 22}' in bob.read("/etc/mailha/sync/peers/alice")
    bob.write("/etc/hosts", f"{bob.address} alice\n")
    with pytest.raises(errors.Failed, match="alice leads to this node itself"):
        bob.sh("mailha sync pair alice --list")


def test_user_with_an_unusual_name_is_created(machines):
    line = "Anna@example.org:x:4711:8:Anna\u2028B:/:/bin/false\n"
    machines.alice.write("/etc/passwd", machines.alice.read("/etc/passwd") + line)
    users.CreateUsers(*machines.nodes[::-1]).apply()
    assert line in machines.bob.read("/etc/passwd")
