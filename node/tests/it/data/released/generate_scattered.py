#!/usr/bin/env python3
"""Grows the ring of 0.5.tar.gz to five nodes, takes it through later releases, and saves its data directories.

Usage: generate_scattered.py ARCHIVE VERSION=PROGRAM...

README.md says what the archive holds.
"""

import subprocess
import sys
import tempfile
import time
from pathlib import Path

from generate import ADDRESSES, ALL_ADDRESSES, Ring, pack, until, write

KEYS = 20
# Long enough for a ring of 16 partitions to move its replicas.
SETTLE_S = 10


def run_release(ring: Ring, version: str) -> None:
    # The placement stays scattered only if the ring has more nodes than copies when its upgrade is finished.
    ring.grow(len(ALL_ADDRESSES))
    until(lambda: ring.command("upgrade", "finish").returncode == 0, f"the upgrade to {version} is finished")
    for number in range(KEYS):
        write(ADDRESSES[0], f"{version}/{number}", number)
    time.sleep(SETTLE_S)


def main(archive: Path, releases: list[str]) -> None:
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run(["tar", "-xzf", str(Path(__file__).with_name("0.5.tar.gz")), "-C", folder], check=True)
        for release in releases:
            version, program = release.split("=")
            ring = Ring(Path(program).resolve(), Path(folder))
            try:
                run_release(ring, version)
            finally:
                ring.kill()
        pack(Path(folder), archive)


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    main(Path(sys.argv[1]), sys.argv[2:])
