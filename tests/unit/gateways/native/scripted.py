"""A scripted broker, and a driver that runs a session without a socket."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any

from cluster.admission.limit_log import LimitCounts, LimitLog
from cluster.auth.principal import ANONYMOUS
from cluster.catalogue.machine import Catalogue
from gateways.native.counters import Counters
from gateways.native.handlers.table import HANDLERS
from gateways.native.limits import GatewayLimits
from gateways.native.session import Session
from node.broker import TopicInfo
from node.broker.auth.access_control import AccessControl
from node.broker.overview.declarations import ClientDeclarations
from plait.wire.batch import BatchLimits, encode_batch
from plait.wire.errors import BadRequest, PlaitError
from plait.wire.native import responses
from plait.wire.native.declaration import Request
from plait.wire.native.frames import FrameReader, encode_frame
from plait.wire.native.requests.core import Hello
from replication.runtime.promise import Promise


@dataclass
class Asked:
    """One call of the facade."""

    method: str
    arguments: tuple[Any, ...]
    promise: Promise[Any]


@dataclass
class Published:
    partition: int = 0
    base_offset: int = 0
    timestamp_ms: int = 1_700_000_000_000
    throttle_ms: int = 0
    duplicate: bool = False


@dataclass
class Fetched:
    start_offset: int
    end_offset: int
    next_offset: int
    batches: list[bytes]


@dataclass
class Located:
    offset: int
    start: int
    end: int


@dataclass
class Settled:
    records: int
    lost: list[tuple[int, int]] = field(default_factory=list)


class ScriptedPart:
    """A sub-facade whose calls are recorded as "name.method"."""

    def __init__(self, broker: ScriptedBroker, name: str) -> None:
        self._broker = broker
        self._name = name

    def __getattr__(self, method: str) -> Callable[..., Promise[Any]]:
        if method.startswith("_"):
            raise AttributeError(method)
        return lambda *arguments: self._broker.ask(f"{self._name}.{method}".lstrip("."), *arguments)


class ScriptedBroker:
    """A fake Broker that records calls. Methods in `answers` complete at once; the test completes the rest.

    An answer is a value, an exception, or a function of the call's arguments.
    """

    cluster_id = "cluster"
    node_id = 1
    incarnation = 7

    def __init__(self, limits: BatchLimits | None = None) -> None:
        self.limits = limits or BatchLimits()
        self.asked: list[Asked] = []
        self.answers: dict[str, Any] = {}
        self.gone_clients: list[str] = []
        self.publisher = self.reader = self.consumers = self.offsets = self
        self.admin = ScriptedPart(self, "")
        parts = ("backup", "cluster", "exchange_publisher", "exchanges", "permissions", "queues", "receiver")
        for part in (*parts, "archive", "issuers", "policies", "quotas", "users", "vhosts"):
            setattr(self, part, ScriptedPart(self, part))
        self.overview = SimpleNamespace(exchange_traffic=None, client_declarations=ClientDeclarations(Catalogue()))
        self.access = AccessControl(
            Catalogue(), SimpleNamespace(wall_ms=lambda: 0), lambda: False, LimitLog(LimitCounts(), lambda: 0)
        )
        self.new_meter = None
        self.usage = SimpleNamespace(
            clock=None, table=self.access.catalogue.definitions.quotas, connections=Counter()
        )

    def __getattr__(self, method: str) -> Callable[..., Promise[Any]]:
        if method.startswith("_"):
            raise AttributeError(method)
        return lambda *arguments: self.ask(method, *arguments)

    @property
    def auth(self):
        def finish_scram(client_final):
            raise BadRequest("no login is in progress")

        login = SimpleNamespace(required=False, principal=ANONYMOUS, skip_scram=lambda _: None, close=lambda: None)
        login.finish_scram, login.has_token = finish_scram, False
        return SimpleNamespace(new_login=lambda source, on_revoked, protocol: login)

    @property
    def classic_groups(self) -> ScriptedPart:
        return ScriptedPart(self, "classic_groups")

    @property
    def groups(self) -> ScriptedPart:
        return ScriptedPart(self, "groups")

    @property
    def subscriptions(self) -> ScriptedPart:
        return ScriptedPart(self, "subscriptions")

    @property
    def transactions(self) -> ScriptedPart:
        return ScriptedPart(self, "transactions")

    def ask(self, method: str, *arguments: Any) -> Promise[Any]:
        promise: Promise[Any] = Promise()
        self.asked.append(Asked(method, arguments, promise))
        if method in self.answers:
            give(promise, self.answers[method], arguments)
        return promise

    def client_gone(self, client: str) -> None:
        self.gone_clients.append(client)

    def calls(self, method: str) -> list[Asked]:
        return [each for each in self.asked if each.method == method]


def give(promise: Promise[Any], answer: Any, arguments: tuple[Any, ...] = ()) -> None:
    """Reject the promise if the answer is an exception, otherwise resolve it."""
    value = answer(*arguments) if callable(answer) else answer
    if isinstance(value, Exception):
        promise.reject(value)
    else:
        promise.resolve(value)


class ScriptedAttachment:
    """The result of `attach`. Forwards settlements to the scripted broker."""

    def __init__(self, broker: ScriptedBroker) -> None:
        self._broker = broker
        self.closed = False
        self.paused = 0
        self.resumed = 0
        self.detached = 0
        self.held = 0

    def settle(self, *arguments: Any) -> Promise[Any]:
        return self._broker.ask("settle", *arguments)

    def pause(self) -> None:
        self.paused += 1

    def resume(self) -> None:
        self.resumed += 1

    def detach(self, **how: Any) -> Promise[None]:
        self.detached += 1
        return self._broker.ask("detach")


class Talk:
    """Drives a session, acting as both its connection and its client."""

    def __init__(self, broker: ScriptedBroker | None = None, *, hello: bool = True, **limits: Any) -> None:
        self.broker = broker or ScriptedBroker()
        self.counters = Counters()
        self.defects: list[Exception] = []
        self.events: list[str] = []
        self.session = Session(
            self.broker,
            GatewayLimits(**limits),
            self.counters,
            "native/1",
            self,  # type: ignore[arg-type]
            HANDLERS,
        )
        self._reader = FrameReader(64 << 20)
        if hello:
            assert isinstance(self.say(Hello(correlation=1))[0], responses.Welcome)

    def peer_host(self) -> str:
        return "127.0.0.1"

    def certificate_names(self) -> tuple[str, ...]:
        return ()

    def output_ready(self) -> None:
        self.events.append("output")

    def reading_resumed(self) -> None:
        self.events.append("resumed")

    def abort(self) -> None:
        raise AssertionError("only an injected fault drops a connection")

    def session_closing(self) -> None:
        self.events.append("closing")

    def on_internal_error(self, error: Exception) -> None:
        self.defects.append(error)

    def say(self, *requests: Request, payload: bytes = b"") -> list[responses.Response]:
        """Send requests in one chunk and return the immediate responses."""
        self.session.receive(b"".join(frame(request, payload) for request in requests))
        return self.heard()

    def heard(self) -> list[responses.Response]:
        """Drain the write buffer and parse the responses."""
        while data := self.session.write_buffer.take():
            self._reader.feed(bytes(data))
        return [responses.parse_response(head, payload) for head, payload in self._reader.frames()]


def frame(request: Request, payload: bytes = b"") -> bytes:
    return b"".join(encode_frame(request.head(), [payload] if payload else []))


def batch(*values: bytes) -> bytes:
    return encode_batch(values or (b"one",), 1_700_000_000_000)


def errors(answers: Sequence[responses.Response]) -> list[tuple[int, str]]:
    """(correlation, code) of the ERROR frames."""
    return [(each.correlation, each.code) for each in answers if isinstance(each, responses.Failed)]


def error_of(kind: type[PlaitError], message: str = "no") -> PlaitError:
    return kind(message)


def queue_info(name: str, **settings: Any) -> TopicInfo:
    return TopicInfo(name, "queue", 1, 0, settings, [])
