"""The settings of a topic's shared subscription: what there is, and what it may be.

They are given when it is made and stay as they are. Where it starts counts then only; all else holds for as long
as it is there, so whoever names something else later is refused.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, fields
from typing import Any

from cluster.model.names import check_queue_name
from cluster.model.topic_settings import DELIVERIES_MAX, QUANTITY_MAX, whole
from plait.wire.errors import AlreadyExists, NameInvalid, SettingInvalid
from plait.wire.filters import Filter, filter_from

Start = str | int
"""Where a subscription starts: "beginning", "end", or an offset."""
_BEGINNING_ONLY = ("start", "start_ms")
"""Settings that are about the beginning of a subscription."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SubscriptionSettings:
    """Of one shared subscription."""

    start: Start = "beginning"
    """In each partition that the topic has then; those that it gets later are read from their beginning."""
    start_ms: int | None = None
    """Instead: the first record with at least this timestamp (ms since 1970 UTC)."""
    durable: bool = True
    """It stays until it is deleted; otherwise it goes with its last consumer."""
    max_deliveries: int | None = None
    """Deliveries after which a record is given up; None: it never is."""
    dead_letter: str | None = None
    """The queue that takes what is given up; None: it is done."""
    filter: Filter | None = None
    """Only what matches is delivered; all else is done. None: everything is."""


def subscription_settings_from(given: Mapping[str, Any]) -> SubscriptionSettings:
    """What the mapping asks for, with defaults for the rest. Raises SettingInvalid."""
    values: dict[str, Any] = {}
    for name, value in given.items():
        check = _CHECKS.get(name)
        if check is None:
            raise SettingInvalid(f"a subscription has no setting {name!r:.100}: known are {', '.join(_CHECKS)}")
        values[name] = check(name, value)
    return SubscriptionSettings(**values)


def settings_as_given(settings: SubscriptionSettings) -> dict[str, Any]:
    """Those that are not as they are by themselves, as plain values: `subscription_settings_from` reads them."""
    found = {each.name: getattr(settings, each.name) for each in fields(settings)}
    given = {each.name: found[each.name] for each in fields(settings) if found[each.name] != each.default}
    if settings.filter is not None:
        given["filter"] = settings.filter.plain()
    return given


def check_same(name: str, there: SubscriptionSettings, given: Mapping[str, Any]) -> None:
    """Raises AlreadyExists where something is given that is otherwise, but for where it starts."""
    asked = subscription_settings_from(given)
    for key in given:
        ours, other = getattr(there, key), getattr(asked, key)
        if key not in _BEGINNING_ONLY and ours != other:
            raise AlreadyExists(
                f"subscription {name} exists with other settings: {key} is {ours!r}, not {other!r}; nothing was "
                "changed: leave it out, or choose another name"
            )


def _start(name: str, value: Any) -> Any:
    if value in ("beginning", "end") or (type(value) is int and 0 <= value <= QUANTITY_MAX):
        return value
    raise SettingInvalid(f"setting {name} must be beginning, end or an offset, not {value!r:.100}")


def _boolean(name: str, value: Any) -> Any:
    if type(value) is not bool:
        raise SettingInvalid(f"setting {name} must be true or false, not {value!r:.100}")
    return value


def _queue(name: str, value: Any) -> Any:
    try:
        return None if value is None else check_queue_name(value)
    except NameInvalid as error:
        raise SettingInvalid(f"setting {name}: {error.message}")


def _filter(name: str, value: Any) -> Any:
    return None if value is None else filter_from(value)


_CHECKS = {
    "start": _start,
    "start_ms": whole(0, QUANTITY_MAX, "milliseconds", optional=True),
    "durable": _boolean,
    "max_deliveries": whole(1, DELIVERIES_MAX, "deliveries", optional=True),
    "dead_letter": _queue,
    "filter": _filter,
}
