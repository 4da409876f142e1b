"""Imports RabbitMQ's definitions.

As in RabbitMQ, existing queues and exchanges are kept, and the rest is updated. A virtual host becomes a Plait
namespace.

Writes go through `through_election`, which repeats them while the cluster elects a leader for its metadata.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from typing import Any, Literal, NamedTuple, TypeVar

import msgspec
import trio
from msgspec import Struct

from cluster.auth.principal import Principal
from cluster.auth.users import User as StoredUser
from cluster.exchanges.table import RESERVED_PREFIX, TYPES
from cluster.exchanges.virtual_hosts import VirtualHost
from cluster.model.features import FEATURES
from cluster.model.topic_settings import settings_to_mapping
from cluster.policies.policy import IMPORTED_KEYS, check_policy
from gateways.common.rabbitmq import accounts
from gateways.common.rabbitmq.levels import level_of_definitions
from node.broker import BindingInfo, Broker, BrokerSession, ExchangeInfo, Grant, Policy
from node.broker.access.virtual_hosts import LIMITS, quotas_of
from node.broker.admin.previews import Change, Preview
from plait.wire import rabbitmq_definitions as file
from plait.wire.errors import FEATURE_LEVEL, AlreadyExists, BadRequest, NotFound, PlaitError, SettingInvalid
from plait.wire.passwords import import_hash
from plait.wire.queue_arguments import parse_declaration
from plait.wire.quotas import is_lasting_limit
from replication.runtime.promise import Promise

H = TypeVar("H", bound=file.InVhost)
Outcome = Literal["created", "updated", "existing"]
"""What importing an object does. "existing" means that it is left as it is.

