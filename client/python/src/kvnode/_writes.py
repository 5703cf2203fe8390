"""Single writes, which are applied at most once even if a proxy repeats their requests."""

import base64
import os

from ._points import Decider
from ._routes import routing_key
from ._transport import Effect, Transport
from ._wire import COMMIT_UNKNOWN, Message
from .errors import OutcomeUnknownError


async def write(transport: Transport, method: str, request: Message) -> Message:
    """Returns the response. The write's own partition records its ticket, so that it depends on no other."""

    async def new_ticket(timeout_s: float) -> str:
        decider = Decider(transport, request.get("collection", ""), routing_key(request) or "")
        point = await decider.point_of_write(timeout_s)
        return base64.b64encode(os.urandom(16) + base64.b64decode(point)).decode()

    try:
        return await transport.call(method, request, Effect.WRITE, tickets=new_ticket)
    except OutcomeUnknownError as error:
        if error.code == COMMIT_UNKNOWN:
            # The ring may have been restored, and would then refuse the other points too.
            transport.points.clear()
        raise
