"""The controls that `plait_broker` and `plait_cluster` have in common."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any, Literal

import pytest

from plait.testing.process import BrokerProcess
from plait.testing.report import describe

Duration = timedelta | float
FaultKind = Literal["duplicate", "lose_confirmation", "refuse", "throttle", "disconnect"]


class Controls:
    """Moves time and injects faults. The nodes share their clock and faults, so most requests go to only one."""

    def __init__(self, processes: list[BrokerProcess], namespace: str, seed: int) -> None:
        self.seed = seed
        """The random seed that decides which messages and requests the faults hit."""
        self._processes = processes
        self._namespace = namespace
        self._fault_names: set[str] = set()

    def advance_time(self, duration: Duration) -> datetime:
        """Move the broker's clock by a timedelta or seconds. Return its new time once the effects are done."""
        return datetime.fromtimestamp(self._call("POST", "time", ms=_ms(duration))["now_ms"] / 1_000, UTC)

    def inject(
        self,
        kind: FaultKind,
        name: str = "",
        *,
        rate: float = 1,
        times: int | None = None,
        delay_s: Duration = 0.5,
    ) -> None:
        """Inject a fault until the test ends, into the queue or topic `name` or, by default, into all.

        `rate` is the fraction of messages that it hits, and `times` limits the number of hits. `delay_s` is the
        pause of a throttle. The test fails if `name` never exists.
        """
        fault: dict[str, Any] = {
            "kind": kind,
            "name": name,
            "rate": rate,
            "times": times,
            "delay_ms": _ms(delay_s),
        }
        self._serving()[0].call("POST", "testing", "faults", namespace=self._namespace, seed=self.seed, **fault)
        self._fault_names.add(name)

    def clear_faults(self) -> None:
        self._serving()[0].call("DELETE", "testing", "faults")

    def disconnect(self) -> None:
        """Drop every client's connection now."""
        for process in self._serving():
            process.call("POST", "testing", "disconnect")

    def wait_until_drained(self, name: str, timeout_s: Duration = 30, *, ignore_delayed: bool = False) -> None:
        """Wait until every message is acknowledged or dead-lettered, or fail the test with what is left."""
        from plait.wire.errors import TimedOut

        __tracebackhide__ = True
        try:
            self._call("POST", "drain", name, timeout_ms=_ms(timeout_s), ignore_delayed=ignore_delayed)
        except TimedOut as error:
            raise pytest.fail.Exception(error.message) from None

    def _control_node(self) -> BrokerProcess:
        """Return the node to send a control request to."""
        if not self._processes:
            raise RuntimeError("only the broker of the plait_broker fixture has test controls")
        return self._processes[0]

    def _serving(self) -> list[BrokerProcess]:
        """Return the nodes that serve clients. If none does, fall back to `_control_node`.

        This is for requests that work without a majority. In a cluster, `_control_node` raises if there is none.
        """
        return [process for process in self._processes if process.is_serving] or [self._control_node()]

    def _call(self, method: str, *path: str, **body: object) -> Any:
        return self._control_node().call(method, "testing", *path, namespace=self._namespace, **body)


def misnamed_faults(controls: Controls) -> list[str]:
    """Return an error message for each name that was passed to `inject`, but that no queue or topic ever had."""
    errors = []
    for name in sorted(controls._fault_names - {""}):
        process = controls._processes[0]
        if process.has_had(name) or process.has_had(f"{controls._namespace}.{name}"):
            continue
        errors.append(
            f"a fault was injected for {name!r}, but no queue, topic or stream had that name during the test; "
            "for an exchange or SNS topic, name a queue that is bound to it; a Redis channel cannot be named"
        )
    return errors


def report_lines(controls: Controls) -> list[str]:
    return [*describe(controls._call("GET", "status"), controls._namespace), *misnamed_faults(controls)]


def _ms(duration: Duration) -> int:
    return round(1_000 * (duration.total_seconds() if isinstance(duration, timedelta) else duration))
