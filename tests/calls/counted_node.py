"""A broker process that counts its calls. In that process, `run` writes the counts on each REPORT."""

import cProfile
import json
import os
import signal
import sys
import threading
import time
from collections import Counter
from pathlib import Path

from plait.broker_process import BrokerProcess
from plait.cli.main import main

REPORT = signal.SIGUSR2
TIMEOUT_S = 600


def count_calls(broker: BrokerProcess, *, everything=False, prelude=""):
    """Make a broker count from its next start. `everything` includes threads and C functions."""
    program = f"{prelude}\nfrom {__name__} import run\nrun({str(broker.folder / 'calls.json')!r}, {everything})"
    broker.program = (sys.executable, "-c", program)


def take_calls(broker: BrokerProcess):
    """Return the calls since the last time, by `file:function`."""
    file, deadline_s = broker.folder / "calls.json", time.monotonic() + TIMEOUT_S
    file.unlink(missing_ok=True)
    broker.process.send_signal(REPORT)
    while not file.exists():
        assert broker.is_running, broker.log_tail()
        assert time.monotonic() < deadline_s, "the broker did not report its calls"
        time.sleep(0.001)
    return Counter(json.loads(file.read_text()))


def run(file, everything):
    profiles, reported = [], Counter()

    def start_profile(*_):
        profiles.append(cProfile.Profile(builtins=everything))
        profiles[-1].enable()

    def report(*_):
        profiles[0].disable()
        calls = Counter()
        for entry in (entry for profile in profiles for entry in profile.getstats()):
            if not isinstance(code := entry.code, str):
                calls[f"{code.co_filename}:{code.co_qualname}"] += entry.callcount
            elif everything:  # from Python 3.12, `builtins=False` does not exclude them all
                calls[code] += entry.callcount
        Path(f"{file}.new").write_text(json.dumps(added := calls - reported))
        os.replace(f"{file}.new", file)
        reported.update(added)
        profiles[0].enable()

    signal.signal(REPORT, report)
    if everything and sys.version_info < (3, 12):  # later, one profile sees all threads
        threading.setprofile(start_profile)
    start_profile()
    if not everything:
        profiles[0].disable()  # until the first report, for a quick start
    sys.exit(main())
