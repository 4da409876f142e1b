"""Handlers for quotas."""

from __future__ import annotations

from gateways.native.handlers.declaration import handles
from gateways.native.session import Session
from plait.wire.native.requests.quotas import ListQuotas, SetQuota


@handles(SetQuota)
def set_quota(session: Session, request: SetQuota, _: memoryview) -> None:
    changed = session.broker.quotas.change(request.kind, request.name, request.limits)
    session.reply_empty(request.correlation, changed)


@handles(ListQuotas)
def list_quotas(session: Session, request: ListQuotas, _: memoryview) -> None:
    session.reply(request.correlation, session.broker.quotas.with_use())
