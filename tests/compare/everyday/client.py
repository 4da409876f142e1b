"""Runs one suite in alternating rounds, and prints a line of JSON for each case. Its argument is JSON too."""

import contextlib
import importlib
import json
import os
import re
import signal
import statistics
import sys
import traceback
from pathlib import Path

from harness import WAIT_S, Broker, Result


@contextlib.contextmanager
def time_limit():
    def expire(*_):
        signal.alarm(5)  # for a cleanup that hangs too
        raise TimeoutError(f"not finished after {WAIT_S} s")

    signal.signal(signal.SIGALRM, expire)
    signal.alarm(WAIT_S)
    try:
        yield
    finally:
        signal.alarm(0)


def medians(case, brokers, rounds):
    results = [[] for _ in brokers]
    sides = list(zip(brokers, results, strict=True))
    for number in range(rounds):
        for broker, of_broker in reversed(sides) if number % 2 else sides:
            os.sync()  # the other broker's unsynced data would be written during this round
            with time_limit(), contextlib.ExitStack() as stack:
                of_broker.append(case.run(broker, case.size, stack))
    return [Result(*map(statistics.median, zip(*each, strict=True)))._asdict() for each in results]


def main():
    job = json.loads(sys.argv[1])
    module, _, name = job["suite"].partition(":")
    brokers = [Broker(**each | {"folder": Path(each["folder"])}) for each in job["brokers"]]
    for case in getattr(importlib.import_module(module), name).cases:
        if case.is_held_out == job["held_out"] and re.search(job["only"], case.title):
            try:
                line = {"results": medians(case, brokers if case.has_peer else brokers[:1], job["rounds"])}
            except Exception:
                line = {"error": traceback.format_exc(limit=-4)}
            print(json.dumps({"title": case.title, **line}), flush=True)


if __name__ == "__main__":
    main()
