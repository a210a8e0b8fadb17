# SPDX-License-Identifier: GPL-2.0-or-later
"""The releases of BlueMind from 3 to 5: their services, their shared directories and their files.

3.x has init scripts; systemd makes units of them. 4.0 and 4.1 have units and no bluemind.target;
4.2 brought the target, which is never used here: 'systemctl start bluemind.target' returns 0 while
members are dead, and 'systemctl stop bluemind.target' returns before one of them has ended. 5.x has
no Cyrus: bm-core speaks IMAP, POP and LMTP itself.

A resource runs those services whose units exist, without the ones that the administrator has
disabled. bm-pimp (sizes the memory of the Java machines and ends), bm-iptables, memcached and
telegraf run on every node and do not belong to the resource.
"""

from __future__ import annotations

from typing import Mapping, NamedTuple, Sequence

from mailha.node.sockets import ANYWHERE
from mailha.products.cyrus.profile import MASTERS
from mailha.services.service import Listening, Service, with_leaves

SOFTWARE = "bluemind"
PACKAGE = "bm-core"
TARGET = "bluemind.target"
PIMP = "bm-pimp.service"
CORE = "core"
STATE_PORT = 8090
SETTLE = 2.0
"""Seconds within which a Java machine that has a wrong configuration ends."""

CONFIGURATION_DIRECTORY = "/etc/bm"
FILES = ("bm.ini", "bm-core.tok", "mcast.id")
"""Files in the directory of the configuration without which nothing may be started. Without
bm-core.tok bm-core reports that it is not installed, and then any visitor may initialise it.
mcast.id identifies the installation in the database. Without server.uid, which exists since 4.0,
BlueMind only warns (DataLocation.java)."""

CYRUS_FILE = "/etc/imapd.conf"
DOCUMENTS = "/var/spool/bm-docs"
CYRUS_SPOOL = "/var/spool/cyrus"
"""In BlueMind's guide to high availability its parts may also be separate mounts, "data" on NFS
(docs/Guide_de_l_administrateur/Haute_disponibilite_logicielle_et_BlueMind.md)."""
FURTHER = ("/var/spool/bm-filehosting", "/var/backups/bluemind")
"""Directories with user data that BlueMind's documents do not list."""
POSTGRESQL_DATA = "/var/lib/postgresql"
POSTGRESQL_PROGRAMS = (("/usr/lib/postgresql", "{}/{}/bin/postgres"),
                       ("/usr", "{}/{}/bin/postgres"))
"""Directories with one subdirectory a version, such as /usr/pgsql-15, and the program in it."""
POSTFIX_PROGRAMS = ("/usr/lib/postfix/sbin/master", "/usr/libexec/postfix/master",
                    "/usr/lib/postfix/master", "/usr/lib/postfix/bin/master")


# The services

def _on(protocol: str, *ports: int) -> tuple[Listening, ...]:
    """Return ports on which a service listens, at some address."""
    return tuple(Listening(protocol, ANYWHERE, port) for port in ports)


# BlueMind 5 lets systemd restart each of its services alone (Restart=on-failure in its units): they
# find each other again. Only what keeps the state of all others takes them along here.
_CORE = ("core",)
_BEFORE_CORE = ("postgresql", "locator", "mq", "kafka")
_SERVE_CORE = ("elasticsearch", "node")
_CORE_MAIN = "net.bluemind.application.launcher.coreLauncher"

