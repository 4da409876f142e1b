"""The SDK's entry points: `connect` and `Client`."""

from __future__ import annotations

import os
import ssl
import threading
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import suppress
from copy import copy
from types import TracebackType
from typing import Any, Literal

import anyio
from anyio.abc import TaskStatus

from plait.client.destination import Description as Description
from plait.client.destination import Kind
from plait.client.destination import Receipt as Receipt
from plait.client.exchange import Exchange, ExchangeType
from plait.client.network.address import from_environment, parse_target
from plait.client.network.connection import LONG_REQUEST_S, Connection
from plait.client.network.environment import ClientEnvironment
from plait.client.network.login import find_login
from plait.client.network.metadata import look_up
from plait.client.network.tasks import BackgroundTasks
from plait.client.network.tls import FilePath, default_scheme, tls_context, with_tls
from plait.client.network.tokens import Token
from plait.client.publishing.accumulator import Accumulator
from plait.client.publishing.pool import AccumulatorPool
from plait.client.queues.admin import delete, list_descriptions, read_overview
from plait.client.queues.queue import Backlog as Backlog
from plait.client.queues.queue import Queue as Queue
from plait.client.queues.replies import Replies
from plait.client.reconcile import belongs_to_worker, declare_beside_worker
from plait.client.runtime.durations import Duration, seconds
from plait.client.runtime.event_loop import is_orderly, on_asyncio
from plait.client.runtime.future import Future
from plait.client.settings import log_warnings, plain_settings, warn_if_missing
from plait.client.topics.reader import locate
from plait.client.topics.topic import Topic as Topic
from plait.client.transaction import TRANSACTION_S, Transaction
from plait.client.users import (
    AccessKey,
    Omitted,
    Patterns,
    create_key,
    create_user,
    delete_key,
    grant,
    list_keys,
    put_user,
    revoke,
    set_default_namespace,
    set_password,
)
from plait.config.password_file import PasswordFile
from plait.wire.errors import AlreadyExists, BadRequest, NotFound, SettingInvalid, WrongKind
from plait.wire.native.features import FEATURE_WORKERS
from plait.wire.native.fields import TEXT_CHARACTERS_MAX
from plait.wire.native.requests.core import (
    Change,
    ChangeClusterSettings,
    ChangeNode,
    ClusterSettings,
    ClusterStatus,
    Compare,
    ComparisonProgress,
    Create,
    DeleteGroup,
    DescribeAvailable,
    DescribeGroup,
    Groups,
    Resize,
)
from plait.wire.native.requests.exchanges import DeclareExchange, DescribeExchange, ListExchanges
from plait.wire.native.requests.permissions import (
    CreateNamespace,
    DeleteNamespace,
    ForceDeleteNamespace,
    ListNamespaces,
)
from plait.wire.native.requests.policies import DeletePolicy, ListPolicies, SetPolicy
from plait.wire.native.requests.queue_admin import Diagnose, NameClient
from plait.wire.native.requests.quotas import ListQuotas, SetQuota
from plait.wire.native.requests.transactions import DescribeTransaction, EndTransaction, Transactions
from plait.wire.native.requests.users import (
    DeleteIssuer,
    DeleteUser,
    DisconnectUser,
    ListIssuers,
    ListUsers,
    PutIssuer,
    SetAdministrator,
)
from plait.wire.native.responses import Described, Empty, Listed

DEADLINE_S = 30.0
"""Default request timeout, including reconnects and retries."""
CONNECT_TIMEOUT_S = 5.0
"""Default timeout for the first connection."""
CLOSE_S = 10.0
"""Maximum time that closing a client waits for in-flight publishes."""
COMPARISON_POLL_S = 0.2


