# SPDX-License-Identifier: GPL-2.0-or-later
"""What the command line of a backup program says about its target, and what its exit code means."""

from __future__ import annotations

import os
import re
import shlex
from dataclasses import dataclass, field
from string import Template
from typing import Iterator, Mapping, Sequence

ARCHIVE = re.compile(r".*\.(tar(\.\w+)*|tgz|tbz2?|txz|zip|7z|cpio|gz|bz2|xz|zst)")
"""Matches the name of an archive."""

_WARNING_CODES = {"tar": (1,), "restic": (3,), "borg": (1, 100, 107), "rsync": (24,)}
"""The exit codes after a file has changed or vanished, which is normal while mail arrives."""

_TARGET_OPTIONS = {"tar": ("-f", "--file"), "bsdtar": ("-f", "--file"),
                   "restic": ("-r", "--repo"), "borg": ("-r", "--repo"),
                   "cp": ("-t", "--target-directory")}
_OTHER_TARGET_OPTIONS = ("--repo", "--repository", "--target", "--dest", "--destination")
_TARGET_VARIABLES = {"tar": "TAPE", "restic": "RESTIC_REPOSITORY", "borg": "BORG_REPO"}

PATHS = "$@"
"""Stands for the paths that mailha appends."""

UMASK = 0o077
"""The umask of the backup program. An archive holds all mail and all passwords."""

_TAR_LETTERS_WITH_VALUE = "bCfFgHIKLNTVX"

_SHELLS = ("sh", "bash", "dash")
_SCRIPT_OPTION = r"-[a-z]*c[a-z]*"
_WRAPPERS = ("env", "exec", "nice", "ionice", "chrt", "nocache", "nohup", "timeout", "time",
             "flock", "chronic")


@dataclass
class BackupCommand:
    """One call of a program.

    program: its name without the directory.
    directory: its working directory.
    stdout: the file to which a shell redirects its output, or "".
    appends: True if that redirection is ">>".
    """

    program: str
    arguments: list[str]
    environment: dict[str, str] = field(repr=False)
    directory: str
    stdout: str = ""
    appends: bool = False
    umask: int = UMASK

    def values(self, *options: str) -> list[str]:
        """Return the values of options, written as "-o X", "-oX", "--option X" or "--option=X"."""
        values = []
        for word, following in zip(self.arguments, [*self.arguments[1:], ""]):
            name, _, value = word.partition("=")
            if word in options:
                values.append(following)
            elif name in options:
                values.append(value)
            elif word[:2] in options:
                values.append(word[2:])
        return values

    @property
    def excluded(self) -> list[str]:
        """The patterns of the paths that the program does not save."""
        return self.values("--exclude", "--iexclude", "-e")

    @property
    def stays_on_file_system(self) -> bool:
        """True if the program does not save a mount below one of its paths."""
        return "--one-file-system" in self.arguments or "-x" in self.arguments

    @property
    def prints_archive(self) -> bool:
        """True if the program writes the backup to its standard output."""
        return self.program in ("tar", "bsdtar") and set(self.locations()) <= {"-", "/dev/stdout"}

    @property
    def copies_paths(self) -> bool:
        """True if the program makes a copy of each of the backup's paths, and no archive."""
        return self.program in ("rsync", "cp") and PATHS in self.arguments

    def targets(self) -> Iterator[str]:
        """Yield the absolute local paths to which the program writes the backup."""
        locations = [self.stdout] if self.prints_archive or ARCHIVE.fullmatch(self.stdout) \
            else self.locations()
        for location in locations:
            path = location.removeprefix("local:").removeprefix("file://")
            # Skip HOST:PATH, a URL, and a path that begins with an unknown value.
            if path and not re.match(r"[^/]*:|[$`]", path):
                yield os.path.join(self.directory, os.path.expanduser(path))

    def locations(self) -> list[str]:
        """Return the targets as the command line names them, also the remote ones."""
        locations = self.values(*_TARGET_OPTIONS.get(self.program, _OTHER_TARGET_OPTIONS))
        operands = [word for word in self.arguments
                    if not word.startswith("-") and word not in self.excluded]
        if self.program == "borg":
            locations += [word.rpartition("::")[0] for word in operands]
        elif self.copies_paths and operands[-2:-1] == [PATHS]:
            locations.append(operands[-1])
        elif self.program not in _TARGET_OPTIONS:
            locations += [word for word in operands
                          if ARCHIVE.fullmatch(word) or word.startswith("file://")]
        if not any(locations) and self.program in _TARGET_VARIABLES:
            locations = [self.environment.get(_TARGET_VARIABLES[self.program], "")]
        if not any(locations) and self.program == "restic":
            locations = [self._repository_from_file()]
        return list(filter(None, locations))

    def _repository_from_file(self) -> str:
        names = [*self.values("--repository-file"),
                 self.environment.get("RESTIC_REPOSITORY_FILE", "")]
        path = os.path.join(self.directory, names[0])
        if not os.path.isfile(path):        # a pipe can be read only once
            return ""
        try:
            with open(path, "rb") as file:
                return os.fsdecode(file.readline().strip())
        except OSError:
            return ""


def parse(command: Sequence[str], environment: Mapping[str, str], directory: str
          ) -> list[BackupCommand]:
    """Return the calls in a command, also behind a wrapper such as nice(1) and in "sh -c"."""
    if not command:
        return []
    names = [os.path.basename(word) for word in command]
    start = 0
    if names[0] in _WRAPPERS or "=" in command[0]:
        start = next((index for index, name in enumerate(names) if "=" not in command[index]
                      and name in (*_TARGET_OPTIONS, *_WARNING_CODES, *_SHELLS)), 0)
    program, arguments = names[start], list(command[start + 1:])
    variables = {**environment, **_assignments(command[:start])}
    if program in _SHELLS:
        for option, script in zip(arguments, arguments[1:]):
            if re.fullmatch(_SCRIPT_OPTION, option):
                return _parse_script(script, variables, directory)
    if program in ("tar", "bsdtar"):
        arguments = list(_separate_tar_options(arguments))
    return [BackupCommand(program, arguments, variables, directory)]


