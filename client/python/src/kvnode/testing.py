"""A throw-away node for an application's tests."""

import json
import os
import subprocess
import threading

from ._blocking.client import Client

START_TIMEOUT_S = 30


class DevNode:
    """Runs `kvnode dev`: one empty node on free loopback ports, which ends with its `with` block or with this process.

    Args:
        program: The kvnode program. By default it is the variable KVNODE_PROGRAM, or else `kvnode` from the PATH.

    Attributes:
        endpoint: Its HOST:PORT, for `kvnode.Client`, `kvnode.aio.Client` or any other client.
    """

    def __init__(self, program: str | os.PathLike[str] | None = None) -> None:
        program = program or os.environ.get("KVNODE_PROGRAM") or "kvnode"
        try:
            self._process = subprocess.Popen([program, "dev"], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE)
        except OSError as error:
            raise RuntimeError(f"cannot run {program}: {error.strerror}; set KVNODE_PROGRAM to its path") from error
        self._pid = os.getpid()
        try:
            self.endpoint = self._read_endpoint(program)
        except BaseException:
            self.close()
            raise

    def _read_endpoint(self, program: object) -> str:
        assert self._process.stdout is not None
        timer = threading.Timer(START_TIMEOUT_S, self._process.kill)
        timer.start()
        try:
            return str(json.loads(self._process.stdout.readline())["endpoint"])
        except (ValueError, LookupError, TypeError):
            fix = "see its standard error, and check that it is kvnode"
            raise RuntimeError(f"'{program} dev' did not print its endpoint; {fix}") from None
        finally:
            timer.cancel()
            self._process.stdout.close()

    def client(self) -> Client:
        """Returns a new client of the node."""
        return Client(self.endpoint)

    def close(self) -> None:
        """Ends the node, and discards its data. It does nothing in a forked child."""
        if self._pid == os.getpid():
            self._process.kill()
            self._process.wait()

    def __enter__(self) -> "DevNode":  # noqa: PYI034 - typing.Self needs Python 3.11
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
