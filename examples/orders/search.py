"""Keeps a copy of the shop in an SQLite file, or searches the items of its orders."""

import argparse
import json
import sqlite3
import sys
from contextlib import closing
from functools import partial

import kvnode
from shop import SHOP, run_forever

SCHEMA = """
    PRAGMA journal_mode = WAL;
    CREATE TABLE IF NOT EXISTS copy (key TEXT PRIMARY KEY, value TEXT);
    CREATE TABLE IF NOT EXISTS progress (id INTEGER PRIMARY KEY, position TEXT);
"""
SEARCH = """
    SELECT DISTINCT copy.key, json_extract(copy.value, '$.state') FROM copy, json_each(copy.value, '$.items') AS item
    WHERE instr(item.key, ?) ORDER BY copy.key
"""


def follow(db: sqlite3.Connection, kv: kvnode.Client, position: str | None) -> None:
    """Commits only where the copy is consistent, so a reader of the file never sees half of a transaction."""
    if position is None:
        print("building the index", file=sys.stderr)
        db.execute("DELETE FROM copy")
    with kv.watch_changes(SHOP, position=position, with_values=position is None, whole_transactions=True) as watch:
        for batch in watch:
            for change in batch.events:
                if change.is_deleted:
                    db.execute("DELETE FROM copy WHERE key = ?", [change.key])
                else:
                    db.execute("REPLACE INTO copy VALUES (?, ?)", [change.key, json.dumps(change.value)])
            if batch.is_consistent:
                db.execute("REPLACE INTO progress VALUES (1, ?)", [batch.position])
                db.commit()


def serve(db: sqlite3.Connection, kv: kvnode.Client) -> None:
    db.rollback()
    (position,) = db.execute("SELECT max(position) FROM progress").fetchone()
    try:
        follow(db, kv, position)
    except kvnode.HistoryGoneError:
        follow(db, kv, None)  # readers see the old copy until the new one is complete


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("file")
    parser.add_argument("text", nargs="?", help="a part of an item's name; without it, the file follows the ring")
    given = parser.parse_args()
    with closing(sqlite3.connect(given.file)) as db:
        db.executescript(SCHEMA)
        if given.text is None:
            run_forever(partial(serve, db))
        else:
            for key, state in db.execute(SEARCH, [given.text]):
                print(key, state, sep="\t")


if __name__ == "__main__":
    main()
