"""A session's declared queues and direct replies. The broker's parts document the operations."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from msgspec.structs import replace

from node.broker.access.guard import GuardedService
from node.broker.access.meter import MeteredService
from node.broker.admin.declared_queues import QueueStatus
from node.broker.exchanges.direct_replies import Deliver
from node.broker.exchanges.temporary_queues import Receive, node_of_queue
from plait.wire.quotas import CONSUME_RATE
from replication.runtime.promise import Promise


class SessionDeclaredQueues(MeteredService):
    def status(
        self, name: str, client: str, touch: bool = False, exact: bool = True
    ) -> Promise[QueueStatus | None]:
        def localized(found: QueueStatus | None) -> QueueStatus | None:
            return found and replace(found, settings=self._guard.names.unqualify_settings(found.settings))

        return self._broker.declared.status(self._guard.visible_key(name), client, touch, exact).map(localized)

    def delete(self, name: str, topic_id: int, if_empty: bool) -> Promise[bool]:
        key = self._guard.key("configure", name)
        with self._guard.log("delete", key, routine=self._guard.is_temporary(key)) as audited:
            return audited.follow(self._broker.declared.delete(key, topic_id, if_empty))

    def temporary_name(self, token: str) -> str:
        self._guard.require_login()
        return self._broker.temporary.name(token)

    def defer(self, name: str, create: Callable[[], Awaitable[None]]) -> bool:
        """Only a queue that the user may create, and that no quota counts, is deferred."""
        key = self._guard.visible_key(name)
        self._guard.require_host()
        is_free = (
            self._guard.may(key, "create")
            and self._guard.may(key, "configure")
            and self._meter.is_unlimited("queues")
        )
        return is_free and self._broker.temporary.defer(key, create)

    def forget_deferred(self, name: str) -> None:
        self._broker.temporary.forget(self._guard.names.qualify(name))

    def receive_directly(self, name: str, receive: Receive) -> Callable[[], object] | None:
        """Register the first consumer of the client's temporary queue, and return the function that ends this."""
        key, receivers = self._guard.key("read", name), self._broker.temporary.receivers
        if key in receivers or not node_of_queue(key):
            return None
        receivers[key] = lambda *message: self._meter.is_unlimited(CONSUME_RATE) and receive(*message)
        return lambda: receivers.pop(key)

    def register_owner(self, client: str) -> str:
        """Return the value of the `exclusive` setting for a client's queues. Call `release` when it leaves."""
        self._guard.require_login()
        return self._broker.exclusives.begin(client)

    def release(self, client: str) -> Promise[None]:
        """Delete a client's exclusive queues."""
        return self._broker.exclusives.end(client)


class SessionReplies(GuardedService):
    def open(self, token: str, deliver: Deliver) -> str:
        self._guard.shared_key("write", "reply address", "reply-to")  # a requester publishes its requests
        return self._broker.replies.open(self._guard.names.name, token, deliver)

    def close(self, address: str) -> None:
        self._broker.replies.close(self._guard.names.name, address)

    def send(self, address: str, reply: bytes) -> Promise[int]:
        self._guard.require_producer()
        return self._broker.replies.send(self._guard.names.name, address, reply)
