# SPDX-License-Identifier: GPL-2.0-or-later
"""Parsing of imapd.conf as Cyrus does it, and the paths that the file names."""

from __future__ import annotations

import time
from typing import Dict, Tuple

import pytest
from hypothesis import given
from hypothesis import strategies as st

from mailha.products.cyrus import imapd
from mailha.products.cyrus.imapd import ConfigurationUnusable, Imapd
from mailha.products.cyrus.storage_agent import AGENT
from mailha.products.cyrus.storage_rules import Requirements

MINIMAL = "configdirectory: /var/lib/cyrus\n"


def read(text: "str | bytes" = MINIMAL, more: Dict[str, str] = {}, partitions: str = "") -> Imapd:
    """Return the configuration of these files."""
    def load(path: str) -> bytes:
        content = {"/etc/imapd.conf": text, **more}.get(path)
        if content is None:
            raise ConfigurationUnusable(f"there is no {path}")
        return content if isinstance(content, bytes) else content.encode()

    return imapd.read(load, "/etc/imapd.conf", partitions)


def uses(text: str, more: Dict[str, str] = {}, partitions: str = "") -> Dict[str, Tuple[str, str]]:
    """Return the purpose and path of each option that is set, without the defaults."""
    given_keys = {option.key for content in [text, *more.values()]
                  for option in imapd.parse(content.encode(), "x")}
    return {use.key: (use.purpose, use.path) for use in read(text, more, partitions).uses
            if use.key in given_keys}


def refusal(text: "str | bytes", more: Dict[str, str] = {}) -> str:
    """Return the one-line error for a refused configuration."""
    with pytest.raises(ConfigurationUnusable) as caught:
        read(text, more)
    assert caught.value.code == 5 and caught.value.remedy
    return str(caught.value)


def test_every_path_option_is_found_with_its_purpose() -> None:
    text = MINIMAL + """\
partition-default: /var/spool/cyrus/mail
PARTITION-News:   /var/spool/cyrus/news
metapartition-default: /var/spool/cyrus/meta
archive_enabled: yes
archivepartition-default: /srv/archive
backuppartition-b: /srv/backup
t1searchpartition-default: /srv/search
mboxlist_db_path: /srv/mailboxes.db
statuscache_db_path: /run/cyrus/statuscache.db
duplicate_db_path: /run/cyrus/deliver.db
tls_sessions_db_path: /run/cyrus/tls.db
caldav_alarm_db_path: /srv/alarm.db
mboxname_lockpath: /run/cyrus/lock
proc_path: /run/cyrus/proc
temp_path: /run/cyrus/tmp
prometheus_stats_dir: /run/cyrus/stats
backup_staging_path: /run/cyrus/staging
sievedir: /var/spool/sieve
# partition-old: /old
servername: mail.example.org
tls_client_ca_dir: /etc/ssl/certs
lmtpsocket: /run/cyrus/socket/lmtp
"""
    assert uses(text) == {
        "configdirectory": ("state", "/var/lib/cyrus"),
        "partition-default": ("data", "/var/spool/cyrus/mail"),
        "partition-news": ("data", "/var/spool/cyrus/news"),
        "metapartition-default": ("metadata", "/var/spool/cyrus/meta"),
        "archivepartition-default": ("archive", "/srv/archive"),
        "backuppartition-b": ("backup", "/srv/backup"),
        "t1searchpartition-default": ("rebuildable", "/srv/search"),
        "mboxlist_db_path": ("state", "/srv/mailboxes.db"),
        "statuscache_db_path": ("rebuildable", "/run/cyrus/statuscache.db"),
        "duplicate_db_path": ("rebuildable", "/run/cyrus/deliver.db"),
        "tls_sessions_db_path": ("rebuildable", "/run/cyrus/tls.db"),
        "caldav_alarm_db_path": ("state", "/srv/alarm.db"),
        "mboxname_lockpath": ("transient", "/run/cyrus/lock"),
        "proc_path": ("transient", "/run/cyrus/proc"),
        "temp_path": ("transient", "/run/cyrus/tmp"),
        "prometheus_stats_dir": ("transient", "/run/cyrus/stats"),
        "backup_staging_path": ("transient", "/run/cyrus/staging"),
        "sievedir": ("scripts", "/var/spool/sieve")}


