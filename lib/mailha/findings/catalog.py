# SPDX-License-Identifier: GPL-2.0-or-later
"""Every kind of finding. A rule cannot report a problem that has no row here.

If one name has several effects, it has several rows, and the rule chooses one.
"""

from __future__ import annotations

from dataclasses import dataclass

from mailha.findings import effects

MAIL, STANDBY, FENCING, WITNESS, SPARE = "mail", "standby", "fencing", "witness-away", "spare"
"""The alert topics that several kinds share. The ledger of the alerts stores these words."""

OWN = None
"""In place of a topic: the kind is a topic of its own."""


@dataclass(frozen=True)
class Kind:
    """A row of the catalog.

    name: shown in brackets, and used by --ignore, JSON and the metrics. It never changes.
    shared_topic: findings with the same topic cause only one alert.
    """

    name: str
    shared_topic: str | None
    effect: effects.Effect

    @property
    def topic(self) -> str:
        """The topic of its alerts."""
        return self.shared_topic or self.name


# The nodes and the cluster
NO_CLUSTER = Kind("no-cluster", STANDBY, effects.CANNOT_SERVE)
QUORUM = Kind("quorum", MAIL, effects.CANNOT_SERVE)
NODE_OFFLINE = Kind("node-offline", STANDBY, effects.NO_FAILOVER)
NODE_STANDBY = Kind("node-standby", STANDBY, effects.NO_FAILOVER)
MAINTENANCE_MODE = Kind("maintenance-mode", STANDBY, effects.CANNOT_SERVE)
STOP_ALL_RESOURCES = Kind("stop-all-resources", STANDBY, effects.CANNOT_SERVE)
LINK_DOWN = Kind("link-down", STANDBY, effects.NO_EFFECT)
ONE_LINK = Kind("one-link", OWN, effects.NO_EFFECT)
TWO_NODE = Kind("two-node", OWN, effects.FAILOVER_AT_RISK)
HARDWARE = Kind("hardware", OWN, effects.NO_EFFECT)
MODULE_MISSING = Kind("module-missing", OWN, effects.NO_EFFECT)
HOSTS_REWRITTEN = Kind("hosts-rewritten", OWN, effects.NO_EFFECT)
FAULT = Kind("fault", OWN, effects.FAILOVER_AT_RISK)
FAULTS_NOT_PLAYED = Kind("faults-not-played", OWN, effects.NO_EFFECT)
MAIL_MOVES = Kind("mail-moves", OWN, effects.MAY_NOT_SERVE)

# Resources and their units
NOT_RUNNING = Kind("not-running", MAIL, effects.NO_EFFECT)
STOPPED = Kind("stopped", MAIL, effects.NO_EFFECT)
STARTING = Kind("starting", MAIL, effects.NO_EFFECT)
DEGRADED = Kind("degraded", MAIL, effects.NO_EFFECT)
GUARD_DEGRADED = Kind("degraded", FENCING, effects.FAILOVER_AT_RISK)
SYNC_DEGRADED = Kind("degraded", STANDBY, effects.OLD_CONFIGURATION)
SYNC_OVERWRITTEN = Kind("degraded", "overwritten", effects.OLD_CONFIGURATION)
ACTIVE_TWICE = Kind("active-twice", OWN, effects.MAY_NOT_SERVE)
UNMANAGED = Kind("unmanaged", STANDBY, effects.CANNOT_SERVE)
MONITORS_PAUSED = Kind("monitors-paused", OWN, effects.NO_EFFECT)
NOT_SEEN = Kind("not-seen", STANDBY, effects.CANNOT_SERVE)
FAILED_TOO_OFTEN = Kind("failed-too-often", OWN, effects.CANNOT_SERVE)
MOVE_LEFT_BEHIND = Kind("move-left-behind", STANDBY, effects.MAY_NOT_SERVE)
NOT_INSTALLED = Kind("not-installed", OWN, effects.CANNOT_SERVE)
MASKED = Kind("masked", OWN, effects.CANNOT_SERVE)
RUNS_OUTSIDE = Kind("runs-outside", OWN, effects.NODE_MAY_NOT_SERVE)
UNGUARDED = Kind("unguarded", OWN, effects.NO_EFFECT)
CLUSTER_DISABLED = Kind("cluster-disabled", OWN, effects.NO_EFFECT)

