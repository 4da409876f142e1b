"""Blocking exchanges."""

from __future__ import annotations

from plait.blocking.wrapper import Wrapped, call
from plait.client import exchange as source


class Exchange(Wrapped[source.Exchange]):
    __doc__ = source.Exchange.__doc__
    _binds_as = source.Exchange._binds_as

    publish = call(source.Exchange.publish)
    bind = call(source.Exchange.bind)
    unbind = call(source.Exchange.unbind)
    bindings = call(source.Exchange.bindings)
    delete = call(source.Exchange.delete)

    @property
    def name(self) -> str:
        return self._object.name

    @property
    def type(self) -> str:
        return self._object.type