class Client:
    """A connection to a Plait cluster, created by `connect`. Tasks may share one client.

    The client reconnects automatically with backoff. Requests wait for the connection, and raise Unavailable after
    `deadline_s` seconds.
    """

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._accumulators = AccumulatorPool(connection)
        self._tasks = BackgroundTasks(connection, self._on_end)
        self._closing: Future[None] | None = None
        self._closed = threading.Event()
        self._replies = Replies(connection, self._accumulators, self.queue)
        self._connect_arguments: Mapping[str, Any] = {}
        """With these, a process of a worker's pool opens a client like this one."""

    @property
    def cluster_id(self) -> str:
        """The id of the cluster that the client is connected to."""
        return self._connection.cluster_id

    @property
    def user(self) -> str:
        """The user that the client logs in as, or "" if it has no credentials."""
        return self._connection.user

    async def queue(self, /, name: str, *, create: bool = True, **settings: Any) -> Queue:
        """Return the named queue, creating it with `settings` if it does not exist.

        Settings include `lease_ms`, `max_backlog_records`, `overflow`, `dead_letter` and `partitions`. On a
        worker's queue, a setting is applied if nobody has given it before, and other differences are logged.

        Raises NotFound if the queue is missing and `create` is false, AlreadyExists if a given setting differs,
        WrongKind if the name belongs to a topic, NameInvalid or SettingInvalid.
        """
        return Queue(self, await self._get_or_create("queue", name, create, settings), self._replies)

    async def topic(self, /, name: str, *, create: bool = True, **settings: Any) -> Topic:
        """Return the named topic, creating it with `settings` if it does not exist.

        Settings include `partitions` and `retention_ms`. Raises the same errors as `queue`.
        """
        return Topic(self, await self._get_or_create("topic", name, create, settings))

    async def exchange(
        self,
        name: str,
        type: ExchangeType | None = None,
        *,
        durable: bool = True,
        auto_delete: bool = False,
        internal: bool = False,
        arguments: Mapping[str, Any] | None = None,
    ) -> Exchange:
        """Declare an exchange of `type` unless an equal one exists. Without `type`, return an existing exchange.

        An `auto_delete` exchange is deleted with its last binding. An `internal` one takes messages only from
        other exchanges. `arguments` may have "alternate-exchange" and "x-delayed-type". `durable` only has to
        agree with what AMQP clients declare. Raises NotFound, AlreadyExists, NameInvalid or BadRequest.
        """
        if type is not None:
            declare = DeclareExchange(name, type, durable, auto_delete, internal, dict(arguments or {}))
            await self._connection.request(lambda: declare, Empty)
            return Exchange(self._connection, name, type)
        if not durable or auto_delete or internal or arguments:
            raise SettingInvalid('Declaring an exchange with options needs its type, such as "direct".')
        described = await self._connection.request(lambda: DescribeExchange(name), Described)
        return Exchange(self._connection, name, described.description["type"])

    async def exchanges(self) -> Sequence[dict[str, Any]]:
        """List the exchanges, each with `name`, `type`, `durable`, `auto_delete`, `internal` and `arguments`."""
        return (await self._connection.request(lambda: ListExchanges(), Listed)).items

    async def set_policy(
        self,
        name: str,
        pattern: str,
        definition: dict[str, Any],
        *,
        apply_to: str = "all",
        priority: int = 0,
        operator: bool = False,
    ) -> bool:
        """Create or replace a policy for the names in which the regular expression `pattern` is found.

        `definition` has RabbitMQ's keys, such as `max-length`, or settings. Returns whether the policy is new.
        Raises SettingInvalid, PermissionDenied, or NotFound if the client's namespace is not registered.
        """
        request = SetPolicy(name, pattern, apply_to, priority, definition, operator)
        result = await self._connection.request(lambda: request, Described)
        log_warnings(result.description)
        return bool(result.description["created"])

    async def policies(self) -> Sequence[dict[str, Any]]:
        """List the policies and operator policies of the namespace, with the arguments of `set_policy`."""
        return (await self._connection.request(lambda: ListPolicies(), Listed)).items

    async def delete_policy(self, name: str, *, operator: bool = False) -> bool:
        """Delete a policy, and return whether it existed."""
        response = await self._connection.request(lambda: DeletePolicy(name, operator), Described)
        return bool(response.description["deleted"])

    async def set_quota(self, kind: Literal["user", "namespace"], name: str, /, **limits: int | None) -> None:
        """Change quotas of a user or namespace. None removes one, and those that are not given stay.

        The quotas are `publish_bytes_per_s`, `consume_bytes_per_s`, `connections`, `queues` and `stored_bytes`.
        The user "" has the defaults for every user. Raises SettingInvalid, PermissionDenied or NotFound.
        """
        await self._connection.request(lambda: SetQuota(kind, name, limits), Empty)

    async def quotas(self) -> Sequence[dict[str, Any]]:
        """List the users and namespaces with quotas: `kind`, `name`, `limits`, `inherited` and `used`."""
        return (await self._connection.request(lambda: ListQuotas(), Listed)).items

    async def describe(self, name: str) -> Description:
        """Return the settings and current state of a topic or queue. Raises NotFound.

        Its figures leave out the partitions in `Description.unavailable`.
        """
        result = await self._connection.request(lambda: DescribeAvailable(name), Described)
        return _description(result.description)

    async def diagnose(self, name: str) -> Sequence[dict[str, str]]:
        """Return why a queue's or topic's messages are not moving, as `Description.stuck` does.

        The answer is about a second old. Unlike `describe`, this needs no quorum.
        """
        return (await self._connection.request(lambda: Diagnose(name), Listed)).items

    async def overview(self, kind: str = "") -> Sequence[dict[str, Any]]:
        """List the figures of queues, topics, subscriptions and groups as of `time_ms`, about a second ago.

        Each has a `kind` ("queue", "topic", "shared", "stream", "redis" or "group"), `name`, `topic` (of a
        subscription), the totals `published` and `acked`, `backlog`, `leased`, `consumers`, `oldest_age_ms` and
        `stuck`. A figure is None if it is unknown or does not apply. This needs no quorum.
        """
        return await read_overview(self._connection, kind)

    async def list(self, kind: Kind | None = None) -> Sequence[Description]:
        """List the namespace's topics and queues, or only those of `kind`, sorted by name."""
        items = await list_descriptions(self._connection, kind or "")
        return sorted(map(_description, items), key=lambda description: description.name)

    async def cluster_status(self) -> dict[str, Any]:
        """Return the cluster's status. `nodes` has each node's metadata and, if reachable, its live status."""
        return (await self._connection.request(lambda: ClusterStatus(), Described)).description

    async def compare_replicas(
        self, *, keep: Mapping[str, int] | None = None, on_progress: Callable[[int, int], None] | None = None
    ) -> dict[str, Any]:
        """Compare the replicas of every partition now, and return the status's `comparison` once that has ended.

        A replica that differs from a majority is rebuilt. If there is no majority, `keep` chooses the replica from
        which the others are rebuilt, as in `{"jobs/0": 2}` for that on node 2. `on_progress` gets the numbers of
        finished and of all Raft groups. Raises NotFound, BadRequest or InUse for a choice that it refuses.
        """
        connection = self._connection
        progress = (await connection.request(lambda: Compare(dict(keep or {})), Described)).description
        number = progress["request"]
        while not progress["finished"]:
            if on_progress is not None and progress["total"]:
                on_progress(progress["done"], progress["total"])
            await anyio.sleep(COMPARISON_POLL_S)
            progress = (await connection.request(lambda: ComparisonProgress(number), Described)).description
        return dict(progress["status"])

    async def resize(self, name: str, *, partitions: int = 0, replicas: int = 0) -> Description:
        """Increase the partition count or change the replica count. A value of 0 leaves that count unchanged.

        Adding partitions may map keys to different partitions. Raises NotFound, SettingInvalid or LimitReached.
        """
        result = await self._connection.request(lambda: Resize(name, partitions, replicas), Described)
        log_warnings(result.description)
        return _description(result.description)

    async def change(self, /, name: str, **settings: Any) -> Description:
        """Update the given settings of a live topic or queue, and return once its partitions have applied them.

        Unless the change pauses a queue, it does not wait for partitions whose nodes are down, and logs a warning.
        Use `resize` for `partitions` and `replicas`. Raises NotFound or SettingInvalid without changing anything.
        Raises OutcomeUnknown if the settings are stored but an unreachable partition may not have applied them.
        """
        settings = plain_settings(settings)
        result = await self._connection.request(lambda: Change(name, settings), Described)
        warn_if_missing(result.description, name, settings)
        log_warnings(result.description)
        return _description(result.description)

    async def change_node(self, node_id: int, state: Literal["active", "draining", "leaving"]) -> None:
        """Set a node to "active", "draining" (move its replicas away) or "leaving" (drain, then remove it).

        `cluster_status` shows the progress. Raises NotFound, Unavailable for the last active node, or InUse if
        a running node cannot leave while another is down.
        """
        await self._connection.request(lambda: ChangeNode(node_id, state), Empty)

    async def cluster_settings(self) -> Sequence[dict[str, Any]]:
        """List the cluster-wide settings.

        Each has `name`, `value`, `default`, `changed`, `unit`, `description`, and `over`, which names the more
        specific setting that overrides it.
        """
        return (await self._connection.request(lambda: ClusterSettings(), Listed)).items

    async def change_cluster_settings(
        self, values: Mapping[str, Duration | None], *, reset: Sequence[str] = ()
    ) -> Sequence[dict[str, Any]]:
        """Update cluster-wide settings, restore the defaults of those in `reset`, and return all settings.

        Raises SettingInvalid, or Unavailable while a node's version does not support a setting. Neither error
        changes anything.
        """
        arguments = plain_settings(values), list(reset)
        return (await self._connection.request(lambda: ChangeClusterSettings(*arguments), Listed)).items

    async def create_user(self, name: str, password: str | None, *, administrator: bool = False) -> None:
        """Create a user. Only a salted hash of any password is sent. Raises AlreadyExists or NameInvalid."""
        await create_user(self._connection, name, password, administrator)

    async def put_user(
        self,
        name: str,
        *,
        password: str | None = None,
        rabbitmq_hash: tuple[str, str] | None = None,
        tags: Sequence[str],
    ) -> None:
        """Create a user, or replace its tags and any password given. An empty password disables password login.

        `rabbitmq_hash` is `hashing_algorithm` and `password_hash` from RabbitMQ's definitions. Raises BadRequest,
        NameInvalid, or InUse if the last administrator would lose the tag `administrator`.
        """
        await put_user(self._connection, name, password, rabbitmq_hash, tags)

    async def users(self) -> Sequence[dict[str, Any]]:
        """List the users, each with `name`, `administrator`, `permissions`, `tags` and `login`."""
        return (await self._connection.request(lambda: ListUsers(), Listed)).items

    async def change_password(
        self, password: str, *, user: str | None = None, keep_old_s: Duration | None = None
    ) -> None:
        """Change the password of `user`, by default this client's own, and close that user's connections.

        With `keep_old_s`, the old password and its connections stay valid for that long. This client reconnects
        with its new password. Raises NotFound, or InUse if the user has two valid passwords already.
        """
        await set_password(self._connection, user, password, None if keep_old_s is None else seconds(keep_old_s))

    async def disconnect_user(self, name: str) -> None:
        """Close a user's connections and console sessions on all nodes. Raises NotFound."""
        await self._connection.request(lambda: DisconnectUser(name), Empty)

    async def add_issuer(
        self,
        name: str,
        *,
        url: str,
        audience: str,
        keys: str | bytes | None = None,
        user_claim: str = "sub",
        users: Mapping[str, str] | None = None,
        close_on_expiry: bool = True,
        audience_claim: str = "aud",
        expand_claim: bool | None = None,
        kubernetes: bool = False,
        claim_is_user: bool = False,
        force: bool = False,
    ) -> None:
        """Trust the tokens of an OpenID Connect provider, or replace the issuer of this name. Raises BadRequest.

        - `keys`: the text of a JSON Web Key Set. Without it, the cluster fetches the provider's keys.
        - `user_claim`: the claim whose value is the name of the user to log in as. That user must exist.
        - `users`: maps values of that claim to user names. Unless it is empty, other values are refused.
        - `audience_claim`: "aud", or "client_id" for Amazon Cognito's access tokens.
        - `expand_claim`: follow the dots in `user_claim` into nested claims, and split a scope at spaces. The
          default is true, except that a replaced issuer keeps its setting if `user_claim` is unchanged.
        - `kubernetes`: fetch the keys from the API server of the nodes' Kubernetes cluster.
        - `claim_is_user`: confirm the removal of all `users`, after which the claim can name any user.
        - `force`: confirm a change of `users` that could make an existing token log in as a different user than
          before. That can happen if the token's claim is a list that matches several of the mappings.
        """
        if keys is not None and not (keys and isinstance(keys, str | bytes)):
            raise BadRequest("`keys` must be the text of a JSON Web Key Set; nothing was changed.")
        fields: dict[str, Any] = {"name": name, "url": url, "audience": audience, "user_claim": user_claim}
        fields |= {
            "users": [[value, user] for value, user in (users or {}).items()],
            "close_on_expiry": close_on_expiry,
        }
        # The following fields are optional, and are sent only when they are in use.
        flags = {"kubernetes": kubernetes, "claim_is_user": claim_is_user, "force": force}
        fields |= {flag: value for flag, value in flags.items() if value}
        if audience_claim != "aud":
            fields["audience_claim"] = audience_claim
        if expand_claim is not None:
            fields["expand_claim"] = expand_claim
        key_set = keys or b""
        payload = [key_set.encode() if isinstance(key_set, str) else key_set]
        await self._connection.request(lambda: PutIssuer(fields), Empty, payload=payload, response_s=DEADLINE_S)

    async def issuers(self) -> Sequence[dict[str, Any]]:
        """List the issuers, each with its settings, the ids of its `keys`, and `warnings` about whom it admits."""
        return (await self._connection.request(lambda: ListIssuers(), Listed)).items

    async def remove_issuer(self, name: str) -> None:
        """Stop trusting an issuer, and close the connections that use its tokens. Raises NotFound."""
        await self._connection.request(lambda: DeleteIssuer(name), Empty, idempotent=False)

    async def set_administrator(self, name: str, administrator: bool) -> None:
        """Promote or demote a user, who keeps its grants. Raises NotFound, or InUse for the last administrator."""
        await self._connection.request(lambda: SetAdministrator(name, administrator), Empty)

    async def delete_user(self, name: str) -> None:
        """Delete a user and close its connections. Raises NotFound, or InUse for the last administrator."""
        await self._connection.request(lambda: DeleteUser(name), Empty, idempotent=False)

    async def create_access_key(self, *, user: str | None = None) -> AccessKey:
        """Create SQS and SNS credentials for `user`, by default this client's. Raises NotFound or LimitReached."""
        return await create_key(self._connection, user)

    async def access_keys(self, *, user: str | None = None) -> Sequence[dict[str, Any]]:
        """List a user's access keys, each with `key_id`, `user` and `created_ms`. Raises NotFound."""
        return await list_keys(self._connection, user)

    async def delete_access_key(self, key_id: str, *, user: str | None = None) -> None:
        """Revoke an access key of `user`, by default this client's own. Raises NotFound."""
        await delete_key(self._connection, key_id, user)

    async def grant(
        self,
        user: str,
        *,
        read: Patterns = (),
        write: Patterns = (),
        configure: Patterns = (),
        view: Patterns = (),
        group: Patterns = (),
        create: Patterns = (),
        namespace: str | None = None,
    ) -> Sequence[dict[str, Any]]:
        """Add permissions in `namespace`, by default this client's, and return all of the user's permissions.

        A pattern matches whole names: a glob, or "re:" and a regular expression. Raises NotFound, BadRequest, or
        InUse if the namespace is new and would adopt existing queues (see `create_namespace`).

        `view` allows listing and describing the matching names, and `create` allows creating them. `group`
        reserves the matching consumer groups for the users who have a `group` pattern for them.
        """
        return await grant(self._connection, user, namespace, read, write, configure, view, group, create)

    async def revoke(
        self,
        user: str,
        *,
        read: Patterns | Omitted = Omitted.OMITTED,
        write: Patterns | Omitted = Omitted.OMITTED,
        configure: Patterns | Omitted = Omitted.OMITTED,
        view: Patterns | Omitted = Omitted.OMITTED,
        group: Patterns | Omitted = Omitted.OMITTED,
        create: Patterns | Omitted = Omitted.OMITTED,
        namespace: str | None = None,
    ) -> Sequence[dict[str, Any]]:
        """Remove patterns that `grant` added, also from open connections, and return what remains.

        If all patterns are omitted, this removes everything in the namespace. An empty list removes nothing.
        Raises NotFound if the user does not have one of the patterns.
        """
        return await revoke(self._connection, user, namespace, read, write, configure, view, group, create)

    async def set_default_namespace(self, user: str, namespace: str) -> None:
        """Put a user's Kafka, SQS and Redis clients in a namespace, or with "" in the default one.

        This closes the user's connections. Raises NotFound, or InUse as `grant` does.
        """
        await set_default_namespace(self._connection, user, namespace)

    async def create_namespace(self, name: str, *, adopt: bool = False) -> Sequence[str]:
        """Register a namespace, and return up to 100 of the existing queues and topics that now belong to it.

        Raises InUse if there are such queues or topics and `adopt` is false.
        """
        result = await self._connection.request(lambda: CreateNamespace(name, adopt), Described)
        return tuple(result.description["adopted"])

    async def namespaces(self) -> Sequence[dict[str, Any]]:
        """List the registered namespaces, each with its `name` and its numbers of `queues` and `topics`."""
        return (await self._connection.request(lambda: ListNamespaces(), Listed)).items

    async def delete_namespace(self, name: str, *, force: bool = False) -> None:
        """Delete a namespace and all permissions in it. Raises NotFound, or InUse unless it is empty.

        With `force`, its queues and topics are deleted too, with their messages.
        """
        request = ForceDeleteNamespace(name) if force else DeleteNamespace(name)
        response_s = LONG_REQUEST_S if force else 0  # with 0, only the client's deadline applies
        await self._connection.request(lambda: request, Empty, idempotent=False, response_s=response_s)

    async def delete(self, name: str) -> None:
        """Delete a topic or queue and all its messages. Raises NotFound.

        The broker first moves the waiting dead letters to their target, and raises InUse if it cannot.
        """
        try:
            await delete(self._connection, name)
        finally:
            accumulator = self._accumulators.by_name.pop(name, None)
            if accumulator is not None:
                accumulator.close()

    def transaction(self, name: str, *, timeout_s: Duration = TRANSACTION_S) -> Transaction:
        """Publish and acknowledge atomically: `async with client.transaction("worker-7") as transaction:`.

        `name` is the transactional id and should be stable across restarts. Beginning a transaction aborts any
        open one with the same name and fences its owner. The broker aborts the transaction after `timeout_s`
        seconds: from 1 to the cluster's `max_transaction_timeout_ms`, which is a day by default.
        """
        return Transaction(self._connection, self._accumulators.leaders, name, timeout_s)

    async def transactions(self) -> Sequence[dict[str, Any]]:
        """List unfinished transactions, with fields such as name, state, began_ms, timeout_ms and partitions."""
        return (await self._connection.request(lambda: Transactions(), Listed)).items

    async def describe_transaction(self, name: str) -> dict[str, Any]:
        """Describe the latest transaction with this name, including any abort reason. Raises NotFound."""
        return (await self._connection.request(lambda: DescribeTransaction(name), Described)).description

    async def abort_transaction(self, name: str) -> dict[str, Any]:
        """Abort any client's transaction by name, and return its resulting description.

        A transaction whose outcome is already decided keeps that outcome. Raises NotFound.
        """
        result = await self.describe_transaction(name)
        end = EndTransaction(name, result["producer_id"], result["epoch"], committed=False)
        await self._connection.request(lambda: end, Described)
        return await self.describe_transaction(name)

    async def groups(self) -> Sequence[dict[str, Any]]:
        """List the consumer groups with members, and Kafka groups with offsets: name, member count, topics."""
        return (await self._connection.request(lambda: Groups(), Listed)).items

    async def describe_group(self, subscription: str) -> dict[str, Any]:
        """Describe a consumer group's `members` and `topics`.

        Each partition of a topic has its current and target owner, committed offset (`position`, -1 if none) and
        `lag`. Raises NotFound if the group has no members, unless Kafka clients have committed offsets for it.
        """
        result = await self._connection.request(lambda: DescribeGroup(subscription), Described)
        for topic in result.description["topics"]:
            for partition in topic["partitions"]:
                if "lag" not in partition:  # a broker before 0.6.0 does not count it
                    located = await locate(self._connection, topic["name"], partition["partition"], "end")
                    partition["lag"] = max(0, located.end - max(partition["position"], located.start))
        return result.description

    async def delete_group(self, name: str) -> None:
        """Delete a Kafka consumer group and its offsets. Raises NotFound, or InUse if the group has members."""
        await self._connection.request(lambda: DeleteGroup(name), Empty)

    async def aclose(self) -> None:
        """Flush pending publishes and acks, cancel consumers, leave consumer groups and disconnect.

        This waits at most 10 seconds for the broker. Any task or thread may call it, more than once. Later use of
        the client or its objects raises Closed.
        """
        connection = self._connection
        if connection.loop.is_current:
            await self._shut_down()
            await self._tasks.stop()
        elif connection.loop.is_running and not connection.closed:
            # The caller is in another thread, so the client's own event loop must do the closing.
            connection.timers.call_threadsafe(lambda: connection.spawn(self._shut_down))
            await anyio.to_thread.run_sync(self._closed.wait, 2 * CLOSE_S, abandon_on_cancel=True)
        elif not connection.closed and not connection.loop.inherited:
            # The client's event loop has stopped and cannot flush, so `check_usable` raises. A forked child
            # process (`inherited`) skips this, because it has nothing of its own to close.
            connection.check_usable()

    close = aclose

    async def _shut_down(self) -> None:
        if self._closing is not None:
            await self._closing.wait_done()
            return
        if self._connection.closed:
            return
        self._closing = Future()
        try:
            with anyio.move_on_after(CLOSE_S):
                await self._flush()
                for receiver in list(self._connection.receivers.values()):
                    await receiver.cancel()
                for cancellation in list(self._connection.cancellations):
                    await cancellation.wait_done()
                for member in list(self._connection.memberships):
                    await member.leave()
        finally:
            self._on_end()
            self._closing.resolve(None)

    async def _flush(self) -> None:
        """Wait for the buffered records of all producers, but not for those of open transactions."""
        batches = []
        for accumulator in self._open_accumulators():
            if accumulator.options.transaction is None:
                batches += accumulator.unacknowledged()
                accumulator.flush()
        for batch in batches:
            await batch.future.wait_done()

    async def _flush_before_loop_ends(self) -> None:
        """Flush an unclosed client when `asyncio.run` ends.

        By then asyncio has cancelled the connection's task, so the client reconnects to flush.
        """
        for receiver in list(self._connection.receivers.values()):
            await receiver.cancel()  # so that it does not attach to the new connection
        with anyio.move_on_after(CLOSE_S):
            await self._flush()

    def _open_accumulators(self) -> Sequence[Accumulator]:
        """Return the buffers in which this client's producers batch their records."""
        return [listener for listener in self._connection.listeners if isinstance(listener, Accumulator)]

    def _on_end(self) -> None:
        """Fail everything that still waits for the connection."""
        for accumulator in self._open_accumulators():
            accumulator.close()
        self._connection.close()
        self._tasks.stop_soon()
        self._closed.set()

    async def _look_up(self, name: str) -> Description:
        """Like `describe`, without current figures, so that it needs no partition's leader."""
        return _description(await look_up(self._connection, name))

    async def _get_or_create(self, kind: Kind, name: str, create: bool, settings: dict[str, Any]) -> Description:
        settings = plain_settings(settings)
        try:
            found = await self._describe_or_create(kind, name, create, settings)
        except AlreadyExists:
            found = await self._look_up(name)
            if found.kind != kind or settings.get("exclusive") or not belongs_to_worker(found):
                raise
            found = await declare_beside_worker(self, found, settings)
        return self._update_publishers(found)

    async def _rename(self, name: str) -> None:
        """Change the name under which operators see this client. A broker of 0.5.0 learns it on a reconnect."""
        connection = self._connection
        connection.name = name[:TEXT_CHARACTERS_MAX]
        if connection.supports(FEATURE_WORKERS):
            with suppress(BadRequest):  # the client has just moved to such a broker
                await connection.request(lambda: NameClient(connection.name), Empty)

    async def _open_existing(self, name: str) -> Queue | Topic:
        return self._handle_for(await self._look_up(name))

    def _handle_for(self, description: Description) -> Queue | Topic:
        self._update_publishers(description)
        return Queue(self, description, self._replies) if description.kind == "queue" else Topic(self, description)

    def _update_publishers(self, description: Description) -> Description:
        """Tell the publishers a topic's or queue's current partitions."""
        self._accumulators.drop_stale(description.name, description.partitions)
        self._accumulators.leaders.set_unavailable(description.name, description.details)
        return description

    async def _describe_or_create(
        self, kind: Kind, name: str, create: bool, settings: dict[str, Any]
    ) -> Description:
        if not create and settings:
            raise SettingInvalid(
                "Settings cannot be combined with `create=False`. Omit one, or use `change` to update settings."
            )
        # Without settings, a lookup is enough if the name exists. With settings, CREATE is always sent, so that
        # the broker compares them with those of an existing queue or topic.
        if not settings:
            try:
                return self._check_kind(kind, await self._look_up(name))
            except NotFound:
                if not create:
                    raise
        created = await self._connection.request(lambda: Create(kind, name, settings), Described)
        # After a reconnect, the client tells the broker again which settings it has declared.
        self._connection.declarations.add(name, subscription="", settings=settings)
        warn_if_missing(created.description, name, settings)
        log_warnings(created.description)
        return _description(created.description)

    def _check_kind(self, kind: Kind, result: Description) -> Description:
        if result.kind != kind:
            raise WrongKind(f"{result.name!r} is a {result.kind}, not a {kind}; nothing was done.")
        return result


