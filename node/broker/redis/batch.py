"""Collects the requests of a Redis pipeline's or transaction's commands, and sends each leader its own as one.

The commands have checked their rights. batch_order.py decides the order among the leaders.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from typing import Any, TypeGuard

import trio
from msgspec import Struct

from node.broker.redis.batch_order import (
    Call,
    Effect,
    Lane,
    Stage,
    pipeline_stages,
    transaction_stages,
)
from node.broker.redis.batch_order import Destination as Destination
from node.broker.redis.run_steps import decides_later_ids, removes, results_of, steps_of
from node.broker.redis.streams import Streams, size_of
from node.broker.redis.strings import StringService
from node.records.redis.stream_ids import Append
from node.redis_strings.operations import GROWING, Operation, Outcome
from node.routing.accumulator import RECORD_OVERHEAD_BYTES
from node.rpc.base import Rpc
from node.rpc.redis.runs import CheckWritableRpc
from node.rpc.redis.streams import StreamPage, TrimStreamRpc
from plait.wire.errors import (
    BadRequest,
    InUse,
    LimitReached,
    NameInvalid,
    NotFound,
    PlaitError,
    StorageFull,
    WrongKind,
)
from replication.runtime.promise import Promise, all_of, resolved

RESULTS_PER_TURN = 512
MESSAGES_IN_FLIGHT = 128
"""Each PUBLISH may be a request to another node."""
_ANSWERED: Promise[Any] = resolved(None)
_REFUSALS = (StorageFull, LimitReached, BadRequest, NameInvalid, WrongKind, InUse)
"""Errors that may concern only some of a request's commands. They leave all of them without effect."""

Action = Callable[[], Promise[Any]]
"""Starts a command that is not a request to a stream or the strings."""


class Ran(Struct, gc=False):
    outcome: Outcome
    now_ms: int


class NotRun(Exception):
    """The result of a transaction's call that was not sent, because an earlier one has failed."""


