# SPDX-License-Identifier: GPL-2.0-or-later
"""What cannot be found out is asked, once: answers are remembered for the next call."""

from __future__ import annotations

import difflib
import getpass
import sys
import textwrap
from typing import Callable, Iterable, Sequence, TypeVar

from mailha.common import errors, text_files
from mailha.console.terminal import WIDTH
from mailha.node.machine import Machine
from mailha.site.node import DIRECTORY, Unreachable

REMEMBERED = f"{DIRECTORY}/answers"

OTHERWISE = "call it in a terminal, or with --answers FILE"

YES, NO = ("yes", "y", "true"), ("no", "n", "false")
"""All that is an answer to a question that has to be agreed to."""

Check = Callable[[str], str]
"""Returns what is wrong with an answer, "" for nothing, or raises errors.Failed with it."""

T = TypeVar("T")


class Hopeless(errors.Failed):
    """A step has failed, and no other answer would help."""


class NobodyAnswers(Hopeless):
    """There is nobody at the terminal, or none.

    otherwise: what to do then.
    """

    def __init__(self, otherwise: str) -> None:
        super().__init__("nobody answers: standard input is at its end", remedy=otherwise)


class Questions:
    """The answers to all questions, by name.

    given: those of --answers; with them nobody is asked. What is missing there has its default.
    agreed: the names of the questions that an option has answered with yes.
    """

    def __init__(self, machine: Machine, given: dict[str, str] | None, agreed: Sequence[str] = ()
                 ) -> None:
        self._agreed = agreed
        self._machine = machine
        self._given = None if given is None else \
            {name.lower(): answer for name, answer in given.items()}
        self._written = given or {}
        self._known = parse(_remembered(machine))
        self._failed = False

    @property
    def is_unattended(self) -> bool:
        """Whether a file has all answers, and nobody is there."""
        return self._given is not None

    def ask(self, name: str, text: str, default: str = "", check: Check = lambda answer: "",
            settled: bool = False, listed: Sequence[str] = ()) -> str:
        """Return an answer; an empty one means the default, which the last call's answer goes over.

        settled: whether that has been seen to be right, so that nobody is asked again unless a step
        has failed. listed: what was shown with a number, by which it may be answered.
        Raises errors.Failed where nobody can be asked and there is none that will do.
        """
        default = self._known.get(name, default)
        if settled and name in self._known and self._given is None and not self._failed:
            return default
        if self._given is not None:
            answer = self._given.get(name.lower()) or default
            wrong = _trouble(check, answer) if answer else "there is no answer"
            if wrong:
                raise errors.Failed(f"{name}: {wrong}", remedy=f"write '{name}: ...' ({text}) into "
                                    "the file of --answers")
            return self.remember(name, answer)
        return self.remember(name, self.ask_once(text, default, check, listed))

    def ask_once(self, text: str, default: str, check: Check = lambda answer: "",
                 listed: Sequence[str] = ()) -> str:
        """Return an answer from the terminal. It is not remembered, so it may be a secret."""
        numbers = {str(number): each for number, each in enumerate(listed, 1)}
        while True:
            answer = read(f"{text}{f' [{default}]' if default else ''}: ", OTHERWISE) or default
            if listed:
                answer = " ".join(numbers.get(word, word) for word in answer.split())
            wrong = _trouble(check, answer) if answer else "there is no default"
            if not wrong:
                return answer
            print(f"  {wrong}", flush=True)

    def known(self, name: str) -> str:
        """Return the answer of an earlier call, "" if there is none."""
        return self._known.get(name, "")

    def proposed(self, name: str) -> str:
        """Return the answer in the file of --answers, or else that of an earlier call, or ""."""
        return (self._given or {}).get(name.lower()) or self.known(name)

    def given(self, prefix: str) -> dict[str, str]:
        """Return the answers in the file of --answers whose names begin so, by the rest of it."""
        return {name[len(prefix):]: answer for name, answer in (self._given or {}).items()
                if name.startswith(prefix)}

    def as_written(self, prefix: str) -> dict[str, str]:
        """Return the same as given(), with the capitals of the names: some of them are paths."""
        return {name[len(prefix):]: answer for name, answer in self._written.items()
                if name.lower().startswith(prefix)}

    def is_given(self, name: str) -> bool:
        """Tell whether there is an answer, in the file of them or from an earlier call."""
        return name.lower() in (self._given or {}) or name in self._known

    def forget(self, *names: str) -> None:
        """Ask these again the next time, and do not propose what was answered."""
        for name in names:
            self._known.pop(name, None)
        self._save()

    def until_right(self, step: Callable[[], T], *forget: str) -> T:
        """Return what a step returns that asks questions; while it fails, it asks them again.

        forget: answers that are not proposed again then. A file of answers is tried once.
        """
        while True:
            try:
                return step()
            except (Hopeless, Unreachable):
                raise
            except errors.Failed as error:
                self._failed = True
                self.forget(*forget)
                if self._given is not None:
                    raise
                print(f"  {error}", flush=True)

    def agree(self, name: str, text: str, given: str = "yes") -> bool:
        """Return whether something may be done. It is asked each time; a file of answers agrees.

        given: what such a file says without this answer. name: "" for what it cannot answer.
        Raises errors.Failed for an answer that is neither yes nor no.
        """
        if self._given is None:
            return name in self._agreed or agrees(text, OTHERWISE)
        answer = self._given.get(name.lower(), given)
        wrong = neither_yes_nor_no(answer)
        if wrong:
            raise errors.Failed(f"{name}: {wrong}",
                                remedy=f"write '{name}: yes' or '{name}: no' ({text})")
        return answer.lower() in YES

    def repeat(self, name: str, text: str, wanted: str) -> bool:
        """Return whether somebody types what only who means it would. It is asked each time."""
        if self._given is not None:
            return wanted in self._given.get(name.lower(), "").split()
        return read(f"{text}: ", OTHERWISE) == wanted

    def password(self, name: str, text: str) -> str:
        """Return a secret. It is not remembered."""
        if self._given is not None:
            if not self._given.get(name.lower()):
                raise errors.Failed(f"{name}: there is no answer",
                                    remedy=f"write '{name}: ...' into the file of --answers")
            return self._given[name.lower()]
        answer = ""
        while not answer:
            answer = secret(f"? {text}: ", OTHERWISE)
        return answer

    def password_hint(self, name: str) -> str:
        """Return why a password in the file of --answers may not be what was meant, or ""."""
        written = (self._given or {}).get(name, "")
        return "" if text_files.value(written) == written else \
            f"quotes and '#' in {name} count as a part of the password; remove them if they are not"

    def require_known(self, names: Iterable[str], nodes: Sequence[str] = ()) -> None:
        """Raise errors.Failed for an answer in the file of --answers that no question has.

        names: of all questions. NAME at the end stands for anything, and NODE for one of the nodes,
        or for anything while they are not known.
        """
        wanted = [*names]
        if nodes:
            wanted = [name.replace("NODE", node.lower()) for name in wanted for node in nodes]
        for given in self._given or ():
            if not any(_fits(given, name) for name in wanted):
                near = difflib.get_close_matches(given, wanted, 1, 0) or [""]
                raise errors.Failed(f"there is no question '{given}'",
                                    remedy=f"correct its name in the file of --answers; '{near[0]}'"
                                           " is the nearest")

    def require_right(self, name: str, trouble: Callable[[str, str], str]) -> None:
        """Raise errors.Failed now for an answer in the file that its question would refuse later.

        name: as for require_known(). trouble: returns what is wrong with a name and its answer.
        """
        for given, answer in (self._given or {}).items():
            wrong = trouble(given, answer) if _fits(given, name) else ""
            if wrong:
                raise errors.Failed(f"{given}: {wrong}",
                                    remedy="correct it in the file of --answers")

    def exchange(self, one: str, other: str) -> None:
        """Propose two answers in each other's place the next time, if there are any."""
        if one in self._known and other in self._known:
            first, second = self._known[one], self._known[other]
            self.remember(one, second)
            self.remember(other, first)

    def remember(self, name: str, answer: str) -> str:
        """Keep an answer for the next call, and return it."""
        if self._known.get(name) != answer:
            self._known[name] = answer
            self._save()
        return answer

    def _save(self) -> None:
        """Keep the answers for the next call."""
        text = "".join(f"{key}: {value}\n" for key, value in self._known.items())
        self._machine.files.make_directory(DIRECTORY, 0o700)
        self._machine.files.write_atomic(REMEMBERED, text.encode(), 0o600)


