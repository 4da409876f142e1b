"""A session's access to jobs. Like a peek or a purge, it needs the right to read their queue."""

from __future__ import annotations

from node.broker.access.guard import GuardedService
from node.partition.jobs.reader import Wanted
from plait.wire.headers.jobs import JobId
from plait.wire.jobs import JobPage, JobReport
from replication.runtime.promise import Promise


class SessionJobs(GuardedService):
    def get(self, job: JobId, wanted: Wanted, wait_ms: int = 0) -> Promise[JobReport]:
        key = self._guard.key("read", job.queue)
        return self._guard.watch_poll(key, self._broker.jobs.get(job._replace(queue=key), wanted, wait_ms))

    def page(self, name: str, start: tuple[int, int], limit: int, task: str, status: str) -> Promise[JobPage]:
        return self._broker.jobs.page(self._guard.key("read", name), start, limit, task, status)

    def cancel_key(self, name: str) -> str:
        key = self._guard.key("read", name)
        self._guard.check_acl("topic", "delete", key)  # raises only if a Kafka ACL denies deleting
        return key

    def cancel(self, job: JobId) -> Promise[JobReport]:
        key = self.cancel_key(job.queue)
        with self._guard.log("cancel message", key, partition=job.partition, offset=job.offset) as audited:
            return audited.follow(self._broker.jobs.cancel(job._replace(queue=key)))

    def retry(self, job: JobId) -> Promise[JobReport]:
        """Also needs the right to write to the queue that the message goes to."""
        guard = self._guard
        key = guard.key("read", job.queue)
        with guard.log("retry message", key, partition=job.partition, offset=job.offset) as audited:
            retry = self._broker.jobs.retry(job._replace(queue=key), guard.names.prefix, self._may_write)
            return audited.follow(retry)

    def _may_write(self, key: str) -> None:
        source = self._guard.catalogue.topic(key)
        is_topic = source is not None and source.kind == "topic"  # its subscription only reads the record again
        self._guard.require("read" if is_topic else "write", key)
