# SPDX-License-Identifier: GPL-2.0-or-later
"""The services of each BlueMind release, their order, and the settings of their units.

The classes are the "appid" of packaging/*/launcher, the settings those of
packaging/*/debian/*.service, and the services of a release those of 10-bluemind.preset.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Dict, List, Tuple

SYSV, UNITS, TARGET = "init scripts", "units without a target", "units with bluemind.target"


@dataclass(frozen=True)
class Service:
    """One Java service.

    name: the name of its unit and of its package.
    main: its Java class, as in the command line.
    after: units that systemd starts before it, since 4.2.
    start_limit: in 5.x, systemd gives up after this many crashes in half a minute.
    account: its user and group.
    oneshot: it exits after its work, and then counts as active.
    """

    name: str
    main: str
    after: Tuple[str, ...] = ()
    start_limit: int = 2
    account: Tuple[str, str] = ("root", "root")
    oneshot: bool = False


_ALL = {service.name: service for service in (
    Service("bm-pimp", "net.bluemind.pimp.pimpmyram", oneshot=True),
    Service("bm-node", "net.bluemind.node.server.nodelauncher", ("bm-pimp",)),
    Service("bm-locator", "net.bluemind.locator.app", ("postgresql",)),
    Service("bm-core", "net.bluemind.application.launcher.coreLauncher",
            ("bm-node", "postgresql", "bm-kafka-broker")),
    Service("bm-ysnp", "net.bluemind.ysnp.ysnp", ("bm-core",), start_limit=3),
    Service("bm-milter", "net.bluemind.milter.milter", ("bm-ysnp",)),
    Service("bm-lmtpd", "net.bluemind.lmtp.id1", ("bm-ysnp",)),
    Service("bm-hps", "net.bluemind.proxy.http.launcher.hpslauncher", ("bm-core",)),
    Service("bm-webserver", "net.bluemind.webmodules.launcher.webLauncher", ("bm-node",)),
    Service("bm-eas", "net.bluemind.eas.push", ("bm-core",)),
    Service("bm-tika", "net.bluemind.tika.server.tika", ("bm-pimp",)),
    Service("bm-xmpp", "net.bluemind.xmpp.server.launcher.tigase", ("bm-core",)),
    Service("bm-sds-proxy", "net.bluemind.sds.proxy.launcher.sds-proxy", ("bm-core",),
            account=("cyrus", "mail")),
    Service("bm-xivobridge", "net.bluemind.xivo.bridge.xivobridge", ("bm-core",)),
    # The units of the following are guesses.
    Service("bm-elasticsearch", "org.elasticsearch.bootstrap.Elasticsearch"),
    Service("bm-mq", "net.bluemind.hornetq.mqsrv"),
    Service("bm-mapi", "exchange.http", ("bm-core",)),
    Service("bm-ips", "net.bluemind.ips.vertx.ips", ("bm-core",)),
    Service("bm-php-fpm", "php-fpm: master process"),
    Service("bm-keycloak", "org.keycloak.quarkus"),
    Service("bm-keydb", "keydb-server"),
    Service("bm-kafka-zookeeper", "org.apache.zookeeper"),
    Service("bm-kafka-broker", "kafka.Kafka", ("bm-kafka-zookeeper",)),
)}

_AFTER_IN_4_1 = {
    "bm-core": ("bm-node", "postgresql"), "bm-node": (), "bm-locator": ("postgresql",),
    "bm-tika": ("bm-locator",), "bm-elasticsearch": ("bm-locator",),
    "bm-lmtpd": ("bm-core", "bm-locator", "bm-milter"),
    **dict.fromkeys(("bm-ysnp", "bm-milter", "bm-hps", "bm-eas", "bm-webserver", "bm-xmpp"),
                    ("bm-core", "bm-locator"))}

COMPANIONS = {"bm-telegraf": "telegraf", "bm-influxdb": "influxdb", "bm-kapacitor": "kapacitor",
              "bm-chronograf": "chronograf", "memcached": "memcached",
              "bm-forest-node": "bm-forest-node"}
"""The packages whose services BlueMind installs and the agent does not run, with their units."""


@dataclass(frozen=True)
class Release:
    """One release, as "4.9.2".

    manner: how its services are started, one of SYSV, UNITS and TARGET.
    names: its Java services.
    database: the unit that runs PostgreSQL. BlueMind's bm-postgresql.service is not public, so some
        releases have it run the server, and in the others it only wraps Debian's unit.
    """

    version: str
    manner: str
    names: Tuple[str, ...]
    has_cyrus: bool = True
    database: str = "postgresql"

    @property
    def services(self) -> List[Service]:
        """Its Java services."""
        return [_ALL[name] for name in self.names]

    def after(self, service: Service) -> List[str]:
        """Return the units that systemd starts before a service."""
        names = service.after
        if self.manner == UNITS:
            names = _AFTER_IN_4_1.get(service.name, names)
        return [name for name in names if name in (*self.names, "postgresql")]

    @property
    def restarts(self) -> bool:
        """True if systemd restarts each crashed service by itself."""
        return self.version.startswith("5.")

    def restart(self, service: Service) -> str:
        """Return the setting Restart= of a service."""
        if service.name == "bm-tika" and self.manner == UNITS:
            return "on-watchdog"
        if service.name in ("bm-tika", "bm-sds-proxy"):
            return "on-abnormal"
        return "on-failure" if self.restarts else "no"

    @property
    def core_start_seconds(self) -> int:
        """The start timeout of bm-core's unit: 90 s, and 300 s from 4.8 on."""
        major, minor = (int(part) for part in self.version.split(".")[:2])
        return 300 if (major, minor) >= (4, 8) else 90

    @property
    def helpers(self) -> List[str]:
        """The members of its target that have no process, apart from bm-pimp."""
        wrapper = ["bm-postgresql"] if self.database == "postgresql" else []
        return ["bm-iptables", "bm-postgresql-postupgrade", *wrapper] \
            if self.manner == TARGET else []

    @property
    def own_units(self) -> List[str]:
        """The units that its packages install, including those of the real services."""
        real = ["bm-nginx", *(["bm-cyrus-imapd"] if self.has_cyrus else []),
                *(["bm-postgresql"] if self.database == "bm-postgresql" else [])]
        return [*self.names, *real]

    def successors(self) -> List[str]:
        """Return the next build of this release, and the next release."""
        major, minor, patch = (int(part) for part in self.version.split("."))
        return [f"{major}.{minor}.{patch + 1}", f"{major}.{minor + 1}.0"]


