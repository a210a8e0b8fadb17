# SPDX-License-Identifier: GPL-2.0-or-later
"""Ask the administrator questions, and remember the answers for the next run.

Each answer has a name, such as "bmc-user". It comes from the terminal, or from the answers file of
`mailha setup --answers`. A "remembered" answer is one that an earlier run has saved.
"""

from __future__ import annotations

import difflib
import getpass
import sys
from typing import Callable, Iterable, NamedTuple, Sequence, TypeVar

from mailha.common import activity, errors, text_files
from mailha.console.terminal import WIDTH, escape, wrap
from mailha.node.machine import Machine
from mailha.pair.node import NodeUnreachable
from mailha.pair.paths import DIRECTORY

REMEMBERED_FILE = f"{DIRECTORY}/answers"

NO_TERMINAL_REMEDY = "run the command in a terminal, or with --answers FILE"

YES, NO = ("yes", "y", "true"), ("no", "n", "false")
"""The valid answers to a yes/no question."""

Check = Callable[[str], str]
"""Validates an answer: returns the problem ("" if there is none), or raises errors.Failed."""

T = TypeVar("T")


class FatalError(errors.Failed):
    """A step has failed, and a different answer would not help."""


class EndOfInput(FatalError):
    """A question cannot be asked, because standard input is at end of file."""

    def __init__(self, remedy: str) -> None:
        super().__init__("cannot read an answer: end of file on standard input", remedy=remedy)


class Question(NamedTuple):
    """A question whose answer is one word. The fields are the arguments of Questions.ask()."""

    name: str
    text: str
    default: str = ""
    check: Check = lambda answer: ""


