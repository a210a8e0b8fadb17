# SPDX-License-Identifier: GPL-2.0-or-later
"""fence_bmc_redfish: control a node's power through Redfish, for BMCs that have IPMI disabled.

The options are those of fence_redfish, but ssl_insecure has no effect. fence_redfish either
rejects a self-signed certificate or accepts any certificate, so this agent adds two options to
verify one: certificate_sha256 and ca_file.

Only the PowerState of the ComputerSystem shows whether a node is off. The state of the chassis does
not: OpenBMC has reported a chassis as on while its host was off. Nor does the response to a
command, which only confirms that the BMC received it.

The agent sends ForceOff and On (DMTF DSP0266), because a hung node ignores a graceful shutdown, and
a restart or a power cycle cannot be verified.
"""

from __future__ import annotations

import base64
import re
from typing import Any, Iterator, Union
from urllib.parse import urljoin, urlsplit

from mailha.agent.values import Invalid, Path, Port, quote_value
from mailha.fencing import values
from mailha.fencing.declaration import FenceAgent, FenceOption, FenceSettings, ignored_option
from mailha.fencing.failures import (BadResponse, FencingFailed, InvalidOption, LoginRefused,
                                     PowerCommandRefused, PrivilegeTooLow, SessionLost)
from mailha.fencing.https import RedfishConnection, RedfishResponse

SESSIONS = "/redfish/v1/SessionService/Sessions"

RESET = "#ComputerSystem.Reset"

STATES = {"Off": False, "On": True, "PoweringOn": True, "PoweringOff": True, "Paused": True}
"""Maps each standard PowerState to True if the node might still write to its disks."""

MAX_REDIRECTS = 3
"""Maximum number of redirects to follow. iLO redirects to the same URI with a trailing slash."""

MAX_MESSAGE_LENGTH = 160

_ALWAYS_CHECKED_REASON = "the certificate is always checked; set certificate_sha256"


def _parse_host(text: str) -> str:
    if re.fullmatch(r"\s*[^:]+:[0-9]+\s*", text):
        raise Invalid(f"{quote_value(text)} contains a port, which belongs in ipport")
    return values.parse_address(text)


def _parse_uri(text: str) -> str:
    uri = text.strip()
    if not re.fullmatch(r"/[!-~]*", uri):
        raise Invalid(f"{quote_value(text)} is not a valid URI, expected a path such as "
                      "/redfish/v1/Systems/1")
    return uri


def _parse_fingerprints(text: str) -> frozenset[str]:
    digests = frozenset(word.replace(":", "").lower() for word in re.split(r"[\s,]+", text.strip()))
    if not all(re.fullmatch("[0-9a-f]{64}", digest) for digest in digests):
        raise Invalid(f"{quote_value(text)} is not a SHA-256 fingerprint, expected 64 hexadecimal "
                      "digits, with or without colons")
    return digests


OPTIONS = (
    FenceOption("ip", "string", "IP address or host name of the node's BMC", flag="a",
                obsoletes=("ipaddr",), check=_parse_host),
    FenceOption("ipport", "integer", "TCP port of the BMC", flag="u", default="443",
                check=Port().parse, metavar="port"),
    FenceOption("certificate_sha256", "string", "SHA-256 fingerprint of the BMC's certificate; "
                "during a renewal, the old and new fingerprints, separated by a comma",
                check=_parse_fingerprints, metavar="fingerprint"),
    FenceOption("ca_file", "string", "CA certificate for verifying the BMC's certificate, if this "
                "node does not already trust the CA", check=Path().parse, metavar="path"),
    FenceOption("systems_uri", "string", "URI of the node's system on the BMC, such as "
                "/redfish/v1/Systems/1; required if the BMC has several systems",
                obsoletes=("systems-uri",), check=_parse_uri, metavar="uri"),
    FenceOption("redfish_uri", "string", "URI of the Redfish service on the BMC",
                obsoletes=("redfish-uri",), default="/redfish/v1", check=_parse_uri, metavar="uri"),
    ignored_option("ssl", "boolean", "every request is encrypted", flag="z", default="1"),
    ignored_option("ssl_secure", "boolean", _ALWAYS_CHECKED_REASON),
    ignored_option("ssl_insecure", "boolean", _ALWAYS_CHECKED_REASON),
    ignored_option("gnutlscli_path", "string", "gnutls-cli is not used",
                   default="/usr/bin/gnutls-cli", metavar="path", empty=True),
)
"""The options that are specific to this agent or differ from the common ones."""


def check(settings: FenceSettings) -> Iterator[Union[str, FencingFailed]]:
    """Yield the options that are missing or that conflict."""
    if not settings["username"]:
        yield InvalidOption("option username: not set, expected the name of a BMC user")
    if settings["certificate_sha256"] and settings["ca_file"]:
        yield InvalidOption("options certificate_sha256 and ca_file: set only one of them")
    if not settings.has_password():
        yield "no password is set: set password_script, password_file or password"


