# SPDX-License-Identifier: GPL-2.0-or-later
"""The OpenSSH client for fence agents: its command line, its output, and its errors.

ssh runs without a configuration file, ssh-agent, forwarding or connection sharing, so that
unrelated settings in root's ~/.ssh/config cannot affect fencing. It never asks whether to trust an
unknown host, because a fence agent cannot answer. The command line contains no secrets.

ssh exits with 255 for every error, so the cause must be parsed from its messages. They are in
English in every locale, and the ones matched here are the same from OpenSSH 7 to 10.

The output of a BMC's shell arrives on the same terminal as those messages. It can contain colours,
cursor movements, erased pager prompts and CR LF line endings, which terminal_text() cleans up.
"""

from __future__ import annotations

import math
import os
import re
import shlex
import stat
from typing import Iterator

from mailha.agent.values import FALSE, TRUE, Boolean, Invalid
from mailha.agent.values import quote_value as in_quotes
from mailha.common import errors
from mailha.fencing import values
from mailha.fencing.declaration import FenceSettings
from mailha.fencing.failures import (BadResponse, BmcUnreachable, FencingFailed, LoginRefused,
                                     NameUnknown, NoCommonCipher, NoResponse, SessionLost,
                                     SessionsExhausted, WrongKey)

ACCEPT_NEW = "accept-new"
"""The alternative to "yes" for host_key_checking, as in ssh_config(5)."""

ALLOWED_OPTIONS = ("addressfamily", "bindaddress", "bindinterface", "ciphers", "hostkeyalgorithms",
                   "ipqos", "kexalgorithms", "macs", "pubkeyacceptedalgorithms",
                   "pubkeyacceptedkeytypes",
                   "rekeylimit", "requiredrsasize", "serveralivecountmax", "serveraliveinterval",
                   "tcpkeepalive")
"""The options that ssh_options may set, in lower case: algorithms for old BMCs, and network
settings. None of them runs a program, reads another file or weakens host key checking."""

ENVIRONMENT = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL": "C", "TERM": "dumb"}
"""The environment for ssh: no ssh-agent, no display, and the C locale."""


def parse_options(text: str) -> list[str]:
    """Convert ssh_options to ssh arguments of the form "-oName=value".

    Raises ValueError, which names the option that is not allowed.
    """
    words = shlex.split(text)
    arguments: list[str] = []
    while words:
        word = words.pop(0)
        if word in ("-4", "-6"):
            arguments.append("-oAddressFamily=" + ("inet" if word == "-4" else "inet6"))
            continue
        if word[:2] not in ("-o", "-c", "-m"):
            raise ValueError(f"{word!r} is not one of the allowed ssh options: -o, -c, -m, -4, -6")
        value = word[2:] or (words.pop(0) if words else "")
        if word[:2] != "-o":
            value = ("Ciphers=" if word[:2] == "-c" else "MACs=") + value
        name, _, value = value.replace(" ", "=", 1).partition("=")
        if name.lower() == "stricthostkeychecking":
            raise ValueError("StrictHostKeyChecking is set by host_key_checking")
        if name.lower() == "userknownhostsfile":
            raise ValueError("UserKnownHostsFile is set by known_hosts_file")
        if name.lower() not in ALLOWED_OPTIONS or not value.strip():
            raise ValueError(f"the ssh option {name!r} is not allowed or has no value")
        arguments.append(f"-o{name}={value.strip()}")
    return arguments


def parse_user_name(text: str) -> str:
    """Parse a user name, which must not look like an ssh option. Raises Invalid."""
    user = values.parse_line(text)
    if user.startswith("-"):
        raise Invalid(f"{in_quotes(text)} begins with a dash, which is not allowed in a user name")
    return user


def host_key_checking(text: str) -> str:
    """Parse host_key_checking; return "yes" or "accept-new". Raises Invalid."""
    word = text.strip().lower()
    if word in FALSE:
        raise Invalid(f"{in_quotes(text)} would allow any host at that address to get the password "
                      "and report the node as off; use accept-new")
    return "yes" if word in TRUE else values.parse_choice(text, ("yes", "accept-new"))


