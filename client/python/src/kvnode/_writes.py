"""Single writes, which are applied at most once even if a proxy repeats their requests."""

import base64
import os

from ._attempt import ENDPOINT_REJECTED, is_not_routed
from ._points import Decider
from ._routes import routing_key
from ._shortcut import Shortcut
from ._transport import Effect, Transport
from ._wire import COMMIT_UNKNOWN, PERMISSION_DENIED, Message
from .errors import AccessDeniedError, Error, OutcomeUnknownError


async def write(transport: Transport, method: str, request: Message, shortcut: Shortcut | None = None) -> Message:
    """Returns the response. The write's own partition records its ticket, so that it depends on no other."""

    async def new_ticket(timeout_s: float) -> str:
        decider = Decider(transport, request.get("collection", ""), routing_key(request) or "")
        try:
            point = await decider.point_of_write(timeout_s)
        except Error as error:
            # The write's own error names the right permission. Or a proxy passes only some methods.
            if error.code in (PERMISSION_DENIED, ENDPOINT_REJECTED) or is_not_routed(error):
                return ""
            raise
        return base64.b64encode(os.urandom(16) + base64.b64decode(point)).decode()

    try:
        return await transport.call(method, request, Effect.WRITE, tickets=new_ticket, shortcut=shortcut)
    except OutcomeUnknownError as error:
        if error.code == COMMIT_UNKNOWN or isinstance(error.__cause__, AccessDeniedError):
            # A restored ring would refuse the other points too. A login that has ended fails the next read of one.
            transport.points.clear()
        raise