class Redfish:
    """One session with the BMC of a node. Close it after use."""

    def __init__(self, settings: FenceSettings) -> None:
        """Find the node's system and read it. Raises FencingFailed."""
        self._connection = RedfishConnection(settings)
        self._name = settings.address()
        self._is_called_by_name = not re.fullmatch(r"[\d.]+|.*:.*", settings["ip"])
        self._user = settings["username"]
        self._password = settings.secret("password")
        uri = settings["systems_uri"] or f"{settings['redfish_uri'].rstrip('/')}/Systems"
        credentials = f"{self._user}:{self._password}".encode("utf-8", "surrogateescape")
        self._auth_headers = {"Authorization": "Basic " + base64.b64encode(credentials).decode()}
        self._session_uri = ""
        self._is_authenticated = False
        try:
            self._uri = uri
            self._system = self._read(uri)
            if "Members" in self._system:
                self._uri = self._only_member(self._system)
                self._system = self._read(self._uri)
            kind = str(self._system.get("@odata.type", "ComputerSystem"))
            if "ComputerSystem" not in kind:
                raise FencingFailed(f"{self._uri} on {self._name} is a {kind}, expected a "
                                    "ComputerSystem", remedy="check systems_uri")
        except BaseException:
            self.close()
            raise
        self._has_unused_reading = True     # the first is_on() uses the system that was just read

    def poll_power(self) -> bool | None:
        """Return None, because reading the state would delay the power command too much."""
        return None

    def is_on(self) -> bool:
        """Read the power state from the device; return True if it is on."""
        if not self._has_unused_reading:
            self._system = self._read(self._uri)
        self._has_unused_reading = False
        state = self._system.get("PowerState")
        if not isinstance(state, str) or state not in STATES:
            raise BadResponse(f"{self._name} does not report the power state: PowerState of "
                              f"{self._uri} is {_shorten(state)}")
        return STATES[state]

    def set_power(self, on: bool) -> None:
        """Send one power-on or power-off command."""
        self._has_unused_reading = False
        target = _lookup(self._system, "Actions", RESET, "target")
        if not isinstance(target, str):
            raise PowerCommandRefused(
                f"{self._name} does not offer {self._user_label} a reset action for {self._uri}",
                remedy="give the user the Operator role")
        reset_type = "On" if on else "ForceOff"
        response = self._request("POST", target, {"ResetType": reset_type})
        if response.status == 400 and on and "ForceOn" in self._reset_types():
            reset_type = "ForceOn"
            response = self._request("POST", target, {"ResetType": reset_type})
        if response.status < 300:
            return
        if response.status in (400, 409):
            # iDRAC replies 409, and iLO 400, if the node is already in the requested state.
            reset_types = self._reset_types()
            offer_text = f"; it offers {', '.join(reset_types)}" \
                if reset_types and reset_type not in reset_types else ""
            raise PowerCommandRefused(
                f"{self._name} refused {reset_type}: {_error_text(response)}{offer_text}",
                remedy="power the node off by other means" if offer_text else "",
                maybe_done=not offer_text)
        raise self._failure(response, f"refused {reset_type}")

    def close(self) -> None:
        """Log out, because a BMC allows only a few sessions."""
        self._connection.begin_closing()
        session, self._session_uri = self._session_uri, ""
        try:
            if session:
                self._request_with_redirects("DELETE", session, None, self._auth_headers)
        except FencingFailed:
            pass            # the action already has its result, and the session will expire
        finally:
            self._connection.close()

    @property
    def _user_label(self) -> str:
        return f"user {self._user!r}"

    def _read(self, uri: str) -> dict[str, Any]:
        """Return the resource at a URI."""
        response = self._request("GET", uri)
        if response.status != 200:
            raise self._failure(response, f"refused GET {uri}")
        self._is_authenticated = True
        if not response.body:
            # A gateway to Intel AMT sends empty responses for up to 25 s after a power change.
            raise BadResponse(f"{self._name} sent an empty or invalid response for {uri}")
        return response.body

    def _request(self, method: str, uri: str,
                 content: dict[str, str] | None = None) -> RedfishResponse:
        """Send a request and return the response. Create a session if the service needs one."""
        response = self._request_with_redirects(method, uri, content, self._auth_headers)
        if response.status == 401 and "Authorization" in self._auth_headers \
                and not self._is_authenticated \
                and "basic" not in response.headers.get("WWW-Authenticate", "").lower():
            # A service that accepts Basic authentication announces it in WWW-Authenticate. This one
            # does not (see HTTPBasicAuth in its AccountService), so try a session. After a 401 that
            # does announce it, the password is wrong, and a second attempt could lock the account.
            self._log_in()
            response = self._request_with_redirects(method, uri, content, self._auth_headers)
        return response

    def _request_with_redirects(self, method: str, uri: str, content: dict[str, str] | None,
                                headers: dict[str, str]) -> RedfishResponse:
        """Send a request and follow redirects, but only on this BMC."""
        for _ in range(MAX_REDIRECTS + 1):
            response = self._connection.request(method, uri, content, headers)
            if response.status not in (301, 302, 307, 308):
                return response
            # Ignore the host in the Location header, so the password is never sent to another host.
            uri = urlsplit(urljoin(uri, response.headers.get("Location", ""))).path
        raise BadResponse(f"{self._name} redirects {method} {uri} too many times")

    def _log_in(self) -> None:
        """Create a session on the BMC. Raises FencingFailed."""
        response = self._request_with_redirects(
            "POST", SESSIONS, {"UserName": self._user, "Password": self._password}, {})
        token = response.headers.get("X-Auth-Token")
        if response.status in (200, 201) and token:
            self._auth_headers = {"X-Auth-Token": token}
            self._session_uri = urlsplit(response.headers.get("Location", "")).path \
                or str(response.body.get("@odata.id", ""))
        elif response.status >= 500:
            raise self._failure(response, f"cannot create a session for {self._user_label}")
        else:
            raise self._login_failed(response)

    def _only_member(self, collection: dict[str, Any]) -> str:
        """Return the URI of the only system in a collection."""
        members = collection["Members"]
        uris = [str(_lookup(member, "@odata.id")) for member in members
                ] if isinstance(members, list) else []
        if not uris:
            raise BadResponse(f"{self._name} lists no system at {self._uri}")
        if len(uris) > 1 or "Members@odata.nextLink" in collection:
            # Keep the words "has several systems": steps/bmc.py searches for them.
            raise FencingFailed(f"{self._name} has several systems: {_shorten(', '.join(uris))}",
                                remedy="set systems_uri to this node's system")
        return uris[0]

    def _reset_types(self) -> list[str]:
        """Return the ResetType values that the system advertises, if any."""
        action = _lookup(self._system, "Actions", RESET)
        reset_types = _lookup(action, "ResetType@Redfish.AllowableValues")
        info_uri = _lookup(action, "@Redfish.ActionInfo")
        if reset_types is None and isinstance(info_uri, str):
            parameters = self._read(info_uri).get("Parameters")
            for parameter in parameters if isinstance(parameters, list) else ():
                if _lookup(parameter, "Name") == "ResetType":
                    reset_types = _lookup(parameter, "AllowableValues")
        return [str(reset_type)
                for reset_type in reset_types] if isinstance(reset_types, list) else []

    def _failure(self, response: RedfishResponse, problem: str) -> FencingFailed:
        """Return the error for a failed request.

        problem: the text that follows the BMC's name in the message.
        """
        if response.status == 401:
            if not self._is_authenticated:
                return self._login_failed(response)
            return SessionLost(f"{self._name} {problem}: {self._user_label} is no longer logged in")
        reason = f"{self._name} {problem}: {_error_text(response)}"
        if response.status == 400 and self._is_called_by_name:
            # iDRAC 9 refuses each request for a host name that it does not know.
            return FencingFailed(reason, remedy="set ip to the BMC's address, not to its name")
        if response.status == 403:
            return PrivilegeTooLow(reason, remedy=f"give {self._user_label} the Operator role")
        if response.status == 404:
            return FencingFailed(reason, remedy="check systems_uri")
        return FencingFailed(reason, transient=response.status >= 500 or response.status == 429)

    def _login_failed(self, response: RedfishResponse) -> LoginRefused:
        return LoginRefused(
            f"login to {self._name} as {self._user_label} failed: {_error_text(response)}",
            remedy="check username and password")


