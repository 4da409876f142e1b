"""The permission checks of one session. Every decision to allow a request is made here.

The rules:

- An administrator may do everything, and so may every client while authentication is off.
- Any other user needs a *grant* (a pattern of names for one right in one namespace) or a Kafka ACL that allows the
  request. An ACL that denies it overrides a grant.
- Groups and transactions are *shared*: without an ACL, a right on any name in their namespace is enough. But a
  group that some user's `group` pattern matches is *reserved* for the users with such a pattern. Any other group
  or subscription *belongs* to the first user who creates, consumes or moves it, and is refused to the others.
- Reply queues have implicit rights (`Guard.may`).
- Only successful checks are cached, and `reconcile` drops them whenever permissions change.

Every grant on a name also gives two derived rights on it (`auth/rights.py`):

- "any" lets the user see the name. An ACL that denies Describe takes this right away.
- "use" lets a gateway look the name up for the user, even if an ACL denies Describe.

A *monitor* is a user with RabbitMQ's monitoring tag. A *reply queue* receives the responses to an SDK client's
requests. Its name contains a tag that identifies the user who owns it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable
from contextlib import suppress
from struct import Struct
from typing import Any, NoReturn, TypeVar

from cluster.auth.accounts import IMPERSONATOR, MONITORING
from cluster.auth.acls import CLUSTER
from cluster.auth.patterns import EVERY_NAME, Rule
from cluster.auth.principal import Principal
from cluster.auth.producer_ids import is_foreign, owner_tag
from cluster.catalogue.group_owners import ALL_TOPICS, GroupClaim
from cluster.catalogue.topics import Topic
from node.broker.access.localize import localize
from node.broker.audit import AuditedRequest
from node.broker.auth.access_control import AccessControl, claimed_name
from node.broker.auth.rights import CONFIGURE, DENIED_BY, Right, decide
from node.broker.consume.attachment import Attachment
from node.broker.exchanges.temporary_queues import node_of_queue
from node.broker.facade import Broker
from node.broker.namespace import Namespace
from node.partition.publish import mirrored_error
from plait.wire.errors import AuthenticationFailed, InUse, LimitReached, PermissionDenied, PlaitError, Unavailable
from plait.wire.native.pinning import parse_pinned
from plait.wire.reply_queues import reply_queue_owner, user_tag
from replication.runtime.environment import Buffer
from replication.runtime.promise import Promise

T = TypeVar("T")
NAMES_CACHED = 1_024
"""Maximum allowed names that a session caches for each right."""
GRANT_ADVICE = "ask an administrator to add it with `plait user grant`"
DENY_ADVICE = "a deny rule forbids it: see `kafka-acls --list`"
CLUSTER_OPERATIONS = {
    "describe": ("list ACLs", "list SCRAM credentials", "describe a node's storage", "describe the quorum"),
    "alter": ("change ACLs", "change a SCRAM credential", "move replicas"),
    "describe_configs": ("see cluster settings", "list all quotas"),
    "alter_configs": ("change cluster settings", "change quotas"),
}
"""Maps each of Kafka's operations on the cluster to the administrator's actions that an ACL for it allows."""
_PRODUCER_ID = Struct(">43xq")
"""Reads the producer id from the header of a batch."""


class Guard:
    """Turns a client's names into keys, or raises PermissionDenied. A refusal does not reveal what exists."""

    def __init__(self, control: AccessControl, who: Principal, names: Namespace, monitoring: bool = False) -> None:
        self.user = who.user
        self.who = who
        self.names = names
        self.catalogue = control.catalogue
        self._control = control
        self._monitoring = monitoring
        """Whether the user's monitoring tag counts in this session, as it does in RabbitMQ's management API."""
        self._allowed: dict[Right, dict[str, str]] = defaultdict(dict)
        """The cache of successful checks: `_allowed[right][name]` is the name's key."""
        self._groups: dict[tuple[str, str], str] = {}
        """The same for `consumed_group_key`, by its arguments."""
        self._latest_transaction: dict[str, tuple[str, str | None]] = {}
        """Has at most one item: the name that was last passed to `transaction_owner`, and its result."""
        self.checks_routes = True
        """Whether publishes must call `check_routed`. False once that has found no deny rule for writes."""
        self.mirror_run = ""
        """If the client is `plait mirror`, the id of its run."""
        self._producer_tag = owner_tag(who.user)  # marks the producer ids that were issued to this user
        self._polls: dict[Promise[Any], str] = {}
        """The key that each waiting read is for."""
        self._attachments: dict[Attachment, tuple[str, str]] = {}
        """The keys of each attached consumer's queue or topic, and of its group."""
        self._vhost_is_gone = False  # whether the session's virtual host is deleted, or being deleted
        self._is_dry_run = False  # True during `why_refused`
        self._predates_logins = not control.enforced()  # the session began while authentication was off
        self._update_vhost_is_gone()

    @property
    def unrestricted(self) -> bool:
        return not self._control.enforced() or self._control.is_administrator(self.user)

    @property
    def impersonates(self) -> bool:
        return self._control.has_tag(self.user, IMPERSONATOR)

    @property
    def monitors(self) -> bool:
        """Whether the user may see nodes and all connections."""
        is_monitor = self._monitoring and self._control.has_tag(self.user, MONITORING)
        return self.unrestricted or (is_monitor and self.acl("cluster", "describe") is not False)

    def may_list(self, key: str, right: Right = "any") -> bool:
        """Return whether lists show a name. For a monitor, any permission in its namespace is enough."""
        if self.is_granted(key, right):
            return True
        return self.monitors and self.may_share(right, key) and not self.is_denied(right, key)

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

    def changed_stream_key(self, right: Right, name: str) -> str:
        """Like `key`, for a change to a Redis stream or its groups.

        While `plait mirror` copies into the stream, only the mirror may change it, because the mirror would
        overwrite another client's changes.
        """
        key = self.key(right, name)
        mirrored = self.catalogue.mirrors.names.get(key)
        if mirrored is not None and mirrored.is_locked and mirrored.run != self.mirror_run:
            raise mirrored_error(key)
        return key

    def visible_key(self, name: str, right: Right = "any") -> str:
        """Return the key of a queue or topic on which the user has any right."""
        key = self.names.qualify(name)
        if not self.may(key, right):
            self._refuse_name(right, key)
        return key

    def group_key(self, name: str, topic_key: str = ALL_TOPICS) -> str:
        """Return the key of a group or subscription, unless it is reserved for other users or belongs to one."""
        key = self.names.qualify(name)
        self._require_group(key, topic_key)
        return key

    def consumed_group_key(self, name: str, topic_key: str = ALL_TOPICS) -> str:
        """Like `group_key`, for a consumer. A group that belongs to nobody is the user's from now on."""
        key = self._groups.get((name, topic_key))
        if key is None:
            key = self.group_key(name, topic_key)
            self._claim_group(key, topic_key)
            if len(self._groups) >= NAMES_CACHED:
                self._groups.clear()
            self._groups[name, topic_key] = key
        return key

    def moved_group_key(self, name: str, topic_key: str) -> str:
        """Like `consumed_group_key`, but an administrator may create, commit or seek for another user."""
        return self.names.qualify(name) if self.unrestricted else self.consumed_group_key(name, topic_key)

    def configured_group_key(self, name: str, topic_key: str, operation: str) -> str:
        """Return the key of a subscription that is changed or deleted. `operation` is that in Kafka's ACLs."""
        key = self.names.qualify(name)
        if key and not self.check_acl("group", operation, key) and not self.is_granted(key, "group"):
            self._require_unreserved(key)
            self._require_no_rival(key, topic_key)
        return key

    def inspected_group_key(self, name: str) -> str:
        """Return the key of a group that is only looked at, which need not belong to the user."""
        key = self.names.qualify(name)
        if not self._has_group_right(key):
            self._require_unreserved(key)
        return key

    def used_group_key(self, name: str, operation: str = "read") -> str:
        """Return the key of a consumer group that is joined or changed."""
        key = self.names.qualify(name)
        if self.check_acl("group", operation, key):
            return key
        return self.shared_key("read", "group", name)

    def committing_group_key(self, name: str) -> str:
        """Like `used_group_key`, before a commit's topics are known. `moved_group_key` checks each one's owner."""
        key = self.names.qualify(name)
        if not self.check_acl("group", "read", key):
            self.inspected_group_key(name)
            self._require_share("read", "group", name)
        return key

    def viewed_group_key(self, name: str, operation: str = "describe") -> str:
        """Return the key of a group that is only described. The caller checks its topics."""
        key = self.names.qualify(name)
        if self.may_view_group(key, topics=(), operation=operation):
            return key
        # The user may not view the group. The check for using it raises the error that says why.
        return self.used_group_key(name, operation)

    def may_view_group(self, key: str, topics: Iterable[str], operation: str = "describe") -> bool:
        """Return whether the user may see a group and all its `topics`. "view" is the right to see progress."""
        allowed = self.acl("group", operation, key)
        if allowed is None:
            allowed = self.may_share("read", key) or self.may_share("view", key)
        return allowed and all(map(self.may_view, topics))

    def may_view(self, key: str) -> bool:
        """Return whether the user may see the progress of a topic's consumers."""
        allowed = self.acl("topic", "describe", key)
        return self.may(key, "read", "view") if allowed is None else allowed

    def subscribing_right(self, group_key: str) -> Right:
        """Return the right that a group's member needs on a topic to subscribe to it.

        As in Kafka, an ACL on the group lets a member subscribe to a topic that it cannot read.
        """
        acl_allows_group = self.acl("group", "read", group_key)
        return "describe" if acl_allows_group else "read"

    def require_group_topics(self, key: str, topics: Iterable[str]) -> None:
        """Check that the user may see a description of a group that names these topics."""
        if not self.may_view_group(key, topics):
            # If an ACL allows the group, Kafka's error must blame the topics.
            resource = "topic" if self.acl("group", "describe", key) else "group"
            _, group = self._split_key(key)
            self.refuse(f"read permission on every topic of group {group!r}", resource=resource)

    def subscription_key(self, name: str, operation: str = "describe") -> str:
        """Return the key of a group or subscription, unless an ACL denies `operation` on it.

        The user needs no grant on the group, because the caller checks the user's right on the topic.
        """
        key = self.names.qualify(name)
        if key:  # an empty name means that the request names no group
            self.check_acl("group", operation, key)
        return key

    def hides_group(self, key: str) -> bool:
        """Return whether an ACL forbids the user to describe a group."""
        return bool(key) and self.acl("group", "describe", key) is False

    def transaction_key(self, name: str, operation: str = "write") -> str:
        key = self.names.qualify(name)
        if self.unrestricted or self.check_acl("transactional_id", operation, key):
            return key
        return self.shared_key("write", "transaction", name)

    def transaction_owner(self, name: str) -> tuple[str, str | None]:
        """Return a transaction's key, and the user who must own it, or None if its owner does not matter.

        The latest result is cached, because each transactional publish needs it.
        """
        if name not in self._latest_transaction:
            key = self.transaction_key(name)
            may_use_anyones = self.may_use_transaction(key, owner=None)
            required_owner = None if may_use_anyones else self.user
            self._latest_transaction = {name: (key, required_owner)}
        return self._latest_transaction[name]

    def may_use_transaction(self, key: str, owner: str | None, operation: str = "write") -> bool:
        """Return whether the user may use a transactional id that belongs to the user `owner`.

        An ACL decides first. Otherwise the owner needs write permission on any name in the namespace, and other
        users need it on the id itself. With `owner=None`, the user is checked as one of those others.
        """
        allowed = self.acl("transactional_id", operation, key)
        if allowed is not None:
            return allowed
        return (owner == self.user and self.may_share("write", key)) or self.is_granted(key, "write")

    def acl(self, resource: str, operation: str, key: str = "") -> bool | None:
        """Return whether Kafka's ACLs allow an operation, or None if they leave it to the grants."""
        acls = self._control.acls(self.user)
        if not acls:
            return None
        if resource == "cluster":
            namespace = self.catalogue.accounts.principal(self.user).namespace
            name = CLUSTER
        else:
            namespace, name = self._split_key(key)
        return decide(acls.get(namespace, {}), resource, operation, name)

    def check_acl(self, resource: str, operation: str, key: str = "") -> bool:
        """Refuse what an ACL denies, and return whether one allows it."""
        allowed = self.acl(resource, operation, key)
        if allowed is False:
            _, name = self._split_key(key)
            missing = f"{operation} permission on {resource} {name or CLUSTER!r:.300}"
            self.refuse(missing, DENY_ADVICE, resource, asked=(operation, key))
        return bool(allowed)

    def is_denied(self, right: Right, key: str) -> bool:
        """Return whether a deny ACL takes a right on a queue or topic away."""
        operations = DENIED_BY.get(right, (right,))
        return any(self.acl("topic", operation, key) is False for operation in operations)

    def has_denied_writes(self) -> bool:
        for acls in self._control.acls(self.user).values():
            for is_allow_rule, _ in acls.get(("topic", "write"), ()):
                if not is_allow_rule:
                    return True
        return False

    def check_routed(self, topics: Iterable[Topic]) -> None:
        """Refuse a publish to an exchange if an ACL denies writing to one of the `topics` that it is routed to.

        The user needs no grant on those, because the right on the exchange covers them.
        """
        self.checks_routes = self.has_denied_writes()
        if self.checks_routes:
            for topic in topics:
                self.check_acl("topic", "write", topic.name)

    def viewed_key(self, name: str) -> str:
        """Return the key of a topic whose consumers' progress the user may see."""
        key = self.names.qualify(name)
        if self.check_acl("topic", "describe", key) or self.may(key, "view"):
            return key
        return self.key("read", name)  # read permission is enough too; this raises without it

    def shared_key(self, right: Right, kind: str, name: str) -> str:
        """Return the key of a group or transaction, which needs `right` on some name in its namespace."""
        key = self.group_key(name) if kind == "group" else self.names.qualify(name)
        self._require_share(right, kind, name)
        return key

    def _require_share(self, right: Right, kind: str, name: str) -> None:
        key = self.names.qualify(name)
        if not self.may_share(right, key):
            self.refuse(
                f"{right} permission on any name in {self._describe_namespace(key)}, which {kind} "
                f"{name!r:.300} belongs to",
                f"connect with a namespace in which the user may {right}, or {GRANT_ADVICE}",
                "transactional_id" if kind == "transaction" else kind,
            )

    def require(self, right: Right, key: str) -> None:
        if not self.may(key, right):
            self._refuse_name(right, key)

    def require_some(self, right: Right, anywhere: bool = False) -> None:
        """Check that the user has `right` on some name in the session's namespace, or with `anywhere` in any."""
        key = self.names.qualify("name")  # any name will do, because only its namespace counts
        has_right_anywhere = anywhere and any(granted == right for _, granted in self._control.rules(self.user))
        if not (has_right_anywhere or self.may_share(right, key)):
            self.refuse(f"{right} permission on any name in {self._describe_namespace(key)}")

    def require_login(self) -> None:
        if not self.user and self._control.enforced():
            self.refuse("login")

    def require_producer(self) -> None:
        """Check that the user may publish somewhere. Read permission counts: a reader may reply to requests."""
        if self.unrestricted:
            return
        if not any(right in ("read", "write") for _, right in self._control.rules(self.user)):
            self.refuse("write permission")

    def require_producer_id(self) -> None:
        """Check that the user may get an idempotent producer's id.

        As in Kafka, any write permission is enough, even if an ACL denies IdempotentWrite. For other users, an ACL
        on IdempotentWrite decides. If there is none, read permission is enough.
        """
        is_writer = any(right == "write" for _, right in self._control.rules(self.user))
        if not is_writer and not self.check_acl("cluster", "idempotent_write"):
            self.require_producer()

    def require_own_producer(self, producer_id: int) -> None:
        if is_foreign(producer_id, self._producer_tag) and not self.unrestricted:
            self.refuse(f"right to producer id {producer_id}, which was not issued to it", "restart the producer")

    def publish_key(self, name: str, batch: Buffer) -> str:
        """Return the key to publish a batch to, after checking that its producer id is not another user's.

        A batch that is too short to have a producer id passes here, and fails validation later.
        """
        if self.user and len(batch) >= _PRODUCER_ID.size:
            self.require_own_producer(_PRODUCER_ID.unpack_from(batch)[0])
        return self.key("write", name)

    def require_administrator(self, action: str) -> None:
        """Refuse an action, unless the user is an administrator or an ACL on the cluster allows it."""
        if self.unrestricted:
            return
        for operation, actions in CLUSTER_OPERATIONS.items():
            if action in actions and self.check_acl("cluster", operation):
                return
        advice = "ask an administrator to do it, or to run `plait user promote`"
        self.refuse(
            f"administrator permission, which is needed to {action}",
            advice,
            resource="cluster",
            asked=(action, ""),
        )

    def administer(self, action: str, target: object = "", **fields: object) -> AuditedRequest:
        """Check and log a change to the cluster."""
        self.require_administrator(action)
        return self.log(action, target, **fields)

    def log(self, action: str, target: object, **fields: object) -> AuditedRequest:
        """Begin an audit entry. Use the result in a `with` statement, which logs the outcome."""
        return self._control.audit.request(self.who, action, target, **fields)

    def is_temporary(self, key: str) -> bool:
        """Return whether a queue belongs to a connection, so that changes to it are routine."""
        queue = self.catalogue.topic(key)
        if queue is None:  # a temporary queue may not be created yet, but its name includes its node
            return bool(node_of_queue(key))
        return bool(getattr(queue.settings, "exclusive", None))

    def may(self, key: str, *rights: Right) -> bool:
        """Return whether the user has one of `rights` on a queue or topic."""
        if self.is_granted(key, *rights):
            return True
        owner = reply_queue_owner(key)
        if owner is None:
            return False
        # A user who may consume requests may write replies. A user who may send requests may read its own replies.
        implicit = {"write"} if self.may_share("read", key) else set()
        if owner == user_tag(self.user) and self.may_share("write", key):
            implicit.add("read")
        if implicit:
            implicit |= {"any", "use", "describe"}
        return any(right in implicit and not self.is_denied(right, key) for right in rights)

    def is_granted(self, key: str, *rights: Right) -> bool:
        """Like `may`, without the implicit rights on reply queues."""
        if self.unrestricted:
            return True
        namespace, name = self._split_key(key)
        rules = self._control.rules(self.user)
        for right in rights:
            for rule in rules.get((namespace, right), ()):
                if rule.matches(name):
                    return True
        return False

    def may_share(self, right: Right, key: str) -> bool:
        """Return whether the user has `right` on at least one name in the namespace of `key`."""
        if self.unrestricted:
            return True
        namespace, _ = self.names.owner(key)
        return (namespace, right) in self._control.rules(self.user)

    def rules_here(self, right: Right) -> list[Rule]:
        """Return the user's patterns for `right` in the session's namespace."""
        return self._control.rules(self.user).get((self.names.name, right), [])

    def may_all(self, right: Right) -> bool:
        """Return whether the user has `right` on every possible name in the session's namespace."""
        return self.unrestricted or any(rule.text in EVERY_NAME for rule in self.rules_here(right))

    def refuse(
        self,
        missing: str,
        advice: str = GRANT_ADVICE,
        resource: str = "",
        asked: tuple[str, str] = ("request", ""),
    ) -> NoReturn:
        """Raise PermissionDenied, AuthenticationFailed for a deleted user, or Unavailable on a stale node.

        `missing` completes "the user has no ...". `resource` is Kafka's type of the resource, and `asked` has the
        action and the target for the audit log.
        """
        if self.user and self.catalogue.definitions.users.get(self.user) is None:
            raise AuthenticationFailed(f"user {self.user!r} was deleted; connect as another user")
        if self.user:
            if not self._is_dry_run:
                self._control.check_current()  # raises Unavailable if this node may have missed a grant
            reason = f"user {self.user!r} has no {missing}; {advice}"
        elif self._predates_logins:  # the client may have credentials, which nobody has checked yet
            raise Unavailable("authentication was turned on; connect and log in again")
        else:
            reason = "this cluster requires a login; connect with a user and password"
        if not self._is_dry_run:
            self._control.audit.denied(self.who, f"no {missing}", *asked)
        raise PermissionDenied(reason, reason=resource) if resource else PermissionDenied(reason)

    def why_refused(self, check: Callable[[], object]) -> str:
        """Return the message with which a check refuses, or "". This is not audited, and needs no quorum."""
        self._is_dry_run = True
        try:
            check()
        except PlaitError as error:
            return error.message
        finally:
            self._is_dry_run = False
        return ""

    def localized(self, promise: Promise[T]) -> Promise[T]:
        """Return a promise of the same result with the client's names in place of keys."""
        if not (self.names.prefix or self.names.escapes):  # every key equals the client's name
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
        self._attachments = {other: keys for other, keys in self._attachments.items() if not other.closed}
        self._attachments[attachment] = key, group
        error = self._read_error(key, group)
        if error:  # revoked while attaching
            attachment.close(error)

    def reconcile(self) -> None:
        """Drop cached decisions, and end the reads that are no longer allowed."""
        for allowed in self._allowed.values():
            allowed.clear()
        self._groups.clear()
        self._latest_transaction.clear()
        self.checks_routes = True
        self._update_vhost_is_gone()
        for promise, key in list(self._polls.items()):
            error = self._read_error(key)
            if error:
                promise.abandon(error)
        for attachment, (key, group) in list(self._attachments.items()):
            if attachment.closed:
                continue
            error = self._read_error(key, group)
            if error:
                attachment.close(error)

    def require_vhost(self) -> None:
        """Refuse a late declaration in a deleted virtual host, which would end up in the default one."""
        if self._vhost_is_gone:
            raise InUse(f"namespace {self.names.name!r} was deleted; nothing was created: create it again first")

    def _update_vhost_is_gone(self) -> None:
        """Note whether the session's virtual host is being deleted.

        A virtual host is a registered namespace. Once the deletion has removed the vhost from the catalogue,
        `_vhost_is_gone` keeps its last value.
        """
        if not self.names.name:  # the default namespace
            return
        vhost = self.catalogue.definitions.vhosts.of_namespace(self.names.name)
        if vhost is not None:
            self._vhost_is_gone = vhost.state != "open"

    def _forget_poll(self, promise: Promise[Any]) -> None:
        self._polls.pop(promise, None)

    def _require_group(self, key: str, topic_key: str) -> None:
        """Refuse a group that an ACL denies, that is reserved for other users, or that belongs to one."""
        if not self._has_group_right(key):
            self._require_unreserved(key)
            self._require_no_rival(key, topic_key)

    def _has_group_right(self, key: str) -> bool:
        """Raises if an ACL denies the group. An empty key names none."""
        return not key or self.check_acl("group", "read", key) or self.is_granted(key, "group")

    def _require_unreserved(self, key: str) -> None:
        if self._control.is_reserved(*self._split_key(key)):
            self._refuse_name("group", key)

    def _require_no_rival(self, key: str, topic_key: str) -> None:
        if self._control.rival(self._claim_on(key, topic_key)):
            _, name = self._split_key(key)
            self.refuse(
                f"group permission on {name!r:.300}, which belongs to another user",
                "choose another name, or ask an administrator to run `plait user grant --group` for each user "
                "who shares it",
                resource="group",
                asked=("group", key),
            )

    def _claim_group(self, key: str, topic_key: str) -> None:
        """Give a group to the user, who has been allowed to use it. A reserved group needs no owner."""
        if not key or not self.user or self._control.is_reserved(*self._split_key(key)):
            return
        claim = self._claim_on(key, topic_key)
        if not self.unrestricted:
            self._control.claim(claim)
        elif not self.mirror_run:  # a mirror copies groups for their own users
            with suppress(LimitReached):  # other users' groups must not lock an administrator out
                self._control.claim(claim)

    def _claim_on(self, key: str, topic_key: str) -> GroupClaim:
        pinned = parse_pinned(topic_key)
        topic = topic_key if pinned is None else pinned.name
        return GroupClaim(claimed_name(key), claimed_name(topic), self.user)

    def _read_error(self, key: str, group: str = "") -> PlaitError | None:
        try:
            self.require("read", key)
            self._require_group(group, key)
            self._claim_group(group, key)  # it may have lost its reservation, or be from before an upgrade
        except PlaitError as error:
            return error
        return None

    def _split_key(self, key: str) -> tuple[str, str]:
        """Split a key into its namespace and its name. A *pinned* key also has a topic id, which is dropped."""
        pinned = parse_pinned(key)
        return self.names.owner(key if pinned is None else pinned.name)

    def _refuse_name(self, right: Right, key: str) -> NoReturn:
        # The user's own reply queue needs no grant, only the right to send requests. Name that right instead.
        if reply_queue_owner(key) == user_tag(self.user) and not self.may_share("write", key):
            self.refuse(f"write permission in {self._describe_namespace(key)}, which a request needs")
        shown_right: str = right
        if right in CONFIGURE:
            shown_right = "configure"
        elif right == "any" and self.may(key, "use"):  # the user has a right, but an ACL hides the name
            shown_right = "describe"
        elif right in ("any", "use", "describe", "describe_configs"):  # these follow from a granted right
            shown_right = "read, write or configure"
        _, name = self._split_key(key)
        self.refuse(
            f"{shown_right} permission on {name!r:.300} in {self._describe_namespace(key)}",
            advice=DENY_ADVICE if self.is_denied(right, key) else GRANT_ADVICE,
            resource="group" if right == "group" else "",
            asked=(right, key),
        )

    def _describe_namespace(self, key: str) -> str:
        namespace, _ = self._split_key(key)
        if namespace:
            return f"namespace {namespace!r}"
        if self.names.name:
            # The session's namespace is not registered, so the whole key is checked in the default namespace.
            # Saying "default" would mislead: the client sees the name without its prefix, and a grant of that
            # short name would not help.
            return f"the unregistered namespace {self.names.name!r}"
        return "the default namespace"


class GuardedService:
    """One service of `Broker` as a session offers it: each method asks the guard, and then calls the broker."""

    def __init__(self, broker: Broker, guard: Guard) -> None:
        self._broker = broker
        self._guard = guard
