"""Cluster administration: status, node states and cluster-wide settings."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from msgspec import convert

from node.broker.requests import map_result, spawn_request
from node.broker.results import ClusterStatus, SettingInfo
from node.metadata.service import Metadata
from node.monitoring.status import StatusService
from replication.runtime.actor import Promise
from replication.runtime.environment import Tasks


class ClusterAdmin:
    """Manages the cluster (`Broker.cluster`)."""

    def __init__(self, metadata: Metadata, tasks: Tasks, status: StatusService) -> None:
        self._metadata = metadata
        self._tasks = tasks
        self._status = status

    def status(self) -> Promise[ClusterStatus]:
        collected = spawn_request(self._tasks, "status", self._status.cluster())
        return map_result(collected, lambda fields: convert(fields, ClusterStatus))

    def change_node(self, node_id: int, state: str) -> Promise[None]:
        """Set a node's state: "active", "draining" (hand over its replicas) or "leaving" (drain, then remove)."""
        return spawn_request(self._tasks, "change node", self._change_node(node_id, state))

    def settings(self) -> Promise[list[SettingInfo]]:
        return spawn_request(self._tasks, "settings", self._settings())

    def change_settings(self, values: Mapping[str, Any], reset: Sequence[str]) -> Promise[list[SettingInfo]]:
        """Apply `values`, restore the defaults of the settings named in `reset`, and return all settings.

        If any is invalid, the promise fails with SettingInvalid and nothing changes.
        """
        return spawn_request(self._tasks, "change settings", self._change_settings(values, reset))

    async def _change_node(self, node_id: int, state: str) -> None:
        await self._metadata.change_node(node_id, state)

    async def _settings(self) -> list[SettingInfo]:
        await self._metadata.read_barrier()
        return convert(self._metadata.catalogue.shared_settings.describe(), list[SettingInfo])

    async def _change_settings(self, values: Mapping[str, Any], reset: Sequence[str]) -> list[SettingInfo]:
        await self._metadata.change_settings(values, reset)
        return convert(self._metadata.catalogue.shared_settings.describe(), list[SettingInfo])
