"""A session's access to mirrors, which only administrators have."""

from __future__ import annotations

from node.broker.access.guard import GuardedService
from plait.wire import Buffer
from plait.wire.mirror.operations import CONNECTION_PREFIX, ClaimName, Finish, Update, decode_operation
from plait.wire.mirror.registry import RequestFinish
from replication.runtime.promise import Promise


class SessionMirrors(GuardedService):
    """Covers all namespaces, whichever the session uses."""

    def run(self, encoded: Buffer) -> Promise[bytes]:
        """Run one encoded operation of the mirror protocol. Audit those that start or finish a mirror."""
        self._guard.require_administrator("mirror another broker")
        operation = decode_operation(encoded)
        match operation:
            case ClaimName(claim) if not claim.replaces:  # a mirror that reconnects replaces its earlier claim
                audited = self._guard.log(
                    f"mirror {claim.route.direction} another broker", claim.name, url=claim.route.url
                )
            case Update(RequestFinish(names, request)) if request is not None:  # None withdraws a request
                audited = self._guard.log("ask a mirror to finish", ", ".join(names), force=request.force)
            case Finish(epochs):  # `epochs` is keyed by the names of the queues and topics
                audited = self._guard.log("finish a mirror", ", ".join(epochs))
            case _:
                return self._broker.mirrors.run(operation)
        with audited:
            return audited.follow(self._broker.mirrors.run(operation))

    def set_connection_name(self, name: str) -> None:
        """Record which mirror a Redis connection belongs to. The mirror puts the id of its run in the name.

        A mirror locks the streams that it copies against other clients. This connection may then change those that
        its run has locked. It still needs the usual permissions.
        """
        self._guard.mirror_run = name.removeprefix(CONNECTION_PREFIX) if name.startswith(CONNECTION_PREFIX) else ""