def is_written_to_stdout(calls: Sequence[BackupCommand], stdout: str) -> bool:
    """Return True if a command prints the backup. stdout: the file that its output goes to."""
    prints_archive = len(calls) == 1 and calls[0].prints_archive and not calls[0].stdout
    return prints_archive or bool(ARCHIVE.fullmatch(stdout))


def is_known(calls: Sequence[BackupCommand]) -> bool:
    """Return True if a command is one call of a program that prints an archive only on request."""
    return len(calls) == 1 and calls[0].program in (*_TARGET_OPTIONS, *_WARNING_CODES)


def with_script_name(command: Sequence[str]) -> list[str]:
    """Complete "sh -c SCRIPT". The shell would take the first path for $0, which "$@" lacks."""
    if len(command) < 3:
        return list(command)
    shell, option, script = command[-3:]
    is_script = os.path.basename(shell) in _SHELLS and re.fullmatch(_SCRIPT_OPTION, option)
    if is_script and re.search(r"\$\{?[@*]", script) and not re.search(r"\$\{?0", script):
        return [*command, "sh"]
    return list(command)


def has_saved(calls: Sequence[BackupCommand], code: int) -> bool:
    """Return True if the exit code of a command means that there is a backup.

    With several calls or a redirection, the code may come from something other than the program.
    """
    if len(calls) == 1 and (calls[0].appends or not calls[0].stdout):
        return code in (0, *_WARNING_CODES.get(calls[0].program, ()))
    return code == 0


def may_not_have_run(command: Sequence[str], calls: Sequence[BackupCommand], code: int,
                     was_read: bool | None) -> bool:
    """Return True if an exit code may be that of a wrapper, such as flock(1) with a busy lock.

    was_read: whether the last of the appended paths was opened; None if that is unknown.
    """
    names = [os.path.basename(word) for word in command]
    if was_read or len(calls) != 1 or calls[0].program == names[0]:
        return False
    # A program in "sh -c" may have its own list of paths.
    return code != 0 or (was_read is False and set(names).isdisjoint(_SHELLS))


def _assignments(words: Sequence[str]) -> dict[str, str]:
    return dict(word.split("=", 1) for word in words if "=" in word)


def _parse_script(script: str, variables: dict[str, str], directory: str) -> list[BackupCommand]:
    """Return the calls in a line of shell. Nothing is run, so $(...) stays unknown."""
    calls = []
    umask = UMASK
    for raw_words in _simple_commands(re.sub(r"\$\([^()]*\)|`[^`]*`", "${...}", script)):
        words = [Template(word).safe_substitute(variables) for word in raw_words]
        stdout = ""
        redirection = next((word for word in words[1:-1] if word in (">", ">>")), "")
        if redirection:
            index = words.index(redirection, 1)
            stdout = words[index + 1]
            del words[index:index + 2]
        if words[0] == "export" or all("=" in word for word in words):
            variables.update(_assignments(words))
        elif words[0] == "cd":
            directory = os.path.join(directory, words[-1])
        elif re.fullmatch(r"umask [0-7]{1,4}", " ".join(words)):
            umask = int(words[1], 8)
        if _is_setting(raw_words):
            continue
        for call in parse(words, variables, directory):
            call.stdout = call.stdout or stdout
            call.appends = redirection == ">>"
            if call.umask == UMASK:
                call.umask = umask
            calls.append(call)
    return calls


def _is_setting(words: Sequence[str]) -> bool:
    """Return True if a command only changes the shell, and cannot be the cause of an exit code.

    "cd", "." and NAME=$(...) can fail with code 1, which would pass for a warning of tar.
    """
    if words[0] == "export":
        return all(re.match(r"[A-Za-z_]\w*(=|$)", word) for word in words[1:])
    if re.fullmatch(r"umask [0-7]{1,4}|set -[ex]+", " ".join(words)):
        return True
    return all(re.match(r"[A-Za-z_]\w*=", word) and "${" not in word for word in words)


def _simple_commands(script: str) -> list[list[str]]:
    """Split a line of shell into the words of each command, without the redirections of stderr."""
    lexer = shlex.shlex(re.sub(r"\s2>>?\s*&?[^\s;|&]+|\\\n", " ", script), posix=True,
                        punctuation_chars="();|&>\n")
    lexer.whitespace, lexer.whitespace_split = " \t", True
    commands: list[list[str]] = [[]]
    try:
        for word in lexer:
            if word and not word.strip("();|&\n"):
                commands.append([])
            else:
                commands[-1].append(word)
    except ValueError:
        return []       # an open quote, which the shell reports
    return list(filter(None, commands))


def _separate_tar_options(arguments: Sequence[str]) -> Iterator[str]:
    """Yield the arguments of tar, with "czf X" and "-czfX" rewritten so that "-f" begins a word."""
    rest = list(arguments)
    if rest and not rest[0].startswith("-"):
        for letter in rest.pop(0):
            yield f"-{letter}"
            if letter in _TAR_LETTERS_WITH_VALUE and rest:
                yield rest.pop(0)
    for word in rest:
        yield re.sub(f"^-[^-{_TAR_LETTERS_WITH_VALUE}]+f", "-f", word)
