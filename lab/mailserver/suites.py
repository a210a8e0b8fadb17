# SPDX-License-Identifier: GPL-2.0-or-later
"""Mail sites in Docker Compose. They are stand-ins: the lab cannot pull the real suites.

Docker, Compose, Postfix, Dovecot and Redis are real. All containers use one image of Debian 12.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Callable

from mailserver.sites import FOR_TOWN, INSTALL, PASSWORD
from twonode import image, layer
from twonode.bare import BareSandbox
from twonode.layer import Recipe

IMAGE_FILE = "/var/tmp/image.tar"
"""Where the scripts of the sites expect the result of build_image()."""

DISKS = {"mail": 512, "docker": 256}
"""In MiB. Docker needs its own disk, because overlay2 cannot lie on a node's root, an overlay."""

_IMAGE_SUITE = "bookworm"
_SOFTWARE = Recipe("suite", ("postfix", "dovecot-imapd", "dovecot-lmtpd", "redis-tools"))

_CAPABILITIES = (
    "{cap_drop: [ALL], "
    "cap_add: [CHOWN, DAC_OVERRIDE, FOWNER, KILL, NET_BIND_SERVICE, SETGID, SETUID, SYS_CHROOT]}"
)
"""The nodes lack MKNOD, which is one of Docker's defaults."""

_PACK = r"""
useradd --uid 5000 --user-group vmail
cp /usr/share/postfix/master.cf.dist /etc/postfix/master.cf
ln -s redis-check-rdb /usr/bin/redis-server
dpkg --listfiles postfix dovecot-core dovecot-imapd dovecot-lmtpd redis-tools dash coreutils \
    diffutils findutils grep sed netbase | grep '^/.*/' | grep -v ^/usr/share >/tmp/files
xargs ldd </tmp/files 2>/dev/null | awk '/\(0x/ && $(NF-1) ~ /^\// { print $(NF-1) }' |
    sort -u >/tmp/libraries
{ cat /tmp/files /tmp/libraries; xargs realpath </tmp/libraries; find /etc/postfix
  ls -d /etc/passwd /etc/group /usr/bin/redis-server /bin /sbin /lib* /tmp /run /var/run
} | sed -E 's,^/(s?bin|lib|lib64)/,/usr&,' | sort -u |
    tar --create --file /image.tar --no-recursion --ignore-failed-read --files-from -
"""


def archive(suite: str) -> Recipe:
    """Return the package archive for the nodes."""
    packages = ("sudo", "nftables", "docker.io", "docker-compose")
    client = ("docker-cli",) if suite == "trixie" else ()
    return replace(FOR_TOWN, name="docker", packages=packages + client)


def build_image(progress: Callable[[str], None]) -> bytes:
    """Return the containers' root file system, for `docker import`."""
    software = layer.ensure(_IMAGE_SUITE, _SOFTWARE, progress)
    with BareSandbox(image.ensure(_IMAGE_SUITE, progress), layers=[software]) as sandbox:
        sandbox.run(["sh", "-euc", _PACK], timeout=layer.LIMIT, check=True)
        return sandbox.path("/image.tar").read_bytes()


def _docker(root: str) -> str:
    return f"""
mkdir -p {root}; mkfs.ext4 -q /dev/san-docker; mount /dev/san-docker {root}
{INSTALL} docker.io docker-compose nftables-
docker import {IMAGE_FILE} suite:1
"""