_COMMON_4 = ("bm-pimp", "bm-node", "bm-elasticsearch", "bm-core", "bm-ysnp", "bm-milter",
             "bm-lmtpd", "bm-hps", "bm-eas", "bm-mapi", "bm-tika", "bm-webserver", "bm-xmpp",
             "bm-php-fpm")
_COMMON_5 = ("bm-pimp", "bm-node", "bm-elasticsearch", "bm-core", "bm-ysnp", "bm-milter", "bm-eas",
             "bm-mapi", "bm-tika", "bm-webserver", "bm-keycloak", "bm-php-fpm")

RELEASES: Dict[str, Release] = {release.version: release for release in (
    Release("3.5.19", SYSV, ("bm-node", "bm-elasticsearch", "bm-locator", "bm-mq", "bm-core",
                             "bm-ysnp", "bm-milter", "bm-lmtpd", "bm-hps", "bm-eas", "bm-tika",
                             "bm-webserver", "bm-xmpp", "bm-ips", "bm-php-fpm")),
    Release("4.1.6", UNITS, (*_COMMON_4, "bm-locator")),
    Release("4.9.2", TARGET, (*_COMMON_4, "bm-sds-proxy")),
    Release("5.0.7", TARGET, (*_COMMON_5, "bm-xivobridge", "bm-keydb", "bm-kafka-zookeeper",
                              "bm-kafka-broker"), has_cyrus=False),
    Release("5.1.0", TARGET, _COMMON_5, has_cyrus=False, database="bm-postgresql"),
)}

DEFAULT = "4.9.2"