def reject_telnet(text: str) -> bool:
    """Return True. Raises Invalid if the 'ssh' option is false, which would select telnet."""
    if not Boolean().parse(text):
        raise Invalid("0 would select telnet, which is unencrypted and not supported; remove the "
                      "option, because SSH is always used")
    return True


def parse_ssh_options(text: str) -> list[str]:
    """Like parse_options(), but raises Invalid."""
    text = values.parse_line(text)
    try:
        return parse_options(text)
    except ValueError as error:
        raise Invalid(f"{in_quotes(text)} is rejected: {error}") from None


def command(settings: FenceSettings, connect_timeout: float) -> list[str]:
    """Return the ssh command line for an interactive login to the BMC.

    connect_timeout: the time within which the BMC must respond, in seconds.

    The caller enters the password at the prompt. If identity_file is set, the password is the key's
    passphrase.
    """
    key = settings["identity_file"]
    options = [
        # Shorter than our timeout, so that ssh can still report the failed connection.
        f"ConnectTimeout={max(1, math.floor(connect_timeout - 0.5))}",
        "ConnectionAttempts=1",
        f"StrictHostKeyChecking={settings['host_key_checking']}",
        f"UserKnownHostsFile={_quote_path(settings['known_hosts_file'])}",
        "GlobalKnownHostsFile=/dev/null",
        "UpdateHostKeys=no",
        "CheckHostIP=no",
        "VerifyHostKeyDNS=no",
        "NumberOfPasswordPrompts=1",        # a second wrong attempt may lock the account
        f"BatchMode={'no' if settings.secret('password') else 'yes'}",
        f"PreferredAuthentications={'publickey' if key else 'password,keyboard-interactive'}",
        f"PubkeyAuthentication={'yes' if key else 'no'}",
        "IdentitiesOnly=yes",
        "IdentityAgent=none",
        f"IdentityFile={_quote_path(key) if key else 'none'}",
        "GSSAPIAuthentication=no",
        "HostbasedAuthentication=no",
        "ClearAllForwardings=yes",
        "ForwardAgent=no",
        "ForwardX11=no",
        "Tunnel=no",
        "PermitLocalCommand=no",
        "ControlMaster=no",
        "ControlPath=none",
        "EscapeChar=none",                  # pass all input to the BMC
        "LogLevel=VERBOSE",                 # logs "partial success", which shell.py needs
    ]
    if settings["inet4_only"] or settings["inet6_only"]:
        options.append("AddressFamily=" + ("inet" if settings["inet4_only"] else "inet6"))
    return [settings["ssh_path"], "-F", "none", *(f"-o{option}" for option in options),
            *(settings["ssh_options"] or ()), "-p", str(settings["ipport"]),
            "-l", settings["username"], "--", settings["ip"]]


def findings(settings: FenceSettings) -> Iterator[str | FencingFailed]:
    """Yield the problems with the SSH settings on this node. A string is only a warning."""
    program = settings["ssh_path"]
    if not (os.path.isfile(program) and os.access(program, os.X_OK)):
        yield missing_client_error(program)
    if settings["identity_file"]:
        yield from _key_file_findings(settings["identity_file"])
    known_hosts = settings["known_hosts_file"]
    if settings["host_key_checking"] == ACCEPT_NEW:
        if not os.path.isdir(os.path.dirname(known_hosts)):
            yield FencingFailed(f"known_hosts_file={known_hosts}: its directory does not exist on "
                                "this node", remedy="create the directory, or use another path")
    elif not os.path.isfile(known_hosts) or not os.path.getsize(known_hosts):
        yield (f"known_hosts_file={known_hosts} is missing or empty on this node, so no host key "
               "is known and every login will fail")


