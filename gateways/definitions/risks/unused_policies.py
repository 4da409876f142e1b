"""Warns if a definitions file changes an unused policy so that queues declared later would lose messages.

The other risk checks compare existing queues before and after the change, so they miss a policy that matches
nothing yet. This one imagines a queue, topic or exchange with default settings, whose name matches that policy's
pattern and no other pattern.
"""

from __future__ import annotations

from collections.abc import Iterator

from cluster.model.topic_settings import QueueSettings, TopicSettings
from cluster.policies.patterns import PatternSet
from cluster.policies.policy import AppliedPolicies, Target
from cluster.policies.settings import overlay
from cluster.policies.table import choose_among, ranked
from gateways.definitions.places import Note, Place
from gateways.definitions.plan import Plan
from gateways.definitions.risks.comparison import describe_change
from gateways.definitions.risks.retention import shorter_keeping
from gateways.definitions.state import State
from plait.wire.backup.entries import PolicyEntry

_ROUTES = ("dead-letter-exchange", "dead-letter-routing-key", "dead_letter", "alternate-exchange")
_KINDS: dict[Target, str] = {"classic": "queues", "quorum": "queues", "stream": "topics", "exchange": "exchanges"}
"""Maps each thing that a policy can apply to, to the file's section that lists such things."""


def losses_of_later_queues(plan: Plan) -> Iterator[Note]:
    for place, _ in plan.actions():
        item = plan.old_items.get(place)
        if item is None or not isinstance(item.entry, PolicyEntry) or _matches_an_item(plan, place, item.entry):
            continue
        causes: list[str] = []
        for target in _KINDS:
            old = _applied(plan.before, item.entry, target)
            new = _applied(plan.after, item.entry, target)
            causes += _losses(old, new, target)
        if causes:
            yield Note(place, f"would lose messages of what clients declare later ({causes[0]})")


def _matches_an_item(plan: Plan, place: Place, entry: PolicyEntry) -> bool:
    policy = plan.before.tables.policies.get(entry.host, entry.name, entry.operator)
    assert policy is not None
    kinds = {_KINDS[target] for target in policy.targets}
    pattern = PatternSet([entry.pattern])
    candidates = (other for other in plan.old_items if other.kind in kinds and other.namespace == place.namespace)
    return any(pattern.matching(other.name) for other in candidates)


def _applied(state: State, entry: PolicyEntry, target: Target) -> AppliedPolicies:
    """Return the policies that would apply to the imagined `target`: the best ones with the entry's pattern."""
    matching = [policy for policy in state.tables.policies.all(entry.host) if policy.pattern == entry.pattern]
    return choose_among(ranked(matching), target)


def _losses(old: AppliedPolicies, new: AppliedPolicies, target: Target) -> Iterator[str]:
    for key in _ROUTES:
        if key in old.definition and old.definition[key] != new.definition.get(key):
            yield describe_change(key, repr(old.definition[key]), new.definition.get(key))
    if target != "exchange":
        plain = TopicSettings() if target == "stream" else QueueSettings()
        yield from shorter_keeping(overlay(plain, old).effective, overlay(plain, new).effective)