def _settings(dovecot: str) -> str:
    """Return the script that writes ./conf. dovecot: its address, as Postfix sees it."""
    return f"""
mkdir conf; cd conf
openssl ecparam -name prime256v1 -genkey | openssl pkey >key.pem
openssl pkey -in key.pem -pubout >public.pem
openssl req -x509 -key key.pem -days 900 -subj /CN=mail.club.example >certificate.pem
printf '%s@club.example:{{PLAIN}}{PASSWORD}\\n' anna bert probe >users
cat >dovecot.conf <<'END'
protocols = imap lmtp
listen = *
log_path = /dev/stderr
disable_plaintext_auth = no
ssl_cert = </conf/certificate.pem
ssl_key = </conf/key.pem
mail_location = maildir:~/Maildir
mail_plugins = mail_crypt
plugin {{
  mail_crypt_global_private_key = </conf/key.pem
  mail_crypt_global_public_key = </conf/public.pem
  mail_crypt_save_version = 2
}}
passdb {{
  driver = passwd-file
  args = /conf/users
}}
userdb {{
  driver = static
  args = uid=vmail gid=vmail home=/mail/%d/%n
}}
service lmtp {{
  inet_listener lmtp {{
    port = 2003
  }}
}}
END
cat >dovecot.sh <<'END'
install -d -o vmail /mail/club.example
rm -f /run/dovecot/master.pid
exec dovecot -F -c /conf/dovecot.conf
END
cat >postfix.sh <<'END'
: >/etc/postfix/main.cf
postconf -e compatibility_level=3.6 myhostname=mail.club.example mynetworks_style=subnet \\
    maillog_file=/dev/stdout inet_protocols=ipv4 smtpd_peername_lookup=no alias_maps= \\
    virtual_mailbox_domains=club.example 'virtual_transport=lmtp:[{dovecot}]:2003' \\
    'relayhost=[198.51.100.1]' minimal_backoff_time=5s maximal_backoff_time=10s queue_run_delay=5s
postconf -F '*/*/chroot=n'
chmod a+w /dev/stdout   # for postsuper; see docs/docker.md
exec postfix start-fg
END
cd ..
"""


CLUB_DIRECTORY = "/opt/club"

CLUB = f"""
{_docker("/var/lib/docker")}
mkdir {CLUB_DIRECTORY}; cd {CLUB_DIRECTORY}
{_settings("172.30.0.143")}
cat >docker-compose.yml <<'END'
version: "2.4"
x-common: &common
  image: suite:1
  restart: always
  stop_grace_period: 2s
  <<: {_CAPABILITIES}
services:
  postfix:
    <<: *common
    container_name: club-postfix
    command: sh /conf/postfix.sh
    ports: ["25:25"]
    dns: [172.30.0.53]  # no name server answers there, and Postfix needs none
    volumes: ["./conf:/conf", "spool:/var/spool/postfix"]
  dovecot:
    <<: *common
    container_name: club-dovecot
    command: sh /conf/dovecot.sh
    ports: ["143:143", "993:993"]
    volumes: ["./conf:/conf", "mail:/mail", "/etc/localtime:/etc/localtime:ro"]
    networks:
      default:
        ipv4_address: 172.30.0.143
  redis:
    <<: *common
    container_name: club-redis
    restart: unless-stopped
    command: redis-server --dir /data
    volumes: ["/root/redis:/data"]
    networks:
      default:
        ipv4_address: 172.30.0.53
volumes:
  spool:
  mail:
networks:
  default:
    ipam:
      config:
        - subnet: 172.30.0.0/24
END
docker-compose up -d
"""
"""Shaped like mailcow: a container for each service, named volumes and encrypted mail."""

STUDIO = f"""
mkdir -p /etc/docker; echo '{{"data-root": "/data/docker"}}' >/etc/docker/daemon.json
{_docker("/data/docker")}
cd /root
{_settings("127.0.0.1")}
cat >docker-compose.yml <<'END'
version: "2.4"
services:
  mail:
    image: suite:1
    container_name: studio
    stop_grace_period: 2s
    <<: {_CAPABILITIES}
    command: sh -c 'sh /conf/dovecot.sh & exec sh /conf/postfix.sh'
    ports: ["25:25", "143:143"]
    volumes: ["./conf:/conf:ro", "mail:/mail", "./state/spool:/var/spool/postfix"]
volumes:
  mail:
    driver_opts: {{type: none, o: bind, device: /root/mail}}
networks:
  default:
    driver_opts: {{com.docker.network.bridge.name: studio0}}
END
mkdir mail
cat >/etc/systemd/system/studio.service <<'END'
[Unit]
Requires=docker.service
After=docker.service
[Service]
Type=oneshot
RemainAfterExit=yes
WorkingDirectory=/root
ExecStart=/usr/bin/docker-compose up -d
ExecStop=/usr/bin/docker-compose down
[Install]
WantedBy=multi-user.target
END
systemctl enable --quiet --now studio
"""
"""Shaped like docker-mailserver: one container. It lives in /root, and a unit starts it."""
