# SPDX-License-Identifier: GPL-2.0-or-later
"""OpenSSH's client for a fence agent: its command line, what it says, and why it gave up.

ssh gets no configuration file, no agent, no forwarding and no shared connection: what root once put
into ~/.ssh/config for another purpose must not decide how a node is fenced. It never asks whether
an unknown host is to be trusted: an agent cannot answer that. Secrets are not part of the command.

It ends with 255 for everything, so that its words are all there is. They are in English whatever
the locale is, and the same from OpenSSH 7 to 10 as far as they are looked for here. What a
controller's shell says comes through the same terminal: shells colour their prompts, move the
cursor, erase what a pager has written and end lines with CR LF.
"""

from __future__ import annotations

import math
import os
import re
import shlex
import stat
from typing import Iterator

from mailha.agent.values import FALSE, TRUE, Boolean, Invalid
from mailha.agent.values import shown as in_quotes
from mailha.common import errors
from mailha.fencing import values
from mailha.fencing.declaration import FenceSettings
from mailha.fencing.failures import (BadAnswer, FencingFailed, LoginRefused, NameUnknown, NoAnswer,
                                     NoCommonCipher, SessionLost, SessionsExhausted, Unreachable,
                                     WrongKey)

ACCEPT_NEW = "accept-new"
"""The other value of host_key_checking than "yes", as in ssh_config(5)."""

OPTIONS = ("addressfamily", "bindaddress", "bindinterface", "ciphers", "hostkeyalgorithms",
           "ipqos", "kexalgorithms", "macs", "pubkeyacceptedalgorithms", "pubkeyacceptedkeytypes",
           "rekeylimit", "requiredrsasize", "serveralivecountmax", "serveraliveinterval",
           "tcpkeepalive")
"""What ssh_options may set, in small letters: the encryption that an old controller needs, and the
way to it. Nothing that runs a program, reads another file or weakens the check of host keys."""

ENVIRONMENT = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL": "C", "TERM": "dumb"}
"""What ssh gets: no agent, no display, no language of the user's."""


def parse_options(text: str) -> list[str]:
    """Return the arguments of ssh that ssh_options stands for, each "-oName=value".

    Raises ValueError whose text says what must not be there.
    """
    words = shlex.split(text)
    given: list[str] = []
    while words:
        word = words.pop(0)
        if word in ("-4", "-6"):
            given.append("-oAddressFamily=" + ("inet" if word == "-4" else "inet6"))
            continue
        if word[:2] not in ("-o", "-c", "-m"):
            raise ValueError(f"{word!r} is not among the options of ssh that may be given here: "
                             "-o, -c, -m, -4, -6")
        value = word[2:] or (words.pop(0) if words else "")
        if word[:2] != "-o":
            value = ("Ciphers=" if word[:2] == "-c" else "MACs=") + value
        name, _, value = value.replace(" ", "=", 1).partition("=")
        if name.lower() == "stricthostkeychecking":
            raise ValueError("StrictHostKeyChecking is set by host_key_checking")
        if name.lower() == "userknownhostsfile":
            raise ValueError("UserKnownHostsFile is set by known_hosts_file")
        if name.lower() not in OPTIONS or not value.strip():
            raise ValueError(f"the option {name!r} of ssh may not be set here, or has no value")
        given.append(f"-o{name}={value.strip()}")
    return given


def user_name(text: str) -> str:
    """Return a user name that ssh does not take for an option. Raises Invalid."""
    user = values.line(text)
    if user.startswith("-"):
        raise Invalid(f"{in_quotes(text)} begins with a dash, as no user name does")
    return user


def host_key_checking(text: str) -> str:
    """Return how strictly ssh compares the host key. Raises Invalid."""
    word = text.strip().lower()
    if word in FALSE:
        raise Invalid(f"{in_quotes(text)} would let anybody who answers at the address "
                      "have the password and say that the node is off; use accept-new")
    return "yes" if word in TRUE else values.choice(text, ("yes", "accept-new"))


