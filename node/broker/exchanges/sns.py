"""The attributes of an SNS subscription that only a publish to its SNS topic applies."""

from __future__ import annotations

from collections.abc import Iterable

from cluster.catalogue.machine import Catalogue
from cluster.exchanges.binding import Binding

RAW = "RawMessageDelivery"
"""Subscribe always stores this attribute, by default as "false".

A binding that was made over another protocol lacks it, and behaves as if it were "true".
"""
FILTER = "FilterPolicy"
"""An empty policy is not stored."""


def needing_sns(catalogue: Catalogue, bindings: Iterable[Binding]) -> list[Binding]:
    """Return the bindings that have a filter or an envelope, and whose queue exists."""
    stored = catalogue.definitions.exchanges.attributes
    found = []
    for binding in bindings:
        attributes = stored.get((binding.vhost, binding.source, binding.destination))
        needs_sns = attributes.get(RAW) == "false" or FILTER in attributes
        if needs_sns and binding.is_plain and catalogue.topic(binding.destination) is not None:
            found.append(binding)
    return found