In place of an outcome, None stands for something that is not counted, such as a built-in exchange.
"""
KINDS = ("vhost", "policy", "exchange", "queue", "binding", "user", "permission")
TASKS = 32
"""Queues that an import declares at a time."""
_EVERY_KEY = (".*", "^.*", "^.*$", ".*$")
"""The patterns with which a topic permission restricts nothing."""
_INFORMATIONAL = ("cluster_name", "internal_cluster_id", "cluster_tags", "imported_definition_hash_value")
_EMPTY_NAMESPACE = "-dry-run-"
"""Stands in for the virtual hosts that a dry run would create."""


class Unmapped(Struct):
    """A definition, or a part of one, that was not imported."""

    kind: str
    vhost: str | None
    name: str
    reason: str
    failed: bool = False
    """True if importing the object failed. False if only a detail, or a feature that Plait lacks, was left out."""


class Report(Struct, omit_defaults=True):
    created: dict[str, int]
    updated: dict[str, int]
    """The part of `existing` that differed."""
    existing: dict[str, int]
    unmapped: list[Unmapped]
    preview: Preview | None = None


class _GivenPolicy(NamedTuple):
    policy: file.Policy
    is_operator: bool


class Importer:
    """One import by an administrator, whose session is `admin`. With `keep`, nothing that exists is updated."""

    def __init__(
        self,
        broker: Broker,
        principal: Principal,
        admin: BrokerSession,
        *,
        dry_run: bool = False,
        keep: bool = False,
        creates_unlisted_vhosts: bool = False,
    ) -> None:
        self._broker = broker
        self._principal = principal
        self._admin = admin
        self._dry_run = dry_run
        self._keep = keep
        self._creates_unlisted_vhosts = creates_unlisted_vhosts
        zeros = dict.fromkeys(KINDS, 0)
        self._report = Report(created={**zeros}, updated={**zeros}, existing={**zeros}, unmapped=[])
        self._sessions: dict[str, BrokerSession] = {}
        self._changes: list[Change] = []
        """The policy changes that a dry run would make, for the preview in its report."""

    async def run(self, definitions: file.Definitions) -> Report:
        """Import all that can be imported. Raises only errors after which the import can be rerun.

        If the file needs a feature level that the cluster lacks, nothing is imported.
        """
        await self._admin.topology.refresh().wait()
        catalogue = self._broker.access.catalogue
        if catalogue.features < FEATURES:
            catalogue.check_level(await level_of_definitions(definitions))
        listed = {vhost.name: vhost for vhost in definitions.vhosts}
        with ExitStack() as sessions:
            names = dict.fromkeys([*listed, *(item.vhost for item in definitions.in_vhosts())])
            # The virtual hosts `a` and `/a` both want the namespace `a`. Import `a` first, so that it wins.
            for vhost in sorted(names, key=lambda name: name.startswith("/")):
                with self._attempt("vhost", None, vhost):
                    namespace = await self._vhost(vhost, listed.get(vhost))
                    session = BrokerSession(self._broker, self._principal, namespace)
                    self._sessions[vhost] = sessions.enter_context(closing(session))
            for vhost, session in self._sessions.items():
                await self._policies(session, vhost, definitions)
            await self._import_all(
                "vhost",
                [parameter for parameter in definitions.parameters if parameter.component == file.VHOST_LIMITS],
                self._limits,
            )
            await self._import_all("exchange", definitions.exchanges, self._exchange)
            await self._import_all("queue", definitions.queues, self._queue, TASKS)
            await self._import_all("binding", definitions.bindings, self._binding)
            for user in definitions.users:
                with self._attempt("user", None, user.name):
                    self._count("user", await self._user(user, definitions))
            await self._import_all("permission", definitions.permissions, partial(self._permission, definitions))
        self._note_unsupported(definitions)
        if self._dry_run:
            self._report.preview = await self._admin.previews.of_changes(self._changes)
        return self._report

    async def _vhost(self, vhost: str, given: file.VirtualHost | None) -> str:
        """Import a virtual host, and return its namespace."""
        vhosts = self._admin.vhosts
        fields = given.fields() if given else {}
        old = vhosts.named(vhost)
        if old is None and given is None and not self._creates_unlisted_vhosts:
            raise NotFound("it does not exist; create it first, or list it under `vhosts`")
        if old is not None and old.amqp_name in self._sessions:
            raise AlreadyExists(
                f"on this cluster it is another spelling of {old.amqp_name!r}; rename it in the file"
            )
        new = (old or VirtualHost(vhost, namespace="")).changed(fields)
        self._count("vhost", await self._store(old, new, lambda: vhosts.put(vhost, fields, create=True)))
        found = vhosts.named(vhost)
        return found.namespace if found else _EMPTY_NAMESPACE

    async def _limits(self, session: BrokerSession, given: file.Parameter) -> None:
        vhost = session.vhosts.of(session.names.name)
        limits = msgspec.convert(given.value or {}, dict[str, int])
        quotas_of(limits)  # raises if a limit is invalid
        if self._dry_run:
            return
        # The outcome only decides whether to store the limits. It is not returned, so they are not counted.
        outcome = self._outcome(old=session.vhosts.limits(vhost) or None, new=limits or None)
        if outcome != "existing":
            await session.vhosts.set_limits(
                vhost, dict.fromkeys(LIMITS) | limits
            )  # None removes an unlisted limit

    def _given_policies(self, vhost: str, definitions: file.Definitions) -> list[_GivenPolicy]:
        """Return the policies and operator policies of a virtual host, the highest priority first."""
        given = [
            _GivenPolicy(policy, is_operator=False) for policy in definitions.policies if policy.vhost == vhost
        ]
        for parameter in definitions.parameters:
            if (parameter.component, parameter.vhost) == (file.OPERATOR_POLICY, vhost):
                with self._attempt("policy", vhost, parameter.name):
                    given.append(_GivenPolicy(parameter.as_policy(), is_operator=True))
        return sorted(given, key=lambda entry: -entry.policy.priority)

    def _valid_policies(
        self, session: BrokerSession, vhost: str, definitions: file.Definitions
    ) -> list[tuple[Policy, Outcome]]:
        """Return a virtual host's valid policies, each with what importing it would do.

        If a policy is invalid, those of lower priority fail too, because they could apply to its queues instead.
        """
        stored = {(policy.name, policy.operator): policy for policy in session.policies.list()}
        # The invalid policy with the highest priority. The key is True for operator policies, and else False.
        highest_failed: dict[bool, file.Policy] = {}
        valid = []
        for given, is_operator in self._given_policies(vhost, definitions):
            is_valid = False
            with self._attempt("policy", vhost, given.name):
                failed = highest_failed.get(is_operator)
                if failed is not None and failed.priority > given.priority:
                    raise SettingInvalid(f"it could apply in place of {failed.name!r}, which failed")
                self._note_unused_keys(given)
                policy = Policy(
                    given.name, given.pattern, given.apply_to, given.priority, given.definition, is_operator
                )
                check_policy(policy)
                valid.append((policy, self._outcome(stored.get((given.name, is_operator)), policy)))
                is_valid = True
            if not is_valid:  # `_attempt` has caught and reported an error
                highest_failed.setdefault(is_operator, given)
        return valid

    async def _policies(self, session: BrokerSession, vhost: str, definitions: file.Definitions) -> None:
        """Set the valid policies of a virtual host in one step."""
        valid = self._valid_policies(session, vhost, definitions)
        changed = [policy for policy, outcome in valid if outcome != "existing"]
        with self._attempt("policy", vhost, f"all {len(changed):,} new and changed ones"):
            if changed and not self._dry_run:
                await session.topology.through_election(
                    lambda: session.policies.put(*changed, imported=True).wait()
                )
            elif changed and session.names.name != _EMPTY_NAMESPACE:  # a dry run, in a vhost that exists
                self._changes += await session.policies.changes(*changed, imported=True)
            for _, outcome in valid:
                self._count("policy", outcome)

    def _note_unused_keys(self, policy: file.Policy) -> None:
        """IMPORTED_KEYS, such as ha-mode, are stored but do nothing."""
        unused = [key for key in policy.definition if key in IMPORTED_KEYS]
        if unused:
            self._note("policy", policy.vhost, policy.name, f"these keys have no effect: {', '.join(unused)}")

    async def _exchange(self, session: BrokerSession, given: file.Resource) -> Outcome | None:
        if not given.name or given.name.startswith(RESERVED_PREFIX):
            return None
        new = ExchangeInfo(
            given.name, given.type or "direct", given.durable, given.auto_delete, given.internal, given.arguments
        )
        if new.type not in TYPES:
            raise BadRequest(f"unknown exchange type '{new.type:.60}'; use one of {', '.join(TYPES)}")
        if not session.exchanges.is_known(new.name):
            return await self._store(None, new, lambda: session.exchanges.declare(new))
        if await session.exchanges.describe(new.name, local=True).wait() != new:
            self._note("exchange", given.vhost, new.name, "it exists with other settings, and was kept")
        return "existing"

    async def _queue(self, session: BrokerSession, given: file.Resource) -> Outcome | None:
        name = given.name
        if name.startswith(RESERVED_PREFIX):
            return None
        old = session.topology.listed(name)
        try:
            new = parse_declaration(
                name,
                given.vhost,
                ({"x-queue-type": given.type} if given.type else {}) | given.arguments,
                durable=given.durable,
                auto_delete=given.auto_delete,
                default_type=session.vhosts.of(session.names.name).default_queue_type,
            )
            if old is None:
                settings = given.plait_settings or new.settings(session.names.ambiguous_owner(name))
                session.topology.check_settings("topic" if new.kind == "topic" else "queue", name, settings)
                return await self._store(None, new, lambda: session.admin.create(new.kind, name, settings))
            # The queue exists. This raises SettingInvalid if the file declares it differently.
            new.check_equivalent(old.kind, settings_to_mapping(old.declared or old.settings))
        except SettingInvalid as error:
            if old is None:  # a new queue's declaration is invalid
                raise
            self._note("queue", given.vhost, name, f"it exists with other settings, and was kept: {error.message}")
        return "existing"

    async def _binding(self, session: BrokerSession, given: file.Binding) -> Outcome | None:
        new = BindingInfo(
            given.source, given.destination, given.destination_type, given.routing_key, given.arguments
        )
        # Skip the default exchange's implicit bindings, and those to the queues that `_queue` skips.
        if not new.source or (new.to == "queue" and new.destination.startswith(RESERVED_PREFIX)):
            return None
        old = new if session.exchanges.is_bound(new) else None  # an existing binding has nothing to update
        return await self._store(old, new, lambda: session.exchanges.bind(new))

    async def _user(self, user: file.User, definitions: file.Definitions) -> Outcome:
        name = user.name
        users = self._admin.users
        old = users.stored(name)
        if user.limits:
            self._note("user", None, name, "its limits were left out; see `plait quota set`")
        if old is not None and self._keep:
            return "existing"
        wants_no_password = _wants_no_password(user, definitions)
        user, password_problem = _check_password(user, old)
        if old is not None and name == self._principal.user:  # a file must not lock out its importer
            if not await self._is_same(old, user):
                self._note("user", None, name, "it runs the import, so its password and tags were kept")
            return "existing"
        if password_problem:
            # An unintended lack of a password gets a note of the kind "login", which the management API turns
            # into an error response. It only logs a note of the kind "user".
            kind = "user" if wants_no_password else "login"
            self._note(kind, None, name, f"{password_problem}; set a password with `plait user passwd`")
        # A Plait export lists the user's properties that it had to leave out. Report those that the user lacks.
        missing = [detail for detail in user.not_exported if detail not in users.not_exportable(name)]
        if missing:
            self._note("login", None, name, f"an export cannot restore its {', '.join(missing)}; a backup can")
        if not self._dry_run:
            await self._admin.topology.through_election(lambda: accounts.put_user(self._admin, user))
            return self._outcome(old, users.stored(name))
        if old is None:
            return "created"
        return "existing" if await self._is_same(old, user) else "updated"

    async def _is_same(self, old: StoredUser, user: file.User) -> bool:
        """Return whether a stored user has the file's tags, and the file's password if it gives one."""
        if [*old.tags] != user.tag_list:
            return False
        if user.password:
            password_hashes = await self._broker.users.hash_for(old.name, user.password)
            return self._broker.access.catalogue.accounts.has_password(old.name, password_hashes)
        # If the file has no hash, any stored password matches. One of Plait's own SCRAM hashes is compared with
        # the hash that an export of the stored user would have.
        if user.password_hash is None or user.hashing_algorithm == accounts.SCRAM:
            exported_hash = accounts.exported_login(old)["password_hash"]
            return user.password_hash is None or user.password_hash == exported_hash
        # It has one of RabbitMQ's hashes, whose size shows the algorithm.
        stored_hash = import_hash(algorithm="", encoded=user.password_hash)
        return self._broker.access.catalogue.accounts.has_hash(old.name, stored_hash)

    async def _permission(
        self, definitions: file.Definitions, session: BrokerSession, given: file.Permission
    ) -> Outcome:
        for narrower in definitions.topic_permissions:
            is_same_holder = (narrower.get("user"), narrower.get("vhost")) == (given.user, given.vhost)
            if is_same_holder and not all(narrower.get(right) in _EVERY_KEY for right in ("read", "write")):
                raise BadRequest(
                    f"it would allow the routing keys on exchange {narrower.get('exchange')} that a topic "
                    "permission forbids; to accept that, remove the topic permission from the file"
                )
        old = session.permissions.of(given.user, session.names.name)
        new = accounts.grant_of(session, session.names.name, given)
        held = Grant(old.namespace, old.read, old.write, old.configure) if old else None
        return await self._store(held, new, lambda: session.permissions.replace(given.user, new))

    def _note_unsupported(self, definitions: file.Definitions) -> None:
        for permission in definitions.topic_permissions:
            reason = f"the routing keys on exchange {permission.get('exchange')} cannot be restricted"
            self._note("topic permission", str(permission.get("vhost")), str(permission.get("user")), reason)
        for parameter in definitions.parameters:
            if parameter.component not in (file.OPERATOR_POLICY, file.VHOST_LIMITS):
                self._note(
                    "parameter",
                    parameter.vhost,
                    parameter.name,
                    f"{parameter.component} parameters are not supported",
                )
        for parameter in definitions.global_parameters:
            if parameter.name not in _INFORMATIONAL:
                self._note("global parameter", None, parameter.name, "global parameters are not supported")

    async def _import_all(
        self,
        kind: str,
        items: Sequence[H],
        store: Callable[[BrokerSession, H], Awaitable[Outcome | None]],
        tasks: int = 1,
    ) -> None:
        """Call `store` for every item, in `tasks` concurrent tasks. A temporary failure is raised."""
        remaining = iter(items)  # shared by the tasks
        interrupted: list[PlaitError] = []

        async def work() -> None:
            try:
                for item in remaining:
                    if interrupted:
                        return
                    await trio.lowlevel.checkpoint()
                    with self._attempt(kind, item.vhost, _name(item)):
                        if item.vhost not in self._sessions:
                            raise NotFound("its vhost was not imported")
                        self._count(kind, await store(self._sessions[item.vhost], item))
            except PlaitError as error:
                interrupted.append(error)

        async with trio.open_nursery() as nursery:
            for _ in range(tasks):
                nursery.start_soon(work)
        if interrupted:
            raise interrupted[0]

    def _outcome(self, old: object, new: object) -> Outcome:
        if old == new or (self._keep and old):
            return "existing"
        return "updated" if old else "created"

    async def _store(self, old: object, new: object, store: Callable[[], Promise[Any]]) -> Outcome:
        """Call `store` unless nothing changes or this is a dry run. `old` is None for a new object."""
        outcome = self._outcome(old, new)
        if outcome != "existing" and not self._dry_run:
            await self._admin.topology.through_election(lambda: store().wait())
        return outcome

    def _count(self, kind: str, outcome: Outcome | None) -> None:
        if outcome:
            getattr(self._report, outcome)[kind] += 1
            if outcome == "updated":
                self._report.existing[kind] += 1

    def _note(self, kind: str, vhost: str | None, name: str, reason: str, failed: bool = False) -> None:
        self._report.unmapped.append(Unmapped(kind, vhost, name, reason, failed))

    @contextmanager
    def _attempt(self, kind: str, vhost: str | None, name: str) -> Iterator[None]:
        """Record a permanent error of the block in the report, and go on. A temporary error is raised."""
        try:
            yield
        except msgspec.ValidationError as error:
            self._note(kind, vhost, name, f"it is invalid: {error}", failed=True)
        except PlaitError as error:
            if error.reason == FEATURE_LEVEL or (error.retriable and not is_lasting_limit(error)):
                raise
            self._note(kind, vhost, name, error.message, failed=True)


def _name(item: file.InVhost) -> str:
    if isinstance(item, file.Binding):
        return f"{item.source} -> {item.destination}"
    return item.user if isinstance(item, file.Permission) else getattr(item, "name", "")


def _check_password(user: file.User, old: StoredUser | None) -> tuple[file.User, str]:
    """Return the user to store, and why it will lack a password ("" if there is nothing to report)."""
    try:
        if user.hashing_algorithm != accounts.SCRAM and not user.password:
            import_hash(user.hashing_algorithm or "", user.password_hash or "")  # raises if it is unusable
    except BadRequest as error:
        # The hash is unusable. A new user is created without a password. For an existing user this is an error,
        # unless that user has no password and the same tags, as after an earlier import of this file.
        if old is not None and (old.password or [*old.tags] != user.tag_list):
            raise
        return msgspec.structs.replace(user, password_hash=None), error.message
    if old or user.password or user.password_hash:
        return user, ""
    return user, "it has no password"


def _wants_no_password(user: file.User, definitions: file.Definitions) -> bool:
    """Return whether a missing password is deliberate, as for a user with a certificate or token."""
    if user.password_hash is not None:
        return user.password_hash == ""
    if definitions.product_name == "Plait":  # version 0.2 exported no hashes
        return False
    # RabbitMQ refuses a user without the field `tags`, so an entry with no hash and no `tags` is incomplete.
    return user.tags is not msgspec.UNSET
