"""Reads groups' offsets with librdkafka: those in open transactions, and all for logins that kafka-python lacks.

librdkafka 2.16 crashes if a group's coordinator moves during that request. So it runs in a child process.
"""

from __future__ import annotations

import multiprocessing
import signal
from collections.abc import Callable, Collection
from contextlib import suppress
from multiprocessing.connection import Connection
from multiprocessing.process import BaseProcess
from typing import Any

from confluent_kafka import ConsumerGroupTopicPartitions, KafkaError, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient

from plait.tools.mirror.kafka.group_client import Commit, Offsets
from plait.tools.mirror.logs.interface import Partition
from plait.wire.errors import Unavailable

TIMEOUT_S = 15.0
UNREADABLE_METADATA = "?"
"""Stands for any metadata, because confluent-kafka corrupts it."""


class OffsetReader:
    def __init__(self, settings: dict[str, Any]) -> None:
        self._settings = {name: value for name, value in settings.items() if name != "logger"}
        self._child: tuple[BaseProcess, Connection] | None = None

    def read(self, groups: Collection[str]) -> Offsets:
        offsets: Offsets = self._ask(_read, list(groups)) if groups else Offsets()
        return offsets

    def uncommitted(self, groups: Collection[str], partitions: Collection[Partition]) -> dict[str, set[str]]:
        """Return, by topic, the groups that have an offset in a transaction that is still open."""
        by_topic: dict[str, set[str]] = {}
        if groups and partitions:
            by_topic = self._ask(_read_uncommitted, list(groups), list(partitions))
        return by_topic

    def _ask(self, read: Callable[..., Any], *arguments: object) -> Any:
        self._child = self._child or _start(self._settings)
        _, pipe = self._child
        try:
            pipe.send((read, arguments))
            return pipe.recv()
        except (EOFError, OSError):
            self.close()
            raise Unavailable("cannot read the groups' offsets; a coordinator may have moved") from None

    def close(self) -> None:
        if self._child is not None:
            process, pipe = self._child
            self._child = None
            pipe.close()
            process.kill()
            process.join()


def _start(settings: dict[str, Any]) -> tuple[BaseProcess, Connection]:
    processes = multiprocessing.get_context("spawn")  # a fork would inherit the locks of the clients' threads
    pipe, childs_end = processes.Pipe()
    process = processes.Process(target=_serve, args=(settings, childs_end), daemon=True)
    process.start()
    childs_end.close()
    return process, pipe


def _serve(settings: dict[str, Any], pipe: Connection) -> None:
    """Answer requests until the mirror's end of the pipe closes."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    admin = AdminClient(settings)
    with suppress(EOFError, OSError):
        while True:
            read, arguments = pipe.recv()
            admin.poll(0)  # discards the errors that the client has queued up
            pipe.send(read(admin, *arguments))


def _read(admin: AdminClient, groups: list[str]) -> Offsets:
    futures: dict[str, Any] = {}
    for group in groups:
        request = [ConsumerGroupTopicPartitions(group)]
        futures |= admin.list_consumer_group_offsets(request, request_timeout=TIMEOUT_S)
    offsets = Offsets()
    for group, future in futures.items():
        try:
            offsets.commits[group] = _commits(future.result())
        except KafkaException as error:
            offsets.error_codes[group] = error.args[0].code()
    return offsets


def _read_uncommitted(admin: AdminClient, groups: list[str], partitions: list[Partition]) -> dict[str, set[str]]:
    """Name every partition, because a request for all offsets leaves out those that have no commit yet.

    A group that cannot be read is left out. `_read` reports it.
    """
    wanted = [TopicPartition(*partition) for partition in partitions]
    futures: dict[str, Any] = {}
    for group in groups:
        request = [ConsumerGroupTopicPartitions(group, wanted)]
        futures |= admin.list_consumer_group_offsets(request, require_stable=True, request_timeout=TIMEOUT_S)
    by_topic: dict[str, set[str]] = {}
    for group, future in futures.items():
        with suppress(KafkaException):
            for each in future.result().topic_partitions or ():
                if each.error is not None and each.error.code() == KafkaError.UNSTABLE_OFFSET_COMMIT:
                    by_topic.setdefault(each.topic, set()).add(group)
    return by_topic


def _commits(response: Any) -> dict[Partition, Commit]:
    commits = {}
    for committed in response.topic_partitions or ():
        if committed.error is not None:
            raise KafkaException(committed.error)
        metadata = UNREADABLE_METADATA if _has_metadata(committed) else ""
        commits[Partition(committed.topic, committed.partition)] = Commit(committed.offset, metadata)
    return commits


def _has_metadata(committed: Any) -> bool:
    try:
        return bool(committed.metadata)
    except UnicodeDecodeError:
        return True