def never_telnet(text: str) -> bool:
    """Return True; raise Invalid for who wants telnet."""
    if not Boolean().parse(text):
        raise Invalid("0 would mean telnet, which is not encrypted and not spoken here; "
                      "leave it out, SSH is always used")
    return True


def given_options(text: str) -> list[str]:
    """Return the arguments of ssh that ssh_options stands for. Raises Invalid."""
    text = values.line(text)
    try:
        return parse_options(text)
    except ValueError as error:
        raise Invalid(f"{in_quotes(text)} is not taken: {error}") from None


def command(settings: FenceSettings, connect_timeout: float) -> list[str]:
    """Return ssh's command line for an interactive login at the controller.

    connect_timeout: seconds in which the controller has to answer. A password is typed, for the
    login or, along with a key file, for the key.
    """
    key = settings["identity_file"]
    options = [
        # Before we give up ourselves: then ssh says that nobody took the connection.
        f"ConnectTimeout={max(1, math.floor(connect_timeout - 0.5))}",
        "ConnectionAttempts=1",
        f"StrictHostKeyChecking={settings['host_key_checking']}",
        f"UserKnownHostsFile={_as_file(settings['known_hosts_file'])}",
        "GlobalKnownHostsFile=/dev/null",
        "UpdateHostKeys=no",
        "CheckHostIP=no",
        "VerifyHostKeyDNS=no",
        "NumberOfPasswordPrompts=1",        # a second wrong try may lock the user out
        f"BatchMode={'no' if settings.secret('password') else 'yes'}",
        f"PreferredAuthentications={'publickey' if key else 'password,keyboard-interactive'}",
        f"PubkeyAuthentication={'yes' if key else 'no'}",
        "IdentitiesOnly=yes",
        "IdentityAgent=none",
        f"IdentityFile={_as_file(key) if key else 'none'}",
        "GSSAPIAuthentication=no",
        "HostbasedAuthentication=no",
        "ClearAllForwardings=yes",
        "ForwardAgent=no",
        "ForwardX11=no",
        "Tunnel=no",
        "PermitLocalCommand=no",
        "ControlMaster=no",
        "ControlPath=none",
        "EscapeChar=none",                  # what is typed is for the controller alone
        "LogLevel=VERBOSE",                 # says "partial success", see shell.py
    ]
    if settings["inet4_only"] or settings["inet6_only"]:
        options.append("AddressFamily=" + ("inet" if settings["inet4_only"] else "inet6"))
    return [settings["ssh_path"], "-F", "none", *(f"-o{option}" for option in options),
            *(settings["ssh_options"] or ()), "-p", str(settings["ipport"]),
            "-l", settings["username"], "--", settings["ip"]]


def findings(settings: FenceSettings) -> Iterator[str | FencingFailed]:
    """Yield what is wrong with the settings on this node: a failure, or a text as a warning."""
    program = settings["ssh_path"]
    if not (os.path.isfile(program) and os.access(program, os.X_OK)):
        yield missing_client(program)
    if settings["identity_file"]:
        yield from _findings_of_key(settings["identity_file"])
    known = settings["known_hosts_file"]
    if settings["host_key_checking"] == ACCEPT_NEW:
        if not os.path.isdir(os.path.dirname(known)):
            yield FencingFailed(f"known_hosts_file={known}: there is no directory for it on this "
                                "node",
                                remedy="make it, or name a file in another one")
    elif not os.path.isfile(known) or not os.path.getsize(known):
        yield (f"known_hosts_file={known} is not there on this node or empty: no controller's key "
               "is known, so that every login will be refused")


def missing_client(program: str) -> FencingFailed:
    """Return the failure for a machine without ssh."""
    return FencingFailed(f"there is no program {program} on this node",
                         remedy="install the package openssh-client (Debian) or openssh-clients "
                                "(RHEL, SUSE), or set ssh_path")


