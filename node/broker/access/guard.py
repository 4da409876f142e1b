"""The permission checks of one session. Every decision to allow a request is made here."""

from __future__ import annotations

from collections.abc import Iterable
from struct import Struct
from typing import Any, NoReturn, TypeVar

from cluster.auth.accounts import MONITORING
from cluster.auth.patterns import EVERY_NAME, Rule
from cluster.auth.principal import Principal
from cluster.auth.producer_ids import is_foreign, owner_tag
from node.broker.access.localize import localize
from node.broker.auth.access_control import ANY_RIGHT, AccessControl, Right
from node.broker.consume.attachment import Attachment
from node.broker.facade import Broker
from node.broker.namespace import Namespace
from plait.wire.errors import AuthenticationFailed, InUse, PermissionDenied, PlaitError
from plait.wire.native.pinning import parse_pinned
from plait.wire.reply_queues import reply_queue_owner, user_tag
from replication.runtime.environment import Buffer
from replication.runtime.promise import Promise

T = TypeVar("T")
NAMES_CACHED = 1_024
"""Maximum allowed names that a session caches for each right."""
GRANT_ADVICE = "ask an administrator to add it with `plait user grant`"
_PRODUCER_ID = Struct(">43xq")
"""Reads the producer id from the header of a batch."""


