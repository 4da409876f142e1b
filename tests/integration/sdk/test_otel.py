"""OpenTelemetry spans and trace context, with the real OpenTelemetry SDK."""

from __future__ import annotations

import subprocess
import sys

import anyio
import confluent_kafka
import pytest
from opentelemetry import baggage, context
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind, StatusCode

import plait.otel


class Traces:
    def __init__(self):
        self.exporter, self.provider = InMemorySpanExporter(), TracerProvider()
        self.provider.add_span_processor(SimpleSpanProcessor(self.exporter))
        self.span = self.provider.get_tracer("test").start_as_current_span

    def named(self, name):
        return [span for span in self.exporter.get_finished_spans() if span.name == name]

    def path(self, span_id):
        """Return the names from the root of the trace to a span."""
        (span,) = (each for each in self.exporter.get_finished_spans() if each.context.span_id == span_id)
        return [*(self.path(span.parent.span_id) if span.parent else ()), span.name]

    def paths(self, name):
        return [self.path(span.context.span_id) for span in self.named(name)]

    def origin(self, message):
        (header,) = (value for name, value in message.header_items if name == "traceparent")
        return self.path(int(header.split(b"-")[2], 16))


@pytest.fixture
def traces():
    traces = Traces()
    plait.otel.instrument(traces.provider)
    yield traces
    plait.otel.uninstrument()


@pytest.fixture
def client(plait_broker):
    with plait_broker.connect_blocking() as client:
        yield client


def test_one_trace_from_a_kafka_producer_through_a_worker(plait_broker, traces):
    # It needs a recent OpenTelemetry, so `scripts/verify lowest` runs only the other tests.
    from opentelemetry.instrumentation.confluent_kafka import ConfluentKafkaInstrumentor

    app = plait.Worker()

    @app.subscription("orders", "billing")
    async def bill(order: str, client: plait.Client):
        await (await client.queue("invoices")).publish(order)

    @app.queue("invoices")
    def mail(invoice: str):
        with traces.span("mail"):
            app.stop()

    with plait.blocking.connect(plait_broker.address) as client:
        client.topic("orders")
    producer = ConfluentKafkaInstrumentor.instrument_producer(
        confluent_kafka.Producer({"bootstrap.servers": plait_broker.kafka_address}), traces.provider
    )
    producer.produce("orders", b"order 7")
    assert producer.flush(30) == 0
    app.run(plait_broker.address)

    assert traces.paths("mail") == [["orders send", "process orders", "send invoices", "process invoices", "mail"]]
    assert len({span.context.trace_id for span in traces.exporter.get_finished_spans()}) == 1
    (span,) = traces.named("process orders")
    assert span.kind is SpanKind.CONSUMER
    assert [link.context.span_id for link in span.links] == [span.parent.span_id]
    assert dict(span.attributes) == {
        "messaging.system": "plait",
        "messaging.operation.name": "process",
        "messaging.operation.type": "process",
        "messaging.destination.name": "orders",
        "messaging.destination.subscription.name": "billing",
        "messaging.destination.partition.id": "0",
        "messaging.plait.offset": 0,
        "messaging.plait.deliveries": 1,
    }


def test_every_publish_carries_the_context_of_its_caller(client, traces):
    queue, exchange = client.queue("jobs"), client.exchange("events", "fanout")
    exchange.bind(queue)
    own = plait.Message("message", key="key", headers={"own": "header"}, correlation_id="7")
    with traces.span("a"):
        queue.publish("single")
        queue.publish_many([b"list", own])
        queue.publish_many(iter(["iterator"]))
        exchange.publish("exchange", "key")
        with client.transaction("name") as transaction:
            transaction.publish(queue, "transaction")
    with queue.producer() as producer:
        for name in "bc":
            with traces.span(name):
                producer.send(name.encode())

    messages = {message.text: message for message in queue.peek(100)}
    assert {text: traces.origin(message) for text, message in messages.items()} == {
        **{text: ["a", "send jobs"] for text in ("single", "list", "message", "iterator")},
        "exchange": ["a", "send events"],
        "transaction": ["a", "create jobs"],
        "b": ["b", "create jobs"],
        "c": ["c", "create jobs"],
    }
    stored = messages["message"]
    assert (stored.key, stored.headers["own"], stored.correlation_id) == (b"key", b"header", "7")
    assert own.headers == {"own": "header"}
    assert [len(traces.named(name)) for name in ("create jobs", "commit", "flush jobs")] == [3, 1, 1]
    assert traces.named("send jobs")[1].attributes["messaging.batch.message_count"] == 2


