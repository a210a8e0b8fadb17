# SPDX-License-Identifier: GPL-2.0-or-later
"""Which rule and which device apply to each path of a Cyrus server."""

from __future__ import annotations

import itertools

import pytest

from mailha.common import errors
from mailha.node import mounts
from mailha.products.cyrus import imapd
from mailha.products.cyrus.storage_rules import BY_NAME, LASTING, Requirements

METADATA = "header index cache expunge annotations lock dav archivecache".split()
SPLIT = {
    "metapartition_files": " ".join(METADATA),
    "archive_enabled": "yes",
    "metapartition-a": "/meta",
    "partition-a": "/mail",
}
DEFAULTS = {
    "policy": "split",
    "imapd_conf": "/etc/imapd.conf",
    "partitions_file": "/etc/cyrus-partitions",
    "profile": "cyrus",
    "paths": (),
    "device": (),
    "require_mount": True,
}


class Server:
    """The options of imapd.conf, and the parameters of the resource."""

    def __init__(self, options=(), **parameters):
        options = {"configdirectory": "/lib", "sievedir": "/sieve", **dict(options)}
        text = "".join(f"{key}: {value}\n" for key, value in options.items())
        self.imapd = imapd.read(lambda path: text.encode(), "/etc/imapd.conf")
        self.requirements = Requirements({**DEFAULTS, **parameters})
        self.targets = {target.path: target for target in self.requirements.targets(self.imapd)}

    def rule(self, path):
        return self.targets[path].rule.name

    def device(self, path):
        return self.requirements.device(self.targets[path])


@pytest.mark.parametrize(
    "name, kinds, needs_own_mount",
    [
        ("block", "", True),
        ("lasting", "nfs4", True),
        ("ephemeral", "tmpfs overlay", False),
        ("with-state", "tmpfs overlay nfs4", False),
    ],
)
def test_rule_keeps_the_name_and_the_meaning_that_the_manual_gives_it(name, kinds, needs_own_mount):
    """A marker file of a running resource has these names too."""
    allowed = {mounts.kind_of(kind) for kind in f"ext4 gfs2 zfs {kinds}".split()}
    assert set(BY_NAME[name].kinds) == allowed
    assert BY_NAME[name].own_mount == needs_own_mount == (name in LASTING)


OPTION_OF_RULE = {"ephemeral": "temp_path", "lasting": "mboxlist_db_path", "block": "partition-b"}


@pytest.mark.parametrize("first, second", list(itertools.permutations(OPTION_OF_RULE, 2)))
def test_path_with_two_purposes_gets_the_stricter_rule(first, second):
    options = [OPTION_OF_RULE[first], OPTION_OF_RULE[second]]
    server = Server(dict.fromkeys(options, "/both"))
    assert server.rule("/both") == max(first, second, key=list(OPTION_OF_RULE).index)
    assert server.targets["/both"].names == tuple(options)


def test_option_that_names_the_default_lock_directory_keeps_it_off_nfs():
    assert Server().rule("/lib/lock") == "with-state"
    assert Server({"temp_path": "/lib/lock"}).rule("/lib/lock") == "ephemeral"


def test_only_default_paths_in_configdirectory_follow_it_to_nfs():
    assert Server().rule("/tmp") == "ephemeral"
    assert Server({"proc_path": "/lib/proc"}).rule("/lib/proc") == "ephemeral"
    assert Server(policy="strict").rule("/lib/proc") == "ephemeral"


def test_extra_path_tightens_the_rule_of_an_option():
    server = Server(SPLIT, paths=("/mail", "/extra", "/extra"))
    assert server.rule("/mail") == server.rule("/extra") == "block"
    assert server.targets["/mail"].names == ("partition-a", "paths")
    assert server.targets["/extra"].names == ("paths",)


def test_system_disk_is_allowed_only_on_request():
    assert Server().targets["/lib"].rule.own_mount
    assert not Server(require_mount=False).targets["/lib"].rule.own_mount


BLUEMIND_4 = ["/var/spool/bm-elasticsearch", "/var/lib/postgresql"]


