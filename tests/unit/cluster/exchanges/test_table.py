"""Exchanges, bindings and virtual hosts: what AMQP 0-9-1 and RabbitMQ make of them, and what goes with what."""

from __future__ import annotations

from typing import Any

import pytest

from cluster.exchanges.table import PREDECLARED, Exchange
from cluster.model.commands import CreateTopic, DeleteTopic, decode_command, encode_command
from cluster.model.definition_commands import (
    Bind,
    ClearPermissions,
    CreateVirtualHost,
    DeclareExchange,
    DeleteExchange,
    DeleteUser,
    DeleteVirtualHost,
    PutUser,
    SetPermissions,
    Unbind,
)
from cluster.model.field_tables import ARGUMENTS_BYTES_MAX
from plait.wire import errors
from tests.unit.cluster.logged_catalogue import House, modern


def exchange(name: str, type_: str = "direct", host: str = "/", **fields: Any) -> DeclareExchange:
    durable, auto_delete = fields.pop("durable", True), fields.pop("auto_delete", False)
    internal, arguments = fields.pop("internal", False), fields.pop("arguments", {})
    assert not fields
    return DeclareExchange(host, name, type_, durable, auto_delete, internal, arguments, 5)


def bind(source: str, destination: str, key: str = "", to: str = "queue", **arguments: Any) -> Bind:
    return Bind("/", source, to, destination, key, {k.replace("_", "-"): v for k, v in arguments.items()}, 5)


def unbind(command: Bind) -> Unbind:
    return Unbind(
        *(command.host, command.source, command.to, command.destination, command.routing_key, command.arguments), 6
    )


def delete(name: str, host: str = "/", *, if_unused: bool = False) -> DeleteExchange:
    return DeleteExchange(host, name, if_unused, 7)


def names(house: House, host: str = "/") -> list[str]:
    """The exchanges that were declared."""
    found = house.catalogue.definitions.exchanges.all(host)
    return [each.name for each in found if each.name not in PREDECLARED]


def bound(house: House) -> list[tuple[str, str, str]]:
    found = house.catalogue.definitions.exchanges.bindings.all("/")
    return [(each.source, each.destination, each.routing_key) for each in found]


@pytest.fixture
def house() -> House:
    house = modern()
    for kind, name in (("queue", "orders"), ("queue", "audit"), ("topic", "events")):
        house.value(CreateTopic(kind, name, {}, 3))
    return house


# exchanges


def test_declaring_the_same_again_is_fine_and_something_else_is_not(house):
    assert house.changes(exchange("x", "topic"))
    assert not house.changes(exchange("x", "topic"))
    for other in (
        exchange("x", "direct"),
        exchange("x", "topic", durable=False),
        exchange("x", "topic", auto_delete=True),
        exchange("x", "topic", internal=True),
        exchange("x", "topic", arguments={"alternate-exchange": "y"}),
    ):
        assert "is" in house.refused(other, errors.AlreadyExists).message
    assert house.catalogue.definitions.exchanges.get("/", "x") == Exchange("/", "x", "topic")


def test_of_arguments_only_the_alternate_exchange_makes_a_difference(house):
    house.value(exchange("x", arguments={"alternate-exchange": "rest", "x-note": 1}))
    assert not house.changes(exchange("x", arguments={"alternate-exchange": "rest", "x-note": 2}))
    house.refused(exchange("x"), errors.AlreadyExists)
    assert house.catalogue.definitions.exchanges.find("/", "x").alternate == "rest"


@pytest.mark.parametrize("name", PREDECLARED)
def test_every_virtual_host_has_the_predeclared_ones_and_keeps_them(house, name):
    house.value(CreateVirtualHost("shop", "shop", 4))
    for host in ("/", "shop"):
        found = house.catalogue.definitions.exchanges.get(host, name)
        assert (found.type, found.durable) == (PREDECLARED[name], True)
        house.refused(delete(name, host), errors.NameInvalid)


def test_a_predeclared_exchange_may_be_declared_as_it_is_and_no_other_one_of_its_prefix(house):
    assert not house.changes(exchange("amq.topic", "topic"))
    house.refused(exchange("amq.topic", "direct"), errors.AlreadyExists)
    house.refused(exchange("amq.mine"), errors.NameInvalid)
    house.refused(exchange(""), errors.NameInvalid)


