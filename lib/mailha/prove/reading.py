# SPDX-License-Identifier: GPL-2.0-or-later
"""Get the configuration that is to be proved: from the cluster, a CIB, or what crmsh or pcs take.

Nothing is loaded anywhere, and no cluster is asked but the one that is to be proved.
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

from mailha.cluster.cib import document
from mailha.common import errors, text_files
from mailha.node.commands import ENVIRONMENT, ChildFailed, ChildMissing, Children
from mailha.prove import crmsh, pcs, shell
from mailha.prove.configuration import require_size

LARGEST = 8 << 20
"""Bytes in a file, also after it has been unpacked."""

TIMEOUT = 60.0
"""Seconds for a tool of the cluster; crm has taken seven on a busy machine."""

MEMORY = "/dev/shm"
"""Where copies lie, which may hold passwords: not on a disk."""

_MARKS = (codecs.BOM_UTF8, codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)
_SCRIPT = re.compile(r"\A#!|^\s*(sudo\s+)?(/\S*/)?(pcs|crm)\s", re.MULTILINE)
"""Shows a shell script that builds a cluster."""

_INVALID = re.compile(r"(?:.*:(\d+): element \S+: Relax-NG validity error : )?(.+)")
"""What crm_verify says first of a file that does not fit the schema; Pacemaker 3 names no line."""

_COLOURS = re.compile(r"\x1b\[[\d;]*m")
"""crmsh colours the words ERROR and WARNING wherever it writes them."""


def running(children: Children) -> Element:
    """Return the CIB of the cluster that runs here. Raises errors.Failed."""
    try:
        said = children.run(["cibadmin", "--query", "--local"], timeout=TIMEOUT).stdout
    except errors.MailhaError as error:
        if os.geteuid():
            raise errors.Failed("only root and members of the group haclient may read the "
                                f"configuration of a running cluster: {error.reason}",
                                remedy="use sudo, or name a file with a configuration") from None
        raise errors.Failed(f"no cluster answers on this machine ({error.reason})",
                            remedy="name a file with the configuration that is to be proved"
                            ) from None
    return parse(children, said)


class ToolsMissing(errors.Failed):
    """A command of Pacemaker is not installed."""

    def __init__(self, error: ChildMissing) -> None:
        super().__init__(f"Pacemaker's tools are missing here: {error.reason}",
                         remedy="install pacemaker-cli-utils (Debian) or pacemaker-cli (RHEL, "
                         "SUSE); no cluster has to run")


class Draft(NamedTuple):
    """A configuration that was read. notes: what was left out or assumed, without an end.

    warnings: why crmsh or the shell would not read a file as it is.
    """

    cib: Element
    notes: list[str]
    warnings: Sequence[str] = ()


def read(children: Children, *paths: str) -> Draft:
    """Return the CIB that files say: each for crmsh or pcs is loaded over those before it.

    "-" is the standard input. Raises errors.Failed.
    """
    cib: Element | None = None
    notes: list[str] = []
    warnings: list[str] = []
    for path in paths:
        saved = _content(path)
        data = text_files.normalize(saved)
        if not data.strip():
            raise errors.Failed(f"{path} is empty")
        if data.lstrip().startswith(b"<"):
            if cib is not None:
                raise errors.Failed(f"{path} is a whole configuration, which would replace the "
                                    "others", remedy="name it first")
            if len(paths) == 1:     # a later file may delete resources
                whole = document(data)
                require_size(len(whole.findall(".//nodes/node")),
                             len(whole.findall(".//resources//primitive")))
            data, older = _with_known_schema(children, data)
            notes += older
            if document(data).get("validate-with", "none") != "none":
                _fits_schema(children, path, data, of_newer=bool(older))
            cib = parse(children, data)
            continue
        text = data.decode("utf-8", "replace")
        if re.match(r"\s*Cluster Name:|\s*Resources:\n", text):
            raise errors.Failed(f"{path} is what 'pcs config' prints, which leaves out too much",
                                remedy="name what 'pcs cluster cib' prints")
        cib = parse(children, _empty(children)) if cib is None else cib
        is_script = _SCRIPT.search(text) is not None
        if saved.startswith(_MARKS) or is_script and data != saved:
            warnings.append(f"save {path} as UTF-8 without a byte order mark, and with LF at the "
                            "end of lines, before you load it")
        if not is_script and crmsh.without_comments(text) != text:
            warnings.append(f"remove the comments after commands from {path} before you load it: "
                            "crmsh refuses them")
        if is_script:
            _can_run(children, path, text)
            text = _of_script(path, text, cib, notes)
        elif not crmsh.is_configuration(text):
            raise errors.Failed(f"{path} is no configuration: it is neither a CIB in XML nor what "
                                "crmsh takes, and has no command of pcs or crm")
        if text.strip() or not is_script:
            text, dropped = crmsh.tidied(text)
            require_size(*(len(re.findall(rf"^[ \t]*{word}\s", text, re.MULTILINE))
                           for word in ("node", "primitive")))
            notes += dropped
            cib = _through_crmsh(children, path, text.encode(), cib)
    assert cib is not None
    return Draft(cib, notes, warnings)


def _can_run(children: Children, path: str, text: str) -> None:
    """Raise errors.Failed for a script that the shell would refuse. It is not run."""
    try:
        done = children.run(["bash", "-n"], stdin=text.encode(), timeout=TIMEOUT,
                            accept=range(256))
    except ChildMissing:
        return
    except ChildFailed as error:
        raise errors.Failed(f"the shell cannot read {path}: {error.reason}",
                            remedy="look for commands that are nested too deeply") from None
    if done.code:
        said = done.stderr.decode("utf-8", "replace").strip().splitlines() or ["it is wrong"]
        raise errors.Failed(f"{path} is a script that the shell refuses: "
                            f"{said[0].removeprefix('bash: ')}")


def _of_script(path: str, text: str, cib: Element, notes: list[str]) -> str:
    """Add what the pcs commands of a script say to a CIB, and return what it gives to crmsh.

    The script is read, and never run: it would change the running cluster.
    """
    by_program: dict[str, list[shell.Command]] = {"pcs": [], "crm": []}
    for command in shell.commands(text):
        by_program.get(os.path.basename(command.words[0]), []).append(command)
    if not any(by_program.values()):
        raise errors.Failed(f"{path} has neither a command of pcs nor one of crm")
    draft = pcs.Drafted(cib)
    said = re.search(r"^# *nodes: *([\w. -]+)", text, re.MULTILINE)
    if said:
        draft.add_nodes(said[1].split())
    for command in by_program["pcs"]:
        draft.run(command)
    draft.finish()
    notes += draft.notes
    used = [*by_program["pcs"], *by_program["crm"]]
    unknown = sorted(set().union(*(command.unknown() for command in used)))
    if unknown:
        notes.append(f"the values of {', '.join(unknown)} are not in the script, and their names "
                     "stand for them")
    if re.search(r"^\s*(if|while|until)\b", text, re.MULTILINE):
        notes.append(f"every branch of {path} is taken")
    return crmsh.of_script(by_program["crm"])


def _content(path: str) -> bytes:
    """Return what is in a file. Raises errors.Failed."""
    data = text_files.load(path, LARGEST)
    if data.startswith(b"BZh"):     # as Pacemaker keeps what its scheduler was asked
        try:
            data = bz2.BZ2File(io.BytesIO(data)).read(LARGEST + 1)
        except (OSError, EOFError) as error:
            raise errors.Failed(f"cannot unpack {path}: {error}") from None
    return text_files.require_size(path, data, LARGEST)


def _with_known_schema(children: Children, data: bytes) -> tuple[bytes, list[str]]:
    """Let a CIB of a newer Pacemaker claim the newest schema here, and return what to say of it."""
    schema = document(data).get("validate-with", "none")
    newest = document(_empty(children)).get("validate-with", "none")
    if _numbers(schema) <= _numbers(newest):
        return data, []
    return (re.sub(rb"(validate-with=[\"'])[\w.-]+", rb"\g<1>" + newest.encode(), data, count=1),
            [f"the older Pacemaker here decides as the one whose schema is {schema}"])


def _fits_schema(children: Children, path: str, data: bytes, *, of_newer: bool) -> None:
    """Raise errors.Failed with the first line that no cluster would load.

    of_newer: whether another cluster may, which has a newer Pacemaker.
    """
    with tempfile.NamedTemporaryFile(dir=MEMORY, prefix="mailha-prove-", suffix=".xml") as copy:
        copy.write(data)
        copy.flush()
        try:
            said = children.run(["crm_verify", "--verbose", "--xml-file", copy.name],
                                timeout=TIMEOUT, accept=range(256)).stderr
        except ChildFailed:
            return
    found = _INVALID.match(said.decode("utf-8", "replace").lstrip())
    if not found or not found[1] and b"did not pass schema validation" not in said:
        return
    line = f", line {found[1]}," if found[1] else ""
    if of_newer:
        raise errors.Failed(f"{path} is of a newer Pacemaker{line} and does not fit the one here: "
                            f"{found[2].strip()}",
                            remedy="run this command on a node of that cluster, or where "
                            "Pacemaker's tools are as new as there; no cluster has to run")
    raise errors.Failed(f"{path}{line} is not as Pacemaker's schema wants it: {found[2].strip()}",
                        remedy=f"'crm_verify -V -x {shlex.quote(path)}' says more")


def parse(children: Children, data: bytes) -> Element:
    """Return a CIB as the installed Pacemaker has it. Raises errors.Failed.

    An older schema is brought up to date. The feature set becomes that of this Pacemaker: with an
    older one the scheduler reads failures under other names, and tries a failed start for ever.
    """
    cib = document(data)
    if cib.tag == "configuration":
        whole = ElementTree.Element("cib")
        whole.append(cib)
        cib = whole
    if cib.tag != "cib":
        raise errors.Failed(f"the file is no CIB: it begins with <{cib.tag[:40]}>",
                            remedy="name what 'cibadmin --query' or 'pcs cluster cib' prints")
    empty = document(_empty(children))
    status = cib.find("status")
    if status is not None:
        cib.remove(status)
    schema, newest = cib.get("validate-with", "none"), empty.get("validate-with", "none")
    if schema not in ("none", newest):
        ElementTree.SubElement(cib, "status")
        cib = document(_with_file(children, ["cibadmin", "--upgrade", "--force"],
                                  ElementTree.tostring(cib)))
    cib.set("crm_feature_set", empty.get("crm_feature_set", ""))
    return cib


def _numbers(schema: str) -> list[int]:
    """Return the version of a schema ("pacemaker-3.9"), to be compared."""
    return [int(number) for number in re.findall(r"\d+", schema)]


def version(children: Children) -> str:
    """Return the version of the installed Pacemaker."""
    # Pacemaker 2.0 says it and ends with 64.
    said = children.run(["crm_simulate", "--version"], timeout=TIMEOUT,
                        accept=(0, 64)).stdout.decode()
    found = re.search(r"\d+\.\d+\.\d+", said)
    return found[0] if found else "?"


def _through_crmsh(children: Children, path: str, data: bytes, over: Element) -> Element:
    """Return the CIB that crmsh makes of a file. over: what it is loaded over."""
    ElementTree.SubElement(over, "status")
    with tempfile.NamedTemporaryFile(dir=MEMORY, prefix="mailha-prove-", suffix=".crm") as copy:
        copy.write(data)
        copy.flush()
        made = _with_file(children, ["crm", "-F", "configure", "load", "update", copy.name],
                          ElementTree.tostring(over))
    cib = parse(children, made)
    if cib.find(".//primitive") is None:
        raise errors.Failed(f"crm finds no resource in {path}",
                            remedy=f"see what 'crm configure load update {shlex.quote(path)}' says")
    return cib


def _empty(children: Children) -> bytes:
    """Return the empty CIB of the installed Pacemaker."""
    try:
        return children.run(["cibadmin", "--empty"], timeout=TIMEOUT).stdout
    except ChildMissing as error:
        raise ToolsMissing(error) from None


def _with_file(children: Children, command: list[str], cib: bytes) -> bytes:
    """Return what a command makes of a CIB, which it takes for the cluster's.

    Raises errors.Failed.
    """
    with tempfile.TemporaryDirectory(dir=MEMORY, prefix="mailha-prove-") as directory:
        file = os.path.join(directory, "cib.xml")
        with open(file, "wb") as draft:
            draft.write(cib)
        os.chmod(file, 0o600)
        try:
            # crm keeps settings and a history in the home directory.
            children.run(command, timeout=TIMEOUT, environment={
                **ENVIRONMENT, "CIB_file": file, "HOME": directory})
        except ChildMissing:    # cibadmin has answered before
            raise errors.Failed(f"{command[0]} is missing here, which reads what is for crmsh",
                                remedy="install the package crmsh, or name a CIB in XML") from None
        except ChildFailed as error:
            said = _COLOURS.sub("", (error.stderr or error.stdout).decode("utf-8", "replace")
                                ).splitlines()
            wrong = [line for line in said if line.startswith("ERROR")] or said[-1:] or [str(error)]
            if any("did not pass schema validation" in line for line in wrong):
                wrong = wrong[:1]       # the later ones follow from it, or are no obstacle
            if os.geteuid() and "Permission denied" in wrong[-1]:       # crm writes a log
                raise errors.Failed(f"{command[0]} cannot be used by this user: {wrong[-1][:300]}",
                                    remedy="use sudo, or name a CIB in XML") from None
            raise errors.Failed(f"{command[0]} refuses the configuration: {wrong[-1][:300]}",
                                remedy="if it belongs to another one, name that before it"
                                if "doesn't exist" in wrong[-1] else "") from None
        with open(file, "rb") as draft:
            return draft.read()