def test_per_service_options_are_found() -> None:
    paths = uses(MINIMAL + "imap_proc_path: /a\nlmtp_statuscache_db_path: /b\n"
                 "ch1_sync_cache_db_path: /c\nproxy_configdirectory: /d\n"
                 "lmtp_partition-default: /srv/nas/mail\n")
    assert paths["imap_proc_path"] == ("transient", "/a")
    assert paths["lmtp_statuscache_db_path"] == ("rebuildable", "/b")
    assert paths["ch1_sync_cache_db_path"] == ("rebuildable", "/c")
    assert paths["proxy_configdirectory"] == ("state", "/d")
    assert paths["lmtp_partition-default"] == ("data", "/srv/nas/mail")


@pytest.mark.parametrize("line, used", [
    ("", False), ("archive_enabled: no\n", False), ("archive_enabled: yes\n", True),
    ("lmtp_archive_enabled: 1\n", True)])
def test_disabled_archive_is_ignored(line: str, used: bool) -> None:
    paths = uses(MINIMAL + line + "archivepartition-default: /srv/nas\n")
    assert ("archivepartition-default" in paths) is used


def test_byte_order_mark_is_named() -> None:
    """The faulty line looks correct in every editor."""
    reason = refusal(b"\xef\xbb\xbf# Cyrus of the town hall\n" + MINIMAL.encode())
    assert "an invisible byte-order mark" in reason and "sed -i" in reason


def test_default_paths_are_in_the_configdirectory() -> None:
    left_out = {use.key: use.path for use in read(MINIMAL).uses if use.key != "configdirectory"}
    assert left_out == {"mboxname_lockpath": "/var/lib/cyrus/lock",
                        "proc_path": "/var/lib/cyrus/proc", "temp_path": "/tmp"}
    with_statistics = read(MINIMAL + "prometheus_enabled: yes\n")
    assert "/var/lib/cyrus/stats" in [use.path for use in with_statistics.uses]


@pytest.mark.parametrize("switch, kept", [("yes", False), ("1", False), ("true", False),
                                          ("on", False), ("no", True), ("off", True)])
def test_sievedir_is_ignored_with_sieveusehomedir(switch: str, kept: bool) -> None:
    paths = uses(MINIMAL + f"sievedir: /usr/sieve\nsieveusehomedir: {switch}\n")
    assert ("sievedir" in paths) is kept


def test_missing_sievedir_is_a_warning() -> None:
    [warning] = read().warnings
    assert "/etc/imapd.conf has no sievedir" in warning and "/usr/sieve" in warning
    assert "do not move with the mail" in warning
    assert read(MINIMAL + "sievedir: /var/spool/sieve\n").warnings == []
    assert read(MINIMAL + "sieveusehomedir: yes\n").warnings == []


@pytest.mark.parametrize("value", ["{configdirectory}/sieve", "{ConfigDirectory}/sieve",
                                   "/var/lib/cyrus//./sieve/", "/var/lib/cyrus/sieve"])
def test_path_may_begin_with_the_configdirectory(value: str) -> None:
    assert uses(f"sievedir: {value}\n{MINIMAL}")["sievedir"][1] == "/var/lib/cyrus/sieve"


def test_included_files_are_read() -> None:
    paths = uses(MINIMAL + "@include: /etc/imapd-local.conf\n",
                 {"/etc/imapd-local.conf": "partition-a: /a\n@INCLUDE:/etc/deeper\n",
                  "/etc/deeper": "partition-b:/b\n"})
    assert paths["partition-a"][1] == "/a" and paths["partition-b"][1] == "/b"


