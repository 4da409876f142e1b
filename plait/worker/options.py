"""The options of a worker's decorators: their types, defaults and checks."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import timedelta
from difflib import get_close_matches
from typing import Any, Literal, TypedDict, cast

from plait.client.runtime.durations import Duration, seconds
from plait.client.settings import Named
from plait.wire.errors import SettingInvalid
from plait.wire.native.fields import I31_MAX
from plait.wire.setting_limits import QUANTITY_MAX, RATE_LIMITS, RATE_MIN_PER_S

ATTEMPTS_MAX = 1_000
CONCURRENCY_MAX = 10_000
SECONDS_MAX = I31_MAX // 1000

Pool = Literal["threads", "processes"]
_Milliseconds = int | timedelta


class JobOptions(TypedDict, total=False):
    """What all decorators take. See `Worker.queue`."""

    max_attempts: int
    backoff_s: Duration
    backoff_max_s: Duration
    timeout_s: Duration | None
    pool: Pool | None
    dead_letter: str | Named | None


class HandlerOptions(JobOptions, total=False):
    concurrency: int | None
    decode_grace_s: Duration


class RateOptions(HandlerOptions, total=False):
    """Adds the settings that a shared subscription has in common with a queue."""

    max_deliver_records_per_s: float | None
    max_deliver_records_per_key_per_s: float | None


class SubscriptionOptions(RateOptions, total=False):
    ordered: bool


class QueueOptions(RateOptions, total=False):
    """Adds the settings of a queue."""

    partitions: int
    replicas: int | None
    max_record_bytes: int | None
    lease_ms: _Milliseconds
    leases: Literal["durable", "soft"]
    max_deliveries: int | None
    max_backlog_records: int | None
    max_backlog_bytes: int | None
    overflow: Literal["refuse", "block", "drop-oldest", "dead-letter"]
    dead_letter_exchange: str | None
    dead_letter_routing_key: str | None
    dead_letter_namespace: str | None
    delay_ms: _Milliseconds
    message_ttl_ms: _Milliseconds | None
    expired: Literal["drop", "dead-letter"]
    dedup_window_ms: _Milliseconds
    max_publish_bytes_per_s: int | None
    max_publish_records_per_s: int | None
    paused: bool
    single_active_consumer: bool
    auto_delete: bool
    expires_ms: _Milliseconds | None
    exclusive: str | None
    max_priority: int
    max_age_ms: _Milliseconds | None
    keep_jobs_ms: _Milliseconds
    keep_jobs_bytes: int
    fair_by: str | None
    strict_priorities: bool
    leader_rack: str | None
    attributes: Mapping[str, str] | None
    create: bool


_NAMES_ELSEWHERE = {
    "max_attempts": ("max_retries", "retries", "retry", "attempts", "max_tries", "tries"),
    "backoff_s": ("retry_backoff", "default_retry_delay", "retry_delay", "min_backoff", "backoff"),
    "backoff_max_s": ("retry_backoff_max", "max_backoff"),
    "timeout_s": ("time_limit", "soft_time_limit", "job_timeout", "timeout", "timeout_ms"),
    "concurrency": ("prefetch", "prefetch_count", "workers", "threads"),
    "max_deliver_records_per_s": ("rate_limit",),
    "pool": ("processes",),
}
"""What Celery, Dramatiq, RQ and others call each option."""


@dataclass(frozen=True, slots=True)
class Policy:
    """A handler's limits. See `Worker.queue`."""

    concurrency: int | None = None
    """None stands for 1, or in the pool for the number of its processes."""
    max_attempts: int = 5
    backoff_s: float = 1.0
    backoff_max_s: float = 300.0
    timeout_s: float | None = None
    decode_grace_s: float = 600.0
    pool: Pool | None = None

    def delay_s(self, attempt: int, jitter: float) -> float:
        """Return the delay after a failed attempt: 50% to 100% of a doubling bound, as `jitter` goes 0 to 1."""
        return min(self.backoff_s * 2.0 ** (attempt - 1), self.backoff_max_s) * (1 + jitter) / 2


def policy_of(options: Mapping[str, Any], known: Any) -> Policy:
    """Check a decorator's options against `known`, which is one of the TypedDicts. Raises SettingInvalid."""
    for name in options:
        if name not in known.__optional_keys__:
            raise SettingInvalid(f"There is no option {name!r}. {_advice(name, sorted(known.__optional_keys__))}")
    values: dict[str, Any] = {}
    for name in ("backoff_s", "backoff_max_s", "decode_grace_s"):
        if name in options:
            values[name] = check_seconds(name, options[name])
    if "max_attempts" in options:
        values["max_attempts"] = check_count("max_attempts", options["max_attempts"], ATTEMPTS_MAX)
    if options.get("concurrency") is not None:
        values["concurrency"] = check_count("concurrency", options["concurrency"], CONCURRENCY_MAX)
    if options.get("timeout_s") is not None:
        values["timeout_s"] = check_seconds("timeout_s", options["timeout_s"])
        if not values["timeout_s"]:
            raise SettingInvalid("timeout_s must be above 0 seconds. For no time limit, pass None.")
    for name in RATE_LIMITS:
        _check_rate(name, options.get(name))
    if type(options.get("ordered", True)) is not bool:
        raise SettingInvalid(f"ordered must be True or False, got {options['ordered']!r}.")
    if options.get("pool") not in (None, "threads", "processes"):
        raise SettingInvalid(f'pool must be "threads" or "processes", got {options["pool"]!r}.')
    return Policy(**values, pool=options.get("pool"))


def queue_settings(options: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in options.items() if name not in HandlerOptions.__optional_keys__}


def check_count(name: str, value: object, highest: int) -> int:
    if type(value) is not int or not 1 <= value <= highest:
        raise SettingInvalid(f"{name} must be an integer from 1 to {highest:,}, got {value!r}.")
    return value


def check_seconds(name: str, duration: Duration) -> float:
    value = seconds(duration)
    if isinstance(value, bool) or not isinstance(value, int | float) or not 0 <= value <= SECONDS_MAX:
        raise SettingInvalid(f"{name} must be a number of seconds from 0 to {SECONDS_MAX:,}, got {duration!r}.")
    return value


def _check_rate(name: str, rate: object) -> None:
    """The broker checks this too, but a worker would log its refusal and run without the limit."""
    is_number = isinstance(rate, int | float) and not isinstance(rate, bool)
    if rate is not None and not (is_number and RATE_MIN_PER_S <= cast(float, rate) <= QUANTITY_MAX):
        raise SettingInvalid(f"{name} must be a number of jobs per second, such as 20 or 0.5, got {rate!r}.")


def _advice(name: str, known: list[str]) -> str:
    meant = [option for option, others in _NAMES_ELSEWHERE.items() if name in others and option in known]
    if name in QueueOptions.__optional_keys__:
        return "This decorator does not take it, although @app.queue does."
    if name == "ordered":
        return "Only @app.subscription takes it. To order a queue's messages, publish them with a `group`."
    meant = meant or get_close_matches(name, known, n=1)
    if meant == ["max_attempts"]:
        return "Did you mean max_attempts? It counts the first attempt too."
    return f"Did you mean {meant[0]}?" if meant else f"The common options are {', '.join(known)}."
