"""The catalogue commands that make one item of a file true, or remove it. Many of them may change nothing."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from msgspec.structs import asdict, astuple

from cluster.auth.accounts import ADMINISTRATOR
from cluster.auth.acls import parse_acl
from cluster.auth.passwords import check_new_hash
from cluster.auth.patterns import join_rules, split_rules
from cluster.auth.users import EVERYONE, NO_PERMISSIONS
from cluster.catalogue.backup import is_exclusive
from cluster.catalogue.machine import Catalogue
from cluster.exchanges.table import Exchange
from cluster.model import account_commands as accounts
from cluster.model import definition_commands as definitions
from cluster.model.commands import ChangeTopic, Command, CreateTopic, DeleteTopic, ResizeTopic
from cluster.model.subscription_commands import ChangeSubscription, Subscribe, Unsubscribe
from cluster.model.subscription_settings import CHANGEABLE, subscription_settings_from
from cluster.model.topic_settings import UNCHANGEABLE, settings_to_mapping
from cluster.policies.policy import Policy, check_policy
from gateways.definitions import schema
from gateways.definitions.declarations import as_texts
from gateways.definitions.export import Exporter
from gateways.definitions.schema import EVERY_USER, Place, Table, convert, namespace_of, with_units
from gateways.sqs.sns import subscriptions as sns_subscriptions
from gateways.sqs.sns import topics as sns_topics
from gateways.sqs.sns.tags import TAG_PREFIX
from node.broker.admin.virtual_hosts import check_new_namespace
from node.broker.auth.users import check_new_name
from plait.backup_protocol import entries
from plait.wire.errors import BadRequest, InUse, NotFound
from plait.wire.native.requests.backup import is_restore_marker
from plait.wire.native.requests.exchanges import PREDECLARED
from plait.wire.quotas import NAMESPACE, QUOTAS, USER

_SNS_RECORDED = "Endpoint", "SubscriptionPrincipal"


class ItemCommands:
    """Has a method for each kind of item. The caller applies each command before it takes the next."""

    def __init__(self, catalogue: Catalogue, exporter: Exporter, user: str) -> None:
        self._catalogue, self._exporter, self._user = catalogue, exporter, user
        self._tables = catalogue.definitions

    def settings(self, place: Place, value: Any) -> Iterator[Command]:
        yield definitions.ChangeClusterSettings(with_units({place[-1]: value}), [], 0)

    def namespaces(self, place: Place, body: Any) -> Iterator[Command]:
        name, fields = place[-1], asdict(convert(body, schema.Host))
        vhost, old = fields.pop("vhost"), self._tables.hosts.of_namespace(name)
        if not name or old is None or old.state == "deleted":
            check_new_namespace(self._catalogue, name)
            yield from () if vhost else [definitions.CreateVirtualHost(name, name, 0)]
        else:
            vhost = vhost or old.vhost
        yield definitions.PutVirtualHost(vhost or name, name, fields, 0)

    def users(self, place: Place, body: Any) -> Iterator[Command]:
        name, new = place[-1], convert(body, schema.User)
        if (old := self._tables.users.get(name)) is None:
            check_new_name(name)
        if name == self._user and ADMINISTRATOR not in new.tags:
            raise InUse(f"this user applies the file, so it needs `tags: [{ADMINISTRATOR}]`")
        if self._tables.hosts.of_namespace(new.namespace) is None:
            raise NotFound(f"there is no namespace {new.namespace!r:.100}; list it under `namespaces`")
        # Applying a file again must not undo a rotation.
        first = "" if old and (old.password or old.password_sha512) else new.password_hash
        yield accounts.PutAccountKeepingLogins(name, first and check_new_hash(first), not first, new.tags, 0)
        yield accounts.SetDefaultNamespace(name, new.namespace, 0)

    def issuers(self, place: Place, fields: Table) -> Iterator[Command]:
        yield accounts.PutIssuer(fields, 0)

    def permissions(self, place: Place, body: Any) -> Iterator[Command]:
        """Add rules before removing any, so that no client loses a right that it keeps."""
        host, user = self._host(place), EVERYONE if place[-1] == EVERY_USER else place[-1]
        given = asdict(convert(body, schema.Permission))
        new = {right: join_rules([rules] if isinstance(rules, str) else rules) for right, rules in given.items()}
        old = asdict(self._tables.users.permissions(user, host) or NO_PERMISSIONS)
        gone = {k: "\n".join(r for r in split_rules(old[k]) if r not in split_rules(new[k])) for k in new}
        if place[-1] != EVERY_USER and not self._catalogue.accounts.exists(user):
            raise NotFound(f"there is no user {user!r:.100}; list it under `users`")
        if user == EVERYONE and any(rules for right, rules in new.items() if right != "acls"):
            raise BadRequest(f"'{EVERY_USER}' stands for every Kafka user, and takes only `acls`")
        if [*map(parse_acl, split_rules(new["acls"]))]:
            yield accounts.ChangeAcls(host, user, False, new["acls"], 0)
        for remove, rules in (False, new), (True, gone):
            if some := {right: rules[right] for right in ("view", "group", "create") if rules[right]}:
                yield accounts.ChangeRights(host, user, remove, some, 0)
            if remove and gone["acls"]:
                yield accounts.ChangeAcls(host, user, True, gone["acls"], 0)
            if user != EVERYONE:
                yield definitions.SetPermissions(host, user, new["configure"], new["write"], new["read"], 0)

    def quotas(self, place: Place, limit: Any) -> Iterator[Command]:
        yield definitions.SetQuota(NAMESPACE, namespace_of(place), with_units({place[-1]: limit}), 0)

    def user_quotas(self, place: Place, body: Any) -> Iterator[Command]:
        limits = dict.fromkeys(QUOTAS) | with_units(convert(body, Table))
        yield definitions.SetQuota(USER, "" if place[-1] == EVERY_USER else place[-1], limits, 0)

    def groups(self, place: Place, body: Any) -> Iterator[Command]:
        old = self._tables.group_configs.of(key := self.key(place)).overrides
        yield definitions.ChangeGroupConfigs(key, dict.fromkeys(old) | as_texts(body), 0)

    def policies(self, place: Place, body: Any) -> Iterator[definitions.PutPolicies]:
        given, is_operator = convert(body, schema.Policy), place[-2] == "operator_policies"
        fields = given.pattern, given.apply_to, given.priority, with_units(given.definition)
        check_policy(policy := Policy(place[-1], *fields, is_operator))
        if policy != self._tables.policies.get(host := self._host(place), policy.name, is_operator):
            yield definitions.PutPolicies(host, [list(astuple(policy))], 0)

    def queues(self, place: Place, body: Any) -> Iterator[Command]:
        kind, old = place[-2].removesuffix("s"), self._catalogue.topic(key := self.key(place))
        if is_restore_marker(key) or (old and (is_exclusive(old) or old.is_loading)):
            raise InUse("it belongs to a connection or to a restore; wait for that to end, or choose another name")
        had = settings_to_mapping(old.declared) if old and old.kind == kind else {}
        new = self._exporter.declarations(kind, key).settings(self._qualified(place, body), had)
        if old is None or not had or new["partitions"] < had["partitions"]:
            yield from [DeleteTopic(key, old.topic_id, 0)] if old else ()
            yield CreateTopic(kind, key, new, 0)
            return
        changed = {name: value for name, value in new.items() if value != had[name]}
        if changed.keys() & UNCHANGEABLE:
            yield ResizeTopic(key, changed.pop("partitions", 0), changed.pop("replicas", 0) or 0, 0)
        yield from [ChangeTopic(key, changed, 0)] if changed else ()

    topics = queues

    def subscriptions(self, place: Place, body: Any) -> Iterator[Command]:
        key, name = self.key(place[:-2]), self._exporter.key(namespace_of(place), place[-1])
        new = subscription_settings_from(given := self._qualified(place, body))
        old = (topic := self._catalogue.topic(key)) and self._catalogue.subscriptions.get(topic.topic_id, name)
        if not new.durable or "paused" in given:
            raise BadRequest("a subscription in a file must be durable, and cannot have paused")
        if old and old.settings.filter == new.filter and old.settings.durable:
            differing = (each for each in CHANGEABLE if getattr(new, each) != getattr(old.settings, each))
            values = {each: getattr(new, each) for each in differing if each != "paused"}
            yield ChangeSubscription(key, name, values, 0)
        else:
            yield from [Unsubscribe(key, name, 0)] if old else ()
            yield Subscribe(key, name, given, 0)

    def exchanges(self, place: Place, body: Any) -> Iterator[Command]:
        host, name, given = self._host(place), place[-1], convert(body, schema.Exchange)
        if name in PREDECLARED and given in (schema.Exchange(), schema.Exchange(PREDECLARED[name])):
            return
        kind = given.type or ("direct" if given.sns is None else "fanout")
        fields = host, name, kind, given.durable, given.auto_delete, given.internal, given.arguments
        if (old := self._tables.exchanges.get(host, name)) and old != Exchange(*fields, old.policy_alternate):
            yield definitions.DeleteExchange(host, name, False, 0)
        yield definitions.DeclareExchange(*fields, 0)
        attributes = {
            key: text if key.startswith(TAG_PREFIX) else sns_topics.checked_attribute(name, key, text)
            for key, text in as_texts(given.sns).items()
        }
        yield from self._attributes(host, name, "", attributes)

    def bindings(self, place: Place, body: Any) -> Iterator[Command]:
        host, source, given = self._host(place), place[-3], convert(body, schema.Binding)
        if bool(given.queue) == bool(given.exchange):
            raise BadRequest("a binding needs either `queue`, which may name a topic, or `exchange`")
        key = given.exchange or self._exporter.key(namespace_of(place), given.queue)
        is_plain = bool(given.queue) and given.routing_key == "" and not given.arguments
        attributes: dict[str, str | None] = {}
        if given.sns is None:
            to = "queue" if given.queue else "exchange"
            yield definitions.Bind(host, source, to, key, str(given.routing_key), given.arguments, 0)
        elif is_plain:
            texts, old = (
                as_texts(self._qualified(place, given.sns)),
                self._tables.exchanges.attributes.get((host, source, key)),
            )
            if "RedrivePolicy" in texts and "dead_letter" not in texts:
                raise BadRequest("in place of RedrivePolicy, name the queue as dead_letter")
            attributes |= {sns_subscriptions.RAW: "false"} | {
                name: old[name] for name in _SNS_RECORDED if name in old
            }
            attributes |= {name: texts.pop(name) for name in ("dead_letter", *_SNS_RECORDED) if name in texts}
            attributes |= sns_subscriptions.checked_attributes(texts, {})
            yield definitions.ConfigureFanout(host, source, key, True, attributes, 0)
        else:
            raise BadRequest("an SNS subscription binds a queue, without a routing key or arguments")
        yield from self._attributes(host, source, key, attributes) if is_plain else ()

    def removal(self, place: Place, entry: entries.Entry) -> Iterator[Command]:
        """Users and namespaces have none."""
        match entry:
            case entries.SettingEntry(name):
                yield definitions.ChangeClusterSettings({}, [name], 0)
            case entries.IssuerEntry(name):
                yield accounts.DeleteIssuer(name, 0)
            case entries.PermissionEntry(user, host):
                yield definitions.ClearPermissions(host, user, 0)
            case entries.PolicyEntry(host, name, operator=operator):
                yield definitions.DeletePolicy(host, name, operator, 0)
            case entries.QuotaEntry() | entries.GroupConfigsEntry():
                yield from getattr(self, place[-2])(place, None)
            case entries.TopicEntry(key, _, topic_id):
                yield DeleteTopic(key, topic_id, 0)
            case entries.SubscriptionEntry(key, name):
                yield Unsubscribe(key, name, 0)
            case entries.ExchangeEntry(host, name):
                yield definitions.DeleteExchange(host, name, False, 0)
            case entries.BindingEntry(host, source, to, destination, routing_key, arguments):
                yield definitions.Unbind(host, source, to, destination, routing_key, arguments, 0)

    def key(self, place: Place) -> str:
        return self._exporter.names(namespace_of(place)).qualify(place[-1])

    def _host(self, place: Place) -> str:
        return self._tables.hosts.name_of(namespace_of(place))

    def _qualified(self, place: Place, body: Any) -> Table:
        settings = convert(body, Table)
        if isinstance(target := settings.get("dead_letter"), str):
            return settings | {"dead_letter": self._exporter.key(namespace_of(place), target)}
        return settings

    def _attributes(self, host: str, name: str, queue: str, new: Mapping[str, str | None]) -> Iterator[Command]:
        if values := dict.fromkeys(self._tables.exchanges.attributes.get((host, name, queue))) | dict(new):
            yield definitions.ConfigureFanout(host, name, queue, False, values, 0)