def missing_client_error(program: str) -> FencingFailed:
    """Return the failure for a machine without ssh."""
    return FencingFailed(f"{program} is not installed on this node",
                         remedy="install the openssh-client (Debian) or openssh-clients (RHEL, "
                                "SUSE) package, or set ssh_path")


def _key_file_findings(path: str) -> Iterator[str | FencingFailed]:
    """Yield the problems that prevent ssh from using a key file."""
    try:
        info = os.stat(path)
    except OSError as error:
        yield FencingFailed(f"identity_file={path}: {error.strerror} on this node",
                            remedy="copy the private key to every node")
        return
    if not stat.S_ISREG(info.st_mode):
        yield FencingFailed(f"identity_file={path} is not a regular file")
    elif info.st_uid == os.geteuid() and info.st_mode & 0o077:
        yield FencingFailed(f"identity_file={path} is accessible to other users (mode "
                            f"{stat.S_IMODE(info.st_mode):04o}), so ssh ignores it",
                            remedy=f"chmod 600 {shlex.quote(path)}")
    elif _begins_like_a_public_key(path):
        yield FencingFailed(f"identity_file={path} is a public key, which belongs on the BMC",
                            remedy="use the private key, usually the same path without .pub")


def _begins_like_a_public_key(path: str) -> bool:
    """Return True if the file looks like a NAME.pub file from ssh-keygen."""
    try:
        with open(path, "rb") as file:
            return file.read(16).startswith((b"ssh-", b"ecdsa-", b"sk-"))
    except OSError:
        return False


def _quote_path(path: str) -> str:
    """Quote a path for an ssh option, because ssh splits at spaces and expands "%"."""
    return '"' + path.replace("%", "%%") + '"'


# Errors reported by ssh


NO_FREE_SESSION = re.compile(r"RAC0?218\b|\b(?:maximum|max\.?|too many|no (?:more|free)|limit)\b"
                             r"[^\n]{0,200}\b(?:sessions?|connections?|logins?|users)\b|"
                             r"\bsessions?\b[^\n]{0,200}"
                             r"\b(?:limit|exceeded|exhausted|in use|not available)\b",
                             re.IGNORECASE)
"""Matches a BMC's message that no session is free. RAC0218 is the error code that an iDRAC's other
interfaces use for this."""

_STATISTICS = re.compile(r"Transferred: |Bytes per second: |Authenticated ")


def login_error(text: str, settings: FenceSettings) -> FencingFailed:
    """Return the error to report when ssh exits before the shell has started.

    text: all output from ssh and the BMC.
    """
    return next(_matching_errors(text, settings))


