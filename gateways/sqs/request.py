"""What a handler gets and returns. See the package's docstring for an example."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, TypeVar
from urllib.parse import quote

import msgspec
import structlog
from msgspec import Struct, field

from cluster.auth.principal import Principal
from gateways.common.counters import ListenerCounters
from gateways.common.http.messages import HttpRequest
from gateways.sqs.addresses import ACCOUNT, arn_region, arn_resource, queue_name, url_region
from gateways.sqs.cooldowns import Cooldowns
from gateways.sqs.errors import SQS, AwsError, translate
from gateways.sqs.metrics import Counters
from gateways.sqs.regions import Regions
from node.broker import Broker, BrokerSession
from plait.wire.errors import PlaitError
from replication.runtime.environment import Environment
from replication.runtime.promise import Promise

Result = dict[str, Any]
Handler = Callable[["Request", Any], Result | Promise[Result] | Awaitable[Result]]
Handlers = dict[str, Handler]
S = TypeVar("S")

TARGET_HEADER = b"x-amz-target"
"""Names the action in the JSON protocol."""
TRACE_HEADER_BYTES_MAX = 4_096
_CREDENTIAL_REGION = re.compile(rb"(?:/|%2F)\d{8}(?:/|%2F)([a-z0-9-]{1,32})(?:/|%2F)")
_HOST = re.compile(rb"[\w.:\[\]-]{1,260}")


class Params(msgspec.Struct, rename="pascal", gc=False):
    """The parameters of an action, or a structure within them. Unknown ones are ignored."""


class QueueParams(Params):
    queue_url: str


class Context(Struct):
    """What all requests to one gateway share."""

    env: Environment
    node: Broker
    """For authentication and tasks. Handlers use `Request.broker`, which checks permissions."""
    counters: ListenerCounters
    scheme: str
    address: str = ""
    """The listener's HOST:PORT, for requests without a Host header."""
    metrics: Counters = field(default_factory=Counters)
    regions: Regions = field(default_factory=Regions)
    cooldowns: Cooldowns | None = None
    _states: dict[object, Any] = field(default_factory=dict)

    def state(self, kind: Callable[[Context], S]) -> S:
        """Return a feature's state in this gateway, which is `kind(context)` on first use. All users share it."""
        state: S | None = self._states.get(kind)
        if state is None:
            state = self._states[kind] = kind(self)
        return state

    def new_id(self) -> str:
        """Return a random UUID."""
        digits = self.env.random.getrandbits(128).to_bytes(16).hex()
        return f"{digits[:8]}-{digits[8:12]}-4{digits[13:16]}-a{digits[17:20]}-{digits[20:]}"


class Request:
    __slots__ = ("action", "broker", "context", "env", "http", "is_json", "principal", "service")

    principal: Principal
    broker: BrokerSession
    """The caller's session. Another request on the same connection may have another one."""

    def __init__(self, context: Context, http: HttpRequest) -> None:
        self.context = context
        self.env = context.env
        self.http = http
        self.service = SQS
        self.action = ""
        self.is_json = TARGET_HEADER in http.headers

    @property
    def region(self) -> str:
        """The region that the client signed the request for."""
        match = _CREDENTIAL_REGION.search(self.http.headers.get(b"authorization") or self.http.target)
        return match[1].decode() if match else self.context.regions.default

    @property
    def endpoint(self) -> str:
        """The gateway's URL as this client reaches it, which may be through a port mapping or a proxy."""
        headers = self.http.headers
        host = headers.get(b"host", b"")
        scheme = "https" if headers.get(b"x-forwarded-proto") == b"https" else self.context.scheme
        return f"{scheme}://{host.decode() if _HOST.fullmatch(host) else self.context.address}"

    @property
    def trace_header(self) -> str:
        """The caller's X-Ray trace, which its messages carry on. One that a message cannot hold is ignored."""
        header = self.http.headers.get(b"x-amzn-trace-id")
        return header.decode() if header and len(header) <= TRACE_HEADER_BYTES_MAX and header.isascii() else ""

    @property
    def wants_json(self) -> bool:
        """Whether a Query request asks for JSON alone. HTTP libraries list it among other types by default."""
        return self.http.headers.get(b"accept") == b"application/json"

    def stored_name(self, name: str) -> str:
        """Return the stored name of a queue or topic in the client's region."""
        return self.context.regions.stored(self.region, name)

    def local_names(self, stored: Iterable[str]) -> list[str]:
        """Keep the stored names that belong to the client's region."""
        regions, region = self.context.regions, self.region
        return [name for name in stored if regions.are_same(regions.split(name)[0], region)]

    def queue_name(self, url: str) -> str:
        """Return the stored name for a queue URL. Raises AwsError."""
        name, regions = queue_name(url), self.context.regions
        return regions.stored(url_region(url) or self.region, name) if regions.home else name

    def resource(self, arn: str, service: str) -> str | None:
        """Return the stored name for an ARN of `service`, or None if `arn` is not one."""
        name = arn_resource(arn, service)
        return name and self.context.regions.stored(arn_region(arn), name)

    def queue_url(self, stored: str) -> str:
        """The path has two parts and ends with the client's name, because tools parse it."""
        region, name = self.context.regions.split(stored)
        owner = ACCOUNT if name == stored else f"{region}.{ACCOUNT}"
        return f"{self.endpoint}/{owner}/{quote(name, safe='')}"

    def arn(self, service: str, stored: str) -> str:
        region, name = self.context.regions.split(stored)
        return f"arn:aws:{service}:{region or self.region}:{ACCOUNT}:{name}"

    def error(self, error: Exception) -> AwsError:
        """Return the client's view of an error. Logs an unexpected exception."""
        if isinstance(error, AwsError):
            return error
        if isinstance(error, PlaitError):
            return translate(self.broker.names.error(error) if hasattr(self, "broker") else error, self.service)
        self.context.counters.internal_errors += 1
        structlog.get_logger("plait.gateways.sqs").error("request failed", action=self.action, exc_info=error)
        return AwsError("InternalError", "the broker failed on this request; its log has the details")

    def failure(self, entry_id: str, error: Exception) -> Result:
        """Build an entry of a batch result's `Failed` list."""
        failed = self.error(error)
        code, is_sender = failed.code(self.service), failed.fault == "Sender"
        return {"Id": entry_id, "SenderFault": is_sender, "Code": code, "Message": failed.message}