_SERVICES = with_leaves((
    Service("postgresql", "bm-postgresql.service", other_units=("postgresql.service",),
            touches_data=True, stop_timeout=0, listens=_on("postgresql", 5432)),
    # It speaks TLS and answers only to clients with the certificate of the node.
    Service("node", "bm-node.service", main="net.bluemind.node.server.nodelauncher",
            listens=_on("tls", 8022)),
    # Every search and the webmail need it, and it writes to the shared disk.
    Service("elasticsearch", "bm-elasticsearch.service", touches_data=True,
            main="org.elasticsearch.bootstrap.Elasticsearch", listens=_on("http", 9200)),
    Service("locator", "bm-locator.service", until=(5, 0), in_every_build=False,
            needs=("postgresql",), main="net.bluemind.locator.app",
            listens=_on("http", 8084)),
    Service("mq", "bm-mq.service", until=(4, 0), in_every_build=False,
            main="net.bluemind.hornetq.mqsrv"),
    Service("tika", "bm-tika.service", optional=True, main="net.bluemind.tika.server.tika",
            listens=_on("http", 8087)),
    Service("keydb", "bm-keydb.service", since=(5, 0), optional=True),
    Service("zookeeper", "bm-kafka-zookeeper.service", since=(5, 0), in_every_build=False,
            touches_data=True),
    Service("kafka", "bm-kafka-broker.service", since=(5, 0), in_every_build=False,
            needs=("zookeeper",), touches_data=True),
    Service(CORE, "bm-core.service", until=(5, 0), needs=_BEFORE_CORE,
            after=_SERVE_CORE, touches_data=True,
            stop_timeout=0, main=_CORE_MAIN, listens=_on("http", STATE_PORT)),
    Service(CORE, "bm-core.service", since=(5, 0), needs=_BEFORE_CORE,
            after=_SERVE_CORE, touches_data=True,
            stop_timeout=0, main=_CORE_MAIN, listens=_on("http", STATE_PORT),
            asked=_on("imap", 1143) + _on("pop3", 1110) + _on("lmtp", 2400)),
    # It creates the socket on which Cyrus and Postfix check passwords, on Postfix's own spool.
    Service("ysnp", "bm-ysnp.service", needs=_CORE, touches_data=True,
            main="net.bluemind.ysnp.ysnp", listens=_on("connect", 25250)),
    Service("milter", "bm-milter.service", after=("ysnp",),
            main="net.bluemind.milter.milter", listens=_on("milter", 2500)),
    Service("cyrus", "bm-cyrus-imapd.service", until=(5, 0), needs=_CORE, after=("ysnp",),
            touches_data=True, masters=MASTERS,
            listens=_on("imap", 1143) + _on("lmtp", 24)),
    Service("lmtpd", "bm-lmtpd.service", until=(5, 0), after=("ysnp", "cyrus"),
            touches_data=True, main="net.bluemind.lmtp.id1", listens=_on("lmtp", 2400)),
    Service("postfix", "postfix.service", after=("ysnp", "milter", "lmtpd"),
            touches_data=True, leader="master", listens=_on("smtp", 25)),
    Service("hps", "bm-hps.service", until=(5, 0), needs=_CORE,
            main="net.bluemind.proxy.http.launcher.hpslauncher",
            listens=_on("http", 8079)),
    Service("webserver", "bm-webserver.service", needs=_CORE,
            main="net.bluemind.webmodules.launcher.webLauncher",
            listens=_on("ping", 8080)),
    Service("eas", "bm-eas.service", optional=True, needs=_CORE,
            main="net.bluemind.eas.push", listens=_on("http", 8082)),
    Service("mapi", "bm-mapi.service", since=(4, 0), optional=True, needs=_CORE,
            touches_data=True, main="exchange.http", listens=_on("tcp", 5001)),
    Service("xmpp", "bm-xmpp.service", until=(5, 0), optional=True, needs=_CORE,
            main="net.bluemind.xmpp.server.launcher.tigase", listens=_on("tcp", 5222)),
    Service("ips", "bm-ips.service", until=(4, 0), optional=True, needs=_CORE,
            main="net.bluemind.ips.vertx.ips", listens=_on("tcp", 144)),
    Service("sds-proxy", "bm-sds-proxy.service", since=(4, 0), until=(5, 0), optional=True,
            needs=_CORE, touches_data=True,
            main="net.bluemind.sds.proxy.launcher.sds-proxy", listens=_on("http", 8091)),
    # Every login to the web goes through it (AuthenticationFilter in BlueMind's source).
    Service("keycloak", "bm-keycloak.service", since=(5, 0), needs=("postgresql",),
            listens=_on("tcp", 8099)),
    Service("xivobridge", "bm-xivobridge.service", since=(4, 0), optional=True,
            needs=_CORE, main="net.bluemind.xivo"),
    Service("php-fpm", "bm-php-fpm.service", optional=True, needs=_CORE),
    Service("nginx", "bm-nginx.service", other_units=("nginx.service",),
            after=("webserver", "hps", "cyrus"), listens=_on("http", 443)),
    # They pass new mail from Cyrus to bm-core, which shows none without them; late 4.x has them.
    *(Service(f"syncclient{number}", f"bm-cyrus-syncclient@{number}.service",
              since=(4, 2), until=(5, 0), optional=True, wanted=True, touches_data=True,
              needs=_CORE, after=("cyrus",)) for number in range(4)),
))
"""In the order in which the documentation lists them. Whoever adds a service adds it here, to
_SHARED if it keeps data in a directory of its own, and, where no range of RELEASES begins with the
release that brings or drops it, a range there."""

