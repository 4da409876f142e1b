"""`Queue`: a work queue."""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from typing import Unpack

import anyio

from plait.client.destination import Description, Destination, DestinationClient
from plait.client.messages.delivery import DeliveryOptions
from plait.client.messages.types import Headers, Message, Received
from plait.client.messages.values import Text, Value
from plait.client.queues.admin import REDRIVE_POLL_S, RedriveStatus, begin_redrive, purge, redrive_status
from plait.client.queues.browse import PAGE_ITEMS, Browsable, Page
from plait.client.queues.consumer import PREFETCH_RECORDS, Attachment, Consumer, check_prefetch
from plait.client.queues.flow import PREFETCH_BYTES, check_prefetch_bytes
from plait.client.queues.jobs import JobInfo, Positioned, change_job, get_job, info_of, list_jobs, name_in
from plait.client.queues.receive import Receivable
from plait.client.queues.replies import REQUEST_S, Replies, error_reply
from plait.client.runtime.durations import Duration, seconds
from plait.wire.errors import StorageDamaged
from plait.wire.jobs import JobStatus
from plait.wire.native.requests.core import Describe
from plait.wire.native.responses import Described


@dataclass(frozen=True, slots=True)
class Backlog:
    """A queue's depth: the count and size of unacknowledged messages, and how many of them are leased."""

    records: int
    size_bytes: int
    leased: int


