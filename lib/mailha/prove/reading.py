# SPDX-License-Identifier: GPL-2.0-or-later
"""Read the configuration to prove: from the cluster, from a CIB, or from input for crmsh or pcs.

Nothing is loaded into a cluster. The local cluster is queried only if no file is given.
"""

from __future__ import annotations

import bz2
import codecs
import io
import os
import re
import shlex
import tempfile
from typing import NamedTuple, Sequence
from xml.etree import ElementTree
from xml.etree.ElementTree import Element

from mailha.cluster import quorum
from mailha.cluster.cib import document
from mailha.cluster.stonith import COROSYNC
from mailha.common import errors, text_files
from mailha.node.commands import ENVIRONMENT, ChildFailed, ChildMissing, Children
from mailha.prove import absent, crmsh, pcs, shell, skipped, values
from mailha.prove.configuration import require_size

MAX_SIZE = 8 << 20
"""The maximum size of a file in bytes, both before and after decompression."""

TIMEOUT = 60.0
"""The timeout for a cluster tool, in seconds. crm has been seen to take 7 s on a busy machine."""

MEMORY_DIRECTORY = "/dev/shm"
"""The directory for temporary copies. They may contain passwords, so they stay off the disk."""

_CRMSH_SETTINGS = "[core]\ncheck_frequency = never\n"
"""Keeps crmsh from judging a configuration by this machine, which need not be a node.

Even with --force, crmsh 5.1 refuses a watchdog timeout unless sbd runs here.
"""

_BYTE_ORDER_MARKS = (codecs.BOM_UTF8, *text_files.UTF_16_MARKS)
_SHELL_SCRIPT = re.compile(r"\A#!|^\s*(sudo\s+)?(/\S*/)?(pcs|crm)\s", re.MULTILINE)
"""Matches a shell script that builds a cluster."""

_SCHEMA_ERROR = re.compile(r"(?:.*:(\d+): element \S+: Relax-NG validity error : )?(.+)")
"""Matches the first schema error that crm_verify prints. Pacemaker 3 prints no line number."""

_COLOURS = re.compile(r"\x1b\[[\d;]*m")
"""Matches the colour codes that crmsh always puts around the words ERROR and WARNING."""


def read_running(children: Children) -> Element:
    """Return the CIB of the local cluster. Raises errors.Failed."""
    try:
        output = children.run(["cibadmin", "--query", "--local"], timeout=TIMEOUT).stdout
    except errors.MailhaError as error:
        if os.geteuid():
            raise errors.Failed("only root and members of the group haclient may read the "
                                f"configuration of a running cluster: {error.reason}",
                                remedy="use sudo, or specify a configuration file") from None
        raise errors.Failed(f"cannot connect to a cluster on this machine ({error.reason})",
                            remedy="specify a file with the configuration") from None
    return parse(children, output)


class ToolsMissing(errors.Failed):
    """A Pacemaker command is not installed."""

    def __init__(self, error: ChildMissing) -> None:
        super().__init__(f"Pacemaker's tools are not installed: {error.reason}",
                         remedy="install pacemaker-cli-utils (Debian) or pacemaker-cli (RHEL, "
                         "SUSE); a running cluster is not needed")


class Draft(NamedTuple):
    """A configuration that was read.

    notes: what was omitted or assumed, as sentences without a full stop.
    warnings: why crmsh or the shell would reject a file.
    """

    cib: Element
    notes: list[str]
    warnings: Sequence[str] = ()


def read_cluster(children: Children, paths: Sequence[str], corosync: str | None
                 ) -> tuple[Draft, quorum.Quorum]:
    """Return the configuration and the quorum settings. Raises errors.Failed.

    paths: the configuration files; empty for the local cluster.
    corosync: the path of corosync.conf. For the local cluster, the default is the local file if it
        is readable.
    """
    settings = quorum.Quorum()
    if corosync or not paths:
        try:
            data = text_files.load(corosync or COROSYNC)
        except errors.Failed:
            if corosync:
                raise
        else:
            settings = quorum.parse(text_files.decode(text_files.from_utf_16(data)))
    if paths:
        return read(children, *paths), settings
    cib = read_running(children)
    values.require_valid(cib)
    return Draft(cib, []), settings