def _matching_errors(text: str, settings: FenceSettings) -> Iterator[FencingFailed]:
    """Yield the errors that match the output of ssh, the most certain one first."""
    address, key = settings.address(), settings["identity_file"]

    match = re.search(r"Could not resolve hostname [^\n]*: ([^\n:]*)", text)
    if match:
        yield NameUnknown(f"cannot resolve {settings['ip']}: {match[1]}",
                          remedy="use the BMC's IP address, so that fencing does not depend on DNS")

    known_hosts = settings["known_hosts_file"]
    keyscan = shlex.join(["ssh-keyscan", "-p", str(settings["ipport"]), str(settings["ip"])])
    if "REMOTE HOST IDENTIFICATION HAS CHANGED" in text:
        yield WrongKey(f"the host key of {address} does not match the one in {known_hosts}: this "
                       "is a different host, or its key has changed",
                       remedy="find out which; if the BMC was replaced or reset, remove its old "
                              f"line from {known_hosts} on every node, compare the output of "
                              f"`{keyscan}` with the key that the BMC shows, and add it")
    if re.search(r"No .*host key is known for|Host key verification failed", text):
        yield WrongKey(f"the host key of {address} is not in {known_hosts}, so the host cannot be "
                       "verified",
                       remedy=f"compare the output of `{keyscan}` with the key that the BMC shows "
                              "and add it on every node, or set host_key_checking=accept-new to "
                              "trust it on first use")

    match = re.search(r"connect to (?:host|address) [^\n]* port \d+: ([^\n]*)", text)
    if match:
        # Avoid "timed out", which Pacemaker would treat as a timeout of the whole action.
        cause = "no response" if "timed out" in match[1] else match[1].strip()
        yield BmcUnreachable(f"cannot connect to {address}: {cause}",
                             remedy="enable SSH on the BMC" if "refused" in cause else
                             "check the BMC's power, cable and address")
    if re.search(r"timed out (?:during|waiting)|Connection (?:to [^\n]* )?timed out", text):
        yield NoResponse(f"{address} accepted the connection, but does not respond",
                         remedy="if this persists, restart the BMC")
    quoted_last_line = quoted(last_message(text), settings.secret("password"))
    if re.search(r"(?:invalid format|invalid characters|Bad packet length|[Pp]rotocol mismatch|"
                 r"Protocol major versions|does not contain an SSH|Corrupted MAC|"
                 r"no SSH identification|message authentication code|banner line)", text):
        yield BadResponse(f"{address} is not an SSH server: {quoted_last_line}",
                          remedy="check that ipport is the BMC's SSH port")

    match = re.search(r"[Nn]o matching ([\w ]+?)(?: method| type)? found\.?"
                      r"(?: Their offer: (\S+))?", text)
    if match:
        yield _no_common_encryption(address, match[1], match[2] or "", bool(key))
    if "Invalid key length" in text:
        yield NoCommonCipher(f"the host key of {address} is too short for ssh on this node",
                             remedy="generate a longer key on the BMC, or set ssh_options="
                                    "'-o RequiredRSASize=1024'")

    if NO_FREE_SESSION.search(text):
        yield no_free_session_error(text, settings)
    if "UNPROTECTED PRIVATE KEY FILE" in text:
        yield LoginRefused(f"ssh ignores the key {key}, because other users can read it",
                           remedy=f"chmod 600 {shlex.quote(key)}")
    match = re.search(r'Load key "?[^\n]*?"?: ([^\n]*)', text)
    if match:
        yield LoginRefused(f"cannot load the key {key}: {match[1].strip()}",
                           remedy="check the file and, if the key has a passphrase, the password "
                                  "option")
    if re.search(r"no such identity|not accessible", text):
        yield LoginRefused(f"cannot read the key {key}", remedy="check identity_file")
    if re.search(r"Permission denied|Too many authentication failures|Access denied|Login failed",
                 text):
        yield login_refused(settings)
    if re.search(r"Connection (?:closed|reset) by|[Cc]onnection closed by remote host|"
                 r"Disconnected from|Received disconnect|Broken pipe|Connection reset by peer",
                 text):
        yield SessionLost(f"{address} closed the connection before the login",
                          remedy="the BMC may be restarting or out of sessions: close other "
                                 "sessions (racadm getssninfo, closessn)")

    yield BadResponse(f"ssh to {address} exited before the login"
                      + (f": {quoted_last_line}" if last_message(text) else ", without a message"),
                      remedy="try to log in with ssh by hand from this node")


def _no_common_encryption(address: str, kind: str, offer: str,
                          uses_identity_file: bool) -> NoCommonCipher:
    """Return the error for a BMC that offers only old algorithms. The remedy names the ssh option.

    kind: the kind of algorithm, as ssh calls it.
    offer: the BMC's algorithms, separated by commas.
    """
    name = {"key exchange": "KexAlgorithms", "host key": "HostKeyAlgorithms",
            "cipher": "Ciphers", "MAC": "MACs"}.get(kind, "KexAlgorithms")
    first_algorithm = offer.split(",")[0] or "NAME"
    option = f"-o {name}=+{first_algorithm}"
    if name == "HostKeyAlgorithms" and uses_identity_file:
        # A BMC with an old host key algorithm also requires that algorithm for the client's key.
        option += f" -o PubkeyAcceptedAlgorithms=+{first_algorithm}"
    return NoCommonCipher(f"{address} has no {kind} that ssh on this node accepts"
                          + (f"; it offers {offer[:100]}" if offer else ""),
                          remedy=f"update the BMC, or set ssh_options='{option}'")


