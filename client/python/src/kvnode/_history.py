"""The rules that keep a history, and the history of one plain key."""

from dataclasses import dataclass, replace

from ._changes import Change, change_of
from ._pages import Parsed
from ._wire import Message


@dataclass(frozen=True)
class HistoryRule:
    """A rule from `Client.keep_history`, with what it keeps at the moment.

    Attributes:
        retention: For how many seconds a change is kept.
        max_bytes: The limit on its changes at one node.
        changes: How many changes it has.
        size_bytes: Their memory, for one replica of each partition.
        oldest_age: The oldest one is at least so many seconds old.
        partitions_cut_short: How many partitions last discarded changes early, for `max_bytes` or for lack of memory.
        partitions_missing: How many partitions do not have the rule yet, or did not answer. The sums lack them.
    """

    prefix: str
    collections: bool
    retention: float
    max_bytes: int
    changes: int
    size_bytes: int
    oldest_age: float
    partitions_cut_short: int
    partitions_missing: int


def rules_of(response: Message) -> list[HistoryRule]:
    return [
        HistoryRule(
            kept["rule"]["prefix"],
            kept["rule"]["collections"],
            int(kept["rule"]["retention_milliseconds"]) / 1000,
            int(kept["rule"]["max_bytes"]),
            int(kept["events"]),
            int(kept["bytes"]),
            int(kept["oldest_age_milliseconds"]) / 1000,
            kept["partitions_cut_by_bytes"] + kept["partitions_cut_by_memory"],
            kept["partitions_pending"] + response["partitions_unreachable"],
        )
        for kept in response["histories"]
    ]


def past_changes(page: Message) -> Parsed[Change]:
    changes = [replace(change_of(each["event"]), age=int(each["age_milliseconds"]) / 1000) for each in page["changes"]]
    return changes, {"before": changes[-1].version} if page["is_more"] else None