def _findings_of_key(path: str) -> Iterator[str | FencingFailed]:
    """Yield what keeps ssh from using a key file."""
    try:
        found = os.stat(path)
    except OSError as error:
        yield FencingFailed(f"identity_file={path}: {error.strerror} on this node",
                            remedy="copy the private key to every node")
        return
    if not stat.S_ISREG(found.st_mode):
        yield FencingFailed(f"identity_file={path} is not a regular file")
    elif found.st_uid == os.geteuid() and found.st_mode & 0o077:
        yield FencingFailed(f"identity_file={path} may be read by others (mode "
                            f"{stat.S_IMODE(found.st_mode):04o}), so that ssh does not use it",
                            remedy=f"chmod 600 {shlex.quote(path)}")
    elif _begins_like_a_public_key(path):
        yield FencingFailed(f"identity_file={path} is a public key, which stays at the controller",
                            remedy="name the file of the private key, mostly the same without .pub")


def _begins_like_a_public_key(path: str) -> bool:
    """Say whether a file is what ssh-keygen writes as NAME.pub."""
    try:
        with open(path, "rb") as file:
            return file.read(16).startswith((b"ssh-", b"ecdsa-", b"sk-"))
    except OSError:
        return False


def _as_file(path: str) -> str:
    """Return a path as ssh's options take it: they split at blanks and expand per cent signs."""
    return '"' + path.replace("%", "%%") + '"'


# Why it gave up


SESSIONS = re.compile(r"RAC0?218\b|\b(?:maximum|max\.?|too many|no (?:more|free)|limit)\b"
                      r"[^\n]{0,200}\b(?:sessions?|connections?|logins?|users)\b|"
                      r"\bsessions?\b[^\n]{0,200}"
                      r"\b(?:limit|exceeded|exhausted|in use|not available)\b", re.IGNORECASE)
"""How controllers say that no session is left. RAC0218 is what an iDRAC's other interfaces say."""

_STATISTICS = re.compile(r"Transferred: |Bytes per second: |Authenticated ")


def why_no_login(text: str, settings: FenceSettings) -> FencingFailed:
    """Return the failure for an ssh that ended before there was a shell.

    text: all that it and the controller said.
    """
    return next(_reasons(text, settings))


