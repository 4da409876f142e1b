"""A node's audit log: administrative requests and their outcomes, refused logins and denied permissions.

A request is logged before it runs, so that a crash cannot hide it. Its outcome follows under the same number.

A *refusal* is a refused login or a denied permission. Refusals are rate-limited separately for each *kind*: a
user whose permissions are denied, or a client and the reason why its logins fail.
"""

from __future__ import annotations

import itertools
from collections import deque
from typing import Self, TypeVar

import structlog
from msgspec import Struct

from cluster.auth.principal import Principal
from plait.wire.errors import OutcomeUnknown, PlaitError
from replication.runtime.environment import Clock
from replication.runtime.promise import Promise

T = TypeVar("T")
REFUSALS_LOGGED = 10
"""Maximum refusals of one kind logged in REFUSALS_WINDOW_S. A later entry says how many were left out."""
REFUSALS_WINDOW_S = 10
KINDS_MAX = 10_000
"""Maximum kinds of refusals that are tracked."""
REQUESTS_KEPT = 1_000
REFUSALS_KEPT = 200
"""How many entries stay in memory for the console. Refusals have their own limit, so they displace no request."""
TEXT_CHARACTERS_MAX = 300
RUNNING = "running"
DONE = "done"
REFUSED = "refused"

_logger = structlog.get_logger("plait.audit")


class AuditEntry(Struct):
    time_ms: int
    user: str
    source: str
    protocol: str
    action: str
    target: str
    refused: bool
    details: str
    subject: str = ""
    """Who the client's login token was issued to, if it used one."""
    outcome: str = ""
    """RUNNING, DONE, REFUSED or an error's code."""


class AuditedRequest:
    """Logs a request's outcome at the end of a `with` block, or when the promise passed to `follow` completes.

    `entry` is None for a routine request (see `AuditLog.request`), whose outcome is not logged.
    """

    def __init__(self, who: Principal, entry: AuditEntry | None, target: object, number: int) -> None:
        self._entry = entry
        self._target = target  # as the request was logged with it; the entry has only its text
        self._who = who
        self._number = number
        self._ends_with_promise = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if not self._ends_with_promise:
            self.end(error)

    def follow(self, promise: Promise[T]) -> Promise[T]:
        """Log the outcome when `promise` completes, instead of at the end of the `with` block."""
        self._ends_with_promise = True
        if self._entry is not None:
            promise.then(lambda done: self.end(done.error))
        return promise

    def end(self, error: BaseException | None = None) -> None:
        """Log the outcome. Only an error's code is logged, because its text may repeat a pasted secret."""
        if self._entry is None:
            return
        if error is None:
            self._entry.outcome = DONE
        elif isinstance(error, PlaitError):
            self._entry.outcome = error.code
        else:  # such as a cancellation, when the client has left
            self._entry.outcome = OutcomeUnknown.code
        who = self._who
        _logger.info(
            "administrative outcome",
            user=who.user,
            source=who.source,
            protocol=who.protocol,
            **_token_fields(who),
            action=self._entry.action,
            target=self._target,
            request=self._number,
            outcome=self._entry.outcome,
        )


class AuditLog:
    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._numbers = itertools.count(1)
        self._requests: deque[AuditEntry] = deque(maxlen=REQUESTS_KEPT)
        self._refusals: deque[AuditEntry] = deque(maxlen=REFUSALS_KEPT)
        self._windows: dict[object, tuple[int, int]] = {}
        """Maps a kind of refusal to (the end of its rate limit's window in ns, its count in that window)."""

    def recent(self) -> list[AuditEntry]:
        return [*self._requests, *self._refusals]

    def request(self, who: Principal, action: str, target: object = "", **fields: object) -> AuditedRequest:
        """Record a request that is allowed and about to run.

        `routine=True` marks an application's ordinary work, such as declaring a temporary queue. That is logged
        only for a logged-in user, and without an outcome. The server's logging (server/logging.py) limits
        the rate of entries that have this field.
        """
        if fields.pop("routine", False):
            if who.user:
                _log_request(who, action, target, fields | {"routine": True})
            return AuditedRequest(who, entry=None, target=target, number=0)
        details = " ".join(f"{name}={value!r}" for name, value in fields.items())
        entry = self._entry(who, action, target, details, RUNNING)
        self._requests.append(entry)
        number = next(self._numbers)
        _log_request(who, action, target, fields | {"request": number})
        return AuditedRequest(who, entry, target, number)

    def denied(self, who: Principal, reason: str, action: str = "request", target: str = "") -> None:
        suppressed = self._count_refusal(kind=(who.user, who.subject))
        if suppressed is not None:
            self._refusals.append(self._entry(who, action, target, reason, REFUSED))
            _logger.warning(
                "permission denied",
                user=who.user,
                source=who.source,
                protocol=who.protocol,
                **_token_fields(who),
                action=action,
                target=target[:TEXT_CHARACTERS_MAX],
                reason=reason,
                suppressed=suppressed,
            )

    def refused_login(self, who: Principal, reason: str, **details: str) -> None:
        suppressed = self._count_refusal(kind=(who, reason, *details.values()))
        if suppressed is not None:
            self._refusals.append(self._entry(who, "log in", "", ": ".join((reason, *details.values())), REFUSED))
            _logger.warning(
                "login failed",
                user=who.user,
                source=who.source,
                protocol=who.protocol,
                **_token_fields(who),
                action="log in",
                target="",
                reason=reason,
                suppressed=suppressed,
                **details,
            )

    def _entry(self, who: Principal, action: str, target: object, details: str, outcome: str) -> AuditEntry:
        subject = who.subject
        if who.subject_name not in ("", subject):
            subject += f" ({who.subject_name})"
        return AuditEntry(
            time_ms=self._clock.wall_ms(),
            user=_short_text(who.user),
            source=who.source,
            protocol=who.protocol,
            action=action,
            target=_short_text(target),
            refused=outcome == REFUSED,
            details=_short_text(details),
            subject=_short_text(subject),
            outcome=outcome,
        )

    def _count_refusal(self, kind: object) -> int | None:
        """Count a refusal against the rate limit of its `kind`. Return None if it must not be logged.

        Otherwise return how many refusals of that kind were left out since the last one that was logged.
        """
        now_ns = self._clock.monotonic_ns()
        suppressed = 0
        window_end_ns, count = self._windows.get(kind, (0, 0))
        if now_ns >= window_end_ns:
            suppressed = max(0, count - REFUSALS_LOGGED)
            window_end_ns = now_ns + REFUSALS_WINDOW_S * 1_000_000_000
            count = 0
        if len(self._windows) >= KINDS_MAX:
            self._windows.clear()
        self._windows[kind] = window_end_ns, count + 1
        if count >= REFUSALS_LOGGED:
            return None
        return suppressed


def _log_request(who: Principal, action: str, target: object, fields: dict[str, object]) -> None:
    _logger.info(
        "administrative request",
        user=who.user,
        source=who.source,
        protocol=who.protocol,
        **_token_fields(who),
        action=action,
        target=target,
        **fields,
    )


def _token_fields(who: Principal) -> dict[str, str]:
    if not who.issuer:
        return {}
    return {"issuer": who.issuer, "subject": who.subject, "subject_name": who.subject_name}


def _short_text(value: object) -> str:
    return str(value)[:TEXT_CHARACTERS_MAX].encode(errors="replace").decode()