@pytest.mark.parametrize(
    ("command", "error"),
    [
        (exchange("x", "zz"), errors.BadRequest),
        (exchange("x" * 256), errors.NameInvalid),
        (exchange("é" * 128), errors.NameInvalid),
        (exchange("a\nb"), errors.NameInvalid),
        (exchange("x", host="nowhere"), errors.NotFound),
        (exchange("x", arguments={"alternate-exchange": 5}), errors.BadRequest),
        (exchange("x", arguments={"x": "y" * ARGUMENTS_BYTES_MAX}), errors.BadRequest),
        (exchange("x", arguments={"x": [[[[[[[[1]]]]]]]]}), errors.BadRequest),
        (exchange("x", arguments={"x": 2**64}), errors.BadRequest),
        (exchange("x", arguments={"k" * 256: 1}), errors.NameInvalid),
        (delete("nothing"), errors.NotFound),
        (delete("x", "nowhere"), errors.NotFound),
        (bind("amq.direct", "nothing"), errors.NotFound),
        (bind("nothing", "orders"), errors.NotFound),
        (bind("amq.direct", "nothing", to="exchange"), errors.NotFound),
        (bind("amq.direct", "plait.subscriptions"), errors.NotFound),
        (bind("", "orders"), errors.NameInvalid),
        (bind("amq.direct", "", to="exchange"), errors.NameInvalid),
        (bind("amq.direct", "orders", to="somewhere"), errors.BadRequest),
        (bind("amq.direct", "orders", "k" * 256), errors.NameInvalid),
        (bind("amq.headers", "orders", x_match="most"), errors.BadRequest),
        (unbind(bind("amq.direct", "orders")), errors.NotFound),
        (unbind(bind("", "orders")), errors.NameInvalid),
    ],
)
def test_what_cannot_be_done_is_refused_and_changes_nothing(house, command, error):
    house.refused(command, error)


def test_there_are_at_most_so_many(house, monkeypatch):
    monkeypatch.setattr("cluster.exchanges.table.EXCHANGES_MAX", 1)
    monkeypatch.setattr("cluster.exchanges.bindings.BINDINGS_MAX", 1)
    monkeypatch.setattr("cluster.exchanges.virtual_hosts.VIRTUAL_HOSTS_MAX", 2)
    house.value(exchange("x"))
    house.refused(exchange("y"), errors.LimitReached)
    house.value(bind("x", "orders"))
    house.refused(bind("x", "audit"), errors.LimitReached)
    assert not house.changes(bind("x", "orders"))
    house.value(CreateVirtualHost("a", "a", 5))
    house.refused(CreateVirtualHost("b", "b", 5), errors.LimitReached)


# bindings


def test_a_binding_is_the_same_only_if_all_of_it_is(house):
    house.value(exchange("x", "headers"))
    different = [
        bind("x", "orders"),
        bind("x", "orders", "key"),
        bind("x", "orders", "key", kind=1),
        bind("x", "orders", "key", kind=1.0),
        bind("x", "orders", "key", kind=True),
        bind("x", "orders", "key", kind="1"),
        bind("x", "orders", "key", kind=b"1"),
        bind("x", "audit", "key"),
        bind("x", "events", "key"),
    ]
    for command in different:
        assert house.changes(command)
    for command in different:
        assert not house.changes(command)
    assert len(bound(house)) == len(different)
    for command in different:
        assert house.changes(unbind(command))
        house.refused(unbind(command), errors.NotFound)
    assert bound(house) == []
    assert names(house) == ["x"]


def test_the_order_of_arguments_makes_no_binding_another(house):
    house.value(Bind("/", "amq.headers", "queue", "orders", "", {"a": 1, "b": {"c": 2, "d": 3}}, 5))
    assert not house.changes(Bind("/", "amq.headers", "queue", "orders", "", {"b": {"d": 3, "c": 2}, "a": 1}, 6))


def test_a_deleted_queue_takes_its_bindings_along_and_a_new_one_of_its_name_has_none(house):
    house.value(exchange("x"))
    house.value(bind("x", "orders", "a"))
    house.value(bind("amq.topic", "orders", "b"))
    house.value(bind("x", "audit", "c"))
    house.value(DeleteTopic("orders", 0, 6))
    assert bound(house) == [("x", "audit", "c")]
    house.value(CreateTopic("queue", "orders", {}, 7))
    assert bound(house) == [("x", "audit", "c")]
    house.restored()


def test_a_deleted_exchange_takes_the_bindings_at_both_ends_along(house):
    for name in ("x", "y", "z"):
        house.value(exchange(name))
    house.value(bind("x", "y", to="exchange"))
    house.value(bind("y", "z", to="exchange"))
    house.value(bind("y", "orders"))
    house.value(bind("z", "orders"))
    house.refused(delete("y", if_unused=True), errors.InUse)
    house.value(delete("y"))
    assert bound(house) == [("z", "orders", "")]
    house.value(delete("x", if_unused=True))
    assert names(house) == ["z"]


def test_an_exchange_that_goes_by_itself_goes_with_the_last_binding_from_it(house):
    house.value(exchange("x", auto_delete=True))
    house.value(bind("amq.direct", "x", to="exchange"))  # one to it does not count
    assert names(house) == ["x"]
    house.value(bind("x", "orders", "a"))
    house.value(bind("x", "audit", "b"))
    house.value(unbind(bind("x", "orders", "a")))
    assert names(house) == ["x"]
    house.value(unbind(bind("x", "audit", "b")))
    assert names(house) == []
    assert bound(house) == []


