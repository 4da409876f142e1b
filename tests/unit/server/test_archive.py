import trio
from trio.testing import MockClock

from server.archive import BusyTime


def test_busy_time_counts_work_in_progress_and_no_waiting():
    async def check():
        busy_time = BusyTime()
        for is_busy, total_s in [(False, 0), (True, 10), (False, 10), (False, 10), (True, 20)]:
            busy_time.set_busy(is_busy)
            await trio.sleep(10)
            assert busy_time.total_s() == total_s

    trio.run(check, clock=MockClock(autojump_threshold=0))