# Fencing
FENCING_UNRELIABLE = Kind("fencing", FENCING, effects.FAILOVER_AT_RISK)
FENCING_BROKEN = Kind("fencing", FENCING, effects.CANNOT_SERVE)
MANUAL_CHANGEOVER = Kind("manual-changeover", OWN, effects.MAY_NOT_SERVE)
FENCE_DEVICE_FAILED = Kind("fence-device-failed", FENCING, effects.FENCING_AT_RISK)
FENCE_DEVICE_NAME = Kind("fence-device-name", FENCING, effects.NO_FAILOVER)
FENCE_ADDRESS_TWICE = Kind("fence-address-twice", FENCING, effects.FENCING_AT_RISK)
FENCE_POWER = Kind("fence-power", FENCING, effects.FENCING_AT_RISK)
FENCE_SILENT = Kind("fence-silent", FENCING, effects.FAILOVER_AT_RISK)
FENCE_SECRET = Kind("fence-secret", FENCING, effects.FENCING_AT_RISK)
FENCE_UNKNOWN = Kind("fence-unknown", FENCING, effects.FAILOVER_AT_RISK)
FENCE_RACE = Kind("fence-race", FENCING, effects.FAILOVER_AT_RISK)
FENCE_RESUMES = Kind("fence-resumes", FENCING, effects.FAILOVER_AT_RISK)
STARTS_WITHOUT_FENCING = Kind("starts-without-fencing", OWN, effects.FENCING_AT_RISK)
NEVER_FIRED = Kind("never-fired", OWN, effects.NO_EFFECT)
NO_GUARD = Kind("no-guard", OWN, effects.NO_EFFECT)
BOOT_CYCLE = Kind("boot-cycle", OWN, effects.NO_EFFECT)
BOOT_DELAY = Kind("boot-delay", OWN, effects.NO_EFFECT)

# The witness and the watchdog
WITNESS_AWAY_FROM_NODE = Kind("witness-away", WITNESS, effects.FAILOVER_AT_RISK)
WITNESS_AWAY = Kind("witness-away", WITNESS, effects.NO_SPARE_VOTE)
WITNESS_HEURISTIC = Kind("witness-heuristic", OWN, effects.NO_EFFECT)
QUORUM_DEVICE = Kind("quorum-device", OWN, effects.NO_EFFECT)
WATCHDOG_DISARMED = Kind("watchdog-disarmed", FENCING, effects.FENCING_AT_RISK)
WATCHDOG_TWO_NODE = Kind("watchdog-two-node", FENCING, effects.FAILOVER_AT_RISK)
WATCHDOG_TIMEOUTS = Kind("watchdog-timeouts", FENCING, effects.FAILOVER_AT_RISK)
WATCHDOG_REACTION = Kind("watchdog-reaction", FENCING, effects.NO_EFFECT)
WATCHDOG_POLICY = Kind("watchdog-policy", FENCING, effects.NO_EFFECT)
WATCHDOG_VIRTUAL = Kind("watchdog-virtual", FENCING, effects.NO_EFFECT)
SBD_NOT_RUNNING = Kind("sbd-not-running", FENCING, effects.NODE_WITHOUT_FENCING)
SBD_UNUSED = Kind("sbd-unused", FENCING, effects.FAILOVER_AT_RISK)
SBD_DISABLED = Kind("sbd-disabled", FENCING, effects.NO_EFFECT)
SBD_DELAY_START = Kind("sbd-delay-start", FENCING, effects.NO_EFFECT)
SOFTDOG = Kind("softdog", OWN, effects.NO_EFFECT)