def test_one_that_goes_may_take_a_chain_and_a_ring_of_others_along(house):
    for name in ("a", "b", "c"):
        house.value(exchange(name, auto_delete=True))
    house.value(bind("a", "b", to="exchange"))
    house.value(bind("b", "c", to="exchange"))
    house.value(bind("c", "orders"))
    house.value(exchange("ring", auto_delete=True))
    house.value(bind("ring", "ring", to="exchange"))
    house.value(DeleteTopic("orders", 0, 6))
    assert names(house) == ["ring"]
    house.value(unbind(bind("ring", "ring", to="exchange")))
    assert names(house) == []
    assert bound(house) == []
    house.restored()


# virtual hosts


def test_a_queue_of_a_virtual_host_is_the_clusters_in_its_namespace(house):
    house.value(CreateVirtualHost("shop", "shop", 4))
    house.value(CreateTopic("queue", "shop.orders", {}, 5))
    house.value(Bind("shop", "amq.direct", "queue", "shop.orders", "k", {}, 6))
    house.refused(Bind("shop", "amq.direct", "queue", "orders", "k", {}, 6), errors.NotFound)
    assert house.changes(Bind("/", "amq.direct", "queue", "shop.orders", "k", {}, 6))
    house.value(DeleteTopic("shop.orders", 0, 7))
    assert len(house.catalogue.definitions.exchanges.bindings) == 0


def test_virtual_hosts_are_told_by_name_and_have_a_namespace_of_their_own(house):
    assert house.changes(CreateVirtualHost("shop", "shop", 4))
    assert not house.changes(CreateVirtualHost("shop", "shop", 4))
    house.refused(CreateVirtualHost("shop", "store", 4), errors.AlreadyExists)
    house.refused(CreateVirtualHost("store", "shop", 4), errors.AlreadyExists)
    house.refused(CreateVirtualHost("store", "", 4), errors.NameInvalid)
    house.refused(CreateVirtualHost("store", "a.b", 4), errors.NameInvalid)
    house.refused(CreateVirtualHost("store", "plait", 4), errors.NameInvalid)
    house.refused(CreateVirtualHost("", "a", 4), errors.NameInvalid)
    assert not house.changes(CreateVirtualHost("/", "", 4))
    house.refused(DeleteVirtualHost("/", 5), errors.NameInvalid)
    house.refused(DeleteVirtualHost("nowhere", 5), errors.NotFound)


def test_exchanges_of_two_virtual_hosts_have_nothing_to_do_with_each_other(house):
    house.value(CreateVirtualHost("shop", "shop", 4))
    house.value(exchange("x", "topic"))
    house.value(exchange("x", "fanout", "shop"))
    house.value(delete("x"))
    assert (names(house), names(house, "shop")) == ([], ["x"])


def test_a_virtual_host_that_goes_takes_along_what_is_in_it_once_its_queues_are_gone(house):
    house.value(CreateVirtualHost("shop", "shop", 4))
    house.value(CreateTopic("queue", "shop.orders", {}, 5))
    house.value(PutUser("kim", "", False, [], 5))
    house.value(SetPermissions("shop", "kim", "", ".*", ".*", 5))
    for name in ("x", "y"):
        house.value(exchange(name, "fanout", "shop"))
    house.value(Bind("shop", "x", "exchange", "y", "", {}, 6))
    house.value(exchange("x"))
    assert "shop." in house.refused(DeleteVirtualHost("shop", 6), errors.InUse).message
    house.value(DeleteTopic("shop.orders", 0, 7))
    house.value(DeleteVirtualHost("shop", 8))
    definitions = house.catalogue.definitions
    assert [host.name for host in definitions.hosts.all()] == ["/"]
    assert (names(house), len(definitions.exchanges), len(definitions.exchanges.bindings)) == (["x"], 1, 0)
    assert definitions.users.permissions("kim", "shop") is None
    house.refused(exchange("x", host="shop"), errors.NotFound)
    house.value(CreateVirtualHost("shop", "shop", 9))
    assert names(house, "shop") == []


COMMANDS = [
    CreateVirtualHost("v", "n", 1),
    DeleteVirtualHost("v", 1),
    exchange("x", arguments={"a": [1, b"2", None, {"b": 1.5}]}),
    delete("x", if_unused=True),
    bind("x", "q", "k", a=True),
    unbind(bind("x", "q", "k", a=True)),
    PutUser("u", "hash", False, ["t"], 1),
    DeleteUser("u", 1),
    SetPermissions("v", "u", "a", "b", "c", 1),
    ClearPermissions("v", "u", 1),
]


@pytest.mark.parametrize("command", COMMANDS, ids=lambda command: type(command).__name__)
def test_commands_survive_their_encoding(command):
    assert decode_command(encode_command(command)) == command
