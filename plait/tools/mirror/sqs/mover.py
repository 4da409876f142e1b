"""Moves a queue's messages from SQS to Plait ("inbound") or back, ten at a time.

A message is deleted at the source only after the target has confirmed it.

In a FIFO target, the deduplication id is made from the message's identity at the source. The sender's own would
not do: senders may reuse one after five minutes, and a backlog is copied faster than it was sent, so the target
would drop distinct messages.
"""

from __future__ import annotations

import time
from hashlib import sha256
from typing import Any

from plait.tools.mirror.context import Context
from plait.tools.mirror.link import MirrorError, Task
from plait.tools.mirror.records import Record
from plait.tools.mirror.sqs.service import SqsService
from plait.tools.mirror.storing import add_messages
from plait.wire.headers import delivery
from plait.wire.headers.dead_letters import Death
from plait.wire.mapping.sqs import Attribute, Message, headers_of, size_of
from plait.wire.tenants import SQS_FIFO_SUFFIX

RECEIVE_MESSAGES = 10
VISIBILITY_S = 30
BATCH_BYTES_MAX = 256 << 10

Received = dict[str, Any]


class Mover:
    """Receives, stores and deletes one batch per call of `move`. Only one thread may use it at a time."""

    def __init__(self, context: Context, task: Task, source: SqsService, target: SqsService) -> None:
        self.task = task
        self.due_s = 0.0
        """The earliest time for the next `move`. The caller sets it."""
        self.held: list[Received] = []
        """Received messages that the target has not taken yet.

        They are kept for the next `move`, because receiving them again would count toward `maxReceiveCount`.
        """
        self._context = context
        self._source = source
        self._target = target
        self._is_fifo = task.name.endswith(SQS_FIFO_SUFFIX)

    def move(self) -> int:
        """Return the number of messages moved."""
        if not self.held:
            self.held = self._receive()
        if not self.held:
            return 0
        stored = self._store_in_plait() if self._context.is_inbound else self._send()
        if stored:
            self.held = [message for message in self.held if message not in stored]
            self._delete(stored)
        return len(stored)

    def _receive(self) -> list[Received]:
        try:
            response = self._source.client.receive_message(
                QueueUrl=self._source.url(self.task.name),
                MaxNumberOfMessages=RECEIVE_MESSAGES,
                WaitTimeSeconds=1,
                VisibilityTimeout=VISIBILITY_S,
                AttributeNames=["All"],
                MessageAttributeNames=["All"],
            )
        except self._source.client.exceptions.QueueDoesNotExist:
            return []
        return list(response.get("Messages", ()))

    def _delete(self, messages: list[Received]) -> None:
        entries = [
            {"Id": str(number), "ReceiptHandle": message["ReceiptHandle"]}
            for number, message in enumerate(messages)
        ]
        response = self._source.client.delete_message_batch(
            QueueUrl=self._source.url(self.task.name), Entries=entries
        )
        for failure in response.get("Failed", ()):
            self._context.notice(
                f"{self.task.name}: a message may arrive twice, as its deletion got {failure['Code']}"
            )

    def _store_in_plait(self) -> list[Received]:
        records = []
        for number, received in enumerate(self.held):
            message = _message(received)
            headers = [*headers_of(message), (delivery.DELAY, b"0")]  # any delay has passed at the source
            if self._is_fifo:
                headers += [
                    (delivery.GROUP, message.group_id.encode()),
                    (delivery.DEDUP, _deduplication_id(received).encode()),
                ]
            headers += self._origin_headers(received)
            sent_ms = received.get("Attributes", {}).get("SentTimestamp")
            records.append(Record(number, None, message.body, headers, int(sent_ms) if sent_ms else None))
        stored_count = add_messages(self._context, self.task, records)
        return self.held[:stored_count]

    def _origin_headers(self, received: Received) -> list[tuple[str, bytes]]:
        """Record where a dead letter came from, so that a redrive can return it there."""
        system = received.get("Attributes", {})
        if "DeadLetterQueueSourceArn" not in system:
            return []
        _, _, origin = system["DeadLetterQueueSourceArn"].rpartition(":")
        deliveries = max(0, int(system.get("ApproximateReceiveCount", 1)) - 1)  # without the mirror's own
        time_ms = int(system.get("SentTimestamp") or time.time() * 1_000)
        return Death("max-deliveries", self._context.key_of(origin), 0, deliveries, time_ms).headers()

    def _send(self) -> list[Received]:
        """Send the first held messages to SQS, and return those that it has stored.

        A batch can fail in part, so it has only one message of each FIFO group, which keeps their order.
        """
        entries: list[dict[str, Any]] = []
        groups = set()
        size_bytes = 0
        for received in self.held:
            message = _message(received)
            size_bytes += size_of(message.body, message.attributes)
            repeats_group = self._is_fifo and message.group_id in groups
            if entries and (size_bytes > BATCH_BYTES_MAX or repeats_group):  # the first message is always sent
                break
            groups.add(message.group_id)
            entries.append({"Id": str(len(entries)), **self._entry(message, _deduplication_id(received))})
        response = self._target.client.send_message_batch(
            QueueUrl=self._target.url(self.task.name), Entries=entries
        )
        stored = [self.held[int(success["Id"])] for success in response.get("Successful", ())]
        if stored:
            self.task.target_refusal = ""
            return stored
        # Nothing was stored. A message that SQS finds invalid stops the queue, and other failures are retried.
        for failure in response.get("Failed", ()):
            if failure["SenderFault"]:
                raise MirrorError(f"the other broker refuses a message: {failure.get('Message', failure['Code'])}")
            self.task.target_refusal = f"the other broker takes no more: {failure['Code']}"
        return []

    def _entry(self, message: Message, deduplication_id: str) -> dict[str, Any]:
        entry: dict[str, Any] = {"MessageBody": message.body.decode()}
        if message.attributes:
            entry["MessageAttributes"] = {
                name: _attribute_value(attribute) for name, attribute in message.attributes.items()
            }
        if message.trace_header:
            entry["MessageSystemAttributes"] = {
                "AWSTraceHeader": {"DataType": "String", "StringValue": message.trace_header}
            }
        if message.group_id or self._is_fifo:
            entry["MessageGroupId"] = message.group_id or message.message_id
        if self._is_fifo:
            entry["MessageDeduplicationId"] = deduplication_id
        else:
            entry["DelaySeconds"] = 0  # any delay has passed at the source; FIFO has no per-message delay
        return entry


def _deduplication_id(received: Received) -> str:
    """A message id alone is not unique in Plait, where a client can publish the headers of another message."""
    system = received.get("Attributes", {})
    identity = received["MessageId"], system.get("MessageGroupId"), system.get("SequenceNumber")
    return sha256(repr(identity).encode()).hexdigest()


def _message(received: Received) -> Message:
    system = received.get("Attributes", {})
    attributes = {
        name: Attribute(value["DataType"], value.get("BinaryValue") or value.get("StringValue", "").encode())
        for name, value in received.get("MessageAttributes", {}).items()
    }
    return Message(
        message_id=received["MessageId"],
        body=received["Body"].encode(),
        attributes=attributes,
        sender=system.get("SenderId", ""),
        trace_header=system.get("AWSTraceHeader", ""),
        group_id=system.get("MessageGroupId", ""),
        dedup_id=system.get("MessageDeduplicationId", ""),
    )


def _attribute_value(attribute: Attribute) -> dict[str, Any]:
    if attribute.is_binary:
        return {"DataType": attribute.data_type, "BinaryValue": attribute.value}
    return {"DataType": attribute.data_type, "StringValue": attribute.value.decode()}
