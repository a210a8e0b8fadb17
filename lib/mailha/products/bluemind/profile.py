# SPDX-License-Identifier: GPL-2.0-or-later
"""The releases of BlueMind from 3 to 5: their services, their shared directories and their files.

3.x has init scripts, from which systemd generates units. 4.0 and 4.1 have units. 4.2 added
bluemind.target, which the agent never uses: 'systemctl start bluemind.target' succeeds even if
members are dead, and 'systemctl stop bluemind.target' returns before any member has stopped. 5.x
has no Cyrus, because bm-core serves IMAP, POP and LMTP itself.

A resource runs the services whose units exist, except those that the administrator has disabled.
bm-pimp (which sets the JVM memory sizes) and bm-iptables have no process, and run before them.
All other units, such as memcached and influxdb, are ordinary services of the site.
"""

from __future__ import annotations

from typing import Mapping, NamedTuple, Sequence

from mailha.node.sockets import ANY_ADDRESS
from mailha.products.cyrus.profile import MASTERS
from mailha.services.service import Listening, Service, mark_individual_restarts

SOFTWARE = "bluemind"
PACKAGE = "bm-core"
TARGET = "bluemind.target"
PIMP = "bm-pimp.service"
FIREWALL = "bm-iptables.service"
CORE = "core"
STATE_PORT = 8090
UPGRADES_AT_EACH_BUILD = True
"""bm-core compares its whole version with the database's (InstallationService.getVersion)."""
MIN_UPTIME = 2.0
"""Seconds that a service without a banner must run to count as ready. A misconfigured JVM exits
within that time.
"""

CONFIGURATION_DIRECTORY = "/etc/bm"
FILES = ("bm.ini", "bm-core.tok", "mcast.id")
"""The files in the configuration directory that a start requires. Without
bm-core.tok, bm-core reports that it is not installed, and any visitor can initialise it. mcast.id
identifies the installation in the database. A missing server.uid (since 4.0) causes only a warning
in BlueMind (DataLocation.java).
"""

CYRUS_FILE = "/etc/imapd.conf"
DOCUMENTS = "/var/spool/bm-docs"
CYRUS_SPOOL = "/var/spool/cyrus"
"""BlueMind's high availability guide also allows its subdirectories as separate mounts, with
"data" on NFS (docs/Guide_de_l_administrateur/Haute_disponibilite_logicielle_et_BlueMind.md).
"""
OTHER_DATA = ("/var/spool/bm-filehosting", "/var/backups/bluemind")
"""Directories with user data that BlueMind's documentation does not list."""
CORE_QUEUES = "/var/cache/bm-core"
"""The backup of BlueMind 5 saves only the messages listed there (SdsSyncQueue.java)."""
DELIVERED_IDS = "/var/spool/bm-lmtpd/dedup"
"""BlueMind 5 drops a message whose Message-ID is recorded there (DuplicateDeliveryDb.java)."""
POSTGRESQL_DATA = "/var/lib/postgresql"
POSTGRESQL_PROGRAMS = (("/usr/lib/postgresql", "{}/{}/bin/postgres"),
                       ("/usr", "{}/{}/bin/postgres"))
"""Each entry is a directory with one subdirectory per version (such as /usr/pgsql-15), and a format
string for the program's path."""
POSTFIX_PROGRAMS = ("/usr/lib/postfix/sbin/master", "/usr/libexec/postfix/master",
                    "/usr/lib/postfix/master", "/usr/lib/postfix/bin/master")


# The services

def _listening_on(protocol: str, *ports: int) -> tuple[Listening, ...]:
    """Return the given ports of a service, on any address."""
    return tuple(Listening(protocol, ANY_ADDRESS, port) for port in ports)


# In BlueMind 5, systemd restarts each service individually (Restart=on-failure), and the services
# reconnect. So `needs` lists only those services that hold state on behalf of others.
_NEEDS_CORE = ("core",)
_NEEDED_BY_CORE = ("postgresql", "locator", "mq", "kafka")
_STARTED_BEFORE_CORE = ("elasticsearch", "node")
_CORE_MAIN = "net.bluemind.application.launcher.coreLauncher"

