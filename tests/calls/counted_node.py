"""Runs the `plait` command. On each REPORT signal, prints the calls since the last one as a line of JSON."""

import cProfile
import json
import signal
import sys
from collections import Counter

from plait.cli.main import main

REPORT = signal.SIGUSR2


def report(profile):
    profile.disable()
    calls = Counter()
    for entry in profile.getstats():
        if not isinstance(entry.code, str):  # from Python 3.12, `builtins=False` does not exclude them all
            calls[f"{entry.code.co_filename}:{entry.code.co_qualname}"] += entry.callcount
    print(json.dumps(calls), flush=True)
    profile.clear()
    profile.enable()


if __name__ == "__main__":
    profile = cProfile.Profile(builtins=False)
    signal.signal(REPORT, lambda *_: report(profile))
    sys.exit(main())
