"""Converts the broker's result objects to response fields, removing the client's namespace prefix from names."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from msgspec import to_builtins

from gateways.native.namespace import Namespace
from node.broker import (
    GroupInfo,
    GroupSummary,
    GroupTopic,
    MessageTrace,
    PartitionInfo,
    RedriveProgress,
    SubscriptionInfo,
    TopicInfo,
    TopicPartition,
    TraceEvent,
    TransactionInfo,
)


def to_wire(result: object, namespace: Namespace) -> Any:
    """Convert a result, or a list of results, to plain dicts and lists for a response frame."""
    if isinstance(result, list):
        return [to_wire(each, namespace) for each in result]
    fields = to_builtins(_localize(result, namespace) if namespace.prefix else result, builtin_types=(bytes,))
    if isinstance(result, RedriveProgress):  # `from` is a Python keyword
        return {key.removesuffix("_"): value for key, value in fields.items()}
    return fields


def _localize(result: object, namespace: Namespace) -> Any:
    short, text = namespace.unqualify, namespace.text

    def nested(items: list[Any]) -> list[Any]:
        return [_localize(each, namespace) for each in items]

    match result:
        case TopicInfo():
            return replace(
                result,
                name=short(result.name),
                settings=namespace.unqualify_settings(result.settings),
                partitions_detail=nested(result.partitions_detail),
            )
        case PartitionInfo(dead_letters_problem=problem):
            return replace(result, failure=text(result.failure), dead_letters_problem=problem and text(problem))
        case SubscriptionInfo():
            settings = result.settings and namespace.unqualify_settings(result.settings)
            failure = result.failure and text(result.failure)
            return replace(result, subscription=short(result.subscription), settings=settings, failure=failure)
        case GroupSummary():
            return replace(result, name=short(result.name), topics=[short(name) for name in result.topics])
        case GroupInfo():
            return replace(result, name=short(result.name), topics=nested(result.topics))
        case TransactionInfo():
            return replace(result, name=short(result.name), partitions=nested(result.partitions))
        case GroupTopic() | TopicPartition():
            return replace(result, name=short(result.name))
        case RedriveProgress():
            waiting = {short(target): count for target, count in result.waiting.items()}
            return replace(
                result,
                to=short(result.to),
                from_=short(result.from_),
                waiting=waiting,
                problem=text(result.problem),
            )
        case MessageTrace():
            return replace(result, events=nested(result.events))
        case TraceEvent(queue=str(queue)):
            return replace(result, queue=short(queue))
    return result