def _reasons(text: str, settings: FenceSettings) -> Iterator[FencingFailed]:
    """Yield what the words of ssh may mean, the surest first."""
    where, key = settings.address(), settings["identity_file"]

    found = re.search(r"Could not resolve hostname [^\n]*: ([^\n:]*)", text)
    if found:
        yield NameUnknown(f"the name {settings['ip']} cannot be resolved: {found[1]}",
                          remedy="use the controller's address, so that fencing needs no name "
                                 "service")

    known = settings["known_hosts_file"]
    keyscan = shlex.join(["ssh-keyscan", "-p", str(settings["ipport"]), str(settings["ip"])])
    if "REMOTE HOST IDENTIFICATION HAS CHANGED" in text:
        yield WrongKey(f"{where} has another host key than the one in {known}: it is not the "
                       "controller that it was, or has got a new key",
                       remedy="find out which; if the controller was replaced or reset, remove its "
                              f"old line from {known} on every node and add the one that "
                              f"`{keyscan}` prints, compared with the controller's own")
    if re.search(r"No .*host key is known for|Host key verification failed", text):
        yield WrongKey(f"the host key of {where} is not in {known}, so that nobody knows who is "
                       "there",
                       remedy=f"add the line that `{keyscan}` prints, compared with the "
                              "controller's own, on every node; or set "
                              "host_key_checking=accept-new to trust it once")

    found = re.search(r"connect to (?:host|address) [^\n]* port \d+: ([^\n]*)", text)
    if found:
        # Pacemaker takes "timed out" for a spent deadline of the action, which this is not.
        why = "no answer" if "timed out" in found[1] else found[1].strip()
        yield Unreachable(f"{where} cannot be reached: {why}",
                          remedy="enable SSH in the controller's services" if "refused" in why else
                          "check the controller's power, cable and address")
    if re.search(r"timed out (?:during|waiting)|Connection (?:to [^\n]* )?timed out", text):
        yield NoAnswer(f"{where} takes the connection and answers nothing",
                       remedy="restart the controller, if it goes on")
    said = quoted(last_words(text), settings.secret("password"))
    if re.search(r"(?:invalid format|invalid characters|Bad packet length|[Pp]rotocol mismatch|"
                 r"Protocol major versions|does not contain an SSH|Corrupted MAC|"
                 r"no SSH identification|message authentication code|banner line)", text):
        yield BadAnswer(f"{where} does not speak SSH: {said}",
                        remedy="check that ipport is the controller's port for SSH")

    found = re.search(r"[Nn]o matching ([\w ]+?)(?: method| type)? found\.?"
                      r"(?: Their offer: (\S+))?", text)
    if found:
        yield _no_common_encryption(where, found[1], found[2] or "", bool(key))
    if "Invalid key length" in text:
        yield NoCommonCipher(f"the host key of {where} is too short for ssh on this node",
                             remedy="make the controller a longer one, or allow it by ssh_options="
                                    "'-o RequiredRSASize=1024'")

    if SESSIONS.search(text):
        yield no_session(text, settings)
    if "UNPROTECTED PRIVATE KEY FILE" in text:
        yield LoginRefused(f"ssh does not use the key {key}: others may read it",
                           remedy=f"chmod 600 {shlex.quote(key)}")
    found = re.search(r'Load key "?[^\n]*?"?: ([^\n]*)', text)
    if found:
        yield LoginRefused(f"the key {key} cannot be used: {found[1].strip()}",
                           remedy="check the file, and the password if the key has one")
    if re.search(r"no such identity|not accessible", text):
        yield LoginRefused(f"the key {key} cannot be read", remedy="check identity_file")
    if re.search(r"Permission denied|Too many authentication failures|Access denied|Login failed",
                 text):
        yield login_refused(settings)
    if re.search(r"Connection (?:closed|reset) by|[Cc]onnection closed by remote host|"
                 r"Disconnected from|Received disconnect|Broken pipe|Connection reset by peer",
                 text):
        yield SessionLost(f"{where} closed the connection before the login",
                          remedy="all of its sessions may be in use, or it restarts: close other "
                                 "sessions (racadm getssninfo, closessn)")

    yield BadAnswer(f"ssh to {where} ended without a login"
                    + (f": {said}" if last_words(text) else " and said nothing"),
                    remedy="try the same with ssh by hand on this node")


def _no_common_encryption(where: str, what: str, offer: str, with_key: bool) -> NoCommonCipher:
    """Return the failure for a controller that is too old, with the option that allows it.

    what: as ssh calls it. offer: what the controller has, separated by commas.
    """
    name = {"key exchange": "KexAlgorithms", "host key": "HostKeyAlgorithms",
            "cipher": "Ciphers", "MAC": "MACs"}.get(what, "KexAlgorithms")
    first = offer.split(",")[0] or "NAME"
    option = f"-o {name}=+{first}"
    if name == "HostKeyAlgorithms" and with_key:
        # Who signs its own key in the old way takes no other signature by ours.
        option += f" -o PubkeyAcceptedAlgorithms=+{first}"
    return NoCommonCipher(f"{where} has no {what} that ssh on this node takes"
                          + (f"; it offers {offer[:100]}" if offer else ""),
                          remedy=f"update the controller, or allow it by ssh_options='{option}'")


