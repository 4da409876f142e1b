"""A session's access to the idempotence settings of streams, and to deletes that take account of their groups."""

from __future__ import annotations

from collections.abc import Sequence

from node.broker.access.guard import GuardedService
from node.rpc.stream_idempotence import ConfigureIdempotenceRpc, DescribeIdempotenceRpc
from node.rpc.stream_references import DeleteReferencedRpc
from node.state.handlers.stream_references import STEP_ENTRIES
from node.state.handlers.stream_references import Outcome as Outcome
from node.state.handlers.stream_references import References as References
from node.state.stream_idempotence import DURATION_S_MAX as DURATION_S_MAX
from node.state.stream_idempotence import SIZE_MAX as SIZE_MAX
from node.state.stream_idempotence import IdempotenceInfo
from replication.runtime.promise import Promise


class SessionStreamAdmin(GuardedService):
    async def delete(self, name: str, ids: Sequence[int], ref: References, group: bytes | None) -> list[int]:
        """Delete entries, after acknowledging them in `group` if it is given. Return an Outcome for each."""
        if group is not None:
            self._guard.key("read", name)
        key, outcomes = self._guard.key("configure", name), []
        for at in range(0, len(ids), STEP_ENTRIES):
            request_id = self._broker.stream_groups.next_request()
            request = DeleteReferencedRpc(request_id, int(ref), group, ids[at : at + STEP_ENTRIES])
            outcomes += await self._broker.streams.call(key, request).wait()
        return outcomes

    def configure_idempotence(self, name: str, duration_s: int | None, max_size: int | None) -> Promise[None]:
        request = ConfigureIdempotenceRpc(duration_s, max_size)
        return self._broker.streams.call(self._guard.key("configure", name), request)

    def describe_idempotence(self, name: str) -> Promise[IdempotenceInfo]:
        return self._broker.streams.call(self._guard.key("read", name), DescribeIdempotenceRpc())
