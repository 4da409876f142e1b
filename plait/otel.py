"""OpenTelemetry spans for publishes and worker handlers, with trace context in message headers.

`instrument` replaces methods of the SDK with traced ones, so the SDK itself never imports or checks for tracing.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import update_wrapper
from typing import Any

try:
    from opentelemetry import context, propagate, trace
    from opentelemetry.trace import Link, Span, SpanKind
except ModuleNotFoundError as error:
    raise ModuleNotFoundError(
        "Tracing needs OpenTelemetry: pip install opentelemetry-api", name=error.name
    ) from error

from plait import blocking
from plait.client.destination import Destination
from plait.client.exchange import Exchange
from plait.client.messages.types import Headers, Message, Received, header_pairs
from plait.client.publishing.bulk import Publishable, check_many, encode_one
from plait.client.publishing.producer import Producer
from plait.client.queues.queue import Queue
from plait.client.transaction import Transaction
from plait.version import __version__
from plait.wire.reply_queues import REPLY_PREFIX
from plait.worker.cron import TimerSource
from plait.worker.outcomes import Outcomes
from plait.worker.processor import Processor
from plait.worker.run import Run
from plait.worker.sources import SubscriptionSource

Method = Callable[..., Any]
Attributes = dict[str, str | int | bool]

_REPLY_QUEUE = re.compile(rf"\b{re.escape(REPLY_PREFIX)}[0-9a-f.]{{24,}}$")

_tracer: trace.Tracer = trace.NoOpTracer()
_originals: dict[tuple[type, str], Method] = {}


def instrument(tracer_provider: trace.TracerProvider | None = None) -> None:
    """Trace all clients and workers of this process, with the global tracer provider unless one is given."""
    global _tracer
    uninstrument()
    _tracer = trace.get_tracer("plait", __version__, tracer_provider)
    for (owner, name), wrap in _WRAPPERS.items():
        original = _originals[owner, name] = getattr(owner, name)
        setattr(owner, name, update_wrapper(wrap(original), original))


def uninstrument() -> None:
    """Undo `instrument`."""
    global _tracer
    _tracer = trace.NoOpTracer()
    while _originals:
        (owner, name), original = _originals.popitem()
        setattr(owner, name, original)


@contextmanager
def process_span(destination: str, *messages: Received, subscription: str = "") -> Iterator[Span]:
    """Trace the processing of messages from the queue or topic `destination`, as a worker does.

    The span links to each message's trace context. With one message, it also continues that trace.
    """
    attributes: Attributes = {"messaging.destination.subscription.name": subscription} if subscription else {}
    contexts = [_extract(message.header_items) for message in messages]
    links = [Link(each) for each in map(_span_context, contexts) if each.is_valid]
    if len(messages) == 1:
        attributes |= _position(messages[0].partition, messages[0].offset)
        if messages[0].correlation_id:
            attributes["messaging.message.conversation_id"] = messages[0].correlation_id
    else:
        attributes["messaging.batch.message_count"] = len(messages)
    token = context.attach(contexts[0] if len(messages) == 1 and links else context.get_current())
    try:
        with _span("process", "process", SpanKind.CONSUMER, destination, attributes, links) as span:
            yield span
    finally:
        context.detach(token)


@contextmanager
def _span(
    operation: str,
    operation_type: str,
    kind: SpanKind,
    destination: str,
    attributes: Attributes | None = None,
    links: Sequence[Link] = (),
) -> Iterator[Span]:
    attributes = {
        "messaging.system": "plait",
        "messaging.operation.name": operation,
        "messaging.operation.type": operation_type,
        **({"messaging.destination.name": destination} if destination else {}),
        **(attributes or {}),
    }
    if _REPLY_QUEUE.search(destination):  # a random name would give every requester its own span name
        attributes["messaging.destination.temporary"], destination = True, ""
    with _tracer.start_as_current_span(
        f"{operation} {destination}".strip(),
        kind=kind,
        attributes=attributes,
        links=links,
        record_exception=False,
        set_status_on_exception=False,
    ) as span:
        try:
            yield span
        except Exception as error:
            _record_error(span, error)
            raise


def _record_error(span: Span, error: BaseException) -> None:
    span.record_exception(error)
    span.set_attribute("error.type", type(error).__qualname__)
    span.set_status(trace.StatusCode.ERROR)


def _position(partition: int, offset: int) -> Attributes:
    return {"messaging.destination.partition.id": str(partition), "messaging.plait.offset": offset}


def _extract(pairs: Iterable[tuple[str, bytes | None]]) -> context.Context:
    fields = propagate.get_global_textmap().fields
    carrier = {name: value.decode(errors="replace") for name, value in pairs if value and name in fields}
    return propagate.extract(carrier, context.Context()) if carrier else context.Context()


def _span_context(found: context.Context) -> trace.SpanContext:
    return trace.get_current_span(found).get_span_context()


def _inject(headers: Headers | None) -> Headers:
    """Add the current trace context. A message that has one keeps it, and the current span links to it."""
    pairs = header_pairs(headers, {})
    if (existing := _span_context(_extract(pairs))).is_valid:
        trace.get_current_span().add_link(existing)
        return pairs
    carrier: dict[str, str] = {}
    propagate.inject(carrier)
    return [*(pair for pair in pairs if pair[0] not in carrier), *carrier.items()]


def _inject_message(message: Publishable) -> Message:
    if isinstance(message, Received):
        value, key, headers, timestamp_ms = encode_one(message)
        return Message(value, key=key, headers=_inject(headers), timestamp_ms=timestamp_ms)
    if not isinstance(message, Message):
        return Message(message, headers=_inject(None))
    return Message(
        message.value,
        key=message.key,
        headers=_inject(message.headers),
        timestamp_ms=message.timestamp_ms,
        **message.delivery,
    )


@contextmanager
def _create_span(destination: str, headers: Headers | None) -> Iterator[Headers]:
    """Give a buffered message a trace context, unless it has one, as it does after a blocking `send`."""
    pairs = header_pairs(headers, {})
    if _span_context(_extract(pairs)).is_valid:
        yield pairs
    else:
        with _span("create", "create", SpanKind.PRODUCER, destination):
            yield _inject(pairs)


def _publish(original: Method) -> Method:
    async def publish(self: Destination, *args: Any, headers: Headers | None = None, **options: Any) -> Any:
        with _span("send", "send", SpanKind.PRODUCER, self.name) as span:
            receipt = await original(self, *args, headers=_inject(headers), **options)
            span.set_attributes(_position(receipt.partition, receipt.offset))
            return receipt

    return publish


def _publish_many(original: Method) -> Method:
    async def publish_many(self: Destination, messages: Iterable[Publishable]) -> Any:
        with _span("send", "send", SpanKind.PRODUCER, self.name) as span:
            check_many(messages)
            traced = map(_inject_message, messages)
            count = await original(self, list(traced) if isinstance(messages, Collection) else traced)
            if count != 1:
                span.set_attribute("messaging.batch.message_count", count)
            return count

    return publish_many


def _exchange_publish(original: Method) -> Method:
    async def publish(
        self: Exchange, value: Any, routing_key: str = "", *, headers: Headers | None = None, **options: Any
    ) -> Any:
        with _span("send", "send", SpanKind.PRODUCER, self.name, {"messaging.plait.routing_key": routing_key}):
            return await original(self, value, routing_key, headers=_inject(headers), **options)

    return publish


def _producer_send(original: Method) -> Method:
    async def send(
        self: Producer, value: Any, key: Any = None, headers: Headers | None = None, *args: Any, **options: Any
    ) -> None:
        with _create_span(self._accumulator.name, headers) as traced:
            await original(self, value, key, traced, *args, **options)

    return send


def _blocking_send(original: Method) -> Method:
    """Trace in the caller's thread. The event loop gets the message later, without the caller's context."""

    def send(
        self: blocking.Producer,
        value: Any,
        key: Any = None,
        headers: Headers | None = None,
        *args: Any,
        **options: Any,
    ) -> None:
        with _create_span(self._inner._accumulator.name, headers) as traced:
            original(self, value, key, traced, *args, **options)

    return send


def _transaction_publish(original: Method) -> Method:
    async def publish(
        self: Transaction, to: Destination, *args: Any, headers: Headers | None = None, **options: Any
    ) -> None:
        with _create_span(to.name, headers) as traced:
            await original(self, to, *args, headers=traced, **options)

    return publish


def _client_span(operation: str, destination: Callable[[Any], str]) -> Callable[[Method], Method]:
    """Trace a call that waits for the outcome of messages, and so raises their errors."""

    def wrap(original: Method) -> Method:
        async def call(self: object, *args: Any, **options: Any) -> Any:
            with _span(operation, "send", SpanKind.CLIENT, destination(self)):
                return await original(self, *args, **options)

        return call

    return wrap


def _process(original: Method) -> Method:
    async def process(self: Processor, run: Run) -> None:
        message = run.message
        source = self.source
        if isinstance(source, TimerSource):  # each timer message leads to the next, so its trace would not end
            await original(self, run)
            return
        names = (source.topic, source.name) if isinstance(source, SubscriptionSource) else (source.name, "")
        token = context.attach(context.Context())  # a span around `serve` is not the parent of every message
        try:
            with process_span(names[0], message, subscription=names[1]) as span:
                span.set_attribute("messaging.plait.deliveries", message.deliveries)
                await original(self, run)
        finally:
            context.detach(token)

    return process


def _report(original: Method) -> Method:
    async def report(self: Outcomes, run: Run, error: BaseException, **options: Any) -> None:
        _record_error(trace.get_current_span(), error)
        await original(self, run, error, **options)

    return report


_WRAPPERS: Mapping[tuple[type, str], Callable[[Method], Method]] = {
    (Destination, "publish"): _publish,
    (Destination, "publish_many"): _publish_many,  # also sends requests and replies
    (Exchange, "publish"): _exchange_publish,
    (Producer, "send"): _producer_send,
    (blocking.Producer, "send"): _blocking_send,
    (Transaction, "publish"): _transaction_publish,
    (Producer, "flush"): _client_span("flush", lambda producer: producer._accumulator.name),
    (Transaction, "commit"): _client_span("commit", lambda transaction: ""),
    (Queue, "request"): _client_span("request", lambda queue: queue.name),
    (Processor, "process"): _process,
    (Outcomes, "_report"): _report,
}
