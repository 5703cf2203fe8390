"""Submits a job for each number from FIRST to LAST. The job is to square that number."""

import argparse

from kvnode import Operation
from service import connect

BATCH_JOBS = 5000


def new_job(number: int) -> Operation:
    return Operation.put(f"job/{number:06}", {"state": "queued", "number": number, "attempts": 0}, if_absent=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("first", type=int)
    parser.add_argument("last", type=int)
    arguments = parser.parse_args()
    numbers = range(arguments.first, arguments.last + 1)
    with connect() as kv:
        for start in range(0, len(numbers), BATCH_JOBS):
            kv.commit(map(new_job, numbers[start : start + BATCH_JOBS]))
    print(f"submitted {len(numbers)} jobs")
