"""Commands that delete an item, and the entries that its deletion removes along with it.

`pruning.py` has the rule for what may be deleted.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from cluster.model.account_commands import DeleteIssuer
from cluster.model.commands import Command, DeleteTopic
from cluster.model.definition_commands import ChangeClusterSettings, DeleteExchange, DeletePolicy, Unbind
from cluster.model.subscription_commands import Unsubscribe
from gateways.definitions.commands.settings import put_group, put_quota, put_user_quotas
from gateways.definitions.export import Items
from gateways.definitions.places import Place
from gateways.definitions.state import State
from plait.wire.backup import entries


def remove_item(state: State, place: Place, entry: entries.Entry) -> Iterator[Command]:
    """Yield the commands that delete an item.

    Users and namespaces are never deleted, and `put_permissions` removes permissions.
    """
    assert place.kind not in ("users", "namespaces", "permissions"), place
    match entry:
        case entries.SettingEntry():
            yield ChangeClusterSettings({}, [entry.name])
        case entries.IssuerEntry():
            yield DeleteIssuer(entry.name)
        case entries.PolicyEntry():
            yield DeletePolicy(entry.host, entry.name, entry.operator)
        case entries.QuotaEntry() if place.kind == "user_quotas":
            yield from put_user_quotas(state, place, {})  # here and below, putting an empty value deletes
        case entries.QuotaEntry():
            yield from put_quota(state, place, None)
        case entries.GroupConfigsEntry():
            yield from put_group(state, place, {})
        case entries.TopicEntry():
            yield DeleteTopic(entry.name, entry.id)
        case entries.SubscriptionEntry():
            yield Unsubscribe(entry.topic, entry.name)
        case entries.ExchangeEntry():
            yield DeleteExchange(entry.host, entry.name, if_unused=False)
        case entries.BindingEntry():
            yield Unbind(
                entry.host,
                entry.source,
                entry.to,
                entry.destination,
                entry.routing_key,
                entry.arguments,
            )


def dependents(state: State, items: Items) -> defaultdict[str, list[entries.Entry]]:
    """Return, by the name of a queue, topic or exchange, the entries that its deletion may remove."""
    by_name: defaultdict[str, list[entries.Entry]] = defaultdict(list)
    auto_delete_exchanges = {}  # filled along the way, since exchanges are listed before bindings
    for entry in [*(item.entry for item in items.values()), *state.temporary_bindings()]:
        if isinstance(entry, entries.SubscriptionEntry):
            by_name[entry.topic].append(entry)
        elif isinstance(entry, entries.ExchangeEntry) and entry.auto_delete:
            auto_delete_exchanges[entry.host, entry.name] = entry
        elif isinstance(entry, entries.BindingEntry):
            source = auto_delete_exchanges.get((entry.host, entry.source))
            if source is not None:  # an auto-delete exchange goes with its last binding
                by_name[entry.destination].append(source)
            by_name[entry.destination].append(entry)
            by_name[entry.source].append(entry)
    return by_name
