"""Plait: a distributed message broker. This package is its Python client.

    async with plait.connect("127.0.0.1:4150") as client:
        orders = await client.queue("orders")
        await orders.publish(b"one")
        async for message in orders.consume():
            await message.ack()

Works on asyncio and trio; `plait.blocking` is the same for programs without an event loop. Every name is
loaded when it is first used, so that importing `plait` costs nothing.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

from plait.version import __version__ as __version__

if TYPE_CHECKING:
    from plait import blocking as blocking
    from plait import outbox as outbox
    from plait.client.client import Backlog as Backlog
    from plait.client.client import Client as Client
    from plait.client.client import Description as Description
    from plait.client.client import Queue as Queue
    from plait.client.client import Receipt as Receipt
    from plait.client.client import Topic as Topic
    from plait.client.client import connect as connect
    from plait.client.exchange import Exchange as Exchange
    from plait.client.messages.types import Leased as Leased
    from plait.client.messages.types import Message as Message
    from plait.client.messages.types import Received as Received
    from plait.client.publishing.producer import Producer as Producer
    from plait.client.queues.admin import RedriveStatus as RedriveStatus
    from plait.client.queues.browse import Page as Page
    from plait.client.queues.browse import PeekedMessage as PeekedMessage
    from plait.client.queues.browse import PendingRange as PendingRange
    from plait.client.queues.browse import Trace as Trace
    from plait.client.queues.browse import TraceEvent as TraceEvent
    from plait.client.queues.consumer import Consumer as Consumer
    from plait.client.queues.jobs import JobInfo as JobInfo
    from plait.client.queues.receive import ReceivedMessage as ReceivedMessage
    from plait.client.queues.replies import RequestFailed as RequestFailed
    from plait.client.topics.group import GroupSubscription as GroupSubscription
    from plait.client.topics.reader import Reader as Reader
    from plait.client.topics.shared_subscription import SharedConsumer as SharedConsumer
    from plait.client.topics.shared_subscription import SharedSubscription as SharedSubscription
    from plait.client.topics.subscription import Subscription as Subscription
    from plait.client.transaction import Transaction as Transaction
    from plait.client.users import AccessKey as AccessKey
    from plait.tasks.job import Job as Job
    from plait.tasks.job import JobCancelled as JobCancelled
    from plait.tasks.job import JobExpired as JobExpired
    from plait.tasks.job import JobFailed as JobFailed
    from plait.tasks.task import AsyncTask as AsyncTask
    from plait.tasks.task import Batch as Batch
    from plait.tasks.task import Call as Call
    from plait.tasks.task import Task as Task
    from plait.wire.errors import AlreadyExists as AlreadyExists
    from plait.wire.errors import AuthenticationFailed as AuthenticationFailed
    from plait.wire.errors import BadRequest as BadRequest
    from plait.wire.errors import BatchInvalid as BatchInvalid
    from plait.wire.errors import Closed as Closed
    from plait.wire.errors import InternalError as InternalError
    from plait.wire.errors import InUse as InUse
    from plait.wire.errors import LeaseLost as LeaseLost
    from plait.wire.errors import LimitReached as LimitReached
    from plait.wire.errors import NameInvalid as NameInvalid
    from plait.wire.errors import NotFound as NotFound
    from plait.wire.errors import NotLeader as NotLeader
    from plait.wire.errors import OffsetOutOfRange as OffsetOutOfRange
    from plait.wire.errors import OutcomeUnknown as OutcomeUnknown
    from plait.wire.errors import Overloaded as Overloaded
    from plait.wire.errors import PermissionDenied as PermissionDenied
    from plait.wire.errors import PlaitError as PlaitError
    from plait.wire.errors import ProducerFenced as ProducerFenced
    from plait.wire.errors import RecordTooLarge as RecordTooLarge
    from plait.wire.errors import SequenceOutOfOrder as SequenceOutOfOrder
    from plait.wire.errors import SettingInvalid as SettingInvalid
    from plait.wire.errors import StaleGeneration as StaleGeneration
    from plait.wire.errors import StorageDamaged as StorageDamaged
    from plait.wire.errors import StorageFull as StorageFull
    from plait.wire.errors import TimedOut as TimedOut
    from plait.wire.errors import TlsFailed as TlsFailed
    from plait.wire.errors import TransactionAborted as TransactionAborted
    from plait.wire.errors import Unavailable as Unavailable
    from plait.wire.errors import UnsupportedVersion as UnsupportedVersion
    from plait.wire.errors import WrongKind as WrongKind
    from plait.wire.filters import Filter as Filter
    from plait.worker.app import Worker as Worker
    from plait.worker.attempt import Attempt as Attempt
    from plait.worker.attempt import Postpone as Postpone
    from plait.worker.attempt import ProcessFailed as ProcessFailed
    from plait.worker.attempt import Reject as Reject
    from plait.worker.attempt import Stopped as Stopped
    from plait.worker.attempt import TimeLimitExceeded as TimeLimitExceeded
    from plait.worker.attempt import current_attempt as current_attempt
    from plait.worker.hooks import HandlerFailure as HandlerFailure

_EXPORTS = {
    "plait.client.queues.admin": ("RedriveStatus",),
    "plait.client.users": ("AccessKey",),
    "plait.client.client": ("Backlog", "Client", "Description", "Queue", "Receipt", "Topic", "connect"),
    "plait.client.queues.consumer": ("Consumer",),
    "plait.client.exchange": ("Exchange",),
    "plait.client.topics.group": ("GroupSubscription",),
    "plait.client.queues.browse": (
        "Page",
        "PeekedMessage",
        "PendingRange",
        "Trace",
        "TraceEvent",
    ),
    "plait.client.queues.receive": ("ReceivedMessage",),
    "plait.client.messages.types": ("Leased", "Message", "Received"),
    "plait.client.publishing.producer": ("Producer",),
    "plait.client.topics.reader": ("Reader",),
    "plait.client.topics.shared_subscription": ("SharedConsumer", "SharedSubscription"),
    "plait.client.topics.subscription": ("Subscription",),
    "plait.client.transaction": ("Transaction",),
    "plait.wire.errors": (
        "AlreadyExists",
        "AuthenticationFailed",
        "BadRequest",
        "BatchInvalid",
        "Closed",
        "InUse",
        "InternalError",
        "LeaseLost",
        "LimitReached",
        "NameInvalid",
        "NotFound",
        "NotLeader",
        "OffsetOutOfRange",
        "OutcomeUnknown",
        "Overloaded",
        "PermissionDenied",
        "PlaitError",
        "ProducerFenced",
        "RecordTooLarge",
        "SequenceOutOfOrder",
        "SettingInvalid",
        "StaleGeneration",
        "StorageDamaged",
        "StorageFull",
        "TimedOut",
        "TlsFailed",
        "TransactionAborted",
        "Unavailable",
        "UnsupportedVersion",
        "WrongKind",
    ),
    "plait.wire.filters": ("Filter",),
    "plait.client.queues.replies": ("RequestFailed",),
    "plait.client.queues.jobs": ("JobInfo",),
    "plait.tasks.job": ("Job", "JobCancelled", "JobExpired", "JobFailed"),
    "plait.tasks.task": ("AsyncTask", "Batch", "Call", "Task"),
    "plait.worker.app": ("Worker",),
    "plait.worker.attempt": (
        "Attempt",
        "Postpone",
        "ProcessFailed",
        "Reject",
        "Stopped",
        "TimeLimitExceeded",
        "current_attempt",
    ),
    "plait.worker.hooks": ("HandlerFailure",),
}
_MODULE_OF = {name: module for module, names in _EXPORTS.items() for name in names}

__all__ = sorted(["__version__", "blocking", "outbox", *_MODULE_OF])


def __getattr__(name: str) -> object:
    if name in ("blocking", "outbox"):
        return import_module(f"plait.{name}")
    module = _MODULE_OF.get(name)
    if module is None:
        raise AttributeError(f"module 'plait' has no attribute {name!r}")
    value: object = getattr(import_module(module), name)
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return list(__all__)