def read(children: Children, *paths: str) -> Draft:
    """Return the CIB that the given files describe. Raises errors.Failed.

    A crmsh or pcs file is loaded on top of the previous files. "-" means standard input.
    """
    cib: Element | None = None
    notes: list[str] = []
    warnings: list[str] = []
    for path in paths:
        raw = _load(path)
        data = text_files.decode(text_files.from_utf_16(raw), "surrogateescape").encode(
            "utf-8", "surrogateescape")
        if not data.strip():
            raise errors.Failed(f"{path} is empty")
        if data.lstrip().startswith(b"<"):
            if cib is not None:
                raise errors.Failed(f"{path} is a complete configuration and would replace the "
                                    "previous files", remedy="specify it as the first file")
            if len(paths) == 1:     # with more files, a later one may still delete resources
                root = document(data)
                require_size(len(root.findall(".//nodes/node")),
                             len(root.findall(".//resources//primitive")))
            data, schema_notes = _with_known_schema(children, data)
            notes += schema_notes
            if document(data).get("validate-with", "none") != "none":
                _validate_schema(children, path, data, from_newer_pacemaker=bool(schema_notes))
            cib = parse(children, data)
            continue
        text = data.decode("utf-8", "replace")
        if re.match(r"\s*Cluster Name:|\s*Resources:\n", text):
            raise errors.Failed(f"{path} is the output of 'pcs config', which omits too much",
                                remedy="use the output of 'pcs cluster cib'")
        cib = parse(children, _empty_cib(children)) if cib is None else cib
        is_script = _SHELL_SCRIPT.search(text) is not None
        if raw.startswith(_BYTE_ORDER_MARKS) or is_script and data != raw:
            warnings.append(f"save {path} as UTF-8 without a byte order mark, and with LF line "
                            "endings, before you load it")
        if not is_script and crmsh.without_comments(text) != text:
            warnings.append(f"remove the comments after commands from {path} before you load it: "
                            "crmsh refuses them")
        if is_script:
            _check_syntax(children, path, text)
            text = _apply_script(path, text, cib, notes)
        elif not crmsh.is_configuration(text):
            raise errors.Failed(f"{path} is not a configuration: expected a CIB in XML, a file for "
                                "crmsh, or a script with pcs or crm commands")
        else:
            crmsh.require_visible(text)
        if text.strip() or not is_script:
            text, dropped = crmsh.normalize(text)
            require_size(*(len(re.findall(rf"^[ \t]*{word}\s", text, re.MULTILINE))
                           for word in ("node", "primitive")))
            notes += dropped
            cib = _load_with_crmsh(children, path, text.encode(), cib)
    assert cib is not None
    values.require_valid(cib)
    return Draft(cib, notes, warnings)


def _check_syntax(children: Children, path: str, text: str) -> None:
    """Raise errors.Failed if a script has a syntax error. The script is not run."""
    try:
        result = children.run(["bash", "-n"], stdin=text.encode(), timeout=TIMEOUT,
                              accept=range(256))
    except ChildMissing:
        return
    except ChildFailed as error:
        raise errors.Failed(f"the shell cannot read {path}: {error.reason}",
                            remedy="look for commands that are nested too deeply") from None
    if result.code:
        lines = result.stderr.decode("utf-8", "replace").strip().splitlines() or ["syntax error"]
        raise errors.Failed(f"{path} is not a valid shell script: "
                            f"{lines[0].removeprefix('bash: ')}")


