#!/usr/bin/env python3
"""Saves a ring of 0.8 whose users reach collections through prefixes of their names.

Usage: generate_users.py PROGRAM ARCHIVE

README.md says what the archive holds.
"""

import json
import subprocess
import sys
import tempfile
from pathlib import Path

from generate import ADDRESSES, Ring, pack

ROOT_TOKEN = "the-root-token-of-the-tests"
USERS = {"direct": ["--write", "job"], "by-role": ["--role", "worker"], "reader": ["--read", "jobs"]}


def fill(ring: Ring) -> dict[str, str]:
    """Returns the users' tokens."""
    ring.grow(len(ADDRESSES))
    for collection in ("jobs", "jobs-old", "other"):
        ring.command("put", "k", "stored", "--collection", collection).check_returncode()
    ring.command("user", "role", "set", "worker", "--write", "job").check_returncode()
    tokens = {}
    for name, grants in USERS.items():
        added = ring.command("user", "add", name, *grants)
        added.check_returncode()
        tokens[name] = added.stdout.decode().strip()
    ring.command("backup", "ring.backup").check_returncode()
    return tokens


def main(program: Path, archive: Path) -> None:
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        ring = Ring(program, folder, "--root-token", ROOT_TOKEN, login=("--token", ROOT_TOKEN))
        try:
            tokens = fill(ring)
        finally:
            ring.kill()
        add = [str(program), "user", "--users", "users.toml", "add", "local", "--write", "job"]
        tokens["local"] = subprocess.run(add, cwd=folder, capture_output=True, text=True, check=True).stdout.strip()
        (folder / "tokens.json").write_text(json.dumps(tokens))
        pack(folder, archive)


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(Path(sys.argv[1]).resolve(), Path(sys.argv[2]))
