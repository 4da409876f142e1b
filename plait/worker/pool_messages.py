"""What a worker and a process of its pool send each other, by pickle."""

from __future__ import annotations

import pickle
import traceback
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, NamedTuple

from plait.worker.attempt import NotPicklable, Postpone, Reject
from plait.worker.failures import application_traceback, summary, type_path

if TYPE_CHECKING:
    from plait.worker.registry import Registry


@dataclass(frozen=True, slots=True)
class Setup:
    load: Callable[[], Registry]
    """Imports the application, and returns its handlers."""
    keys: tuple[str, ...]
    """Those of the handlers that run in the pool; see `Registration.key`."""
    connect_arguments: Mapping[str, Any] | None
    """For the handlers that take a client or enqueue a task. None if they cannot be pickled."""
    log_level: int
    max_memory_bytes: int | None


class Work(NamedTuple):
    key: str
    name: str
    source: str
    record: tuple[int, int, bytes | None, bytes | None, bytes]
    """The arguments of `Record`."""
    partition: int
    namespace: str
    deliveries: int
    number: int


@dataclass(frozen=True, slots=True)
class MessageCall:
    """A handler's call of a method of its message, such as `nack`. The worker answers with a `Failure` or None."""

    method: str
    args: tuple[Any, ...]
    kwargs: Mapping[str, Any]


class Progress(NamedTuple):
    """A job's progress report, which the worker does not answer."""

    report: str


class RemoteTraceback(Exception):
    """Shows where a process of the pool has raised an exception."""


@dataclass(frozen=True, slots=True)
class Failure:
    pickled: bytes
    summary: str
    traceback: str
    is_reject: bool
    type_path: str

    @classmethod
    def of(cls, error: BaseException) -> Failure:
        if isinstance(error, Postpone):  # a subclass may take other arguments
            error = Postpone(error.delay_s)
        pickled = b""
        with suppress(Exception):
            pickled = pickle.dumps(error)
        lines = traceback.format_exception(type(error), error, application_traceback(error))
        return cls(pickled, summary(error), "".join(lines), isinstance(error, Reject), type_path(error))

    def exception(self) -> BaseException:
        stand_in = NotPicklable(self.summary)
        stand_in.type_path = self.type_path
        error: BaseException = Reject(self.summary) if self.is_reject else stand_in
        with suppress(Exception):
            copy = pickle.loads(self.pickled)
            if summary(copy) == self.summary:  # an `__init__` may build another text from the same arguments
                error = copy
        error.__cause__ = RemoteTraceback(f"\n{self.traceback}")
        return error


class Done(NamedTuple):
    """Ends a process's start or a `Work`."""

    result: Any = None
    """Only for a request or a job."""
    failure: Failure | None = None
    is_too_large: bool = False