class Batch:
    def __init__(
        self,
        streams: Streams,
        strings: StringService,
        run_strings: Callable[[Sequence[Operation]], Awaitable[Any]],
        is_transaction: bool,
    ) -> None:
        self.is_transaction = is_transaction
        self.has_effect = False
        """Whether a call has run, or may have."""
        self.missing: set[str] = set()
        """The names that the commands take for missing streams, whatever other clients create meanwhile."""
        self._last_call: Call | None = None
        self._streams = streams
        self._strings = strings
        self._run_strings = run_strings
        self._lanes: dict[tuple[Destination, str], Lane] = {}
        self._calls: list[Call] = []
        self._failure: PlaitError | None = None
        self._before_sending: Callable[[], Awaitable[None]] | None = None

    def add_append(self, name: str, append: Append) -> Promise[int]:
        return self._add(Destination.STREAM, name, Effect.ADDS, append)

    def add_request(self, name: str, request: Rpc[Any]) -> Promise[Any]:
        is_removal = removes(request)
        if isinstance(
            request, TrimStreamRpc
        ):  # after an XADD it only caps the stream, as the XADD's own trim does
            lane = self._lanes.get((Destination.STREAM, name))
            is_removal = lane is None or not lane.adds
        return self._add(Destination.STREAM, name, Effect.REMOVES if is_removal else Effect.OTHER, request)

    def add_operation(self, operation: Operation) -> Promise[Ran]:
        if operation.action in GROWING:
            effect = Effect.ADDS
        else:
            effect = Effect.REMOVES if operation.action == "delete" else Effect.OTHER
        return self._add(Destination.STRINGS, "", effect, operation)

    def add_action(self, destination: Destination, action: Action, name: str = "") -> Promise[Any]:
        return self._add(destination, name, Effect.OTHER, action)

    def end_command(self, reply: Promise[Any], may_wait: bool) -> Promise[Any]:
        """Note the reply of the command that has just started, and return it."""
        if self._last_call is not None and not may_wait:
            self._last_call.command = reply
        self._last_call = None
        return reply

    def _add(self, destination: Destination, name: str, effect: Effect, request: object) -> Promise[Any]:
        lane = self._lanes.get((destination, name))
        if lane is None:
            lane = self._lanes[destination, name] = Lane(destination, name)
        call = self._last_call = Call(len(self._calls), effect, request, Promise())
        self._calls.append(call)
        lane.add(call)
        return call.result

    async def send_pipeline(self, is_end: bool, before_sending: Callable[[], Awaitable[None]]) -> None:
        """Run all calls. `is_end` says that no command follows them."""
        self._before_sending = before_sending
        try:
            for stage in pipeline_stages(list(self._lanes.values()), len(self._calls), is_end):
                await before_sending()
                await self._send_stage(stage)
        except Exception as error:  # a bug must not stop the node; the gateway logs it
            for call in self._calls:
                call.result.reject(error)

    async def send_transaction(self) -> None:
        """Run the calls until one fails, and raise its PlaitError. The caller must then `discard` the others."""
        lanes = list(self._lanes.values())
        for number, stage in enumerate(transaction_stages(lanes, len(self._calls))):
            if number == 0:
                await self._check_writable(stage, lanes)
            await self._send_stage(stage)
            if self._failure is not None:
                raise self._failure

    def discard(self) -> None:
        for call in self._calls:
            call.result.reject(NotRun())

    async def _check_writable(self, first: Stage, lanes: Sequence[Lane]) -> None:
        """Raise PlaitError if a leader would refuse to add data after another has taken effect."""
        adding = [(lane, list(lane.calls)) for lane in lanes if lane.adds]
        if len(first) > 1:
            adding += [(lane, calls) for lane, calls in first if any(call.effect is Effect.ADDS for call in calls)]
        if not self._streams.has_runs:
            return
        checks = [self._ask_if_writable(lane) for lane, _ in adding]
        for (lane, calls), check in zip(adding, checks, strict=True):
            try:
                await check.wait()
            except PlaitError as error:
                await self._fail(lane, [call for call in calls if call.effect is Effect.ADDS], error)
                raise

    def _ask_if_writable(self, lane: Lane) -> Promise[None]:
        if lane.destination is Destination.STRINGS:
            return self._strings.check_writable()
        return self._streams.call(lane.name, CheckWritableRpc())

    async def _send_stage(self, stage: Stage) -> None:
        if len(stage) == 1:
            await self._send(*stage[0])
            return
        async with trio.open_nursery() as nursery:
            for lane, calls in stage:
                nursery.start_soon(self._send, lane, calls)

    async def _send(self, lane: Lane, calls: list[Call]) -> None:
        if lane.destination > Destination.STRINGS:
            await self._act(lane.destination, calls)
            return
        parts = self._runs_of(calls) if lane.destination is Destination.STREAM else [calls]
        for part in parts:
            try:
                await self._run(lane, part)
            except PlaitError as error:
                await self._fail(lane, [call for call in part if not call.result.done], error)
            if self._failure is not None:
                return

    async def _run(self, lane: Lane, calls: list[Call]) -> None:
        if lane.destination is Destination.STRINGS:
            await self._run_operations(calls)
        elif self._may_join_other_appends(calls):
            await self._append(lane, calls)
        else:
            requests = [call.request for call in calls]
            steps = steps_of(requests)
            reply = await self._streams.run(lane.name, steps, [each for each in requests if type(each) is Append])
            await self._hand_out(calls, results_of(requests, steps, reply))

    async def _fail(self, lane: Lane, calls: list[Call], error: PlaitError) -> None:
        if self.is_transaction:
            self.has_effect |= error.unknown
            self._failure = self._failure or error
        elif isinstance(error, _REFUSALS) and len(calls) > 1:
            for call in calls:
                await self._send(lane, [call])
            return
        for call in calls:
            if self.is_transaction and isinstance(error, NotFound):  # its command would run again by itself
                continue
            call.result.reject(error)
            if isinstance(error, NotFound):  # the stream was deleted, and the command now runs again by itself
                await all_of([call.command]).wait()

    def _runs_of(self, calls: list[Call]) -> Iterator[list[Call]]:
        """Divide a stream's calls where they cannot be one log entry."""
        part: list[Call] = []
        size_bytes = 0
        limit_bytes = self._streams.max_batch_bytes
        must_apply_first = False
        for call in calls:
            if type(call.request) is Append:
                append_bytes = size_of(call.request) + RECORD_OVERHEAD_BYTES
                if part and (must_apply_first or size_bytes + append_bytes > limit_bytes):
                    yield part
                    part = []
                    size_bytes = 0
                    must_apply_first = False
                size_bytes += append_bytes
            else:
                must_apply_first |= decides_later_ids(call.request)
            part.append(call)
        yield part

    def _may_join_other_appends(self, calls: list[Call]) -> bool:
        """Return whether the calls can share log entries with other clients' XADDs, which is faster."""
        if self.is_transaction and len(calls) > 1 and self._streams.has_runs:
            return False
        return all(
            type(each := call.request) is Append and (not each.trim or each.trim.is_atomic) for call in calls
        )

    async def _append(self, lane: Lane, calls: list[Call]) -> None:
        outcomes = self._streams.append_all(lane.name, [call.request for call in calls])
        await all_of(outcomes).wait()
        for call, outcome in zip(calls, outcomes, strict=True):
            if isinstance(outcome.error, PlaitError):
                await self._fail(lane, [call], outcome.error)
            else:
                self.has_effect = True
                call.result.complete_from(outcome)

    async def _run_operations(self, calls: list[Call]) -> None:
        while calls:  # a request ends at a page of keys or values
            outcomes = await self._run_strings([call.request for call in calls])
            await self._hand_out(calls, (Ran(outcome, outcomes.now_ms) for outcome in outcomes.items))
            calls = calls[len(outcomes.items) :]
            if calls and self._before_sending is not None:
                await self._before_sending()

    async def _hand_out(self, calls: list[Call], results: Iterator[Any]) -> None:
        self.has_effect = True
        for number, (call, result) in enumerate(zip(calls, results, strict=False), 1):
            call.result.complete(result)
            if type(result) is StreamPage and result.more:  # read long ranges one at a time, to bound memory
                await all_of([call.command]).wait()
            elif number % RESULTS_PER_TURN == 0:
                await trio.lowlevel.checkpoint()
            call.result = call.command = _ANSWERED  # frees the values

    async def _act(self, destination: Destination, calls: list[Call]) -> None:
        if destination is Destination.ALONE:
            for call in calls:
                await self._start(call)
                if self._failure is not None:
                    return
            return
        # Of several deadlines for one stream, only the last has a lasting effect, and all get the same reply.
        for number, call in enumerate(calls[:-1], 1):
            started = calls[-1].result if destination is Destination.EXPIRY else call.request()
            started.then(call.result.complete_from)
            if destination is Destination.CHANNELS and number % MESSAGES_IN_FLIGHT == 0:
                await all_of(each.result for each in calls[number - MESSAGES_IN_FLIGHT : number]).wait()
        await self._start(calls[-1])
        await all_of(call.result for call in calls).wait()

    async def _start(self, call: Call) -> None:
        started = call.request()
        started.then(call.result.complete_from)
        call.result.when_abandoned(started.abandon)
        if call.command is None:  # a blocking read
            return
        with suppress(Exception):  # the call's result has the error
            await started.wait()
        if self.is_transaction and is_refusal(started.error):
            self.has_effect |= started.error.unknown
            self._failure = self._failure or started.error
        else:
            self.has_effect = True


def is_refusal(error: object) -> TypeGuard[PlaitError]:
    """Return whether a command has failed for a reason of Plait's, and not as it would in Redis."""
    return isinstance(error, PlaitError) and not isinstance(error, WrongKind)