# Disks
DISK_MISSING = Kind("disk-missing", OWN, effects.CANNOT_SERVE)
DISK_DIFFERS = Kind("disk-differs", OWN, effects.NODE_MAY_NOT_SERVE)
DISK_PATH = Kind("disk-path", OWN, effects.NO_EFFECT)
DISK_NO_QUEUE = Kind("disk-no-queue", OWN, effects.NO_EFFECT)
HIDDEN_MAIL = Kind("hidden-mail", OWN, effects.NO_EFFECT)
LINKED_DATA = Kind("linked-data", OWN, effects.MAY_NOT_SERVE)
OWNER_CHANGED = Kind("owner-changed", OWN, effects.MAY_NOT_SERVE)
DISK_MOUNTED = Kind("disk-mounted", OWN, effects.MAY_NOT_SERVE)
DISK_NAMED_TWICE = Kind("disk-named-twice", OWN, effects.MAY_NOT_SERVE)
DISK_IN_FSTAB = Kind("disk-in-fstab", OWN, effects.MAY_NOT_SERVE)
DISK_ERRORS = Kind("disk-errors", OWN, effects.MAY_NOT_SERVE)
SERVICE_BEFORE_DISK = Kind("service-before-disk", OWN, effects.MAY_NOT_SERVE)
MIRROR_BEHIND = Kind("mirror-behind", STANDBY, effects.OLD_DATA)
MIRROR_DIFFERS = Kind("mirror-differs", OWN, effects.PARTIAL_SITE)
MIRROR_UNPROTECTED = Kind("mirror-unprotected", OWN, effects.FAILOVER_AT_RISK)
MIRROR_NOT_LOGGED = Kind("mirror-journal", OWN, effects.NO_FAILOVER_TO_NODE)
MIRROR_LOG_OVERRUN = Kind("mirror-journal", OWN, effects.FAILOVER_TO_NODE_AT_RISK)
MIRROR_SLOW_FENCING = Kind("mirror-slow-fencing", FENCING, effects.FAILOVER_AT_RISK)
DISK_SPACE = Kind("disk-space", OWN, effects.NO_EFFECT)
DISK_FULL = Kind("disk-space", OWN, effects.MAY_NOT_SERVE)
OWN_DISK_SPACE = Kind("own-disk-space", OWN, effects.NO_EFFECT)
CANNOT_WRITE = Kind("cannot-write", OWN, effects.NODE_MAY_NOT_SERVE)

# Addresses
ADDRESS_TWICE = Kind("address-twice", OWN, effects.MAY_NOT_SERVE)
ADDRESS_INTERFACE = Kind("address-interface", OWN, effects.NODE_MAY_NOT_SERVE)
ADDRESS_AT_BOOT = Kind("address-at-boot", OWN, effects.NO_EFFECT)
ADDRESS_NOT_KEPT = Kind("address-not-kept", OWN, effects.NO_EFFECT)
LINK_CHECK = Kind("link-check", OWN, effects.NO_EFFECT)
ADDRESS_UNREACHABLE = Kind("address-unreachable", MAIL, effects.NO_EFFECT)
PORT_UNREACHABLE = Kind("port-unreachable", OWN, effects.NO_EFFECT)
SMTP_UNREACHABLE = Kind("port-unreachable", MAIL, effects.NO_EFFECT)
NODE_BANNED = Kind("node-banned", OWN, effects.NO_EFFECT)
ADDRESS_COMMAND = Kind("address-command", OWN, effects.MAY_NOT_SERVE)
ADDRESS_API = Kind("address-api", OWN, effects.NO_EFFECT)
ADDRESS_APART = Kind("address-apart", OWN, effects.NO_EFFECT)
ADDRESS_UNKNOWN = Kind("address-unknown", OWN, effects.NO_EFFECT)
ADDRESS_FOREIGN = Kind("address-foreign", OWN, effects.NO_EFFECT)
ADDRESS_OLD = Kind("address-old", OWN, effects.NO_EFFECT)