_SERVICES = mark_individual_restarts((
    Service("postgresql", "bm-postgresql.service", other_units=("postgresql.service",),
            touches_data=True, stop_timeout=0, listens=_listening_on("postgresql", 5432)),
    # bm-node uses TLS and accepts only clients with the node's certificate, so it gets no banner
    # check.
    Service("node", "bm-node.service", main="net.bluemind.node.server.nodelauncher",
            listens=_listening_on("tls", 8022)),
    # Elasticsearch is not optional: searching and webmail depend on it. It writes to the data disk.
    Service("elasticsearch", "bm-elasticsearch.service", touches_data=True,
            main="org.elasticsearch.bootstrap.Elasticsearch", listens=_listening_on("http", 9200)),
    Service("locator", "bm-locator.service", until=(5, 0), in_every_build=False,
            needs=("postgresql",), main="net.bluemind.locator.app",
            listens=_listening_on("http", 8084)),
    Service("mq", "bm-mq.service", until=(4, 0), in_every_build=False,
            main="net.bluemind.hornetq.mqsrv"),
    Service("tika", "bm-tika.service", optional=True, main="net.bluemind.tika.server.tika",
            listens=_listening_on("http", 8087)),
    Service("keydb", "bm-keydb.service", since=(5, 0), optional=True),
    Service("zookeeper", "bm-kafka-zookeeper.service", since=(5, 0), in_every_build=False,
            touches_data=True),
    Service("kafka", "bm-kafka-broker.service", since=(5, 0), in_every_build=False,
            needs=("zookeeper",), touches_data=True),
    Service(CORE, "bm-core.service", until=(5, 0), needs=_NEEDED_BY_CORE,
            after=_STARTED_BEFORE_CORE, touches_data=True, receives_mail=True,
            stop_timeout=0, main=_CORE_MAIN, listens=_listening_on("http", STATE_PORT)),
    Service(CORE, "bm-core.service", since=(5, 0), needs=_NEEDED_BY_CORE,
            after=_STARTED_BEFORE_CORE, touches_data=True, receives_mail=True,
            stop_timeout=0, main=_CORE_MAIN, listens=_listening_on("http", STATE_PORT),
            extra_banners=_listening_on("imap", 1143) + _listening_on("pop3", 1110)
            + _listening_on("lmtp", 2400)),
    # bm-ysnp creates the socket that Cyrus and Postfix use to check passwords. The socket is in
    # Postfix's spool, so bm-ysnp touches the data.
    Service("ysnp", "bm-ysnp.service", needs=_NEEDS_CORE, touches_data=True,
            main="net.bluemind.ysnp.ysnp", listens=_listening_on("connect", 25250)),
    Service("milter", "bm-milter.service", after=("ysnp",),
            main="net.bluemind.milter.milter", listens=_listening_on("milter", 2500)),
    Service("cyrus", "bm-cyrus-imapd.service", until=(5, 0), needs=_NEEDS_CORE, after=("ysnp",),
            touches_data=True, receives_mail=True, masters=MASTERS,
            listens=_listening_on("imap", 1143) + _listening_on("lmtp", 24)),
    Service("lmtpd", "bm-lmtpd.service", until=(5, 0), after=("ysnp", "cyrus"),
            touches_data=True, receives_mail=True, main="net.bluemind.lmtp.id1",
            listens=_listening_on("lmtp", 2400)),
    Service("postfix", "postfix.service", after=("ysnp", "milter", "lmtpd"), is_mta=True,
            touches_data=True, leader="master", listens=_listening_on("smtp", 25)),
    Service("hps", "bm-hps.service", until=(5, 0), needs=_NEEDS_CORE,
            main="net.bluemind.proxy.http.launcher.hpslauncher",
            listens=_listening_on("http", 8079)),
    Service("webserver", "bm-webserver.service", needs=_NEEDS_CORE,
            main="net.bluemind.webmodules.launcher.webLauncher",
            listens=_listening_on("ping", 8080)),
    Service("eas", "bm-eas.service", optional=True, needs=_NEEDS_CORE,
            main="net.bluemind.eas.push", listens=_listening_on("http", 8082)),
    Service("mapi", "bm-mapi.service", since=(4, 0), optional=True, needs=_NEEDS_CORE,
            touches_data=True, main="exchange.http", listens=_listening_on("tcp", 5001)),
    Service("xmpp", "bm-xmpp.service", until=(5, 0), optional=True, needs=_NEEDS_CORE,
            main="net.bluemind.xmpp.server.launcher.tigase", listens=_listening_on("tcp", 5222)),
    Service("ips", "bm-ips.service", until=(4, 0), optional=True, needs=_NEEDS_CORE,
            main="net.bluemind.ips.vertx.ips", listens=_listening_on("tcp", 144)),
    Service("sds-proxy", "bm-sds-proxy.service", since=(4, 0), until=(5, 0), optional=True,
            needs=_NEEDS_CORE, touches_data=True,
            main="net.bluemind.sds.proxy.launcher.sds-proxy", listens=_listening_on("http", 8091)),
    # Keycloak is not optional: every web login goes through it (AuthenticationFilter in BlueMind's
    # source).
    Service("keycloak", "bm-keycloak.service", since=(5, 0), needs=("postgresql",),
            listens=_listening_on("tcp", 8099)),
    Service("xivobridge", "bm-xivobridge.service", since=(4, 0), optional=True,
            needs=_NEEDS_CORE, main="net.bluemind.xivo.bridge.xivobridge"),
    Service("php-fpm", "bm-php-fpm.service", optional=True, needs=_NEEDS_CORE),
    # With /etc/nginx/bm-nginx-use-proxy-protocol, port 443 disconnects a client that is no proxy.
    Service("nginx", "bm-nginx.service", other_units=("nginx.service",),
            after=("webserver", "hps", "cyrus"), listens=_listening_on("tls", 443)),
    # In late 4.x the sync clients report new mail from Cyrus to bm-core. Without them, bm-core
    # shows no new mail.
    *(Service(f"syncclient{number}", f"bm-cyrus-syncclient@{number}.service",
              since=(4, 2), until=(5, 0), optional=True, wanted=True, touches_data=True,
              needs=_NEEDS_CORE, after=("cyrus",)) for number in range(4)),
))
"""The services, in the order of BlueMind's documentation.

To add a service, add it here, and add its data directory to _SHARED if it has one. If no range in
RELEASES begins with the release that adds or removes the service, add such a range.
"""