def _apply_script(path: str, text: str, cib: Element, notes: list[str]) -> str:
    """Apply the pcs commands of a script to a CIB, and return the script's input for crmsh.

    The script is never run, because it would change the running cluster.
    """
    skipped.require_no_substitution(text)
    by_program: dict[str, list[shell.Command]] = {"pcs": [], "crm": []}
    for command in shell.commands(text):
        program = "pcs" if pcs.sets_property(command) else os.path.basename(command.words[0])
        if program in by_program:
            by_program[program].append(command)
        else:
            skipped.require_harmless(command)
    if not any(by_program.values()):
        raise errors.Failed(f"{path} contains no pcs or crm command")
    builder = pcs.CibBuilder(cib)
    nodes_comment = re.search(r"^# *nodes: *([\w. -]+)", text, re.MULTILINE)
    if nodes_comment:
        builder.add_nodes(nodes_comment[1].split())
    for command in by_program["pcs"]:
        builder.run(command)
    builder.finish()
    notes += builder.notes + skipped.notes(text)
    unknown = sorted(builder.unknown.union(*(command.unknown() for command in by_program["crm"])))
    if unknown:
        notes.append(f"the script does not set {', '.join(unknown)}, so the names are used as "
                     "values")
    if re.search(r"^\s*(if|while|until)\b", text, re.MULTILINE):
        notes.append(f"every branch of {path} is taken")
    return crmsh.from_script(by_program["crm"])


def _load(path: str) -> bytes:
    """Return the content of a file, decompressed if necessary. Raises errors.Failed."""
    data = text_files.load(path, MAX_SIZE)
    if data.startswith(b"BZh"):     # Pacemaker saves the scheduler inputs with bzip2
        try:
            data = bz2.BZ2File(io.BytesIO(data)).read(MAX_SIZE + 1)
        except (OSError, EOFError) as error:
            raise errors.Failed(f"cannot unpack {path}: {error}") from None
    return text_files.require_size(path, data, MAX_SIZE)


def _with_known_schema(children: Children, data: bytes) -> tuple[bytes, list[str]]:
    """If a CIB comes from a newer Pacemaker, relabel it with the newest schema installed here.

    Return the CIB, and a note if it was relabelled.
    """
    schema = document(data).get("validate-with", "none")
    newest = document(_empty_cib(children)).get("validate-with", "none")
    if _schema_version(schema) <= _schema_version(newest):
        return data, []
    return (re.sub(rb"(validate-with=[\"'])[\w.-]+", rb"\g<1>" + newest.encode(), data, count=1),
            [f"the older local Pacemaker behaves like the version that uses schema {schema}"])


def _validate_schema(children: Children, path: str, data: bytes, *,
                     from_newer_pacemaker: bool) -> None:
    """Raise errors.Failed with the first line that violates the schema.

    from_newer_pacemaker: True if the CIB comes from a newer Pacemaker, where it may be valid.
    """
    with tempfile.NamedTemporaryFile(dir=MEMORY_DIRECTORY, prefix="mailha-prove-",
                                     suffix=".xml") as copy:
        copy.write(data)
        copy.flush()
        try:
            output = children.run(["crm_verify", "--verbose", "--xml-file", copy.name],
                                  timeout=TIMEOUT, accept=range(256)).stderr
        except ChildFailed:
            return
    match = _SCHEMA_ERROR.match(output.decode("utf-8", "replace").lstrip())
    if not match or not match[1] and b"did not pass schema validation" not in output:
        return
    line = f", line {match[1]}," if match[1] else ""
    if from_newer_pacemaker:
        raise errors.Failed(f"{path}{line} needs a newer Pacemaker than the one installed here: "
                            f"{match[2].strip()}",
                            remedy="run this command on a node of that cluster, or on a machine "
                            "with equally new Pacemaker tools; a running cluster is not needed")
    raise errors.Failed(f"{path}{line} violates Pacemaker's schema: {match[2].strip()}",
                        remedy=f"'crm_verify -V -x {shlex.quote(path)}' shows details")


def parse(children: Children, data: bytes) -> Element:
    """Return a CIB in the format of the installed Pacemaker. Raises errors.Failed.

    An older schema is upgraded, and so is the feature set. With an older feature set, the scheduler
    would look for fail counts under their old names, find none, and retry a failed start forever.
    """
    cib = document(data)
    if cib.tag == "configuration":
        root = ElementTree.Element("cib")
        root.append(cib)
        cib = root
    if cib.tag != "cib":
        raise errors.Failed(f"the file is not a CIB: it begins with <{cib.tag[:40]}>",
                            remedy="use the output of 'cibadmin --query' or 'pcs cluster cib'")
    empty = document(_empty_cib(children))
    status = cib.find("status")
    if status is not None:
        absent.copy_from_status(cib)
        cib.remove(status)
    schema, newest = cib.get("validate-with", "none"), empty.get("validate-with", "none")
    if schema not in ("none", newest):
        ElementTree.SubElement(cib, "status")
        cib = document(_run_on_cib_file(children, ["cibadmin", "--upgrade", "--force"],
                                        ElementTree.tostring(cib)))
    cib.set("crm_feature_set", empty.get("crm_feature_set", ""))
    return cib