def test_configdirectory_may_be_in_an_included_file() -> None:
    assert read("@include: /etc/x\n", {"/etc/x": MINIMAL}).directory == "/var/lib/cyrus"


@pytest.mark.parametrize("more", [
    {"/etc/b": "@include: /etc/imapd.conf\n"}, {"/etc/b": "@include: /etc/b\n"},
    {"/etc/b": "@include: /etc/c\n", "/etc/c": "@include: /etc/b\n"}])
def test_include_loop_is_refused_at_once(more: Dict[str, str]) -> None:
    begun = time.monotonic()
    reason = refusal(MINIMAL + "@include: /etc/b\n", more)
    assert "is included twice" in reason and "line 1" in reason
    assert time.monotonic() - begun < 1


def test_too_many_includes_are_refused() -> None:
    more = {f"/etc/{number}": f"@include: /etc/{number + 1}\n" for number in range(200)}
    assert "includes more than 64 files" in refusal("@include: /etc/0\n", more)


@pytest.mark.parametrize("text, words", [
    ("", "has no configdirectory"),
    ("configdirectory: /\n", "line 1: configdirectory: it is '/'"),
    ("configdirectory: var/lib/cyrus\n",
     "line 1: configdirectory: 'var/lib/cyrus' is not an absolute"),
    (MINIMAL + "partition-a: spool/a\n", "line 2: partition-a: 'spool/a' is not an absolute path"),
    (MINIMAL + "partition-a: {configdirectory}/a\n", "is not an absolute path"),
    (MINIMAL + "partition-a: /var/spool/../a\n", "contains '..'"),
    (MINIMAL + "proc_path:\n", "line 2: proc_path: it has no value"),
    (MINIMAL + "proc_path /run\n", "line 2 is not of the form 'name: value'"),
    (MINIMAL + "<html><body>404</body></html>\n", "line 2 is not of the form 'name: value'"),
    (MINIMAL + "@import: /etc/x\n", "line 2: @import: unknown directive"),
    (MINIMAL + "@include: partitions\n", "line 2: @include: 'partitions' is not an absolute path"),
    (MINIMAL + "@include: /etc/gone\n",
     "there is no /etc/gone .included by /etc/imapd.conf line 2"),
])
def test_invalid_configuration_is_refused_with_file_and_line(text: str, words: str) -> None:
    if "gone" in text:
        with pytest.raises(ConfigurationUnusable, match=words):
            read(text)
    else:
        reason = refusal(text)
        assert words in reason and "/etc/imapd.conf" in reason and "\n" not in reason


def test_nul_byte_is_refused() -> None:
    assert "NUL byte" in refusal(b"configdirectory: /var/lib\0/cyrus\n")


def test_non_utf_8_path_is_preserved() -> None:
    [use] = [use for use in read(MINIMAL.encode() + b"partition-a: /srv/b\xe4r\n").uses
             if use.key == "partition-a"]
    assert use.path == "/srv/b\udce4r"


def test_blanks_in_paths_and_crlf_are_accepted() -> None:
    paths = uses("configdirectory: /var/lib/cyrus\r\n\tpartition-a :x\n".replace(" :", ":")
                 .replace(":x", ":  /srv/my mail \r"))
    assert paths["configdirectory"][1] == "/var/lib/cyrus"
    assert paths["partition-a"][1] == "/srv/my mail"


def test_continuation_lines_and_comments_hide_no_path() -> None:
    paths = uses(MINIMAL + "partition-a: \\\n  /a\n# old: \\\npartition-b: /b\n")
    assert paths["partition-a"][1] == "/a" and paths["partition-b"][1] == "/b"
    assert uses(MINIMAL + "partition-a: /a\\")["partition-a"][1] == "/a"
    assert "partition-a" in uses(MINIMAL + "# two lines \\\n of a comment\npartition-a: /a\n")


def test_duplicate_option_is_checked_twice_with_a_warning() -> None:
    parsed = read(MINIMAL + "partition-a: /good\npartition-a: /nfs\n")
    assert {"/good", "/nfs"} <= {use.path for use in parsed.uses}
    [warning, _] = parsed.warnings
    assert "line 3: partition-a is also set in /etc/imapd.conf line 2" in warning


