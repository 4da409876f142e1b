"""Builds the commands that apply a definitions file's exchanges and bindings, including those for SNS.

`body` is an item as the file gives it, `place` is where in the file it stands, and `state` has the cluster's
definitions.

An SNS topic is a fanout exchange. An SNS subscription is a binding to a queue, without a routing key or
arguments. Both keep their SNS settings as *attributes*.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from cluster.exchanges.table import Exchange
from cluster.model.commands import Command
from cluster.model.definition_commands import Bind, ConfigureFanout, DeclareExchange, DeleteExchange
from gateways.definitions import schema
from gateways.definitions.commands.topics import with_dead_letter_key
from gateways.definitions.places import Place
from gateways.definitions.schema import as_texts, convert
from gateways.definitions.state import State
from gateways.sqs.sns.subscriptions import REDRIVE, checked_attributes
from gateways.sqs.sns.tags import TAG_PREFIX
from gateways.sqs.sns.topics import checked_attribute
from node.broker.exchanges.sns import RAW
from plait.wire.errors import BadRequest
from plait.wire.native.requests.exchanges import PREDECLARED

_SNS_RECORDED = "Endpoint", "SubscriptionPrincipal"
"""Attributes that are recorded when a client subscribes. They keep their values if the file leaves them out."""


def put_exchange(state: State, place: Place, body: Any) -> Iterator[Command]:
    vhost = state.names.vhost_at(place)
    name = place.name
    given = convert(body, schema.Exchange)
    # A built-in exchange may be listed without fields, or with only its own type.
    if name in PREDECLARED and given in (schema.Exchange(), schema.Exchange(PREDECLARED[name])):
        return  # the file lists this built-in exchange only to give it bindings
    default_type = "direct" if given.sns is None else "fanout"
    fields = (  # the leading fields of both `Exchange` and `DeclareExchange`
        vhost,
        name,
        given.type or default_type,
        given.durable,
        given.auto_delete,
        given.internal,
        given.arguments,
    )
    old = state.tables.exchanges.get(vhost, name)
    # An exchange cannot be changed, only replaced. The alternate exchange from a policy is not compared.
    if old is not None and old != Exchange(*fields, old.policy_alternate):
        yield DeleteExchange(vhost, name, if_unused=False)
    yield DeclareExchange(*fields)
    attributes = {
        key: text if key.startswith(TAG_PREFIX) else checked_attribute(name, key, text)
        for key, text in as_texts(given.sns).items()
    }
    yield from _replace_attributes(state, vhost, name, "", attributes)


def put_binding(state: State, place: Place, body: Any) -> Iterator[Command]:
    vhost = state.names.vhost_at(place)
    source = place.parent.name  # a binding is listed under its source exchange
    given = convert(body, schema.Binding)
    if bool(given.queue) == bool(given.exchange):
        raise BadRequest("a binding needs either `queue`, which may name a topic, or `exchange`")
    destination = given.exchange or state.names.resolve(place.namespace, given.queue)
    may_have_attributes = bool(given.queue) and given.routing_key == "" and not given.arguments

    if given.sns is None:  # an ordinary binding, which must lose any SNS attributes that it has
        to = "queue" if given.queue else "exchange"
        yield Bind(vhost, source, to, destination, str(given.routing_key), given.arguments)
        if may_have_attributes:
            yield from _replace_attributes(state, vhost, source, destination, {})
    elif may_have_attributes:
        old = state.tables.exchanges.attributes.get((vhost, source, destination))
        attributes = _subscription_attributes(as_texts(with_dead_letter_key(state, place, given.sns)), old)
        # The first command creates a missing subscription, and the second updates an existing one.
        yield ConfigureFanout(vhost, source, destination, create=True, attributes=attributes)
        yield from _replace_attributes(state, vhost, source, destination, attributes)
    else:
        raise BadRequest("an SNS subscription binds a queue, without a routing key or arguments")


def _subscription_attributes(given: dict[str, str], old: Mapping[str, str]) -> dict[str, str | None]:
    """Return an SNS subscription's attributes. The file's values override the default and recorded ones."""
    if REDRIVE in given and "dead_letter" not in given:
        raise BadRequest(f"in place of {REDRIVE}, name the queue as dead_letter")
    # `checked_attributes` accepts only what an SNS client may set, so it must not see these.
    unchecked = {name: given[name] for name in ("dead_letter", *_SNS_RECORDED) if name in given}
    to_check = {name: text for name, text in given.items() if name not in unchecked}
    checked = checked_attributes(to_check, current={})
    recorded = {name: old[name] for name in _SNS_RECORDED if name in old}
    return {RAW: "false", **recorded, **unchecked, **checked}


def _replace_attributes(
    state: State, vhost: str, exchange: str, queue: str, new: Mapping[str, str | None]
) -> Iterator[Command]:
    """Replace the SNS attributes of a subscription, or of the topic itself if `queue` is empty."""
    # None removes an attribute, so every old one is removed unless `new` has it.
    unset = dict.fromkeys(state.tables.exchanges.attributes.get((vhost, exchange, queue)))
    if unset or new:
        yield ConfigureFanout(vhost, exchange, queue, create=False, attributes={**unset, **new})
