"""What a write or a commit knows about its sendings, of which an HTTP proxy may make more than the client does.

Invariants:
1. A write through a proxy has a ticket if it can get one. It gets another only after the response that has used it.
2. If a node behind a proxy was unavailable or refused the login, only that response proves that nothing was applied.
"""

from collections.abc import Awaitable, Callable

from ._http import Connection
from ._wire import UNAUTHENTICATED
from .errors import Error, OutcomeUnknownError, UnavailableError

TICKET_HEADER = "X-Kvnode-Ticket-Bin"
TICKET_USED_HEADER = b"x-kvnode-ticket-used"

# Returns a new ticket within so many seconds. It is empty if the client may not read a point.
TicketSource = Callable[[float], Awaitable[str]]


class Sendings:
    """A commit has its own ID, and so no source of tickets."""

    def __init__(self, source: TicketSource | None) -> None:
        self._source = source
        self.ticket = ""
        # A refusal that may have answered a proxy's repetition of a request that was applied.
        self._doubtful: Error | None = None

    def lacks_ticket_for(self, connection: Connection) -> bool:
        return self._source is not None and not self.ticket and not connection.is_direct

    async def get_ticket(self, timeout_s: float) -> None:
        if self._source is not None:
            self.ticket = await self._source(timeout_s)
        if not self.ticket:
            self._source = None

    def headers(self) -> str:
        return f"{TICKET_HEADER}: {self.ticket}\r\n" if self.ticket else ""

    def note_refusal(self, connection: Connection, error: Error) -> None:
        if TICKET_USED_HEADER in connection.fields:
            self.ticket, self._doubtful = "", None
        elif isinstance(error, UnavailableError) and not connection.is_direct:
            self._doubtful = error
        elif error.code == UNAUTHENTICATED and self.ticket:
            # The login was valid when the point was read, so it may have been for an earlier sending too.
            self._doubtful = error

    def raise_if_in_doubt(self) -> None:
        if (error := self._doubtful) is not None:
            message = "the outcome is unknown, because a proxy may have sent the request to another node before"
            fix = "read the key before retrying: the operation may have been applied"
            raise OutcomeUnknownError("KV-OP-002", message, f"{error.code}: {error.cause}", fix) from error