def session_error(text: str, settings: FenceSettings) -> FencingFailed:
    """Return the error to report when ssh exits after the login."""
    address = settings.address()
    if NO_FREE_SESSION.search(text):
        return no_free_session_error(text, settings)
    if re.search(r"(?:shell|PTY allocation) request failed", text):
        return BadResponse(f"{address} accepted the login of {settings['username']}, but refused a "
                           "shell", transient=False,
                           remedy="allow the user to use the BMC's command line")
    last = last_message(text)
    return SessionLost(f"{address} closed the session"
                       + (f": {quoted(last, settings.secret('password'))}" if last else ""),
                       remedy="check the BMC's log if this happens again")


def login_refused(settings: FenceSettings) -> LoginRefused:
    """Return the error for a user, password or key that the BMC rejects."""
    address, user = settings.address(), settings["username"]
    if settings["identity_file"]:
        return LoginRefused(f"login to {address} as {user} failed with the key "
                            f"{settings['identity_file']}",
                            remedy="upload the public key for this user (racadm sshpkauth), and "
                                   "set password if the key has a passphrase; an old iDRAC accepts "
                                   "an RSA key only with "
                                   "ssh_options='-o PubkeyAcceptedAlgorithms=+ssh-rsa'")
    return LoginRefused(f"login to {address} as {user} failed: wrong user name or password",
                        remedy="check username and password, and that the user may log in to the "
                               "BMC and is not locked")


def no_free_session_error(text: str, settings: FenceSettings) -> SessionsExhausted:
    """Return the error for output that matches NO_FREE_SESSION."""
    line = next(filter(NO_FREE_SESSION.search, text.splitlines()), "")
    return SessionsExhausted(f"{settings.address()} has no free session: "
                             f"{quoted(line, settings.secret('password'))}",
                             remedy="close other sessions (racadm getssninfo, closessn)")


def last_message(text: str) -> str:
    """Return the last line that is not empty and is not part of ssh's statistics."""
    return next((line for line in reversed(text.splitlines())
                 if line.strip() and not _STATISTICS.match(line)), "")


# Terminal output


_SEQUENCES = re.compile(
    r"\x1b\][^\x07\x1b]*(?:\x07|\x1b\\)"        # a title and the like (OSC), up to its end
    r"|\x1b\[[0-?]*[ -/]*[@-~]"                 # colours, cursor (CSI)
    r"|\x1b[ -/]+[0-~]"                         # character sets
    r"|\x1b[0-Z\\^-~]"                          # two-character sequences
    r"|\x1b(?:[\[\]][^\x07]{0,80})?\Z")         # an incomplete sequence at the end
"""The escape sequences of ECMA-48."""

_MAX_QUOTED = 160
"""Maximum number of characters that a message quotes."""


def terminal_text(data: bytes) -> str:
    r"""Convert raw terminal output to the text that a terminal would show, with LF line endings.

    Unprintable characters are dropped, and invalid UTF-8 is shown as \xNN.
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
    """Return the text after the last newline, where a prompt would be."""
    return text.rpartition("\n")[2]


def quoted(text: str, secret: str = "", *, end: int = 0) -> str:
    """Quote a string for a message: on one line, truncated, and with the secret masked.

    secret: the password to mask, because a BMC that echoes its input may echo the password too.
    end: if not 0, keep only this many characters from the end.
    """
    for form in {secret, terminal_text(secret.encode("utf-8", "surrogateescape"))} - {""}:
        text = text.replace(form, "***")
    line = errors.one_line(text)
    if end:
        line = line[-end:]
    if len(line) > _MAX_QUOTED:
        line = line[:_MAX_QUOTED - 3] + "..."
    return f'"{line}"'