async def test_batch_links_to_its_messages_and_forwarding_keeps_their_context(plait_broker, traces):
    async with plait_broker.connect() as client:
        queue, copies = await client.queue("jobs"), await client.queue("copies")
        async with queue.producer() as producer:
            await producer.send(b"one")
            await producer.send(b"two", None, {"traceparent": b"\xff invalid"})
        batch = list(await queue.peek())
        with plait.otel.process_span("jobs", *batch):
            await copies.publish_many(batch)
        assert [traces.origin(message) for message in await copies.peek()] == [["create jobs"]] * 2
    created = [span.context.span_id for span in traces.named("create jobs")]
    for span in (*traces.named("process jobs"), *traces.named("send copies")):
        assert [link.context.span_id for link in span.links] == created
    assert traces.paths("send copies") == [["process jobs", "send copies"]]


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_context_and_errors_across_retries_and_dead_lettering(plait_broker, client, traces, backend):
    app, tenants = plait.Worker(), []

    @app.queue("jobs", max_attempts=2, backoff_s=0.001)
    def fail(value):
        tenants.append(baggage.get_baggage("tenant"))
        raise ValueError("no such user")

    @app.queue("jobs.dead")
    async def dead(value):
        app.stop()

    token = context.attach(baggage.set_baggage("tenant", "shop"))
    client.queue("jobs").publish("job")
    context.detach(token)
    app.run(plait_broker.address, namespace=plait_broker.namespace, backend=backend)

    assert tenants == ["shop", "shop"]
    assert traces.paths("process jobs") == [["send jobs", "process jobs"]] * 2
    assert traces.paths("process jobs.dead") == [["send jobs", "process jobs.dead"]]
    for span in traces.named("process jobs"):
        assert (span.status.status_code, span.attributes["error.type"]) == (StatusCode.ERROR, "ValueError")
        assert [event.attributes["exception.message"] for event in span.events] == ["no such user"]


def test_redrive_keeps_the_context(client, traces):
    dead = client.queue("dead")
    queue = client.queue("jobs", dead_letter=dead)
    queue.publish("job")
    with queue.consume() as consumer:
        next(consumer).reject()
        with dead.consume() as dead_letters:
            next(dead_letters)
        dead.redrive()
        assert traces.origin(next(consumer)) == ["send jobs"]


async def test_request_and_reply_share_a_trace(plait_broker, traces):
    app = plait.Worker()
    app.queue("echo")(lambda value: value)
    async with plait_broker.connect() as client, anyio.create_task_group() as tasks:
        tasks.start_soon(app.serve, client)
        reply = await (await client.queue("echo")).request("hello")
        app.stop()
    assert traces.origin(reply) == ["request echo", "send echo", "process echo", "send"]


def test_message_with_invalid_context_starts_a_trace(plait_broker, client):
    client.queue("jobs").publish("job", headers={"traceparent": b"\xff", "baggage": None})
    app, traces = plait.Worker(), Traces()
    app.queue("jobs")(lambda value: app.stop())
    plait.otel.instrument(traces.provider)
    try:
        with traces.span("main"):
            app.run(plait_broker.address, namespace=plait_broker.namespace)
    finally:
        plait.otel.uninstrument()
    assert traces.paths("process jobs") == [["process jobs"]]


def test_failed_publishes_are_recorded_and_send_nothing(client, traces):
    queue = client.queue("jobs", max_record_bytes=1_000)
    with pytest.raises(plait.RecordTooLarge):
        queue.publish_many([b"small", b"x" * 2_000])
    with pytest.raises(TypeError, match="takes a list"):
        queue.publish_many("text")
    assert [span.attributes["error.type"] for span in traces.named("send jobs")] == ["RecordTooLarge", "TypeError"]
    assert queue.backlog().records == 0


def test_instrumenting_twice_traces_once_and_can_be_undone(client, traces):
    queue = client.queue("jobs")
    plait.otel.instrument(traces.provider)
    queue.publish("traced")
    plait.otel.uninstrument()
    queue.publish("plain")
    assert len(traces.named("send jobs")) == 1
    assert [list(message.headers) for message in queue.peek()] == [["traceparent"], []]


def test_sdk_works_without_opentelemetry():
    code = "import sys; sys.modules['opentelemetry'] = None; from plait import *; import plait.otel"
    stderr = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True).stderr
    assert stderr.endswith("Tracing needs OpenTelemetry: pip install opentelemetry-api\n")