# Differences between the nodes
NOT_COMPARED = Kind("not-compared", OWN, effects.NO_EFFECT)
VERSION_DIFFERS = Kind("version-differs", OWN, effects.PARTIAL_SITE)
VERSION_TOO_OLD = Kind("version-differs", OWN, effects.CANNOT_SERVE)
PACEMAKER_DIFFERS = Kind("pacemaker-differs", OWN, effects.NO_EFFECT)
RELEASE_UNFINISHED = Kind("release-unfinished", STANDBY, effects.CANNOT_SERVE)
FILE_DIFFERS = Kind("file-differs", OWN, effects.PARTIAL_SITE)
OLD_CONFIGURATION = Kind("old-configuration", OWN, effects.NO_EFFECT)
CERTIFICATE_DIFFERS = Kind("certificate-differs", OWN, effects.NO_EFFECT)
PROGRAM_MISSING = Kind("program-missing", OWN, effects.NODE_MAY_NOT_SERVE)
JOB_PROGRAM_MISSING = Kind("program-missing", OWN, effects.NO_EFFECT)
PATH_MISSING = Kind("path-missing", OWN, effects.NODE_MAY_NOT_SERVE)
MINOR_PATH_MISSING = Kind("path-missing", OWN, effects.NO_EFFECT)
LOCALE_MISSING = Kind("locale-missing", OWN, effects.NODE_MAY_NOT_SERVE)
NO_RESOLVER = Kind("no-resolver", OWN, effects.NODE_MAY_NOT_SERVE)
SUDO_RULE = Kind("sudo-rule", OWN, effects.NO_EFFECT)
SUDO_GRANTED = Kind("sudo-granted", OWN, effects.NO_EFFECT)
FIREWALL_DIFFERS = Kind("firewall-differs", OWN, effects.NO_EFFECT)
FIREWALL_CLOSED = Kind("firewall-differs", OWN, effects.NODE_MAY_NOT_SERVE)
PORT_TAKEN = Kind("port-taken", OWN, effects.NODE_MAY_NOT_SERVE)
MAIL_PORT_TAKEN = Kind("port-taken", OWN, effects.CANNOT_SERVE)
PACKAGE_MISSING = Kind("package-missing", OWN, effects.NODE_MAY_NOT_SERVE)
FIREWALL_TEMPORARY = Kind("firewall-temporary", OWN, effects.NO_EFFECT)
FIREWALL_UNKNOWN = Kind("firewall-unknown", OWN, effects.NO_EFFECT)
SELINUX_DIFFERS = Kind("selinux-differs", OWN, effects.NO_EFFECT)
SELINUX_RELABEL = Kind("selinux-relabel", OWN, effects.NO_EFFECT)
CLOCK = Kind("clock", OWN, effects.NO_EFFECT)
NEIGHBOUR = Kind("neighbour", OWN, effects.PARTIAL_SITE)
POSTFIX_QUEUE_STAYS = Kind("postfix", OWN, effects.NO_EFFECT)
POSTFIX_MISSING = Kind("postfix", OWN, effects.PARTIAL_SITE)
NO_RESOURCE = Kind("no-resource", OWN, effects.NO_EFFECT)
KEEPALIVE = Kind("keepalive", OWN, effects.NO_EFFECT)
SITE_DIFFERS = Kind("site-differs", OWN, effects.PARTIAL_SITE)
SITE_SERVICE = Kind("site-service", OWN, effects.PARTIAL_SITE)
SITE_STOPPED = Kind("site-stopped", OWN, effects.NO_EFFECT)
SITE_DATA = Kind("site-data", OWN, effects.PARTIAL_SITE)
SITE_FILE = Kind("site-file", OWN, effects.NO_EFFECT)
SITE_READABLE = Kind("site-readable", OWN, effects.NO_EFFECT)
SITE_OLD_COPY = Kind("site-old-copy", OWN, effects.NO_EFFECT)
SITE_SYSTEM_DATA = Kind("site-system-data", OWN, effects.NO_EFFECT)
SITE_ADDRESS = Kind("site-address", OWN, effects.PARTIAL_SITE)
SITE_DOCKER = Kind("site-docker", OWN, effects.PARTIAL_SITE)
SITE_SETTING = Kind("site-setting", OWN, effects.NO_EFFECT)
SITE_SETTING_OF_NODE = Kind("site-setting", OWN, effects.PARTIAL_SITE)
STOP_ORDER = Kind("stop-order", OWN, effects.NO_EFFECT)
CLIENTS = Kind("clients", OWN, effects.NO_EFFECT)
CLIENTS_NOT_HELD = Kind("clients-not-held", OWN, effects.NO_EFFECT)
CLIENTS_NOT_WOKEN = Kind("clients-not-woken", OWN, effects.NO_EFFECT)
LOCAL_RELAY = Kind("local-relay", OWN, effects.NO_EFFECT)
SITE_UNGUARDED = Kind("site-unguarded", OWN, effects.PARTIAL_SITE)

