# SPDX-License-Identifier: GPL-2.0-or-later
"""Guards and packages on the standby, with the real systemd-analyze, dpkg, apt and perl."""

import json

import pytest
from two_machines import CHECKOUT

from mailha.common import errors
from mailha.pair import copying
from mailha.services import guards
from mailha.steps import configuration, packages, units

SYSTEM = "/etc/systemd/system"


def enable(host, file):
    host.sh(f"mkdir -p {SYSTEM}/multi-user.target.wants\n"
            f"ln -sf {file} {SYSTEM}/multi-user.target.wants")


def cycle(host):
    return json.loads(host.sh("mailha check --facts"))["boot_cycle"]


def test_guard_of_a_late_unit_does_not_keep_pacemaker_from_starting(machines):
    alice, bob = machines.hosts
    orders = {"plain": "After=network.target", "web": "After=multi-user.target", "second": "",
              "first": "After=pacemaker.service\nBefore=second.service",
              "third": "After=network.target \\\n second.service"}
    for name, order in orders.items():
        alice.add_unit(f"{name}.service")
        alice.write(f"{SYSTEM}/{name}.service.d/order.conf", f"[Unit]\n{order}\n")
        enable(alice, f"{SYSTEM}/{name}.service")
    enable(alice, "/lib/systemd/system/pacemaker.service")
    pair = machines.plan()
    for node in pair.nodes:
        units.write_guards(node, pair.site.contents)
    configuration.CopyConfiguration(pair.standby, pair).apply()
    for host in (alice, bob):
        assert [name for name in orders
                if "Before=" in host.read(guards.path_of(f"{name}.service"))] == ["plain"]

    # An earlier release gave each guard the order.
    alice.write(guards.path_of("web.service"), guards.condition("mail_site_services"))
    assert set(cycle(alice)) >= {"multi-user.target", "pacemaker.service", "web.service"}
    assert "web.service" in alice.sh("mailha guards repair")

    alice.write(f"{SYSTEM}/web.service.d/own.conf", "[Unit]\nBefore=pacemaker.service\n")
    with pytest.raises(errors.Failed, match="ordering cycle"):
        units.write_guards(pair.active, pair.site.contents)


def test_standby_keeps_logins_ups_firewall_and_vpn(machines):
    services = {"sssd": "sssd-common", "nut-monitor": "nut-client", "lfd": "", "tinc": "tinc",
                "filter": ""}
    for host in machines.hosts:
        host.write("/etc/nsswitch.conf", "passwd: files sss\ngroup: files\n")
        host.add_unit("unlock.service", Before="srv.mount")
        host.add_unit("local.socket", FragmentPath="/run/systemd/generator/local.socket")
        for name, package in services.items():
            host.add_unit(f"{name}.service", package)
    pair = machines.plan()
    units.GuardStandby(pair).apply()
    assert [name for name in services
            if not machines.bob.is_active(f"{name}.service")] == ["filter"]
    assert not {"unlock.service", "local.socket"} & set(pair.site.contents.guarded)
    assert pair.site.contents.both == ["sssd.service"]


def test_pins_holds_and_snaps_count_although_no_package_is_missing(machines):
    alice, bob = machines.hosts
    pin = "Package: rsync\nPin: version *\nPin-Priority: 1001\n"
    alice.write("/etc/apt/preferences.d/rsync", pin)
    alice.sh("apt-mark hold rsync openssh-server")
    alice.add_unit("snap.certbot.renew.service")
    step = packages.InstallPackages(machines.nodes[1], alice.node, [], [])
    with pytest.raises(errors.Failed, match="'snap install certbot' on bob"):
        step.apply()
    bob.add_unit("snap.certbot.renew.service")
    assert not step.done()
    step.apply()
    assert (bob.read("/etc/apt/preferences.d/rsync"), bob.sh("apt-mark showhold")) == (pin, "rsync")
    assert step.done()


def test_local_repository_is_named_and_its_copy_is_used(machines):
    alice, bob = machines.hosts
    top = "/var/spool/bluemind-pkgs"
    for host in machines.hosts:
        host.sh(f"mkdir {top}; rm -f /etc/apt/sources.list /etc/apt/sources.list.d/*")
    alice.write("/tmp/p/DEBIAN/control", "Package: bm-core\nVersion: 5.1.0\nArchitecture: all\n"
                "Maintainer: root\nDescription: stand-in\n")
    alice.write("/etc/apt/sources.list.d/bm.list", f"deb [trusted=yes] file://{top} ./\n")
    alice.sh(f"""cd {top}; dpkg-deb -b /tmp/p p.deb; dpkg -i p.deb
{{ cat /tmp/p/DEBIAN/control; echo Filename: ./p.deb; stat -c 'Size: %s' p.deb
  printf 'SHA256: %.64s\\n' "$(sha256sum p.deb)"; }} >Packages""")
    step = packages.InstallPackages(machines.nodes[1], alice.node, ["bm-core"], [])
    with pytest.raises(errors.Failed, match=f"rsync -aLR {top}/ bob:/"):
        step.apply()
    copying.rsync(*machines.nodes, ["-aLR"], f"{top}/", "/")
    step.apply()
    assert bob.node.succeeds(["dpkg", "-s", "bm-core"])


def test_needrestart_restarts_neither_the_cluster_nor_a_guarded_unit(machines):
    """The script is a stand-in: it evaluates the file and the patterns as needrestart 3.6 does."""
    alice = machines.alice
    for unit in ("dovecot.service", "postfix@.service"):
        alice.write(guards.path_of(unit))
    alice.write("/tmp/restarted", """use strict; my %nrconf = (override_rc => {});
eval do { local $/; <STDIN> }; die $@ if $@;
for my $rc (@ARGV) { print "$rc " unless grep { $rc =~ /$_/ } keys %{$nrconf{override_rc}} }""")
    names = [f"{name}.service" for name in ("ssh", "dovecot2", "dovecot", "postfix@-", "corosync")]
    names.append("systemd-networkd.service")
    assert alice.sh(f"perl /tmp/restarted {' '.join(names)}", stdin=(
        CHECKOUT / "examples/nodes/needrestart.conf").read_text()).split() == names[:2]