def _schema_version(schema: str) -> list[int]:
    """Return the version of a schema ("pacemaker-3.9") as a list of numbers."""
    return [int(number) for number in re.findall(r"\d+", schema)]


def version(children: Children) -> str:
    """Return the version of the installed Pacemaker."""
    # Pacemaker 2.0 prints the version and exits with 64.
    output = children.run(["crm_simulate", "--version"], timeout=TIMEOUT,
                          accept=(0, 64)).stdout.decode()
    match = re.search(r"\d+\.\d+\.\d+", output)
    return match[0] if match else "?"


def _load_with_crmsh(children: Children, path: str, data: bytes, base: Element) -> Element:
    """Return the CIB that results when crmsh loads a file on top of the CIB `base`."""
    ElementTree.SubElement(base, "status")
    with tempfile.NamedTemporaryFile(dir=MEMORY_DIRECTORY, prefix="mailha-prove-",
                                     suffix=".crm") as copy:
        copy.write(data)
        copy.flush()
        output = _run_on_cib_file(children, ["crm", "-F", "configure", "load", "update", copy.name],
                                  ElementTree.tostring(base))
    cib = parse(children, output)
    if cib.find(".//primitive") is None:
        raise errors.Failed(f"crm finds no resource in {path}",
                            remedy="check the output of "
                            f"'crm configure load update {shlex.quote(path)}'")
    return cib


def _empty_cib(children: Children) -> bytes:
    """Return the empty CIB of the installed Pacemaker."""
    try:
        return children.run(["cibadmin", "--empty"], timeout=TIMEOUT).stdout
    except ChildMissing as error:
        raise ToolsMissing(error) from None


def _run_on_cib_file(children: Children, command: list[str], cib: bytes) -> bytes:
    """Run a command on a temporary CIB file, and return the changed CIB. Raises errors.Failed."""
    with tempfile.TemporaryDirectory(dir=MEMORY_DIRECTORY, prefix="mailha-prove-") as directory:
        file = os.path.join(directory, "cib.xml")
        with open(file, "wb") as draft:
            draft.write(cib)
        os.chmod(file, 0o600)
        descriptor, settings = tempfile.mkstemp(dir=directory, suffix=".conf")
        with open(descriptor, "w", encoding="utf-8") as stream:
            stream.write(_CRMSH_SETTINGS)
        try:
            # crm keeps settings and a history in the home directory, so give it a temporary one.
            children.run(command, timeout=TIMEOUT, environment={
                **ENVIRONMENT, "CIB_file": file, "HOME": directory, "CRM_CONFIG_FILE": settings})
        except ChildMissing:    # only crm can be missing, because cibadmin has already run
            raise errors.Failed(f"cannot read input for crmsh: {command[0]} is not installed",
                                remedy="install the crmsh package, or use a CIB in XML") from None
        except ChildFailed as error:
            lines = _COLOURS.sub("", (error.stderr or error.stdout).decode("utf-8", "replace")
                                 ).splitlines()
            error_lines = [line for line in lines
                           if line.startswith("ERROR")] or lines[-1:] or [str(error)]
            if any("did not pass schema validation" in line for line in error_lines):
                # The later errors follow from the first one, or are harmless.
                error_lines = error_lines[:1]
            reason = error_lines[-1]
            if os.geteuid() and "Permission denied" in reason:      # crm writes a log
                raise errors.Failed(f"this user cannot run {command[0]}: {reason[:300]}",
                                    remedy="use sudo, or use a CIB in XML") from None
            raise errors.Failed(f"{command[0]} rejects the configuration: {reason[:300]}",
                                remedy="if it extends another configuration, specify that file "
                                "first" if "doesn't exist" in reason else "") from None
        with open(file, "rb") as draft:
            return draft.read()
