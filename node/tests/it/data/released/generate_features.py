#!/usr/bin/env python3
"""Saves all that a release stores of a ring with users, a history, an index and quotas, and of its standby.

Usage: generate_features.py PROGRAM ARCHIVE

README.md says what the archive holds.
"""

import shlex
import subprocess
import sys
import tempfile
from pathlib import Path

from generate import ALL_ADDRESSES, Ring, pack, until

LOGIN = ("--secret-file", "ring.secret")
BEFORE_THE_FULL_BACKUP = """
keep-history order/ --for 30d
keep-history --collections tenant/ --for 30d
index add state --prefix order/
put order/1 --json '{"state": "new"}'
put order/2 --json '{"state": "new"}'
put item kept --collection tenant/a
collection quota tenant/a --keys 2
put item kept --collection tenant/b
collection quota tenant/b 1MiB
user role set clerk --collection tenant/a --write ''
"""
IN_DELTAS = ["""put order/1 --json '{"state": "paid"}'""", "del order/2", "put last saved"]


def run(ring: Ring, line: str) -> bytes:
    ran = ring.command(*shlex.split(line))
    if ran.returncode != 0:
        sys.exit(f"error: {line}: {ran.stderr.decode()}")
    return ran.stdout


def save_in_delta(ring: Ring, line: str) -> None:
    before = set(ring.folder.glob("destination/*.delta.age"))
    run(ring, line)
    until(lambda: not set(ring.folder.glob("destination/*.delta.age")) <= before, "a delta is saved")


def fill(ring: Ring) -> None:
    ring.grow(1)
    for line in BEFORE_THE_FULL_BACKUP.strip().splitlines():
        run(ring, line)
    (ring.folder / "app.credential").write_bytes(run(ring, "user add app --write order/ --role clerk --credential"))
    run(ring, "backup --now")
    for line in IN_DELTAS:
        save_in_delta(ring, line)
    run(ring, "backup ring.backup")
    run(ring, "export keys.jsonl")


def follow(ring: Ring) -> None:
    """Starts a standby, which `ring.kill` ends too, and waits until it has a point."""
    flags = ["--listen", ALL_ADDRESSES[1], "--data-dir", "standby", "--standby-of", "destination", "--log", "warn"]
    ring.nodes.append(subprocess.Popen([ring.program, *flags, *LOGIN], cwd=ring.folder, env={}))
    status = [str(ring.program), "status", "--endpoint", ALL_ADDRESSES[1], *LOGIN]
    until(
        lambda: b"at most" in subprocess.run(status, cwd=ring.folder, capture_output=True, check=False).stdout,
        "the standby shows its lag",
    )


def main(program: Path, archive: Path) -> None:
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        subprocess.run([program, "secret", "new", "ring.secret"], cwd=folder, check=True)
        (folder / "destination").mkdir()
        ring = Ring(program, folder, *LOGIN, "--backup-to", "destination", login=LOGIN)
        try:
            fill(ring)
            follow(ring)
        finally:
            ring.kill()
        pack(folder, archive)


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(Path(sys.argv[1]).resolve(), Path(sys.argv[2]))
