"""The state of the continuous backup, and restores from it. Names include their namespace.

A restore can leave the expiry of a queue's or topic's messages paused, so that old ones are not deleted at once.
"""

from __future__ import annotations

from msgspec import Struct

from gateways.http.api.call import Call, Json, Params
from gateways.http.api.lookup import try_detail
from gateways.http.api.responses import Error
from node.broker.results import ArchiveStatus
from plait.wire.backup.operations import AdvanceRestore, Cluster, DescribeTarget
from plait.wire.backup.restores import (
    ArchivedNames,
    FullName,
    NamesQuery,
    RestoreJob,
    RestoreRequest,
    RestoreSource,
)


class Archive(Struct, frozen=True):
    """`source` is null if no reachable node has --archive. `loading` and `expiry_paused` need a quorum."""

    archives: list[ArchiveStatus]
    source: RestoreSource | None
    loading: list[str] | None
    expiry_paused: list[str] | None
    detail_error: Error | None


class ResumeExpiry(Params, frozen=True):
    name: FullName


async def describe(call: Call) -> Json:
    source = await call.broker.backup.restore_source()
    describing = _cluster(call).run(DescribeTarget())  # the "target" of a restore is this cluster
    target, error = await try_detail(call, describing)
    return {
        "archives": call.broker.backup.archives(call.env.clock.wall_ms()),
        "source": source,
        "loading": sorted(target.loading) if target else None,
        "expiry_paused": sorted(target.paused) if target else None,
        "detail_error": error,
    }


async def names(call: Call) -> ArchivedNames:
    call.broker.backup.require_access()
    return await call.broker.backup.archived_names(call.query(NamesQuery))


async def restore(call: Call) -> RestoreJob:
    call.broker.backup.require_access()
    return await call.broker.backup.start_restore(call.body(RestoreRequest))


async def resume_expiry(call: Call) -> Json:
    paused = (await _cluster(call).run(DescribeTarget())).paused
    name = call.body(ResumeExpiry).name
    if name in paused:
        await _cluster(call).run(AdvanceRestore("resumed", [name]))
    return {}


def _cluster(call: Call) -> Cluster:
    """Return a client that runs backup and restore operations on this cluster."""
    return Cluster(lambda operation: call.broker.backup.run(operation).wait())