class Guard:
    """Turns a client's names into keys, or raises PermissionDenied. A refusal does not reveal what exists."""

    def __init__(self, control: AccessControl, who: Principal, names: Namespace, monitoring: bool = False) -> None:
        self.user = user = who.user
        self.who = who
        self.names = names
        self.catalogue = control.catalogue
        self._control = control
        self._monitoring = monitoring
        self._allowed: dict[Right, dict[str, str]] = {right: {} for right in ANY_RIGHT}  # keys by name
        self._groups: dict[str, str] = {}  # keys by name
        self._producer_tag = owner_tag(user)
        self._polls: dict[Promise[Any], str] = {}
        self._attachments: dict[Attachment, tuple[str, str]] = {}
        self._host_is_gone = False
        self._follow_host()

    @property
    def unrestricted(self) -> bool:
        return not self._control.enforced() or self._control.is_administrator(self.user)

    @property
    def monitors(self) -> bool:
        """Whether the user may see nodes and all connections."""
        return self.unrestricted or (self._monitoring and self._control.has_tag(self.user, MONITORING))

    def may_list(self, key: str) -> bool:
        """Return whether lists show a name. For a monitor, any permission in its namespace is enough."""
        if self.is_granted(key, *ANY_RIGHT):
            return True
        return self.monitors and any(self.may_share(right, key) for right in ANY_RIGHT)

    def key(self, right: Right, name: str) -> str:
        """Return the key of a queue or topic on which the user has `right`."""
        allowed = self._allowed[right]
        key = allowed.get(name)
        if key is None:
            key = self.names.qualify(name)
            self.require(right, key)
            if len(allowed) >= NAMES_CACHED:
                allowed.clear()
            allowed[name] = key
        return key

    def visible_key(self, name: str) -> str:
        """Return the key of a queue or topic on which the user has any right."""
        key = self.names.qualify(name)
        if not self.may(key, *ANY_RIGHT):
            self._refuse_name("read, write or configure", key)
        return key

    def group_key(self, name: str) -> str:
        """Return the key of a group or subscription, unless it is reserved for other users."""
        key = self._groups.get(name)
        if key is None:
            key = self.names.qualify(name)
            self._require_group(key)
            if len(self._groups) >= NAMES_CACHED:
                self._groups.clear()
            self._groups[name] = key
        return key

    def viewed_group_key(self, name: str) -> str:
        """Return the key of a group that is only described. The caller checks its topics."""
        key = self.names.qualify(name)
        return key if self.may_view_group(key, ()) else self.shared_key("read", "group", name)

    def may_view_group(self, key: str, topics: Iterable[str]) -> bool:
        is_shared = self.may_share("read", key) or self.may_share("view", key)
        return is_shared and all(self.may(topic, "read", "view") for topic in topics)

    def viewed_key(self, name: str) -> str:
        """Return the key of a topic whose consumers' progress the user may see."""
        key = self.names.qualify(name)
        return key if self.may(key, "view") else self.key("read", name)

    def shared_key(self, right: Right, kind: str, name: str) -> str:
        """Return the key of a group or transaction, which needs `right` on some name in its namespace."""
        key = self.group_key(name) if kind == "group" else self.names.qualify(name)
        if not self.may_share(right, key):
            self.refuse(
                f"{right} permission on any name in {self._describe_namespace(key)}, which {kind} "
                f"{name!r:.300} belongs to",
                f"connect with a namespace in which the user may {right}, or {GRANT_ADVICE}",
            )
        return key

    def require(self, right: Right, key: str) -> None:
        if not self.may(key, right):
            self._refuse_name(right, key)

    def require_login(self) -> None:
        if not self.user and self._control.enforced():
            self.refuse("login")

    def require_producer(self) -> None:
        """Check that the user may publish somewhere. A reader may, to reply queues."""
        if not self.unrestricted and not any(
            right in ("read", "write") for _, right in self._control.rules(self.user)
        ):
            self.refuse("write permission")

    def require_own_producer(self, producer_id: int) -> None:
        if is_foreign(producer_id, self._producer_tag) and not self.unrestricted:
            self.refuse(f"right to producer id {producer_id}, which is another user's", "request a new id")

    def publish_key(self, name: str, batch: Buffer) -> str:
        """Return the key to publish a batch to. The broker refuses a batch that is too short for the check."""
        if self.user and len(batch) >= _PRODUCER_ID.size:
            self.require_own_producer(_PRODUCER_ID.unpack_from(batch)[0])
        return self.key("write", name)

    def require_administrator(self, action: str) -> None:
        if not self.unrestricted:
            advice = "ask an administrator to do it, or to run `plait user promote`"
            self.refuse(f"administrator permission, which is needed to {action}", advice)

    def administer(self, action: str, target: object = "", **fields: object) -> None:
        """Check and log a change to the cluster."""
        self.require_administrator(action)
        self.log(action, target, **fields)

    def log(self, action: str, target: object, **fields: object) -> None:
        self._control.audit.request(self.who, action, target, **fields)

    def is_temporary(self, key: str) -> bool:
        """Return whether a queue belongs to a connection, so that changes to it are routine."""
        return (queue := self.catalogue.topic(key)) is not None and bool(
            getattr(queue.settings, "exclusive", None)
        )

    def may(self, key: str, *rights: Right) -> bool:
        """Return whether the user has one of `rights` on a queue or topic."""
        if self.is_granted(key, *rights):
            return True
        owner = reply_queue_owner(key)
        if owner is None:
            return False
        if "read" in rights and owner == user_tag(self.user) and self.may_share("write", key):
            return True
        return "write" in rights and self.may_share("read", key)

    def is_granted(self, key: str, *rights: Right) -> bool:
        """Like `may`, without the implicit rights on reply queues."""
        if self.unrestricted:
            return True
        namespace, name = self._owner(key)
        rules = self._control.rules(self.user)
        return any(rule.matches(name) for right in rights for rule in rules.get((namespace, right), ()))

    def may_share(self, right: Right, key: str) -> bool:
        return self.unrestricted or (self.names.owner(key)[0], right) in self._control.rules(self.user)

    def rules_here(self, right: Right) -> list[Rule]:
        """Return the user's patterns for `right` in the session's namespace."""
        return self._control.rules(self.user).get((self.names.name, right), [])

    def may_all(self, right: Right) -> bool:
        """Return whether the user has `right` on every possible name in the session's namespace."""
        return self.unrestricted or any(rule.text in EVERY_NAME for rule in self.rules_here(right))

    def refuse(self, missing: str, advice: str = GRANT_ADVICE) -> NoReturn:
        """Raise PermissionDenied, AuthenticationFailed for a deleted user, or Unavailable on a stale node."""
        if self.user and self.catalogue.definitions.users.get(self.user) is None:
            raise AuthenticationFailed(f"user {self.user!r} was deleted; connect as another user")
        if self.user:
            self._control.check_current()
            reason = f"user {self.user!r} has no {missing}; {advice}"
        else:
            reason = "this cluster requires a login; connect with a user and password"
        self._control.audit.denied(self.who, f"no {missing}")
        raise PermissionDenied(reason)

    def localized(self, promise: Promise[T]) -> Promise[T]:
        """Return a promise of the same result with the client's names in place of keys."""
        if not (self.names.prefix or self.names.escapes):
            return promise
        return promise.map(lambda result: localize(result, self.names))

    # Revocation

    def watch_poll(self, key: str, promise: Promise[T]) -> Promise[T]:
        """Fail a waiting request if the user loses read permission on `key`."""
        if not promise.done:
            self._polls[promise] = key
            promise.then(self._forget_poll)
            promise.when_abandoned(lambda: self._forget_poll(promise))
        return promise

    def watch_attachment(self, key: str, attachment: Attachment, group: str = "") -> None:
        """End a consumer, and requeue its messages, if the user loses read permission on `key`, or its group."""
        self._attachments = {each: read for each, read in self._attachments.items() if not each.closed}
        self._attachments[attachment] = key, group
        if error := self._read_error(key, group):  # revoked while attaching
            attachment.close(error)

    def reconcile(self) -> None:
        """Drop cached decisions, and end the reads that are no longer allowed."""
        for allowed in self._allowed.values():
            allowed.clear()
        self._groups.clear()
        self._follow_host()
        for promise, key in list(self._polls.items()):
            if error := self._read_error(key):
                promise.abandon(error)
        for attachment, keys in list(self._attachments.items()):
            if not attachment.closed and (error := self._read_error(*keys)):
                attachment.close(error)

    def require_host(self) -> None:
        """Refuse a late declaration in a deleted virtual host, which would end up in the default one."""
        if self._host_is_gone:
            raise InUse(f"namespace {self.names.name!r} was deleted; nothing was created: create it again first")

    def _follow_host(self) -> None:
        if self.names.name and (host := self.catalogue.definitions.hosts.of_namespace(self.names.name)):
            self._host_is_gone = host.state != "open"

    def _forget_poll(self, promise: Promise[Any]) -> None:
        self._polls.pop(promise, None)

    def _require_group(self, key: str) -> None:
        if key and not self.is_granted(key, "group") and self._control.is_reserved(*self._owner(key)):
            self._refuse_name("group", key)

    def _read_error(self, key: str, group: str = "") -> PlaitError | None:
        try:
            self.require("read", key)
            self._require_group(group)
        except PlaitError as error:
            return error
        return None

    def _owner(self, key: str) -> tuple[str, str]:
        pinned = parse_pinned(key)
        return self.names.owner(key if pinned is None else pinned.name)

    def _refuse_name(self, rights: str, key: str) -> NoReturn:
        if reply_queue_owner(key) == user_tag(self.user) and not self.may_share("write", key):
            self.refuse(f"write permission in {self._describe_namespace(key)}, which a request needs")
        self.refuse(f"{rights} permission on {self._owner(key)[1]!r:.300} in {self._describe_namespace(key)}")

    def _describe_namespace(self, key: str) -> str:
        if namespace := self._owner(key)[0]:
            return f"namespace {namespace!r}"
        if (
            self.names.name
        ):  # errors omit the prefix, so a grant of the name in the default namespace would not help
            return f"the unregistered namespace {self.names.name!r}"
        return "the default namespace"


class GuardedService:
    """One service of `Broker` as a session offers it: each method asks the guard, and then calls the broker."""

    def __init__(self, broker: Broker, guard: Guard) -> None:
        self._broker = broker
        self._guard = guard