class Questions:
    """Asks questions, and keeps their answers by name.

    given: the contents of the answers file, or None. With a file, no questions are asked, and a
        missing answer takes its default.
    agreed: the names of the questions that a command-line option has answered with yes.
    is_resumed: True while this run continues the dialogue of one that a restart has ended. No
        question is then repeated, unless its answer is no longer valid.
    is_dry_run: True if the answers are remembered only until this run ends.
    """

    def __init__(self, machine: Machine, given: dict[str, str] | None, agreed: Sequence[str] = ()
                 ) -> None:
        self._agreed_by_option = agreed
        self._machine = machine
        self._file_answers_original_case = given or {}
        self._file_answers = None if given is None else \
            {name.lower(): answer for name, answer in given.items()}
        self._remembered = _with_current_names(parse(_read_remembered(machine)))
        self._has_failed = False
        self.is_resumed = False
        self.is_dry_run = False

    @property
    def is_unattended(self) -> bool:
        """True if the answers come from a file, and not from the terminal."""
        return self._file_answers is not None

    def ask(self, name: str, text: str, default: str = "", check: Check = lambda answer: "",
            reuse: bool = False, listed: Sequence[str] = ()) -> str:
        """Ask a question and return the answer. A remembered answer replaces the default.

        reuse: True if the remembered answer has been verified. The question is then asked again
            only after a step has failed.
        listed: the choices that were shown as a numbered list. Their numbers are valid answers.

        Raises errors.Failed if the answers file contains no valid answer.
        """
        default = self._remembered.get(name, default)
        if self._is_answered(name, check, reuse):
            return default
        if self._file_answers is not None:
            answer = self._file_answers.get(name.lower()) or default
            problem = _validate(check, answer) if answer else "the answer is missing"
            if problem:
                raise errors.Failed(f"{name}: {problem}",
                                    remedy=f"write '{name}: ...' ({text}) in the answers file")
            return self.remember(name, answer)
        return self.remember(name, self.ask_once(text, default, check, listed))

    def will_ask(self, name: str, check: Check, reuse: bool) -> bool:
        """Return True if ask() would prompt, so that the question needs its explanation."""
        return not self.is_unattended and not self._is_answered(name, check, reuse)

    def _is_answered(self, name: str, check: Check, reuse: bool) -> bool:
        """Return True if the remembered answer is used without a question."""
        if name not in self._remembered or self.is_unattended or self._has_failed:
            return False
        return reuse or self.is_resumed and not _validate(check, self._remembered[name])

    def ask_together(self, text: str, parts: Sequence[Question], reuse: bool = False) -> list[str]:
        """Ask several questions with one prompt, and return the answers.

        A part whose word is missing or wrong is then asked separately.
        """
        if len(parts) < 2 or self.is_unattended:
            return [self.ask(*part, reuse=reuse) for part in parts]
        defaults = [self._remembered.get(part.name, part.default) for part in parts]
        if all(self._is_answered(part.name, part.check, reuse) for part in parts):
            return defaults
        words = _words(self.ask_once(
            text, " ".join(defaults) if all(defaults) else "",
            lambda line: "" if len(_words(line)) <= len(parts)
            else f"answer with {len(parts)} words"))
        answers = []
        for number, part in enumerate(parts):
            word = words[number] if number < len(words) else ""
            problem = word and _validate(part.check, word)
            if problem:
                _explain(f"{word}: {problem}")
            if problem or not word:
                word = self.ask_once(part.text, defaults[number], part.check)
            answers.append(self.remember(part.name, word))
        return answers

    def ask_once(self, text: str, default: str, check: Check = lambda answer: "",
                 listed: Sequence[str] = ()) -> str:
        """Ask at the terminal and return the answer. It is not remembered, so it may be secret."""
        numbers = {str(number): choice for number, choice in enumerate(listed, 1)}
        while True:
            answer = read(f"{text}{f' [{default}]' if default else ''}: ",
                          NO_TERMINAL_REMEDY) or default
            if listed:
                answer = " ".join(numbers.get(word, word) for word in answer.split())
            problem = _validate(check, answer) if answer else "an answer is required"
            if not problem:
                return answer
            _explain(problem)

    def known(self, name: str) -> str:
        """Return the answer from an earlier run, "" if there is none."""
        return self._remembered.get(name, "")

    def proposed(self, name: str) -> str:
        """Return the answer from the answers file, or else from an earlier run, or else ""."""
        return (self._file_answers or {}).get(name.lower()) or self.known(name)

    def given(self, prefix: str) -> dict[str, str]:
        """Return the answers in the file whose names have this prefix. The keys omit the prefix.

        So given("") returns all answers in the file. Without a file, the result is empty.
        """
        return {name[len(prefix):]: answer for name, answer in (self._file_answers or {}).items()
                if name.startswith(prefix)}

    def as_written(self, prefix: str) -> dict[str, str]:
        """Like given(), but keep the case of the names, because some of them are paths."""
        return {name[len(prefix):]: answer
                for name, answer in self._file_answers_original_case.items()
                if name.lower().startswith(prefix)}

    def is_given(self, name: str) -> bool:
        """Return True if the answers file or an earlier run provides this answer."""
        return name.lower() in (self._file_answers or {}) or name in self._remembered

    def forget(self, *names: str) -> None:
        """Delete remembered answers, so that they are no longer offered as defaults."""
        for name in names:
            self._remembered.pop(name, None)
        self._save()

    def retry(self, step: Callable[[], T], *names_to_forget: str) -> T:
        """Repeat a step that asks questions until it succeeds, and return its result.

        With an answers file, the step runs only once.

        names_to_forget: the remembered answers to delete after a failure.
        """
        while True:
            try:
                return step()
            except (FatalError, NodeUnreachable):
                raise
            except errors.Failed as error:
                self._has_failed = True
                self.forget(*names_to_forget)
                if self._file_answers is not None:
                    raise
                _explain(str(error))

    def agree(self, name: str, text: str, given: str = "yes") -> bool:
        """Ask a yes/no question, and return True for yes. The answer is not remembered.

        name: the name in the answers file, or "" if the file cannot answer this question.
        given: the answer to assume if there is an answers file, but it lacks this answer.

        Raises errors.Failed if the answer in the file is neither yes nor no.
        """
        if self._file_answers is None:
            return name in self._agreed_by_option or ask_yes_no(text, NO_TERMINAL_REMEDY)
        answer = self._file_answers.get(name.lower(), given)
        problem = validate_yes_no(answer)
        if problem:
            raise errors.Failed(f"{name}: {problem}",
                                remedy=f"write '{name}: yes' or '{name}: no' ({text})")
        return answer.lower() in YES

    def accept(self, name: str, text: str) -> bool:
        """Ask whether a risk is accepted. A yes outlasts the restart; a file's default is no."""
        if self.is_resumed and not self.is_unattended and self.known(name):
            return True
        is_accepted = self.agree(name, text, given=NO[0])
        if is_accepted:
            self.remember(name, YES[0])
        return is_accepted

    def confirm_word(self, name: str, text: str, expected: str) -> bool:
        """Ask for a word as confirmation, and return True if it matches. It is not remembered."""
        if self._file_answers is not None:
            return expected in self._file_answers.get(name.lower(), "").split()
        return read(f"{text}: ", NO_TERMINAL_REMEDY) == expected

    def password(self, name: str, text: str) -> str:
        """Ask for a password. It is not remembered."""
        if self._file_answers is not None:
            if not self._file_answers.get(name.lower()):
                raise errors.Failed(f"{name}: the answer is missing",
                                    remedy=f"write '{name}: ...' in the answers file")
            return self._file_answers[name.lower()]
        answer = ""
        while not answer:
            answer = read_secret(f"? {text}: ", NO_TERMINAL_REMEDY)
        return answer

    def password_hint(self, name: str) -> str:
        """Return a hint if a password in the answers file seems to contain quotes or a comment."""
        written = (self._file_answers or {}).get(name, "")
        return "" if text_files.parse_value(written) == written else \
            f"quotes and '#' in {name} are part of the password; remove them if that is not " \
            "intended"

    def require_known(self, names: Iterable[str], nodes: Sequence[str] = ()) -> None:
        """Raise errors.Failed if the answers file contains an unknown name.

        names: the valid names. A trailing NAME matches anything. A trailing NODE matches one of
            `nodes`, or anything if no nodes are given.
        """
        valid = [*names]
        if nodes:
            valid = [name.replace("NODE", node.lower()) for name in valid for node in nodes]
        for name_in_file in self._file_answers or ():
            if not any(_matches(name_in_file, name) for name in valid):
                similar = difflib.get_close_matches(name_in_file, valid, 1, 0) or [""]
                raise errors.Failed(f"unknown question '{name_in_file}'",
                                    remedy="correct the name in the answers file; the most similar "
                                           f"one is '{similar[0]}'")

    def require_valid(self, name: str, validate: Callable[[str, str], str]) -> None:
        """Validate answers in the file before their question comes up. Raises errors.Failed.

        name: a question name, as for require_known().
        validate: called with a name and its answer; returns the problem.
        """
        for given_name, answer in (self._file_answers or {}).items():
            problem = validate(given_name, answer) if _matches(given_name, name) else ""
            if problem:
                raise errors.Failed(f"{given_name}: {problem}", remedy="correct the answers file")

    def exchange(self, name: str, other_name: str) -> None:
        """Swap two remembered answers, if both exist."""
        if name in self._remembered and other_name in self._remembered:
            first, second = self._remembered[name], self._remembered[other_name]
            self.remember(name, second)
            self.remember(other_name, first)

    def remember(self, name: str, answer: str) -> str:
        """Remember an answer for the next run, and return it."""
        if self._remembered.get(name) != answer:
            self._remembered[name] = answer
            self._save()
        return answer

    def _save(self) -> None:
        """Write the remembered answers to their file."""
        if self.is_dry_run:
            return
        text = "".join(f"{key}: {value}\n" for key, value in self._remembered.items())
        self._machine.files.make_directory(DIRECTORY, 0o700)
        self._machine.files.write_atomic(REMEMBERED_FILE, text.encode(), 0o600)


