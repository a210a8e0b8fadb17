# SPDX-License-Identifier: GPL-2.0-or-later
"""The answers file for ``mailha setup --answers``: its help text, valid names and validation."""

from __future__ import annotations

import re

from mailha.console.questions import Questions, validate_yes_no
from mailha.tasks.setup import (change_questions, inventory_screen, routed_questions, running_pair,
                                timeout_question, watchdog_questions)
from mailha.tasks.setup.steps import node_timeout

HELP = """\
Each line of the answers file is "name: answer". Defaults are in parentheses.
  other            the other machine, by name or address
  fencing          the fencing method: bmc, proxmox, vmware, libvirt, apc,
                   raritan, the name of another fence agent, or none if you
                   use a watchdog (bmc)
  bmc-user         user of the BMCs, with permission to control the power
  bmc-password     that user's password; make the file readable only by root
  bmc.NODE         address of a machine's BMC, one line for each machine
  bmc-confirm      in a running pair: repeats the new address of a BMC, if
                   setup cannot verify which machine the BMC belongs to
  bmc-system.NODE  the machine's path on a BMC that manages several machines,
                   such as /redfish/v1/Systems/1
  fence-NAME       for methods other than bmc: a parameter of the fence agent,
                   such as fence-ip, fence-username, fence-password or
                   fence-region; with proxmox and libvirt, fence-ip.NODE is
                   the host of a virtual machine
  fence-plug.NODE  the machine's PDU outlet, or the name of its virtual machine
  host.NODE        the host on which a virtual machine runs
  watchdog         whether a lost node resets itself, and with which
                   tie-breaker: none, witness or disk (none)
  witness          address of the third machine that votes
  sbd-disk         a second, small shared disk for sbd; it is erased
  softdog          whether softdog may replace a hardware watchdog (no)
  node-timeout     seconds without a response before a node is fenced; each
                   failover waits that long (3; 10 with a virtual machine)
  disk             the shared disk for the mail, or drbd
  disk.NODE        with drbd: a machine's disk, partition or volume group
  address          the floating address for the mail clients: the present
                   address of the mail server, or an unused one
  address6         an additional floating IPv6 address (none)
  more-addresses   further floating addresses, IPv4 or IPv6 (none)
  address-command  the program that makes a provider move the address (none)
  address-timeout  the longest time that the provider needs for that (120s)
  address-test     whether the standby can connect to that address (yes)
  alert-to         email address for alerts, not on this mail server (none)
  alert-relay      HOST or HOST:PORT of an external relay for alerts (none)
  alert-user, alert-password  the login at that relay (none)
  alert-from       the sender of the alerts, if the relay requires one (none)
  alert-webhook    an https URL that receives the alerts (none)
  test-mailbox     address of a dedicated account that gets a test message
                   every minute (none)
  test-user, test-password  its IMAP login; the user defaults to the address
These answers are rarely needed:
  mail             the machine that holds the mail now (the one with messages)
  erase            disks to erase although they hold data (none)
  unencrypted      whether encrypted data may move to an unencrypted disk (no)
  close-ports      whether a new pair closes, at each address of both nodes,
                   the ports that the firewall closes today (yes)
  unknown-firewall  whether to continue although setup does not know which
                   ports the firewall closes (no)
  sender-dns       whether to continue although outgoing mail may bounce,
                   because its new address lacks a PTR or SPF record (no)
  cluster, load    whether to create the cluster, and to migrate the mail (yes)
  reset.NODE       whether to restart a machine to test its fencing (yes)
  machine          services, packages and paths that belong to the machine,
                   and do not move with the mail (nothing)
  move             additional directories that move to the mail disk (none)
  selinux, containers  whether to continue although SELinux is enforcing, or
                   although containers are running, which do not move (no)
  snaps            whether to continue although a snap's data do not move (no)
  convert          whether to convert a pair that was made by hand, so
                   that its whole site moves (no)
  postfix          whether to add only Postfix to such a pair (no)
  service.NAME     where one service runs: "mail" moves it with the mail,
                   "both" runs it on both nodes, "stays" is the same as
                   listing it in "machine" (mail)"""

QUESTIONS = [name for line in re.findall(r"^  (\S+(?:, \S+)*)  ", HELP, re.MULTILINE)
             for name in line.split(", ")]
"""The names of all questions, parsed from HELP. A new question must therefore be added there."""

YES_NO_QUESTIONS = ("cluster", "load", "reset.NODE", "selinux", "containers", "snaps",
                    running_pair.CONVERT,
                    running_pair.POSTFIX, watchdog_questions.SOFTDOG, "close-ports",
                    "unknown-firewall", "sender-dns", routed_questions.TEST)
"""The questions whose answer is yes or no."""


def validate(questions: Questions) -> None:
    """Check the file for mistakes that do not depend on the machines. Raises errors.Failed."""
    questions.require_known(QUESTIONS)
    for name in YES_NO_QUESTIONS:
        questions.require_valid(name, lambda _, text: validate_yes_no(text))
    questions.require_valid(f"{inventory_screen.SERVICE_PREFIX}NAME",
                            inventory_screen.validate_service_answer)
    questions.require_valid(watchdog_questions.ANSWER,
                            lambda _, text: text and watchdog_questions.validate_kind(text))
    questions.require_valid(timeout_question.ANSWER,
                            lambda _, text: text and node_timeout.timeout_error(text))
    questions.require_valid(routed_questions.TIMEOUT,
                            lambda _, text: text and routed_questions.validate_timeout(text))
    questions.require_valid("address", lambda _, text: text
                            and change_questions.validate_address(text, 4))
    questions.require_valid(change_questions.MORE,
                            lambda _, text: change_questions.validate_addresses(text))
    questions.require_valid("address6", lambda _, text: "" if text in ("", change_questions.NONE)
                            else change_questions.validate_address(text, 6))
