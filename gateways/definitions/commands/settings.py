"""Turns a definitions file's cluster settings, namespaces, quotas, group configs and policies into commands.

An item's `place` is the path of keys that leads to it in the file, and its `body` is the value there.
`with_units` turns durations and sizes such as "7d" or "1GiB" into numbers.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from msgspec.structs import asdict

from cluster.catalogue.cluster_settings import MOVES_PAUSED
from cluster.model.commands import Command
from cluster.model.definition_commands import (
    ChangeClusterSettings,
    ChangeGroupConfigs,
    CreateVirtualHost,
    PutVirtualHost,
    SetQuota,
)
from cluster.policies.policy import Policy, check_policy
from gateways.definitions import schema
from gateways.definitions.places import Place
from gateways.definitions.schema import Table, as_texts, convert
from gateways.definitions.state import State
from gateways.definitions.values import with_units
from node.broker.admin.virtual_hosts import check_new_namespace
from plait.wire.errors import SettingInvalid
from plait.wire.quotas import NAMESPACE, QUOTAS, USER


def put_setting(state: State, place: Place, value: Any) -> Iterator[Command]:
    if place.name == MOVES_PAUSED:
        raise SettingInvalid(f"{MOVES_PAUSED} is not a definition; remove it, and run `plait cluster pause-moves`")
    yield ChangeClusterSettings(with_units({place.name: value}), reset=[])


def put_namespace(state: State, place: Place, body: Any) -> Iterator[Command]:
    """Update or create a namespace. `vhost` is the name by which AMQP clients open it, if that differs."""
    name = place.name
    fields = asdict(convert(body, schema.Vhost))
    vhost = fields.pop("vhost")
    old = state.tables.vhosts.of_namespace(name)
    # Update an existing namespace. The empty name is skipped here, so that `check_new_namespace` refuses it.
    if name and old is not None and old.state != "deleted":
        yield PutVirtualHost(vhost or old.amqp_name, name, fields)
        return
    check_new_namespace(state.catalogue, name)
    if not vhost:  # if `vhost` is given, the PutVirtualHost below creates the namespace by itself
        yield CreateVirtualHost(name, name)
    yield PutVirtualHost(vhost or name, name, fields)


def put_quota(state: State, place: Place, limit: Any) -> Iterator[Command]:
    yield SetQuota(NAMESPACE, place.namespace, with_units({place.name: limit}))


def put_user_quotas(state: State, place: Place, body: Any) -> Iterator[Command]:
    unset = dict.fromkeys(QUOTAS)  # None removes each quota that the file leaves out
    yield SetQuota(USER, place.user, unset | with_units(convert(body, Table)))


def put_group(state: State, place: Place, body: Any) -> Iterator[Command]:
    key = state.names.key_at(place)
    unset = dict.fromkeys(state.tables.group_configs.of(key).overrides)  # None resets what the file leaves out
    yield ChangeGroupConfigs(key, unset | as_texts(body))


def parse_policy(place: Place, body: Any) -> Policy:
    given = convert(body, schema.Policy)
    is_operator = place.kind == "operator_policies"
    policy = Policy(
        place.name, given.pattern, given.apply_to, given.priority, with_units(given.definition), is_operator
    )
    check_policy(policy)
    return policy