def load(path: str) -> dict[str, str]:
    """Return the answers in a file. Raises errors.Failed."""
    data = text_files.from_utf_16(text_files.load(path))
    return text_files.parse_settings(data, path, "the answers")


def parse(text: str) -> dict[str, str]:
    """Parse lines of the form "name: answer". Raises errors.Failed."""
    return {name: answer for _, name, answer in text_files.parse_pairs(text, "the answers")}


def _words(line: str) -> list[str]:
    return line.replace(",", " ").split()


def _with_current_names(remembered: dict[str, str]) -> dict[str, str]:
    """Translate the words "tell", "neighbour." and "nobody", which REMEMBERED_FILE may have."""
    answers = {}
    for name, answer in remembered.items():
        if name == "tell":
            name = "alert-to"
        elif name.startswith("neighbour."):
            name = "service." + name.removeprefix("neighbour.")
        if name == "alert-to" and answer == "nobody":
            answer = "none"
        answers[name] = answer
    return answers


def _matches(name_in_file: str, name: str) -> bool:
    """Return True if a lowercase name matches a question, whose name may end in NAME or NODE."""
    stem = name.removesuffix("NAME").removesuffix("NODE")
    return name_in_file == name if stem == name else name_in_file.startswith(stem) \
        and name_in_file != stem


def validate_yes_no(answer: str) -> str:
    """Return the problem with the answer to a yes/no question, "" if there is none."""
    return "" if answer.lower() in YES + NO else f"'{answer}' is neither yes nor no"


def _validate(check: Check, answer: str) -> str:
    """Return the problem with an answer, "" if there is none."""
    try:
        return check(answer)
    except errors.Failed as error:
        return str(error)


def _read_remembered(machine: Machine) -> str:
    try:
        return machine.files.read(REMEMBERED_FILE).decode("utf-8")
    except OSError:
        return ""


def _explain(problem: str) -> None:
    """Say why a question is asked again."""
    with activity.hidden():
        print(escape(f"  {problem}"), flush=True)


def read(prompt: str, remedy: str) -> str:
    """Print a prompt, and return the typed line without surrounding spaces.

    remedy: the remedy for the EndOfInput error that is raised at end of file.
    """
    lines = wrap(escape(f"? {prompt}"), indent="  ", width=WIDTH - 1)
    with activity.hidden():
        print("\n".join(lines), end=" ", flush=True)
        line = sys.stdin.readline()
    if not line:
        raise EndOfInput(remedy)
    return line.strip()


def ask_yes_no(prompt: str, remedy: str) -> bool:
    """Ask until the answer is yes or no, and return True for yes."""
    while True:
        answer = read(f"{prompt} [y/n]: ", remedy).lower()
        if answer in YES + NO:
            return answer in YES
        _explain("answer y or n")


def read_secret(prompt: str, remedy: str) -> str:
    """Like read(), but do not echo the input."""
    try:
        with activity.hidden():
            return getpass.getpass(prompt)
    except EOFError:
        raise EndOfInput(remedy) from None
