"""A client that breaks a rule on purpose, which the suite must notice; see driver.rs. Arguments: NewId|NewPoint ENDPOINT.

After an error, it sends its commit with a new id or with a new point, instead of unchanged.
"""

import http.client
import json
import sys
import uuid
from typing import Any

MISTAKE, ENDPOINT = sys.argv[1:3]
COLLECTION = "effects"
SENDINGS_MAX = 3


def post(method: str, request: dict[str, Any]) -> dict[str, Any]:
    connection = http.client.HTTPConnection(ENDPOINT, timeout=60)
    try:
        connection.request("POST", f"/kvnode/v1/transactions/{method}", json.dumps(request))
        return json.load(connection.getresponse())
    except OSError as error:
        return {"error": repr(error)}
    finally:
        connection.close()


def count(space: str, key: str) -> str:
    decider = {"key": key} if space == "Plain" else {"collection": COLLECTION}
    request = {"commit_id": str(uuid.uuid4()), "point": post("point", decider)["point"]}
    if space != "Collection":
        request["operations"] = [{"get": {"key": "other"}}, {"add_on_number": {"key": key, "by": 1}}]
    if space != "Plain":
        request |= {"collection": COLLECTION, "edit": {"then": [{"update": {"key": key, "add": 1}}]}}
    for _ in range(SENDINGS_MAX):
        if "error" not in (response := post("commit", request)):
            return "ok" if response["committed"] else f"not-applied {response['denial']}"
        if MISTAKE == "NewId":
            request["commit_id"] = str(uuid.uuid4())
        else:
            request["point"] = post("point", decider)["point"]
    return f"unknown {response['error']}"


for line in sys.stdin:
    _command, space, _form, key, _seconds = line.split()
    print(count(space, key), flush=True)