def _error_text(response: RedfishResponse) -> str:
    """Return the BMC's error message and the HTTP status."""
    error = response.body.get("error", response.body)
    info = _lookup(error, "@Message.ExtendedInfo", 0)
    text = _lookup(info, "Message") or _lookup(info, "MessageId") or _lookup(error, "message")
    return f"{_shorten(text)} (HTTP {response.status})" if text else f"HTTP {response.status}"


def _lookup(value: Any, *names: str | int) -> Any:
    """Return a value from nested objects and lists; None if it does not exist."""
    for name in names:
        try:
            value = value[name]
        except (LookupError, TypeError):
            return None
    return value


def _shorten(value: Any) -> str:
    """Format a value from the BMC for a message: on one line, and truncated if it is long."""
    text = " ".join(str(value).split()).rstrip(".")
    return text if len(text) <= MAX_MESSAGE_LENGTH else text[:MAX_MESSAGE_LENGTH] + "..."


AGENT = FenceAgent(
    "fence_bmc_redfish",
    short="Fence agent for Redfish that verifies the power-off",
    long="""
fence_bmc_redfish controls the power of a node through its BMC (iDRAC, iLO, XCC, OpenBMC and others)
using Redfish, which is available on BMCs that have IPMI disabled. off and reboot succeed only after
the power state has been read as off twice, half a second apart. The command is repeated while the
node stays on. The action ends within 25 seconds, even under Pacemaker, and reports any failure in
one line. The agent verifies the BMC's certificate. For a self-signed certificate, set
certificate_sha256 to the fingerprint that the agent prints when it rejects the certificate. The
user needs the Operator role. The agent replaces fence_redfish. Set node to the name of the cluster
node that this BMC belongs to; the agent then refuses to act on any other node.
""",
    vendor_url="https://www.dmtf.org/standards/redfish",
    options=OPTIONS, connect=Redfish, check=check)
