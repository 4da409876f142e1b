"""A session's access to mirrors, which only administrators have."""

from __future__ import annotations

from node.broker.access.guard import GuardedService
from plait.mirror_protocol.operations import CONNECTION_PREFIX, ClaimName, Finish, Update, decode_operation
from plait.mirror_protocol.registry import RequestFinish
from plait.wire import Buffer
from replication.runtime.promise import Promise


class SessionMirrors(GuardedService):
    """Covers all namespaces, whichever the session uses."""

    def run(self, encoded: Buffer) -> Promise[bytes]:
        self._guard.require_administrator("mirror another broker")
        match operation := decode_operation(encoded):
            case ClaimName(claim) if not claim.replaces:
                audited = self._guard.log(
                    f"mirror {claim.route.direction} another broker", claim.name, url=claim.route.url
                )
            case Update(RequestFinish(names, request)) if request is not None:
                audited = self._guard.log("ask a mirror to finish", ", ".join(names), force=request.force)
            case Finish(epochs):
                audited = self._guard.log("finish a mirror", ", ".join(epochs))
            case _:
                return self._broker.mirrors.run(operation)
        with audited:
            return audited.follow(self._broker.mirrors.run(operation))

    def set_connection_name(self, name: str) -> None:
        """A mirror names its Redis connection after its run. That grants no permission."""
        self._guard.mirror_run = name.removeprefix(CONNECTION_PREFIX)