@pytest.mark.parametrize(
    "profile, policy, paths",
    [
        ("cyrus", "strict", []),
        ("bluemind3", "strict", ["/var/spool/cyrus", "/var/lib/cyrus"]),
        ("bluemind3", "split", ["/var/spool/cyrus/meta"]),
        ("bluemind4", "strict", ["/var/spool/cyrus", "/var/lib/cyrus", *BLUEMIND_4]),
        ("bluemind4", "split", ["/var/spool/cyrus/meta", *BLUEMIND_4]),
    ],
)
def test_profile_adds_the_directories_of_its_documentation(profile, policy, paths):
    targets = Server(profile=profile, policy=policy).targets.values()
    added = [target for target in targets if not target.of_cyrus]
    assert [target.path for target in added] == paths
    assert all((target.rule.name, target.names) == ("block", ("profile",)) for target in added)


def test_documented_directory_gives_way_to_the_partitions_in_it():
    server = Server({"partition-a": "/var/spool/cyrus/a"}, profile="bluemind3", policy="strict")
    assert "/var/spool/cyrus" not in server.targets


@pytest.mark.parametrize(
    "profile, rule", [("cyrus", "block"), ("bluemind3", "lasting"), ("bluemind4", "lasting")]
)
def test_only_bluemind_allows_its_archive_on_nfs_under_the_strict_policy(profile, rule):
    server = Server({**SPLIT, "archivepartition-a": "/old"}, profile=profile, policy="strict")
    assert (server.rule("/old"), server.rule("/mail")) == (rule, "block")


@pytest.mark.parametrize("kind", METADATA)
@pytest.mark.parametrize("profile", ["cyrus", "bluemind3", "bluemind4"])
def test_partition_that_keeps_one_kind_of_metadata_needs_a_block_device(profile, kind):
    moved = " ".join(other for other in METADATA if other != kind)
    options = {**SPLIT, "metapartition_files": moved, "archivepartition-a": "/old"}
    server = Server(options, profile=profile)
    has_kind = profile != "bluemind3" or kind in METADATA[:4]
    assert (server.rule("/mail") == "block") == has_kind
    assert (f"({kind}: metapartition_files" in server.targets["/mail"].rule.words) == has_kind
    assert (server.rule("/old") == "block") == (has_kind and kind == "archivecache")


def test_missing_metapartition_is_named_only_if_it_would_help():
    options = {"partition-a": "/mail"}
    assert "no metapartition-a" in Server(options).targets["/mail"].rule.words
    assert "metapartition" not in Server(options, policy="strict").targets["/mail"].rule.words


def test_device_without_a_path_applies_only_to_the_block_paths_of_cyrus():
    server = Server(SPLIT, paths=("/extra", "/lib"), device=(("", "/dev/sdb"),))
    devices = [server.device(path) for path in ("/meta", "/lib", "/mail", "/extra", "/tmp")]
    assert devices == ["/dev/sdb", "/dev/sdb", "", "", ""]


@pytest.mark.parametrize("order", [1, -1])
def test_device_of_the_longest_path_applies(order):
    entries = (("", "any"), ("/", "root"), ("/meta", "meta"), ("/meta/b", "b"))
    options = {**SPLIT, "metapartition-b": "/meta/b/1", "metapartition-c": "/metal"}
    server = Server(options, device=entries[::order])
    devices = [server.device(path) for path in ("/meta", "/meta/b/1", "/metal", "/mail")]
    assert devices == ["meta", "b", "root", "root"]


def test_first_of_two_devices_for_one_path_applies():
    assert Server(device=(("/lib", "first"), ("/lib", "second"))).device("/lib") == "first"


def test_device_for_a_path_that_cyrus_does_not_use_is_refused():
    server = Server(device=(("", "/dev/sdb"), ("/lib", "/dev/sdb")))
    server.requirements.refuse_unknown_paths(server.targets.values())
    server = Server(device=(("/lib", "/dev/sdb"), ("/li", "/dev/sdc")))
    with pytest.raises(errors.NotAllowedHere, match="/li=/dev/sdc .*/etc/imapd.conf") as refusal:
        server.requirements.refuse_unknown_paths(server.targets.values())
    assert "/lib, /lib/lock, /lib/proc, /sieve, /tmp" in refusal.value.remedy


@pytest.mark.parametrize(
    "options, policy, warnings", [({}, "split", 1), ({}, "strict", 0), (SPLIT, "split", 0)]
)
def test_split_policy_without_a_metapartition_is_a_warning(options, policy, warnings):
    server = Server(options, policy=policy)
    assert len(server.requirements.warnings(server.imapd)) == warnings
