"""A session's administration of quotas. `QuotaAdmin` documents the operations."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from cluster.catalogue.quotas import Holder, check_quotas
from node.broker.access.guard import GuardedService
from node.broker.quotas.admin import QuotaInfo
from plait.wire.quotas import USER
from replication.runtime.promise import Promise, resolved


class SessionQuotas(GuardedService):
    def check(self, kind: str, name: str, limits: Mapping[str, Any]) -> None:
        """Raise the error for a change that is forbidden or invalid."""
        self._guard.require_administrator("change quotas")
        check_quotas(kind, name, limits)

    def change(self, kind: str, name: str, limits: Mapping[str, Any]) -> Promise[None]:
        self.check(kind, name, limits)
        was = self._guard.catalogue.definitions.quotas.limits.get(Holder(kind, name), {})
        with self._guard.log("set quota", name, kind=kind, limits=limits, was=was) as audited:
            return audited.follow(self._broker.quotas.change(kind, name, limits))

    def configured(self) -> Promise[list[tuple[str, str, dict[str, int]]]]:
        """List (kind, name, limits) as they were set."""
        self._guard.require_administrator("list all quotas")
        return self._broker.when_current(lambda: resolved(self._guard.catalogue.definitions.quotas.rows()))

    def with_use(self) -> Promise[list[QuotaInfo]]:
        """List all quotas for an administrator, and otherwise those of the user and the user's namespaces."""
        guard = self._guard
        guard.require_login()

        def is_visible(quota: QuotaInfo) -> bool:
            if quota.kind == USER:
                return guard.unrestricted or quota.name == guard.user
            return self._broker.access.is_member(guard.user, quota.name)

        return self._broker.quotas.with_use().map(lambda quotas: list(filter(is_visible, quotas)))