SERVICES: dict[str, Service] = {}
"""Every service of every release, as defined in the oldest release that has it."""
for _service in _SERVICES:
    SERVICES.setdefault(_service.name, _service)


# The shared directories, each with the services that use it

_SHARED: dict[str, tuple[str, ...]] = {
    DOCUMENTS: ("core",), "/var/spool/bm-elasticsearch": ("elasticsearch",),
    # /var/spool/bm-hsm holds Cyrus's archive partitions.
    "/var/spool/bm-hsm": ("core", "cyrus"), "/var/spool/postfix": ("postfix", "ysnp"),
    "/var/lib/postgresql": ("postgresql",)}
_CYRUS_DIRECTORIES: dict[str, tuple[str, ...]] = {
    CYRUS_SPOOL: ("cyrus",), "/var/spool/sieve": ("cyrus",), "/var/lib/cyrus": ("cyrus",)}
_DIRECTORIES_SINCE_4: dict[str, tuple[str, ...]] = {
    "/var/spool/bm-hollowed": ("core",), "/var/spool/bm-mapi": ("mapi",)}


# The releases

class ReleaseProfile(NamedTuple):
    """The properties of a range of BlueMind releases.

    name: the name of the range in messages.
    first: the lowest release.
    directories: the directories that BlueMind's documentation puts on shared storage, each with the
        services that use it. A directory is checked if one of its services is in the group.
    parts: for a directory that need not be a mount point itself, the subdirectories that must be
        mount points instead.
    unsynced: the directories in which messages are written without fsync, as by_hash/1/2/FILE.
    other_data: directories that should be shared too. If one is not, the start only warns.
    """

    name: str
    first: tuple[int, int]
    directories: Mapping[str, Sequence[str]]
    parts: Mapping[str, Sequence[str]] = {
        CYRUS_SPOOL: (f"{CYRUS_SPOOL}/meta", f"{CYRUS_SPOOL}/data")}
    unsynced: Sequence[str] = ()
    other_data: Sequence[str] = OTHER_DATA

    @property
    def services(self) -> dict[str, Service]:
        """The services in the order of the documentation."""
        return {service.name: service
                for service in _SERVICES if service.since <= self.first < service.until}


RELEASES = (
    ReleaseProfile("3.x", (3, 0), {**_SHARED, **_CYRUS_DIRECTORIES}),
    ReleaseProfile("4.0 and 4.1", (4, 0),
                   {**_SHARED, **_CYRUS_DIRECTORIES, **_DIRECTORIES_SINCE_4}),
    ReleaseProfile("4.2 to 4.9", (4, 2), {**_SHARED, **_CYRUS_DIRECTORIES, **_DIRECTORIES_SINCE_4}),
    ReleaseProfile("5.x", (5, 0), {**_SHARED, CYRUS_SPOOL: ("core",), **_DIRECTORIES_SINCE_4},
                   {CYRUS_SPOOL: (f"{CYRUS_SPOOL}/data",)},
                   unsynced=(f"{CYRUS_SPOOL}/data", "/var/spool/bm-hsm/data"),
                   other_data=(*OTHER_DATA, CORE_QUEUES)),
)
"""The release ranges, oldest first."""


def of_release(release: tuple[int, int]) -> ReleaseProfile:
    """Return the profile for a release such as (4, 9). Newer releases get the last profile."""
    return next((profile for profile in reversed(RELEASES) if profile.first <= release),
                RELEASES[0])
