"""What an application has registered with its `Worker`, and how a process of the pool finds that again."""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from importlib import import_module
from types import FrameType
from typing import Any, NamedTuple
from weakref import WeakSet

from plait.client.messages.types import Received
from plait.outbox.connectors import Connector
from plait.tasks.task import Task
from plait.wire.errors import SettingInvalid
from plait.worker.handler import Handler, name_of
from plait.worker.hooks import Hooks
from plait.worker.middleware import Middleware
from plait.worker.options import Policy
from plait.worker.sources import Source
from plait.worker.tasks import TaskHandler

POOL_PROCESS_NAME = "plait-pool"
AnyHandler = Handler | TaskHandler
_Signature = frozenset[tuple[str, str]]
"""Each handler's source and name."""


@dataclass(frozen=True, slots=True)
class Registration:
    source: Source
    policy: Policy
    function: Callable[..., Any]
    scope: Mapping[str, Any]
    """The caller's local names. String annotations are resolved at startup, and may use them."""
    is_periodic: bool = False
    is_timer: bool = False
    task_name: Callable[[Received], str | None] | None = None
    """For a function that runs several tasks: names a message's task in logs and metrics, if it is known."""
    task: Task[Any, Any] | None = None
    """If set, the handler gets only the messages that name this task, and the source's other one gets the rest."""
    runs_jobs: bool = False
    """Whether the handler returns JSON, which the broker keeps as a job's result, as it does the errors."""

    @property
    def key(self) -> str:
        return str(self.source) if self.task is None else f"task {self.task.name} of {self.source}"

    def handler(self) -> AnyHandler:
        """Raises SettingInvalid."""
        if self.task is not None:
            return TaskHandler(self.task)
        return Handler(self.function, self.scope, self.is_periodic)


@dataclass(frozen=True, slots=True)
class Plan:
    """How one handler runs."""

    registration: Registration
    handler: AnyHandler
    is_pooled: bool


class RelayPlan(NamedTuple):
    connector: Connector
    poll_s: float


class Registry:
    def __init__(self) -> None:
        self.registrations: dict[str, Registration] = {}
        """By key."""
        self.relays: list[RelayPlan] = []
        self.hooks = Hooks()
        self.middleware = Middleware()
        self.rebuild: Callable[[], Registry] | None = None
        """Creates this registry again in another process, if importing modules does not."""
        self._modules: dict[str, None] = {}
        _REGISTRIES.add(self)

    def add(self, registration: Registration) -> None:
        """Raises SettingInvalid."""
        source = registration.key
        if source in self.registrations and registration.task is not None:
            raise SettingInvalid(
                f'This worker already has a {source}. Give one of them another, as in name="...".'
            )
        if source in self.registrations:
            raise SettingInvalid(
                f"This worker already has a handler for {source}, and each message goes to only one. "
                "To give every handler a copy, use a topic with one subscription for each."
            )
        self.registrations[source] = registration
        self.note_module()

    def note_module(self) -> None:
        """Remember the module whose import is registering something, maybe through functions."""
        frame: FrameType | None = sys._getframe()
        while frame is not None and frame.f_code.co_name != "<module>":
            frame = frame.f_back
        if frame is not None:
            self._modules[frame.f_globals.get("__name__", "__main__")] = None

    def loader(self) -> Callable[[], Registry]:
        """Return a function that can be pickled, and that gives this registry in a new process."""
        return self.rebuild or partial(_import_registry, tuple(self._modules), self._signature())

    def _signature(self) -> _Signature:
        return frozenset((source, name_of(each.function)) for source, each in self.registrations.items())


_REGISTRIES: WeakSet[Registry] = WeakSet()


def _import_registry(modules: tuple[str, ...], signature: _Signature) -> Registry:
    for module in modules:
        import_module(module)
    found = [registry for registry in _REGISTRIES if registry._signature() >= signature]
    if not found:
        raise SettingInvalid(
            f"A process of the pool has imported {', '.join(modules)}, but that did not register the worker's "
            'handlers. Create the worker and its handlers on import, outside `if __name__ == "__main__":`.'
        )
    return min(found, key=lambda registry: len(registry.registrations))