def test_bluemind_partitions_are_read_even_if_not_included() -> None:
    more = {"/etc/cyrus-partitions": "partition-a:/data/a\nmetapartition-a:/meta/a\n\n"}
    for text in (MINIMAL, MINIMAL + "@include: /etc/cyrus-partitions\n"):
        parsed = read(text, more, "/etc/cyrus-partitions")
        assert parsed.files == ["/etc/imapd.conf", "/etc/cyrus-partitions"]
        assert [use.path for use in parsed.uses if use.partition == "a"] == ["/data/a", "/meta/a"]
        assert [warning for warning in parsed.warnings if "sievedir" not in warning] == []


ALL = "header index cache expunge annotations lock dav archivecache"


@pytest.mark.parametrize("files, meta, staying", [
    (ALL, True, []), (f"squat {ALL}", True, []), (ALL, False, ALL.split()),
    ("", True, ALL.split()), ("header cache expunge annotations lock dav archivecache", True,
                              ["index"])])
def test_metadata_stay_in_the_partition_by_default(
        files: str, meta: bool, staying: "list[str]") -> None:
    text = MINIMAL + "partition-a: /data/a\narchivepartition-a: /archive/a\narchive_enabled: 1\n"
    text += f"metapartition_files: {files}\n" if files else ""
    text += "metapartition-a: /meta/a\n" if meta else "metapartition-b: /meta/b\n"
    parsed = read(text)
    [data] = [use for use in parsed.uses if use.key == "partition-a"]
    [archive] = [use for use in parsed.uses if use.key == "archivepartition-a"]
    assert parsed.remaining_metadata(data, tuple(ALL.split())) == staying
    assert parsed.remaining_metadata(archive, tuple(ALL.split())) == \
        [kind for kind in staying if kind == "archivecache"]


@given(st.binary(max_size=300))
def test_any_bytes_are_parsed_or_refused(content: bytes) -> None:
    for text in (content, MINIMAL.encode() + content, content + MINIMAL.encode()):
        try:
            parsed = read(text)
        except ConfigurationUnusable as error:
            assert str(error)
        else:
            assert all(use.path.startswith("/") and ".." not in use.path.split("/")
                       for use in parsed.uses)


KEYS = st.sampled_from(["partition-a", "metapartition-a", "sievedir", "annotation_db_path",
                        "t1searchpartition-a", "proc_path"])
PATHS = st.text(st.characters(blacklist_characters="\n\\", blacklist_categories=("Cc", "Cs", "Z")),
                min_size=1, max_size=30).filter(lambda text: ".." not in text.split("/"))


@given(st.lists(st.tuples(KEYS, PATHS), max_size=8))
def test_every_configured_path_is_found(lines: "list[Tuple[str, str]]") -> None:
    text = MINIMAL + "".join(f"{key}: /{path}\n" for key, path in lines)
    paths = {use.path for use in read(text).uses}
    for _, path in lines:
        assert "/" + "/".join(part for part in path.split("/") if part not in ("", ".")) in paths


def test_thousands_of_domains_are_processed_quickly() -> None:
    """BlueMind has two partitions per domain, and every monitor checks all of them."""
    text = MINIMAL + "metapartition_files: header index cache expunge annotations lock dav\n" \
        "archive_enabled: on\n"
    text += "".join(f"{kind}partition-d{number}: /var/spool/cyrus/{kind}/d{number}\n"
                    for number in range(1000) for kind in ("", "meta", "archive"))
    began = time.process_time()
    parameters = {parameter.name: parameter.default_value() for parameter in AGENT.parameters}
    targets = Requirements({**parameters, "policy": "split", "profile": "bluemind4"}
                           ).targets(read(text))
    assert len(targets) > 3000
    # Comparing each partition with all others would take several seconds.
    assert time.process_time() - began < 2
