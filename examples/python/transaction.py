"""Moves an amount from one key to another, exactly once.

Usage: transaction.py ENDPOINT[,ENDPOINT...] FROM TO AMOUNT
"""

import sys

import kvnode


def transfer(kv: kvnode.Client, source: str, target: str, amount: int) -> str:
    def body(tx: kvnode.Transaction) -> str:
        """Runs again if another client has changed one of the keys."""
        balances = tx.get_many([source, target], 0)
        left, arrived = balances[0] - amount, balances[1] + amount
        if left < 0:
            raise ValueError(f"{source} has less than {amount}")
        tx.put(source, left)
        tx.put(target, arrived)
        return f"{source}: {left}, {target}: {arrived}"

    return kv.transaction(body)


if __name__ == "__main__":
    if len(sys.argv) != 5 or sys.argv[2] == sys.argv[3]:
        sys.exit(__doc__)
    try:
        with kvnode.Client(sys.argv[1]) as client:
            print(transfer(client, sys.argv[2], sys.argv[3], int(sys.argv[4])))
    except (ValueError, kvnode.NotAppliedError) as error:
        sys.exit(f"nothing was moved: {error}")
    except kvnode.OutcomeUnknownError as error:
        sys.exit(f"the amount may have been moved: {error}")
