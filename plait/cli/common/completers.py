"""Argument types whose values the shell completes. A completer imports what it needs when Tab is pressed."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Annotated

from cyclopts import Parameter

from plait.cli.common.options import context_names

if TYPE_CHECKING:
    from cyclopts.completion import CompletionContext


def _names_of(*kinds: str) -> Callable[[CompletionContext], list[str]]:
    def complete(typed: CompletionContext) -> list[str]:
        from plait.cli.common.broker_names import broker_names

        return broker_names(typed, kinds)

    return complete


ContextName = Annotated[str, Parameter(completer=context_names, show_default=False)]
QueueName = Annotated[str, Parameter(completer=_names_of("queue"))]
TopicName = Annotated[str, Parameter(completer=_names_of("topic"))]
TargetName = Annotated[str, Parameter(completer=_names_of("queue", "topic"))]
SubscriptionName = Annotated[str, Parameter(completer=_names_of("shared", "stream", "redis"))]
"""Completes all three kinds of subscription: queue-like, offset-based, and Redis consumer groups."""
GroupName = Annotated[str, Parameter(completer=_names_of("group"))]
