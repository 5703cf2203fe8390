#!/usr/bin/env python3
"""Saves the backups and exports that a release writes of one small ring.

Usage: generate_files.py PROGRAM ARCHIVE

README.md says what the archive holds.
"""

import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from generate import Ring, pack, until, write_expiring


def has_option(program: Path, text: str) -> bool:
    return text in subprocess.run([program, "--help"], capture_output=True, text=True, check=True).stdout


def fill(ring: Ring, *login: str) -> None:
    for args in (
        ["text", 'grüße, "all"'],
        ["integer", "--json", "123456789012345678901234567890"],
        ["bytes", "--json", '{"$bytes": "AAH/"}'],
        ["document", "--json", '{"list": [0.25, null, true]}'],
        ["first", "--json", "1", "--collection", "jobs"],
    ):
        ring.command("put", *args, *login).check_returncode()


def save_by_command(ring: Ring) -> None:
    ring.grow(1)
    fill(ring)
    write_expiring(ring, 1)
    for args in (["backup", "ring.backup"], ["export", "keys.jsonl"], ["export", "keys.csv"]):
        ring.command(*args).check_returncode()


def save_by_schedule(ring: Ring, has_deltas: bool) -> None:
    login = ["--secret-file", "ring.secret"]
    ring.start(1)
    until(lambda: ring.command("ls", "", *login).returncode == 0, "the ring serves")
    fill(ring, *login)

    def wait_saved(keys: int) -> None:
        def is_saved() -> bool:
            verify = [str(ring.program), "backup", "verify", "destination", "--output", "json", *login]
            return f'"keys":{keys},'.encode() in subprocess.run(verify, cwd=ring.folder, capture_output=True, check=False).stdout

        until(is_saved, f"{keys} plain keys are saved")

    wait_saved(4)
    if has_deltas:
        ring.command("put", "in a delta", "later", *login).check_returncode()
        wait_saved(5)
        ring.command("del", "bytes", *login).check_returncode()
        wait_saved(4)


def main(program: Path, archive: Path) -> None:
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        ring = Ring(program, folder)
        try:
            save_by_command(ring)
        finally:
            ring.kill()
        shutil.rmtree(folder / "data-0")
        if has_option(program, "--backup-to"):
            has_deltas = has_option(program, "--backup-continuous")
            subprocess.run([program, "secret", "new", "ring.secret"], cwd=folder, check=True)
            (folder / "destination").mkdir()
            schedule = ["--backup-continuous"] if has_deltas else ["--backup-every", "10s"]
            ring = Ring(program, folder, "--secret-file", "ring.secret", "--backup-to", "destination", *schedule)
            try:
                save_by_schedule(ring, has_deltas)
            finally:
                ring.kill()
            shutil.rmtree(folder / "data-0")
        pack(folder, archive)


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(Path(sys.argv[1]).resolve(), Path(sys.argv[2]))