SERVICES: dict[str, Service] = {}
"""Every service of every release, as the oldest release has it."""
for _each in _SERVICES:
    SERVICES.setdefault(_each.name, _each)


# The shared directories, each with the services that use it

_SHARED: dict[str, tuple[str, ...]] = {
    DOCUMENTS: ("core",), "/var/spool/bm-elasticsearch": ("elasticsearch",),
    # The archive partitions of Cyrus are in it.
    "/var/spool/bm-hsm": ("core", "cyrus"), "/var/spool/postfix": ("postfix", "ysnp"),
    "/var/lib/postgresql": ("postgresql",)}
_OF_CYRUS: dict[str, tuple[str, ...]] = {
    CYRUS_SPOOL: ("cyrus",), "/var/spool/sieve": ("cyrus",), "/var/lib/cyrus": ("cyrus",)}
_SINCE_4: dict[str, tuple[str, ...]] = {
    "/var/spool/bm-hollowed": ("core",), "/var/spool/bm-mapi": ("mapi",)}


# The releases

class ReleaseProfile(NamedTuple):
    """The properties of a range of releases of BlueMind.

    name: the releases as messages name them. first: the lowest release. directories: those that
    BlueMind's documents want on shared storage, each with the services that use it; it matters if
    one of them is in the group. parts: for a directory that need not be a mount itself, the
    subdirectories that have to be mounts then. unsynced: directories with letters that are written
    without fsync, as by_hash/1/2/FILE.
    """

    name: str
    first: tuple[int, int]
    directories: Mapping[str, Sequence[str]]
    parts: Mapping[str, Sequence[str]] = {
        CYRUS_SPOOL: (f"{CYRUS_SPOOL}/meta", f"{CYRUS_SPOOL}/data")}
    unsynced: Sequence[str] = ()

    @property
    def services(self) -> dict[str, Service]:
        """The services in the order of the documentation."""
        return {each.name: each for each in _SERVICES if each.since <= self.first < each.until}


RELEASES = (
    ReleaseProfile("3.x", (3, 0), {**_SHARED, **_OF_CYRUS}),
    ReleaseProfile("4.0 and 4.1", (4, 0), {**_SHARED, **_OF_CYRUS, **_SINCE_4}),
    ReleaseProfile("4.2 to 4.9", (4, 2), {**_SHARED, **_OF_CYRUS, **_SINCE_4}),
    ReleaseProfile("5.x", (5, 0), {**_SHARED, CYRUS_SPOOL: ("core",), **_SINCE_4},
                   {CYRUS_SPOOL: (f"{CYRUS_SPOOL}/data",)},
                   unsynced=(f"{CYRUS_SPOOL}/data", "/var/spool/bm-hsm/data")),
)
"""The oldest first."""


def of_release(release: tuple[int, int]) -> ReleaseProfile:
    """Return the profile for a release such as (4, 9); the last one for what is newer."""
    return next((each for each in reversed(RELEASES) if each.first <= release), RELEASES[0])