class Queue(Destination, Browsable, Receivable):
    """A work queue: each message goes to one consumer and is removed when acknowledged. See `Client.queue`."""

    group_by_priority = True  # a published batch may be reordered by priority

    def __init__(self, client: DestinationClient, description: Description, replies: Replies) -> None:
        super().__init__(client, description)
        self._replies = replies

    def consume(
        self,
        *,
        prefetch: int = PREFETCH_RECORDS,
        prefetch_bytes: int = PREFETCH_BYTES,
        lease_s: Duration | None = None,
        auto_extend: bool = True,
        priority: int = 0,
        exclusive: bool = False,
        idle_timeout_s: Duration | None = None,
    ) -> Consumer:
        """Create a consumer: `async for message in queue.consume(): ...; await message.ack()`.

        - `prefetch`: the limit on unacknowledged messages. Higher is faster; lower is fairer between consumers. It
          applies to all partitions together. With 0, only `Consumer.claim` yields messages.
        - `prefetch_bytes`: the broker pauses delivery while this many bytes are buffered in the client.
        - `lease_s`: the visibility timeout in seconds. Defaults to the queue's `lease_ms`.
        - `auto_extend`: renew leases while the consumer is open and the event loop runs.
        - `priority`: lower-priority consumers receive messages only while this one is at its prefetch limit.
        - `exclusive`: allow no other consumer. On a conflict, iterating the later consumer raises InUse.
        - `idle_timeout_s`: end iteration, as `Consumer.stop` does, after waiting this long for a message.

        Raises SettingInvalid for an invalid prefetch limit.
        """
        check_prefetch(prefetch)
        check_prefetch_bytes(prefetch_bytes)
        lease_ms = int(self.settings["lease_ms"]) if lease_s is None else max(1, round(seconds(lease_s) * 1000))
        requested = {"priority": priority, "exclusive": exclusive}
        options = {name: value for name, value in requested.items() if value}  # leaves out the defaults
        attach = partial(
            Attachment,
            self._connection,
            self.name,
            prefetch,
            lease_ms,
            auto_extend,
            options,
            prefetch_bytes=prefetch_bytes,
        )
        return Consumer(attach, prefetch, self.partitions, idle_timeout_s)

    async def request(
        self,
        value: Value,
        *,
        timeout_s: Duration = REQUEST_S,
        key: Text | None = None,
        headers: Headers | None = None,
        **delivery: Unpack[DeliveryOptions],
    ) -> Received:
        """Publish a message, and return the reply that a `Worker` or a caller of `reply` sends.

        Raises TimedOut after `timeout_s` seconds, when the request also expires. A consumer may already have
        started on it. Raises RequestFailed if the reply is an error, and the errors of `publish`.
        """
        message = Message(value, key=key, headers=headers, **delivery)
        return await self._replies.request(self, message, seconds(timeout_s))

    async def reply(
        self, request: Received, value: Value = b"", *, headers: Headers | None = None, error: str | None = None
    ) -> bool:
        """Reply to a request with `value`, or with `error`, which makes the requester raise RequestFailed.

        This does not acknowledge the request. Returns False if it has no reply queue, or that queue is gone.
        """
        message = Message(value, headers=headers) if error is None else error_reply(error)
        return await self._replies.reply(request, message)

    async def pause(self) -> None:
        """Pause delivery to all consumers until `resume`. Publishing and existing leases are unaffected."""
        await self.change(paused=True)

    async def resume(self) -> None:
        """Resume delivery after `pause`."""
        await self.change(paused=False)

    async def backlog(self) -> Backlog:
        """Return the current queue depth. Raises NotFound, or StorageDamaged if a partition is damaged."""
        response = await self._connection.request(lambda: Describe(self.name), Described)
        details = response.description["partitions_detail"]
        self.partitions = len(details)
        for partition in details:
            if partition.get("failure"):
                raise StorageDamaged(partition["failure"], partition=partition["partition"])
        return Backlog(
            records=sum(partition["backlog_records"] for partition in details),
            size_bytes=sum(partition["backlog_bytes"] for partition in details),
            leased=sum(partition["leased"] for partition in details),
        )

    async def purge(self, *, leased: bool = False) -> int:
        """Remove all unleased messages, and leased ones too if `leased` is true. Return the number removed.

        Messages published after this returns, and dead letters being moved, are kept. If the request is retried
        after a lost connection, the count omits messages that the first attempt removed.

        If some partitions have no leader, this purges the others and raises OutcomeUnknown, with the count in
        `records` and the partitions in `unavailable`.
        """
        return await purge(self._connection, await self.describe(), leased)

    async def jobs(
        self, limit: int = PAGE_ITEMS, *, task: str = "", status: JobStatus | None = None, after: str | None = None
    ) -> Page[JobInfo]:
        """Return a page of up to `limit` jobs, unfinished or ended, in the order of their ids.

        `task` and `status` filter them, and `after` is the previous page's cursor.
        """
        return await list_jobs(self._connection, self.name, limit, task, status or "", after)

    async def job(self, job: str | Positioned) -> JobInfo:
        """Describe a job by its id, or a message by anything with `partition` and `offset`. Raises NotFound."""
        return info_of(self.name, await get_job(self._connection, name_in(self.name, job), with_details=True))

    async def cancel(self, job: str | Positioned) -> JobInfo:
        """Cancel one job or message, named as in `job`, and return its state after that. Raises NotFound.

        One that is not leased is never delivered. A leased one is not delivered again, and a `Worker` stops it.
        """
        return info_of(self.name, await change_job(self._connection, name_in(self.name, job), "cancel"))

    async def retry(self, job: str | Positioned) -> JobInfo:
        """Retry one job or message, named as in `job`, and return its state after that. Raises NotFound or InUse.

        A failed, cancelled or expired job runs again. A delayed message is delivered now. A dead letter in this
        queue returns to its source.
        """
        return info_of(self.name, await change_job(self._connection, name_in(self.name, job), "retry"))

    async def redrive(
        self,
        *,
        to: str | None = None,
        from_: str | None = None,
        subscription: str | None = None,
        limit: int | None = None,
        wait: bool = True,
    ) -> RedriveStatus:
        """Move messages from this dead-letter queue back to their sources, or to the queue `to`.

        A shared subscription's dead letters return to that subscription alone. `from_` selects messages by source
        queue or topic, `subscription` by source subscription, and `limit` caps their number.
        Leased messages stay, as do those without a target (`RedriveStatus.stayed`). Each message is moved exactly
        once, even across failures. The redrive waits while a target is full.

        With `wait=False` this returns immediately; see `redrive_status` and `stop_redrive`. Raises InUse if a
        redrive is already running, or NotFound if `to` does not exist.
        """
        result = await begin_redrive(self._connection, self.name, to, from_, limit, subscription)
        while wait and result.state == "running":
            await anyio.sleep(REDRIVE_POLL_S)
            result = await self.redrive_status()
        return result

    async def redrive_status(self) -> RedriveStatus:
        """Return the progress of this queue's latest redrive."""
        return await redrive_status(self._connection, self.name, stop=False)

    async def stop_redrive(self) -> RedriveStatus:
        """Stop moving dead letters out of this queue. Messages already sent still reach their target queue."""
        return await redrive_status(self._connection, self.name, stop=True)
