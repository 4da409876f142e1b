"""AddPermission and RemovePermission, which edit a queue's Policy. Plait stores it but does not enforce it."""

from __future__ import annotations

import re
from typing import Any

import msgspec

from gateways.sqs.errors import SQS, AwsError
from gateways.sqs.failover import retrying
from gateways.sqs.queue import SqsQueue, update_queue
from gateways.sqs.queue_attributes import normalize, parse_document
from gateways.sqs.request import Handlers, QueueParams, Request, Result

ACTIONS_MAX = 7
_LABEL = re.compile(r"[A-Za-z0-9_-]{1,80}")
_SHAREABLE = (
    "*",
    "ChangeMessageVisibility",
    "DeleteMessage",
    "GetQueueAttributes",
    "GetQueueUrl",
    "ListDeadLetterSourceQueues",
    "PurgeQueue",
    "ReceiveMessage",
    "SendMessage",
)


class RemovePermission(QueueParams):
    label: str


class AddPermission(QueueParams):
    label: str
    accounts: list[str] = msgspec.field(default_factory=list, name="AWSAccountIds")
    actions: list[str] = msgspec.field(default_factory=list)


async def _add(request: Request, params: AddPermission) -> Result:
    _check(params)
    name = request.queue_name(params.queue_url)
    arn = request.arn(SQS, name)
    statement = allow_statement(params.label, params.accounts, SQS, params.actions, arn)

    def change(queue: SqsQueue) -> dict[str, Any]:
        policy, labelled, others = _split(queue, params.label)
        if labelled == [statement]:
            # A repeated request changes nothing. The update still runs, which checks the caller's rights.
            return queue.with_attributes({})
        if labelled:
            raise _invalid("Label", params.label, "Already exists.")
        policy = policy or {"Version": "2008-10-17", "Id": f"{arn}/SQSDefaultPolicy"}
        return _with_statements(queue, policy, [*others, statement])

    await update_queue(request.broker, name, change)
    return {}


async def _remove(request: Request, params: RemovePermission) -> Result:
    def change(queue: SqsQueue) -> dict[str, Any]:
        policy, labelled, others = _split(queue, params.label)
        if not labelled:
            raise _invalid("Label", params.label, "can't find label.")
        return _with_statements(queue, policy, others)

    await update_queue(request.broker, request.queue_name(params.queue_url), change)
    return {}


def _check(params: AddPermission) -> None:
    if not _LABEL.fullmatch(params.label):
        raise _invalid("Label", params.label, "Use 1 to 80 alphanumeric characters, hyphens or underscores.")
    if not params.actions:
        raise AwsError("MissingParameter", "The request must contain the parameter Actions.")
    if not params.accounts:
        raise _invalid("PrincipalId", "[]", "Unable to verify.")
    if len(params.actions) > ACTIONS_MAX:
        raise AwsError("OverLimit", f"{len(params.actions)} Actions were found, maximum allowed is {ACTIONS_MAX}.")
    for action in params.actions:
        if action not in _SHAREABLE:
            raise _invalid("ActionName", f"SQS:{action}", "Only the queue owner is allowed to invoke this action.")


def _split(queue: SqsQueue, label: str) -> tuple[dict[str, Any], list[Any], list[Any]]:
    """Return a queue's policy, its statements with the label, and its other statements."""
    policy = parse_document("Policy", queue.attribute("Policy") or "{}")
    return policy, *split_statements(policy, label)


def allow_statement(label: str, accounts: list[str], service: str, actions: list[str], arn: str) -> dict[str, Any]:
    return {
        "Sid": label,
        "Effect": "Allow",
        "Principal": {"AWS": _one_or_all([f"arn:aws:iam::{account}:root" for account in accounts])},
        "Action": _one_or_all([f"{service.upper()}:{action}" for action in actions]),
        "Resource": arn,
    }


def split_statements(policy: dict[str, Any], label: str) -> tuple[list[Any], list[Any]]:
    """Return a policy's statements with the label, and the others."""
    given = policy.get("Statement", [])
    statements = given if isinstance(given, list) else [given]
    labelled = [
        statement for statement in statements if isinstance(statement, dict) and statement.get("Sid") == label
    ]
    return labelled, [statement for statement in statements if statement not in labelled]


def _with_statements(queue: SqsQueue, policy: dict[str, Any], statements: list[Any]) -> dict[str, Any]:
    """Return the queue's settings with these statements. If there are none, the Policy attribute is removed."""
    text = msgspec.json.encode(policy | {"Statement": statements}).decode() if statements else ""
    return queue.with_attributes({"Policy": normalize("Policy", text) or None})


def _one_or_all(values: list[str]) -> str | list[str]:
    return values[0] if len(values) == 1 else values


def _invalid(parameter: str, value: str, reason: str) -> AwsError:
    message = f"Value {value[:200]} for parameter {parameter} is invalid. Reason: {reason}"
    return AwsError("InvalidParameterValue", message)


HANDLERS: Handlers = {"AddPermission": retrying(_add), "RemovePermission": retrying(_remove)}
