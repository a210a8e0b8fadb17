# SPDX-License-Identifier: GPL-2.0-or-later
"""The package sources of the root image, derived from those of the host.

A fixed mirror would not be reachable everywhere. So the image is built from the host's mirror,
proxy or snapshot, with the name of the release replaced if necessary. A host without a Debian
source, such as Ubuntu, uses Debian's public archive.

Both of apt's formats are read: one-line ``sources.list`` and deb822 ``*.sources``
(sources.list(5)). The output is always deb822, which can contain an embedded key.
"""

from __future__ import annotations

import re
import subprocess
from pathlib import Path
from typing import Dict, List, Sequence

Stanza = Dict[str, str]

POCKETS = ("", "-security", "-updates", "/updates")
"""The suffixes of a release's suites. Backports are left out, because they are not the release."""

RELEASE_ALIASES = ("stable", "oldstable", "oldoldstable", "testing")

KEYRING = "/usr/share/keyrings/debian-archive-keyring.gpg"

PUBLIC = f"""\
deb [signed-by={KEYRING}] http://deb.debian.org/debian stable main
deb [signed-by={KEYRING}] http://deb.debian.org/debian stable-updates main
deb [signed-by={KEYRING}] http://deb.debian.org/debian-security stable-security main
"""


def parse_deb822(text: str) -> List[Stanza]:
    """Return the stanzas of a ``*.sources`` file, field names as they are spelled there.

    A line that begins with white space continues the field above it; comments are dropped.
    """
    stanzas: List[Stanza] = []
    stanza: Stanza = {}
    field = ""
    for line in text.splitlines():
        if line.startswith("#"):
            continue
        if not line.strip():
            if stanza:
                stanzas.append(stanza)
            stanza, field = {}, ""
        elif line[0] in " \t" and field:
            stanza[field] += "\n" + line
        else:
            field, _, value = line.partition(":")
            stanza[field] = value.strip()
    return stanzas + [stanza] if stanza else stanzas


def parse_one_line(text: str) -> List[Stanza]:
    """Return the ``deb`` lines of a ``sources.list`` as stanzas. ``deb-src`` lines are ignored."""
    names = {"signed-by": "Signed-By", "arch": "Architectures", "trusted": "Trusted",
             "check-valid-until": "Check-Valid-Until", "by-hash": "By-Hash"}
    stanzas: List[Stanza] = []
    for line in text.splitlines():
        match = re.match(r"deb\s+(?:\[([^]]*)\]\s*)?(\S+)\s+(\S+)\s*([^#]*)", line.strip())
        if match is None:
            continue
        options, uri, suite, components = match.groups()
        stanza = {"Types": "deb", "URIs": uri, "Suites": suite, "Components": components.strip()}
        for option in (options or "").split():
            key, _, value = option.partition("=")
            if key.lower() in names:
                stanza[names[key.lower()]] = value.replace(",", " ")
        stanzas.append(stanza)
    return stanzas


def read_host(directory: Path = Path("/etc/apt")) -> List[Stanza]:
    """Return every source that the host's apt would use, in the order in which apt reads them."""
    stanzas: List[Stanza] = []
    main = directory / "sources.list"
    if main.is_file():
        stanzas += parse_one_line(main.read_text())
    for path in sorted((directory / "sources.list.d").glob("*")):
        if path.suffix == ".list":
            stanzas += parse_one_line(path.read_text())
        elif path.suffix == ".sources":
            stanzas += parse_deb822(path.read_text())
    return stanzas


def sources(suite: str, pockets: Sequence[str] = POCKETS) -> str:
    """Return the text of a ``*.sources`` file with the Debian archive that the host uses.

    suite: the wanted release. pockets: a subset of POCKETS.
    """
    host = host_codename()
    own = read_host() if host else []
    return render(derive(own, [host], suite, pockets)
                  or derive(own, RELEASE_ALIASES, suite, pockets)
                  or derive(parse_one_line(PUBLIC), RELEASE_ALIASES, suite, pockets))


def host_codename(os_release: Path = Path("/etc/os-release")) -> str:
    """Return the name of the release of Debian that the host runs, "bookworm" for instance.

    It is empty on another distribution, and on Debian unstable.
    """
    facts = dict(line.partition("=")[::2] for line in os_release.read_text().splitlines())
    return facts.get("VERSION_CODENAME", "").strip('"') if facts.get("ID") == "debian" else ""


def derive(stanzas: List[Stanza], releases: Sequence[str], suite: str,
           pockets: Sequence[str] = POCKETS) -> List[Stanza]:
    """Return the stanzas of Debian archives, with `suite` as their release.

    A Debian archive offers a known release with the component ``main``. This excludes third
    parties, whose suites have other names.
    """
    derived: List[Stanza] = []
    for stanza in stanzas:
        if "deb" not in stanza.get("Types", "deb").split() or stanza.get("Enabled") == "no":
            continue
        if "main" not in stanza.get("Components", "").split():
            continue
        suites = [suite + pocket for name in stanza.get("Suites", "").split()
                  for release in releases for pocket in pockets
                  if name == release + pocket]
        if suites:
            derived.append({**stanza, "Types": "deb", "Components": "main",
                            "Suites": " ".join(suites)})
    return derived


def render(stanzas: List[Stanza]) -> str:
    """Return the stanzas as the text of a ``*.sources`` file."""
    return "\n".join("".join(f"{field}: {value}\n" for field, value in stanza.items())
                     for stanza in stanzas)


def host_options() -> str:
    """Return the host's settings for fetching packages, as the text of an apt.conf file.

    These are all of ``Acquire::`` (proxies, certificates, retries) and the paths of the
    credentials. Other sections are not copied, because their hooks work only on the host.
    """
    dump = subprocess.run(["apt-config", "dump", "Acquire"], check=True, timeout=30,
                          stdout=subprocess.PIPE, universal_newlines=True).stdout
    kept = [line for line in dump.splitlines()
            if not line.startswith("Acquire::IndexTargets") and not line.endswith(' "";')]
    kept += ['Dir::Etc::netrc "/etc/apt/auth.conf";',
             'Dir::Etc::netrcparts "/etc/apt/auth.conf.d/";',
             'Acquire::Languages "none";',
             'APT::Install-Recommends "false";',
             'APT::Install-Suggests "false";']
    return "\n".join(kept) + "\n"
