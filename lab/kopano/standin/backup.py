# SPDX-License-Identifier: GPL-2.0-or-later
"""A stand-in for kopano-backup. This is not Kopano, and it runs without the other stand-ins.

Its answers follow the source of Kopano 8.7.25 and 11.0.2, and none is measured. The comments name
the function in ECtools/backup/kopano_backup, or the module of python-kopano.

*Invented:* the server is the JSON file that $STANDIN_STORES names, and so is an exported store. It
has the release, and each store by the path of its export. A store has its `rules`, and `items`
with a `key`, a `folder` and a `delivered` time. Its `fault` makes an item or the whole store fail.
"""

from __future__ import annotations

import argparse
import json
import os
import sys
import time
from pathlib import Path
from typing import Any

Store = dict[str, Any]


def parse() -> argparse.Namespace:
    """Return the options. Each one that can delete mail is unknown here, and so an error."""
    parser = argparse.ArgumentParser(description="The STAND-IN of mailha's lab, not Kopano")
    for name in ("--output-dir", "--period-begin", "--log-level"):
        parser.add_argument(name, default="")
    for name in ("--restore", "--skip-meta"):
        parser.add_argument(name, action="store_true")
    parser.add_argument("--user", action="append", default=[])
    parser.add_argument("path", nargs="?")
    return parser.parse_args()


class Backup:
    """One run."""

    def __init__(self) -> None:
        self._options, self._file = parse(), Path(os.environ["STANDIN_STORES"])
        self._server = json.loads(self._file.read_text(encoding="utf-8"))
        self._stores: dict[str, Store] = self._server["stores"]

    def run(self) -> int:
        """Return the exit code. Service.start() of 8.7 only logs an exception."""
        try:
            if self._options.restore:
                self._restore(Path(self._options.path))
            else:
                self._export()
        except ConnectionError as error:
            self._log("ERROR", f"Traceback (most recent call last):\n{error}")
            return 0 if self._server["release"] == 8 else 1
        return 0

    def _log(self, level: str, text: str) -> None:
        """log.py: the default level hides INFO, and the default file is stderr."""
        if level != "INFO" or self._options.log_level.upper() == "INFO":
            form = "- backup - {} -" if self._server["release"] == 8 else "[{:8}] backup -"
            print(time.strftime("%F %T"), form.format(level), text, file=sys.stderr)

    def _summary(self, subject: str, changes: int, errors: int) -> None:
        self._log("INFO", f"{subject} 0.10 seconds ({changes} changes, ~1.00/sec, {errors} errors)")

    def _export(self) -> None:
        """Service.backup() and BackupWorker.main(): an error is counted, and changes no code."""
        # parser.py accepts only a day, and ics.py takes its midnight in the local time zone.
        begin = time.mktime(time.strptime(self._options.period_begin, "%Y-%m-%d"))
        all_changes, all_errors = 0, 0
        for name, store in self._jobs().items():
            if store.get("fault") == "store":
                self._log("ERROR", "Traceback (most recent call last):\nMAPIErrorNotFound")
                all_errors += 1
                continue
            path = Path(self._options.output_dir, name)
            path.mkdir(parents=True)
            (path / "lock").touch()
            items = [item for item in store["items"] if item["delivered"] >= begin]
            errors = 0
            if store.get("fault") == "item":
                self._log("ERROR", "could not process change for entryid 00")
                errors, items = 1, items[1:]
            (path / "store").write_text(json.dumps({**store, "items": items}), encoding="utf-8")
            self._summary(f"backing up {path} took", len(items), errors)
            all_changes += len(items)
            all_errors += errors
        self._summary("queue processed in", all_changes, all_errors)

    def _jobs(self) -> dict[str, Store]:
        """Service.create_jobs(): only the export of all stores has a directory for a company."""
        if not self._options.user:
            return self._stores
        by_name = {os.path.basename(path): store for path, store in self._stores.items()}
        for name in self._options.user:
            if name not in by_name:
                sys.exit(f"no such user: '{name}'")
        return {name: by_name[name] for name in self._options.user}

    def _restore(self, path: Path) -> None:
        """Service.restore() and restore_folder(): a duplicate has the same key and folder."""
        by_name = {os.path.basename(name): store for name, store in self._stores.items()}
        if path.name not in by_name:
            sys.exit(f"unable to open store (username: {path.name})")
        store, saved = by_name[path.name], json.loads((path / "store").read_text(encoding="utf-8"))
        if store.get("fault") == "store":
            raise ConnectionError("MAPIErrorNetworkError")
        present = {(item["key"], item["folder"]) for item in store["items"]}
        changes, errors = 0, 0
        for item in saved["items"]:
            if (item["key"], item["folder"]) in present:
                self._log("WARNING", f"skipping duplicate item with sourcekey {item['key']}")
            elif store.get("fault") == "item":
                self._log("ERROR", "Traceback (most recent call last):\nMAPIErrorStoreFull")
                errors += 1
            else:
                store["items"].append(item)
                changes += 1
        if not self._options.skip_meta:
            store["rules"] = saved["rules"]
        self._file.write_text(json.dumps(self._server), encoding="utf-8")
        self._summary("restore completed in", changes, errors)


if __name__ == "__main__":
    sys.exit(Backup().run())
