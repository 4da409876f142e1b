"""FIFO queues: SQS's group and deduplication ids become Plait's message groups and deduplication ids.

A message has its deduplication id in two headers. DEDUP_ID has the id that SQS clients see. `delivery.DEDUP` has
the id by which the queue deduplicates. The two are equal, unless the DeduplicationScope is messageGroup: then the
second is a hash of the group and the first.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from hashlib import sha256

from gateways.sqs.errors import AwsError
from gateways.sqs.queue import SqsQueue
from node.broker.access.session import BrokerSession
from plait.wire.headers import delivery
from plait.wire.mapping.sqs import DEDUP_ID, MESSAGE_ID

_ID = re.compile("[!-~]{1,128}")
_TAG_DIGITS = 8
_WRONG_QUEUE_TYPE = "The request include parameter that is not valid for this queue type."  # AWS's wording


def ordering_headers(
    attributes: Mapping[str, str], body: bytes, group_id: str | None, dedup_id: str | None, delay_s: int | None
) -> list[tuple[str, bytes]]:
    """Check a message's ids against its queue's SQS attributes, and return the headers to add. Raises AwsError."""
    if group_id is not None:
        _check_id("MessageGroupId", group_id)
    if attributes.get("FifoQueue") != "true":
        if dedup_id:
            raise _invalid("MessageDeduplicationId", dedup_id, _WRONG_QUEUE_TYPE)
        return []  # in a standard queue, a group id only names a tenant for fair delivery
    if not group_id:
        raise AwsError("MissingParameter", "The request must contain the parameter MessageGroupId.")
    if delay_s:
        raise _invalid("DelaySeconds", delay_s, _WRONG_QUEUE_TYPE)
    headers = [(delivery.GROUP, group_id.encode())]
    if dedup_id is not None:
        _check_id("MessageDeduplicationId", dedup_id)
    elif attributes.get("ContentBasedDeduplication") == "true":
        dedup_id = sha256(body).hexdigest()
        headers.append((DEDUP_ID, dedup_id.encode()))  # an id from the client already has this header
    else:
        raise AwsError(
            "InvalidParameterValue",
            "The queue should either have ContentBasedDeduplication enabled or MessageDeduplicationId provided "
            "explicitly",
        )
    if attributes.get("DeduplicationScope") == "messageGroup":
        dedup_id = id_in_group(group_id, dedup_id)
    return [*headers, (delivery.DEDUP, dedup_id.encode())]


def tagged_message_id(message_id: str, group_id: str) -> str:
    """Replace the end of a MessageId with a hash of its message group.

    For deduplication, a queue remembers a message's MessageId but not its group. The hash lets
    `match_earlier_scope` tell whether a remembered message was in a given group.
    """
    return message_id[:-_TAG_DIGITS] + sha256(group_id.encode()).hexdigest()[:_TAG_DIGITS]


async def match_earlier_scope(
    session: BrokerSession, queue: SqsQueue, unsent: Sequence[list[tuple[str, bytes | None]]]
) -> None:
    """Keep recognizing retries after a change of DeduplicationScope, which changes `delivery.DEDUP`.

    `unsent` has each message's headers. If the queue remembers a message of the same group under the other scope's
    id, this one is its retry, and its `delivery.DEDUP` is changed in place to that id.
    """
    candidates = []
    for headers in unsent:
        values = dict(headers)
        group_id = (values[delivery.GROUP] or b"").decode()
        dedup_id = (values[DEDUP_ID] or b"").decode()
        # The id that the message would have had under the other scope.
        earlier_id = dedup_id if queue.deduplicates_by_group else id_in_group(group_id, dedup_id)
        candidates.append((group_id, earlier_id))
    remembered = await session.publisher.originals(queue.name, [earlier_id for _, earlier_id in candidates]).wait()
    for headers, (group_id, earlier_id) in zip(unsent, candidates, strict=True):
        if earlier_id not in remembered:
            continue
        _, message_id = remembered[earlier_id]
        # Tagging an id again leaves it unchanged only if it already has this group's hash.
        is_same_group = message_id == tagged_message_id(message_id, group_id)
        if is_same_group:
            headers[:] = [
                (name, earlier_id.encode() if name == delivery.DEDUP else value) for name, value in headers
            ]


async def originals(
    session: BrokerSession, queue_name: str, sent: Sequence[Sequence[tuple[str, bytes | None]]]
) -> list[tuple[str, str]]:
    """Return the (MessageId, SequenceNumber) for each stored message, given its headers.

    A duplicate gets those of the first message. Raises AwsError if that has been forgotten since.
    """
    headers = [dict(pairs) for pairs in sent]
    dedup_ids = [(values[delivery.DEDUP] or b"").decode() for values in headers]
    remembered = await session.publisher.originals(queue_name, dedup_ids).wait()
    remembers_all = remembered.keys() >= set(dedup_ids)
    if not remembers_all:
        raise AwsError("ServiceUnavailable", "The deduplication interval ended during the request. Try again.")
    results = []
    for values, dedup_id in zip(headers, dedup_ids, strict=True):
        offset, message_id = remembered[dedup_id]
        if not message_id:  # the queue remembers no id for the first message, so use this message's own
            message_id = (values.get(MESSAGE_ID) or b"").decode()
        results.append((message_id, sequence_number(offset)))
    return results


def sequence_number(offset: int) -> str:
    """Use 20 digits like AWS, so that the numbers also sort as text."""
    return str(10**19 + offset)


def attempt_request_id(attempt_id: str) -> str:
    """Return the receive request id for a ReceiveRequestAttemptId. Raises AwsError."""
    _check_id("ReceiveRequestAttemptId", attempt_id)
    return "sqs-attempt." + sha256(attempt_id.encode()).hexdigest()[:32]


def expired_handle(handle: str) -> AwsError:
    return _invalid("ReceiptHandle", handle, "The receipt handle has expired.")


def id_in_group(group_id: str, dedup_id: str) -> str:
    """Return a deduplication id that is scoped to one message group.

    It has a space, which no client's id can have. The hash keeps it within the size limit of an id.
    """
    return "group " + sha256(f"{group_id} {dedup_id}".encode()).hexdigest()


def _check_id(parameter: str, value: str) -> None:
    if not _ID.fullmatch(value):
        reason = f"{parameter} can only include alphanumeric and punctuation characters. 1 to 128 in length."
        raise _invalid(parameter, ascii(value[:200])[1:-1], reason)  # escaped, without the quotes


def _invalid(parameter: str, value: object, reason: str) -> AwsError:
    return AwsError(
        "InvalidParameterValue", f"Value {value} for parameter {parameter} is invalid. Reason: {reason}"
    )
