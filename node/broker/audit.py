"""A node's audit log: administrative requests, refused logins and denied permissions."""

from __future__ import annotations

from collections import deque

import structlog
from msgspec import Struct

from cluster.auth.principal import Principal
from replication.runtime.environment import Clock

REFUSALS_LOGGED = 10
"""Maximum refusals of one kind that a node logs in REFUSALS_WINDOW_S. The next entry counts the others."""
REFUSALS_WINDOW_S = 10
KINDS_MAX = 10_000
REQUESTS_KEPT, REFUSALS_KEPT = 1_000, 200
"""Entries in memory, for the console. They are kept apart, so that refusals cannot displace changes."""
TEXT_CHARACTERS_MAX = 300

_logger = structlog.get_logger("plait.audit")


class AuditEntry(Struct, frozen=True):
    time_ms: int
    user: str
    source: str
    protocol: str
    action: str
    target: str
    refused: bool
    details: str


class AuditLog:
    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._requests: deque[AuditEntry] = deque(maxlen=REQUESTS_KEPT)
        self._refusals: deque[AuditEntry] = deque(maxlen=REFUSALS_KEPT)
        self._windows: dict[object, tuple[int, int]] = {}  # by kind: (end of the window in ns, refusals in it)

    def recent(self) -> list[AuditEntry]:
        return [*self._requests, *self._refusals]

    def request(self, who: Principal, action: str, target: object = "", **fields: object) -> None:
        """Record a request that is allowed and about to run.

        With `routine=True`, it is a program's ordinary work: only a user's are logged, and at a limited rate.
        """
        if not fields.get("routine"):
            fields.pop("routine", None)
            self._keep(who, action, target, False, " ".join(f"{name}={value!r}" for name, value in fields.items()))
        elif not who.user:
            return
        _logger.info(
            "administrative request",
            user=who.user,
            source=who.source,
            protocol=who.protocol,
            action=action,
            target=target,
            **fields,
        )

    def denied(self, who: Principal, reason: str, action: str = "request", target: str = "") -> None:
        if (suppressed := self._count(who.user)) is not None:
            self._keep(who, action, target, True, reason)
            _logger.warning(
                "permission denied",
                user=who.user,
                source=who.source,
                protocol=who.protocol,
                action=action,
                target=target[:TEXT_CHARACTERS_MAX],
                reason=reason,
                suppressed=suppressed,
            )

    def refused_login(self, who: Principal, reason: str, **details: str) -> None:
        if (suppressed := self._count((who, reason, *details.values()))) is not None:
            self._keep(who, "log in", "", True, ": ".join((reason, *details.values())))
            _logger.warning(
                "login failed",
                user=who.user,
                source=who.source,
                protocol=who.protocol,
                action="log in",
                target="",
                reason=reason,
                suppressed=suppressed,
                **details,
            )

    def _keep(self, who: Principal, action: str, target: object, refused: bool, details: str) -> None:
        user, target, details = (
            str(each)[:TEXT_CHARACTERS_MAX].encode(errors="replace").decode()
            for each in (who.user, target, details)
        )
        entry = AuditEntry(self._clock.wall_ms(), user, who.source, who.protocol, action, target, refused, details)
        (self._refusals if refused else self._requests).append(entry)

    def _count(self, kind: object) -> int | None:
        """Return None if a refusal is not to be logged, and otherwise how many were left out before it."""
        now_ns, suppressed = self._clock.monotonic_ns(), 0
        until_ns, count = self._windows.get(kind, (0, 0))
        if now_ns >= until_ns:
            suppressed = max(0, count - REFUSALS_LOGGED)
            until_ns, count = now_ns + REFUSALS_WINDOW_S * 1_000_000_000, 0
        if len(self._windows) >= KINDS_MAX:
            self._windows.clear()
        self._windows[kind] = until_ns, count + 1
        return suppressed if count < REFUSALS_LOGGED else None
