"""What `plait apply` and `plait export` need of the catalogue (`Broker.definitions`)."""

from __future__ import annotations

from functools import partial

import trio

from cluster.catalogue.machine import Catalogue
from cluster.model.commands import Command
from node.broker.service import BrokerContext, BrokerService
from node.metadata.visibility import CatalogueVisibility
from plait.wire.errors import InUse


class DefinitionAdmin(BrokerService):
    def __init__(self, context: BrokerContext, visibility: CatalogueVisibility) -> None:
        super().__init__(context)
        self.visibility = visibility
        self.lock = trio.Lock()
        """Held while definitions are applied, so that a retried request waits for its first attempt."""

    async def copy(self) -> Catalogue:
        """Return a copy of the current catalogue, on which commands can be tried."""
        await self._metadata.read_barrier()
        if self._catalogue.is_restoring:
            raise InUse("the cluster is a standby, or its restore is incomplete; nothing was done")
        copy = Catalogue()
        await self._tasks.offload("definitions", partial(copy.restore, self._catalogue.snapshot()))
        return copy

    async def submit(self, command: Command) -> None:
        await self._metadata.submit_nowait(command).wait()
