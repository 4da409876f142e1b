"""A session's access to mirrors, which only administrators have.

A *mirror* is a `plait mirror` process, which copies queues and topics from or to another broker.
"""

from __future__ import annotations

from node.broker.access.guard import GuardedService
from plait.mirror_protocol.operations import CONNECTION_PREFIX, ClaimName, Finish, Update, decode_operation
from plait.mirror_protocol.registry import RequestFinish
from plait.wire import Buffer
from replication.runtime.promise import Promise


class SessionMirrors(GuardedService):
    """Covers all namespaces, whichever the session uses."""

    def run(self, encoded: Buffer) -> Promise[bytes]:
        """Run one encoded operation of the mirror protocol. Audit those that start or finish a mirror."""
        self._guard.require_administrator("mirror another broker")
        operation = decode_operation(encoded)
        match operation:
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
        """Take the id of a mirror's run from the name of its Redis connection.

        The connection may then change the streams that this run has locked. It still needs the usual permissions.
        """
        self._guard.mirror_run = name.removeprefix(CONNECTION_PREFIX)
