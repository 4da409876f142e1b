"""The wait for news in several partitions."""

import gc
import weakref
from types import SimpleNamespace

from node.partition.reading.waiter import Waiter
from replication.runtime.promise import Promise


def test_a_finished_wait_frees_its_request_without_a_collection():
    def wait():
        def has_news():
            return False

        with Waiter() as waiter:
            waiter.watch(SimpleNamespace(watchers={}), has_news)
            waiter.poll(Promise())
        return weakref.ref(has_news)

    gc.disable()
    try:
        assert wait()() is None
    finally:
        gc.enable()