def load(path: str) -> dict[str, str]:
    """Return the answers in a file. Raises errors.Failed."""
    return text_files.settings(text_files.load(path), path, "the answers")


def parse(text: str) -> dict[str, str]:
    """Return the answers in a text of lines "name: answer". Raises errors.Failed."""
    return {name: answer for _, name, answer in text_files.pairs(text, "the answers")}


def _fits(given: str, name: str) -> bool:
    """Tell whether a name in small letters is that of a question, which may end in NAME or NODE."""
    stem = name.removesuffix("NAME").removesuffix("NODE")
    return given == name if stem == name else given.startswith(stem) and given != stem


def neither_yes_nor_no(answer: str) -> str:
    """Return what is wrong with an answer that has to be yes or no, "" for nothing."""
    return "" if answer.lower() in YES + NO else f"'{answer}' is neither yes nor no"


def _trouble(check: Check, answer: str) -> str:
    """Return what is wrong with an answer, "" for nothing."""
    try:
        return check(answer)
    except errors.Failed as error:
        return str(error)


def _remembered(machine: Machine) -> str:
    try:
        return machine.files.read(REMEMBERED).decode("utf-8")
    except OSError:
        return ""


def read(prompt: str, otherwise: str) -> str:
    """Return what somebody types, without blanks around it.

    otherwise: what to do where nobody can. Raises errors.Failed there.
    """
    print("\n".join(textwrap.wrap(f"? {prompt}", WIDTH - 1, subsequent_indent="  ",
                                  break_long_words=False, break_on_hyphens=False)),
          end=" ", flush=True)
    line = sys.stdin.readline()
    if not line:
        raise NobodyAnswers(otherwise)
    return line.strip()


def agrees(prompt: str, otherwise: str) -> bool:
    """Return whether somebody says yes; who says neither yes nor no is asked again."""
    while True:
        answer = read(f"{prompt} [y/n]: ", otherwise).lower()
        if answer in YES + NO:
            return answer in YES
        print("  answer y or n", flush=True)


def secret(prompt: str, otherwise: str) -> str:
    """Return the same, and do not show it."""
    try:
        return getpass.getpass(prompt)
    except EOFError:
        raise NobodyAnswers(otherwise) from None