class connect:  # noqa: N801 - used like a function: `async with plait.connect(...) as client`
    """Connect to a broker on asyncio or trio: `async with plait.connect("127.0.0.1:4150") as client:`.

    For a client that outlives a block, use `client = await plait.connect(...)` on asyncio or `run` on trio, and
    end it with `Client.close`.

    - `address`: "host:port" or "plait://host:port", or a list or comma-separated string of them to try in turn.
      "plaits://host:port" uses TLS and verifies the host name. The default is PLAIT_SERVER, read when the
      client connects, or else "127.0.0.1:4150".
    - `user`, `password`: the credentials. They default to those in the address, then to PLAIT_USER and
      PLAIT_PASSWORD or PLAIT_PASSWORD_FILE. That file is read again for each connection.
    - `token`: a JSON Web Token in their place, or a plain or async function that returns a current one. The
      default is PLAIT_TOKEN or PLAIT_TOKEN_FILE, unless the arguments or the address have credentials.
    - `namespace`: an isolated set of topics and queues. "" is the default namespace. If neither this nor
      `address` is given, PLAIT_NAMESPACE applies.
    - `name`: the client name shown in the broker's logs.
    - `rack`: the client's rack or zone. It then connects to a broker there, and reads topics from that broker's
      replicas. The default is PLAIT_RACK.
    - `deadline_s`: seconds for which requests are retried (`math.inf` for no limit). A consumer that is
      disconnected for this long raises Unavailable.
    - `connect_timeout_s`: seconds to wait for the first connection.
    - `tls_ca`: a PEM file with the CAs to trust. The default is PLAIT_TLS_CA, or else the system's CAs.
    - `tls_cert`, `tls_key`: PEM files with a client certificate and its key. The defaults are
      PLAIT_TLS_CLIENT_CERT and PLAIT_TLS_CLIENT_KEY.
    - `ssl_context`: replaces the three `tls_` arguments. It, or any of them, turns TLS on for an address without a
      scheme.
    - `environment`: a `ClientEnvironment` that replaces the network, randomness and wall clock in simulations.

    Leaving the block flushes publishes, cancels consumers and disconnects. Raises Unavailable if no broker
    responds, AuthenticationFailed, TlsFailed, UnsupportedVersion, or BadRequest for an invalid address.
    """

    def __init__(
        self,
        address: str | Sequence[str] | None = None,
        *,
        namespace: str | None = None,
        name: str | None = "",
        deadline_s: Duration = DEADLINE_S,
        connect_timeout_s: Duration = CONNECT_TIMEOUT_S,
        tls_ca: FilePath | None = None,
        tls_cert: FilePath | None = None,
        tls_key: FilePath | None = None,
        ssl_context: ssl.SSLContext | None = None,
        environment: ClientEnvironment | None = None,
        user: str | None = None,
        password: str | PasswordFile | None = None,
        token: Token | None = None,
        rack: str | None = None,
    ) -> None:
        if not isinstance(rack, str | None):
            raise BadRequest(f"`rack` must be a string, got {rack!r:.100}.")
        if not isinstance(namespace, str | None) or not isinstance(name, str | None):
            raise BadRequest(f"`namespace` and `name` must be strings, got {namespace!r:.100} and {name!r:.100}.")
        self._arguments = {parameter: value for parameter, value in locals().items() if parameter != "self"}
        timeout_s = seconds(deadline_s)
        self._connect_timeout_s = seconds(connect_timeout_s)
        self._client: Client | None = None

        def prepare(address: str | Sequence[str], namespace: str) -> Callable[[], Connection]:
            """Check the arguments, and return a function that creates a connection with them."""
            target = parse_target(address)
            login = find_login(user, password, target.credentials, token)
            context = tls_context(default_scheme(target), tls_ca, tls_cert, tls_key, ssl_context)
            network = with_tls(environment or ClientEnvironment(), context)
            own_rack = os.environ.get("PLAIT_RACK", "") if rack is None else rack
            return lambda: Connection(target.addresses, name or "", namespace, timeout_s, network, login, own_rack)

        def connection_from_environment() -> Connection:
            new_connection = prepare(*from_environment(namespace))
            return new_connection()

        self._new_connection: Callable[[], Connection]
        if address is None:  # a test may set the variables after the application was imported
            self._new_connection = connection_from_environment
        else:
            self._new_connection = prepare(address, namespace or "")

    def __await__(self) -> Generator[Any, None, Client]:
        return self._open_detached().__await__()

    async def run(self, *, task_status: TaskStatus[Client] = anyio.TASK_STATUS_IGNORED) -> None:
        """Run a client until it is closed: `client = await nursery.start(plait.connect(...).run)`."""
        async with copy(self) as client:  # a copy, because `__aenter__` stores the client in the object
            task_status.started(client)
            await client._tasks.wait_for_stop()

    async def __aenter__(self) -> Client:
        client = Client(self._new_connection())
        if on_asyncio():
            client._tasks.detach()  # runs the connection in an asyncio task of its own
        else:
            await client._tasks.enter()  # opens a task group in this task, which `_tasks.exit` closes
        self._client = await self._connected(client)
        return client

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        client = self._client
        assert client is not None, "__aexit__ called before __aenter__"
        if not client._connection.loop.is_current:
            await client.aclose()
            return
        for receiver in client._connection.receivers.values():
            receiver.failed = error is not None  # tells each consumer whether the application raised
        try:
            # Flush unless the block ended by cancellation or Ctrl-C, which must not wait.
            if is_orderly(error):
                await client._shut_down()
        except BaseException as shutdown_error:
            await client._tasks.exit(shutdown_error)
            raise
        await client._tasks.exit(error)

    async def _open_detached(self) -> Client:
        """Connect without a block. The client then runs in an asyncio task of its own."""
        if not on_asyncio():
            raise RuntimeError(
                "On trio, a client needs a nursery for its tasks. Use `async with plait.connect(...) as client`, "
                "or `client = await nursery.start(plait.connect(...).run)`."
            )
        client = Client(self._new_connection())
        client._tasks.detach(client._flush_before_loop_ends)
        return await self._connected(client)

    async def _connected(self, client: Client) -> Client:
        client._connect_arguments = self._arguments
        try:
            await client._connection.wait_until_up(self._connect_timeout_s)
        except BaseException as error:
            await client._tasks.exit(error)
            raise
        return client


def _description(result: dict[str, Any]) -> Description:
    return Description(result["name"], result["kind"], result["partitions"], result.get("settings", {}), result)
