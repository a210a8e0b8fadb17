# SPDX-License-Identifier: GPL-2.0-or-later
"""Packages whose updates behave like those of BlueMind.

They start BlueMind on any node on which they are updated. bm-node activates the trigger
bluemindtarget, on which bm-conf starts bluemind.target, and bm-conf re-enables every enabled unit
(bm-node.triggers, bm-conf's postinst). An update of a service's package restarts the service. That
is certain for the RPMs; for Debian it is a guess, because debhelper generates that code.
RPM_SCRIPTLETS has the further actions of the RPMs, which a test runs itself.

The packages need the same version of bm-conf (packaging/*/debian/control).
"""

from __future__ import annotations

from pathlib import Path
from typing import Dict, Iterable, List

from bluemind import units
from bluemind.releases import COMPANIONS, SYSV, TARGET, Release
from bluemind.standin import installed

CACHE = installed.PACKAGES.lstrip("/")
"""The directory of the packages on a node, with a repository for each version."""

INDEX = """\
for deb in *.deb; do
    dpkg-deb --field $deb
    printf '%s\\n' "Filename: ./$deb" "Size: $(stat -c %s $deb)" \\
        "SHA256: $(sha256sum $deb | cut -c -64)" ''
done >Packages
"""
"""Turns the current directory into a repository for apt."""

RPM_SCRIPTLETS = "usr/share/bluemind-standin/rpm-scriptlets"

UPDATED = ("bm-conf", "bm-core", "bm-node", "bm-ysnp", "bm-milter", "bm-lmtpd", "bm-webserver")
"""The packages that have newer versions, if the release includes them."""

ADDED = "bm-plugin-milter-lab"
"""A package that only the newer versions of bm-milter need. So 'apt-get upgrade' holds all back."""

_OF_BLUEMIND = ("bm-conf", "bm-core", "bm-eas", "bm-milter", "bm-node", "bm-pimp", "bm-tika",
                "bm-webserver", "bm-xivobridge", "bm-ysnp")
"""The packages that are built from the source package "bluemind"."""

_DIRECTORIES = {
    "bm-conf": ("etc/bm/local", "etc/bm/default", "etc/bm-tick", "etc/bm-webmail", "var/lib/bm-ca",
                "var/lib/bm-cli", "var/lib/bm-metrics-agent", "var/log/bm", "var/log/bm-webmail",
                "var/www/letsencrypt"),
    "bm-core": ("var/cache/bm-core",), "bm-tika": ("var/spool/bm-tika",),
    "bm-influxdb": ("var/lib/influxdb",)}
"""The directories of packages, apart from those that each Java service has (packaging/*/ROOT)."""

_START = """\
#!/bin/sh
set -e
if [ "$1" = configure ] && [ -d /run/systemd/system ]; then
    systemctl daemon-reload
    [ -n "$2" ] && verb=restart || verb=start
    systemctl $verb {name}
fi
"""

_CONF = """\
#!/bin/sh
set -e
[ -d /run/systemd/system ] || exit 0
case "$1" in
triggered)
    systemctl start bluemind.target || true
    ;;
configure)
    systemctl daemon-reload
    enabled=
    for unit in {units}; do
        if systemctl --quiet is-enabled $unit 2>/dev/null; then
            enabled="$enabled $unit"
        fi
    done
    [ -z "$enabled" ] || systemctl --quiet reenable $enabled
    ;;
esac
"""

_SCRIPTLETS = """\
#!/bin/sh
# What the scriptlets of BlueMind's RPMs do on an update (packaging/*/redhat/*.spec).
for unit in {units}; do
    systemctl stop $unit
    systemctl --quiet enable $unit
    systemctl start $unit
done
systemctl --quiet enable bluemind.target
systemctl start bluemind.target
"""

# After bm-conf's bmctl. It only sends a request to systemd, and does not wait. Its status fails
# for each member whose state differs from the target's.
_BMCTL = """\
#!/bin/sh
case "$1" in
start | stop | restart)
    exec systemctl "$1" bluemind.target
    ;;
status)
    code=0
    wanted=$(systemctl is-active bluemind.target)
    for unit in bm-nginx.service $(systemctl show --value --property=Wants bluemind.target); do
        [ ! -e /etc/bm/${unit%.service}.disabled ] || continue
        state=$(systemctl is-active $unit)
        echo "$unit is $state, and bluemind.target is $wanted"
        case "$wanted $state" in "active active") ;; "active "* | *" active") code=1 ;; esac
    done
    exit $code
    ;;
*)
    echo "usage: bmctl start|stop|restart|status"
    ;;
esac
"""

# Up to 4.1, bmctl calls all services but bm-node and bm-pimp, and its status is that of bm-core.
_OLD_BMCTL = """\
#!/bin/sh
case "$1" in
start | stop | restart)
    exec systemctl "$1" {units}
    ;;
status)
    systemctl --quiet is-active bm-core
    ;;
*)
    echo "usage: bmctl start|stop|restart|status"
    ;;
esac
"""