def why_no_shell(text: str, settings: FenceSettings) -> FencingFailed:
    """Return the failure for an ssh that ended after the login, before a prompt or in a command."""
    where = settings.address()
    if SESSIONS.search(text):
        return no_session(text, settings)
    if re.search(r"(?:shell|PTY allocation) request failed", text):
        return BadAnswer(f"{where} lets {settings['username']} in and gives no shell",
                         transient=False,
                         remedy="allow the user to use the command line of the controller")
    said = last_words(text)
    return SessionLost(f"{where} ended the session"
                       + (f" and said {quoted(said, settings.secret('password'))}" if said else ""),
                       remedy="see the controller's own log if this happens again")


def login_refused(settings: FenceSettings) -> LoginRefused:
    """Return the failure for a user, password or key that the controller does not take."""
    where, user = settings.address(), settings["username"]
    if settings["identity_file"]:
        return LoginRefused(f"{where} does not let {user} in with the key "
                            f"{settings['identity_file']}",
                            remedy="upload the public half for this user (racadm sshpkauth), and "
                                   "set password if the key has one; an old iDRAC takes an RSA key "
                                   "only with ssh_options='-o PubkeyAcceptedAlgorithms=+ssh-rsa'")
    return LoginRefused(f"{where} does not let {user} in: wrong user name or password",
                        remedy="check username and password, and that the user may log in to the "
                               "controller and is not locked")


def no_session(text: str, settings: FenceSettings) -> SessionsExhausted:
    """Return the failure for a controller that says so in words like SESSIONS."""
    said = next(filter(SESSIONS.search, text.splitlines()), "")
    return SessionsExhausted(f"{settings.address()} has no session left: "
                             f"{quoted(said, settings.secret('password'))}",
                             remedy="close other sessions (racadm getssninfo, closessn)")


def last_words(text: str) -> str:
    """Return the last line that says something; ssh's own statistics say nothing."""
    return next((line for line in reversed(text.splitlines())
                 if line.strip() and not _STATISTICS.match(line)), "")


# What a terminal shows


_SEQUENCES = re.compile(
    r"\x1b\][^\x07\x1b]*(?:\x07|\x1b\\)"        # a title and the like (OSC), up to its end
    r"|\x1b\[[0-?]*[ -/]*[@-~]"                 # colours, cursor (CSI)
    r"|\x1b[ -/]+[0-~]"                         # character sets
    r"|\x1b[0-Z\\^-~]"                          # the short ones
    r"|\x1b(?:[\[\]][^\x07]{0,80})?\Z")         # one of them of which the end is still to come
"""The escape sequences of ECMA-48."""

_LONGEST_QUOTE = 160
"""Characters of what a message quotes."""


def shown(data: bytes) -> str:
    """Return the text that remains on a terminal, its lines ended by a single newline.

    What no terminal can show is left out; bytes that are no UTF-8 are shown as \\xNN.
    """
    text = _SEQUENCES.sub("", data.decode("utf-8", "backslashreplace"))
    text = text.replace("\r\n", "\n").replace("\r", "\n")
    kept: list[str] = []
    for char in text:
        if char == "\b":
            if kept and kept[-1] != "\n":
                kept.pop()
        elif char == "\n" or char.isprintable():
            kept.append(char)
        elif char == "\t":
            kept.append(" ")
    return "".join(kept)


def last_line(text: str) -> str:
    """Return what stands behind the last newline: where a prompt would stand."""
    return text.rpartition("\n")[2]


def quoted(text: str, secret: str = "", *, end: int = 0) -> str:
    """Return the text for a message: one line of bearable length in quotes, without the secret.

    end: if not 0, only so many characters at its end.
    A controller that shows what is typed may show a password as well.
    """
    for form in {secret, shown(secret.encode("utf-8", "surrogateescape"))} - {""}:
        text = text.replace(form, "***")
    words = errors.plain(text)
    if end:
        words = words[-end:]
    if len(words) > _LONGEST_QUOTE:
        words = words[:_LONGEST_QUOTE - 3] + "..."
    return f'"{words}"'
