"""Full collections of a large heap, in a process of their own because they change the interpreter's settings."""

import subprocess
import sys

import pytest

PROGRAM = """
import gc, weakref, trio, trio.testing
from server import garbage_collection

class Cycle:
    def __init__(self):
        self.itself = self

async def main():
    with trio.move_on_after(60):
        await garbage_collection.collect_large_heap(trio.sleep, lambda: print("announced"))

garbage_collection.SMALL_HEAP_BLOCKS = 0
garbage_collection.enable()
heap = [Cycle() for _ in range(10_000)]
weakref.finalize(heap[0], print, "collected").atexit = False
for _ in range(garbage_collection.COLLECTIONS_BETWEEN_FULL):
    gc.collect(1)
if gc.get_threshold()[2] == 0:
    print("incremental")
del heap[0]
trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
"""


def test_a_large_heap_is_collected_once_after_an_announcement():
    said = subprocess.check_output([sys.executable, "-c", PROGRAM], text=True).split()
    if "incremental" in said:
        pytest.skip("this interpreter runs no full collections")
    assert said == ["announced", "collected"]
