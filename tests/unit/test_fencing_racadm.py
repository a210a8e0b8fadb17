# SPDX-License-Identifier: GPL-2.0-or-later
"""fence_racadm: what racadm and ssh say, and what it means. The dialogue is in tests/contract."""

from __future__ import annotations

import time

import pytest
from hypothesis import given
from hypothesis import strategies as st

from mailha.fencing import fence_racadm, ssh
from mailha.fencing.declaration import FenceSettings
from mailha.fencing.failures import (BadResponse, BmcUnreachable, FencingFailed, LoginRefused,
                                     NameUnknown, NoCommonCipher, NoResponse, PowerCommandRefused,
                                     PrivilegeTooLow, SessionLost, SessionsExhausted, WrongKey)

SECRET = "s3cret"


def settings(**texts):
    return FenceSettings(fence_racadm.AGENT, {
        "ip": "192.0.2.1", "username": "fencer", "password": SECRET, "known_hosts_file": "/known",
        **texts})


def controller(answer, **texts):
    """Return a controller that gives one answer to everything."""
    class Shell:
        def __init__(self, settings):
            pass

        def run(self, line):
            return answer

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(fence_racadm, "Shell", Shell)
        return fence_racadm.Racadm(settings(**texts))


@pytest.mark.parametrize("answer, on", [
    ("Server power status: ON", True), ("Server Power Status: off.", False),
    ("Server power status: Powering OFF", True),
    ("SECURITY WARNING: the default password is in use\nServer power status: ON", True)])
def test_the_line_of_an_idrac_is_the_power(answer, on):
    assert controller(answer).is_on() is on


@pytest.mark.parametrize("answer", [
    "", "OFF", "Server power status: OFFLINE", "Server power status: OFF (cached)",
    "The server power status: OFF", "Server power status: OFF\nServer power status: OFF",
    "Server power status: OFF Server power status: ON", "racadm serveraction powerstatus"])
def test_what_is_not_the_line_is_no_reading(answer):
    with pytest.raises(BadResponse):
        controller(answer).is_on()


@pytest.mark.parametrize("answer, failure", [
    ("Server power operation successful", None), ("", None),
    ("Server is already powered OFF.", PowerCommandRefused),
    ("ERROR: the command was successfully parsed, but failed", PowerCommandRefused),
    ("ERROR: RAC1000: User does not have the required privilege.", PrivilegeTooLow),
    ("RAC0218: The maximum number of user sessions is reached", SessionsExhausted)])
def test_what_an_answer_to_an_order_means(answer, failure):
    if failure is None:
        controller(answer).set_power(False)
        return
    with pytest.raises(failure) as caught:
        controller(answer).set_power(False)
    assert answer in str(caught.value) and getattr(caught.value, "maybe_done", True)


@pytest.mark.parametrize("texts, reason", [
    ({"module": "all"}, "not a server in a chassis"),
    ({"drac_version": "DRAC MC"}, "cannot be verified"),
    ({"ssh": "0"}, "telnet"), ({"host_key_checking": "no"}, "accept-new"),
    ({"command_prompt": "("}, "regular expression"), ({"command_prompt": ".*"}, "empty line"),
    ({"username": "-oProxyCommand=x"}, "dash"), ({"ssh_options": "-oProxyCommand=x"}, "Proxy"),
    ({"ssh_options": "-F /tmp/config"}, "'-F' is not one of")])
def test_what_would_be_unsafe_or_makes_no_sense_is_refused(texts, reason):
    [problem] = settings(**texts).problems
    assert reason in problem


@given(st.text(max_size=60))
def test_options_of_ssh_are_known_ones_or_refused(text):
    try:
        options = ssh.parse_options(text)
    except ValueError:
        return
    assert {option[2:].partition("=")[0].lower() for option in options} <= set(ssh.OPTIONS)


REFUSED = "Unable to negotiate with 192.0.2.1 port 22: no matching "


@pytest.mark.parametrize("said, failure, reason", [
    ("ssh: Could not resolve hostname idrac: Name or service not known", NameUnknown,
     "cannot resolve"),
    ("ssh: connect to host 192.0.2.1 port 22: Connection refused", BmcUnreachable, "refused"),
    ("ssh: connect to host 192.0.2.1 port 22: Connection timed out", BmcUnreachable, "no response"),
    ("Connection timed out during banner exchange", NoResponse, "does not respond"),
    ("Bad packet length 1397966893.", BadResponse, "is not an SSH server"),
    (REFUSED + "key exchange method found. Their offer: diffie-hellman-group1-sha1,x",
     NoCommonCipher, "-o KexAlgorithms=+diffie-hellman-group1-sha1"),
    (REFUSED + "host key type found. Their offer: ssh-rsa,ssh-dss", NoCommonCipher,
     "-o HostKeyAlgorithms=+ssh-rsa"),
    ("No ED25519 host key is known for 192.0.2.1 and you have requested strict checking.\nHost key "
     "verification failed.", WrongKey, "is not in /known"),
    ("@    WARNING: REMOTE HOST IDENTIFICATION HAS CHANGED!     @\nHost key verification failed.",
     WrongKey, "does not match"),
    ("fencer@192.0.2.1: Permission denied (publickey,password).", LoginRefused, "password"),
    ("Connection closed by 192.0.2.1 port 22", SessionLost, "out of sessions"),
    ("command-line: line 0: Bad configuration option: iqd", BadResponse,
     "before the login: \"comm"),
    ("", BadResponse, "without a message")])
def test_why_ssh_gave_up_is_told_from_its_words(said, failure, reason):
    found = ssh.login_error(said + "\nTransferred: sent 3000, received 4000 bytes\n", settings())
    assert type(found) is failure and reason in str(found), found
    assert "timed out" not in str(found) and "192.0.2.1" in str(found) and found.remedy


@given(st.text(max_size=500), st.text(min_size=1, max_size=10))
def test_a_quotation_is_one_short_line_without_the_secret(text, secret):
    said = ssh.quoted(text + secret + text, secret)
    assert said.isprintable() and len(said) <= 162
    if not set(secret) & set('*". '):
        assert secret not in said


@given(st.text(max_size=200))
def test_no_noise_is_a_reading(text):
    try:
        controller(text).is_on()
    except FencingFailed as failure:
        assert str(failure).isprintable()
    else:
        assert "server power status" in text.lower()


def test_a_flood_of_words_that_begin_a_known_text_is_judged_at_once():
    """Half of it took 6 s, in which no watchdog of Python's could speak."""
    flood = "limit already " * 10000
    begun = time.monotonic()
    assert not ssh.SESSIONS.search(flood) and not fence_racadm._ALREADY.search(flood)
    assert time.monotonic() - begun < 5
