"""A task's rate limit per key."""

from tests.integration.worker.project import HANG_S


def test_only_the_jobs_of_a_limited_key_wait(app, plait_worker):
    @app.task(queue="crawl", partitions=3, max_deliver_records_per_key_per_s=1 / 3_600)
    def fetch(site: str) -> str:
        return site

    first, second = [fetch.using(key="busy").enqueue("busy") for _ in range(2)]
    plait_worker(app)
    assert first.result(HANG_S) == "busy"
    for site in "abcdef":
        assert fetch.using(key=site).enqueue(site).result(HANG_S) == site
    assert second.status == "waiting"