def names(release: Release) -> List[str]:
    """Return the names of the packages of a release."""
    others = ["bm-postgresql", *COMPANIONS] if release.helpers else []
    return list(dict.fromkeys(["bm-conf", *release.own_units, *others]))


def updated_names(release: Release) -> List[str]:
    """Return the names of the packages in the repository of a newer version."""
    return [*(name for name in UPDATED if name in names(release)), ADDED]


def write_trees(place: Path, release: Release, version: str, only: Iterable[str],
                postgresql: str) -> None:
    """Write the directories from which dpkg-deb builds the packages.

    place: gets a directory for each package.
    release: defines the services. version: the version of the packages.
    only: names of packages.
    postgresql: the major version of PostgreSQL on the nodes.
    """
    for name in only:
        tree = place / name
        control = tree / "DEBIAN"
        control.mkdir(parents=True)
        control.chmod(0o755)
        (control / "control").write_text(
            f"Package: {name}\nVersion: {version}-1\nArchitecture: all\nPriority: optional\n"
            f"Source: {'bluemind' if name in _OF_BLUEMIND else name}\n"
            f"{_depends(release, version, name)}"
            "Maintainer: the laboratory of mailha <root@localhost>\n"
            f"Description: {name} of the laboratory, which is not BlueMind's\n")
        if name == ADDED:
            continue
        script = control / "postinst"
        script.write_text(_CONF.format(units=" ".join(release.own_units)) if name == "bm-conf"
                          else _START.format(name=COMPANIONS.get(name, name)))
        script.chmod(0o755)
        triggers = {"bm-conf": "interest bluemindtarget\n",
                    "bm-node": "activate-noawait bluemindtarget\n"}
        if name in triggers and release.manner == TARGET:
            (control / "triggers").write_text(triggers[name])
        for path in _directories(name):
            (tree / path).mkdir(parents=True)
        for path, text in _content(release, version, name, postgresql).items():
            (tree / path).parent.mkdir(parents=True, exist_ok=True)
            (tree / path).write_text(text)
            (tree / path).chmod(0o755 if path.startswith(("etc/init.d", "usr/bin")) else 0o644)


def scriptlets(release: Release) -> str:
    """Return the script of RPM_SCRIPTLETS."""
    return _SCRIPTLETS.format(units=" ".join(release.names))


def _depends(release: Release, version: str, name: str) -> str:
    """Return the line Depends of a package, or ""."""
    if name not in UPDATED or name == "bm-conf":
        return ""
    added = f", {ADDED}" if name == "bm-milter" and version != release.version else ""
    return f"Depends: bm-conf (= {version}-1){added}\n"


def _directories(name: str) -> List[str]:
    """Return the empty directories of a package."""
    paths = list(_DIRECTORIES.get(name, ()))
    if name in _OF_BLUEMIND and name not in ("bm-conf", "bm-pimp"):
        paths += [f"{parent}/{name}" for parent in ("etc", "var/lib", "var/log")]
    return paths


def _content(release: Release, version: str, name: str, postgresql: str) -> Dict[str, str]:
    """Return the files of a package."""
    directory = "usr/lib/systemd/system"
    files: Dict[str, str] = {}
    for helper in release.helpers:
        if name == ("bm-conf" if helper == "bm-iptables" else "bm-postgresql"):
            files[f"{directory}/{helper}.service"] = units.helper(release, helper)
    if name == "bm-cyrus-imapd" and release.manner == TARGET:
        files[f"{directory}/bm-cyrus-syncclient@.service"] = units.companion(
            release, "bm-cyrus-syncclient")
    if name == "bm-conf":
        files["etc/cron.d/bm-webmail"] = "0 */6 * * * root true\n"
        if release.manner == TARGET:
            files[f"{directory}/bluemind.target"] = units.BLUEMIND_TARGET
            files["usr/bin/bmctl"] = _BMCTL
        else:
            files["usr/bin/bmctl"] = _OLD_BMCTL.format(units=" ".join(
                unit for unit in release.own_units
                if unit not in ("bm-node", "bm-pimp", "bm-nginx")))
        return files
    if name == "bm-core":
        files["usr/share/bm-core/version"] = f"{version}\n"
    real = {"bm-cyrus-imapd": units.cyrus, "bm-nginx": units.nginx}
    services = {service.name: service for service in release.services}
    if name in real:
        files[f"{directory}/{name}.service"] = real[name](release)
    elif name == "bm-postgresql":
        files.setdefault(f"{directory}/{name}.service", units.postgresql(release, postgresql))
    elif name in COMPANIONS:
        unit = COMPANIONS[name]
        files[f"{directory}/{unit}.service"] = units.companion(release, unit)
    elif release.manner == SYSV and not services[name].oneshot:
        files[f"etc/init.d/{name}"] = units.init_script(services[name])
    else:
        files[f"{directory}/{name}.service"] = units.unit(release, services[name])
    return files