# Accounts and logins
USER_DIFFERS = Kind("user-differs", OWN, effects.MAY_NOT_SERVE)
ACCOUNT_MISSING = Kind("account-missing", OWN, effects.NODE_MAY_NOT_SERVE)
JOB_ACCOUNT_MISSING = Kind("account-missing", OWN, effects.NO_EFFECT)
ACCOUNT_ID = Kind("account-id", OWN, effects.NO_EFFECT)
GROUPS_DIFFER = Kind("groups-differ", OWN, effects.NODE_MAY_NOT_SERVE)
NO_LOGINS = Kind("no-logins", OWN, effects.NODE_MAY_NOT_SERVE)
USER_MISSING = Kind("user-missing", OWN, effects.PARTIAL_SITE_ON_NODE)
USER_NUMBER = Kind("user-number", OWN, effects.PARTIAL_SITE)
USER_PASSWORD = Kind("user-password", OWN, effects.NO_EFFECT)
PASSWORDS = Kind("passwords", OWN, effects.MAY_NOT_SERVE)
PASSWORDS_UNREAD = Kind("passwords-unread", OWN, effects.PARTIAL_SITE)

# The mail server and the MTA
SETTING = Kind("setting", OWN, effects.NO_EFFECT)
SETTING_PREVENTS_START = Kind("setting", OWN, effects.MAY_NOT_SERVE)
CANNOT_START = Kind("cannot-start", OWN, effects.CANNOT_SERVE)
CANNOT_START_ON_NODE = Kind("cannot-start", OWN, effects.MAY_NOT_SERVE)
START_UNKNOWN = Kind("start-unknown", OWN, effects.NO_EFFECT)
BLOCK_LIST = Kind("block-list", OWN, effects.NO_EFFECT)
BLOCK_LIST_ON_NODE = Kind("block-list", OWN, effects.NODE_MAY_NOT_SERVE)
CERTIFICATE = Kind("certificate", OWN, effects.NO_EFFECT)
SENDER_DNS = Kind("sender-dns", OWN, effects.NO_EFFECT)
SENDER_DNS_UNKNOWN = Kind("sender-dns-unknown", OWN, effects.NO_EFFECT)
CLOSED_MAILBOX = Kind("closed-mailbox", OWN, effects.NO_EFFECT)
DROPPED_MAILBOX = Kind("dropped-mailbox", OWN, effects.NO_EFFECT)
MENDED_MAILBOX = Kind("mended-mailbox", OWN, effects.NO_EFFECT)

# The probe. A switchover or an update may be the remedy for a fault of the flow.
MAIL_FLOW = Kind("mail-flow", MAIL, effects.NO_EFFECT)
NOT_PROBED = Kind("not-probed", OWN, effects.NO_EFFECT)
PROBE_REFUSED = Kind("probe-refused", OWN, effects.NO_EFFECT)
PROBE_OLD = Kind("probe-old", OWN, effects.NO_EFFECT)

# The regular switchover
SCHEDULE_FAILED = Kind("schedule-failed", OWN, effects.FAILED_TRIAL)
SCHEDULE_SKIPPED = Kind("schedule-skipped", OWN, effects.NO_EFFECT)

# The timer and the alerts
WATCH_SETTINGS = Kind("watch-settings", OWN, effects.NO_EFFECT)
WATCH_DIFFERS = Kind("watch-differs", OWN, effects.NO_EFFECT)
JOBS_WAITING = Kind("jobs-waiting", OWN, effects.NO_EFFECT)
BACKUP_FAILED = Kind("backup-failed", OWN, effects.NO_EFFECT)
DISKS_APART = Kind("disks-apart", OWN, effects.NO_EFFECT)
BACKUP_OLD = Kind("backup-old", OWN, effects.NO_EFFECT)
SPARE_OLD = Kind("spare-old", SPARE, effects.NO_EFFECT)
SPARE_UNPROVEN = Kind("spare-unproven", SPARE, effects.NO_EFFECT)
SPARE_DEGRADED = Kind("spare-degraded", SPARE, effects.NO_EFFECT)
SPARE_SERVING = Kind("spare-serving", SPARE, effects.NO_EFFECT)
STANDBY_MAIL = Kind("standby-mail", OWN, effects.NO_EFFECT)
ALERT_FAILED = Kind("alert-failed", OWN, effects.NO_EFFECT)

KINDS = [value for value in list(globals().values()) if isinstance(value, Kind)]
"""All rows above."""
