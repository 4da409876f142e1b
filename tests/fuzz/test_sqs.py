"""Fuzz the SQS gateway's parsers: HTTP, JSON and Query. Any input is decoded or refused."""

import json
import random
from base64 import b64encode
from typing import get_type_hints
from urllib.parse import urlencode
from xml.etree import ElementTree

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import inspect

from gateways.sqs.handlers import HANDLERS
from gateways.sqs.query_protocol import VERSIONS, entry_names, item_name
from tests.unit.gateways.common.scripted_http import ScriptedHttp, chunked, ok, post
from tests.unit.gateways.sqs.scripted_dispatch import ScriptedDispatch

PARAMS = {
    service: {action: list(get_type_hints(handler).values())[1] for action, handler in actions.items()}
    for service, actions in HANDLERS.items()
}
ACTIONS = [(service, action) for service, actions in PARAMS.items() for action in actions]
UPGRADE = b"\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n"
FRAGMENTS = [b"", b"\r\n", b"\0", b"\xff", b"%", b"%00", b"&", b"=", b".", b".1", b"9" * 5000, b'"', b"[", UPGRADE]
SEEDS = [pytest.param(range(600), id="quick"), pytest.param(range(20_000), id="long", marks=pytest.mark.verify)]


def damage(rng, data):
    data = bytearray(data)
    for _ in range(rng.randint(1, 3)):
        position = rng.randrange(len(data) + 1)
        data[position : position + rng.randrange(5)] = rng.choice([*FRAGMENTS, rng.randbytes(2)])
    return bytes(data)


def random_value(rng, shape):
    """Return a value of the JSON protocol."""
    match shape:
        case inspect.UnionType():
            return random_value(rng, next(each for each in shape.types if each != inspect.NoneType()))
        case inspect.StructType():
            return {field.encode_name: random_value(rng, field.type) for field in shape.fields}
        case inspect.ListType():
            return [random_value(rng, shape.item_type) for _ in range(rng.randint(1, 2))]
        case inspect.DictType():
            return Map((f"k.{n}", random_value(rng, shape.value_type)) for n in range(rng.randint(1, 2)))
        case inspect.IntType():
            return rng.randint(shape.ge or 0, shape.le or 50_000)
        case inspect.BoolType():
            return rng.random() < 0.5
        case inspect.BytesType():
            return b64encode(rng.randbytes(rng.randrange(5))).decode()
    return "".join(rng.choices("a1 +&=%\\\r\né\U0001f600", k=rng.randrange(6)))


class Map(dict):
    """A map, as opposed to a structure."""


def flatten(service, action, value, path=()):
    """Yield the Query protocol's parameters for a value of the JSON protocol."""
    if isinstance(value, Map | list):
        is_map, (*parents, name) = isinstance(value, Map), path
        items = [dict(zip(entry_names(service, name), p, strict=True)) for p in value.items()] if is_map else value
        names = [item_name(name, action)] if service == "sqs" else [name, "entry" if is_map else "member"]
        for number, item in enumerate(items, start=1):
            yield from flatten(service, action, item, (*parents, *names, str(number)))
    elif isinstance(value, dict):
        for name, item in value.items():
            yield from flatten(service, action, item, (*path, name))
    else:
        yield ".".join(path), value


@given(st.lists(st.tuples(st.binary(max_size=99), st.booleans(), st.booleans()), max_size=5), st.integers(1, 400))
def test_requests_do_not_depend_on_framing_upgrade_offers_or_splits(requests, piece_bytes):
    data = b""
    for body, use_chunks, upgrade in requests:
        request = chunked(*filter(None, (body[:9], body[9:]))) if use_chunks else post(body)
        data += request.replace(b"\r\n", UPGRADE, upgrade)
    test = ScriptedHttp()
    assert test.send(data, piece_bytes) == b"".join(ok(body) for body, _, _ in requests)
    assert (test.session.buffered_bytes, test.session.mid_frame) == (0, False)


@pytest.mark.parametrize("seeds", SEEDS)
def test_damaged_http_is_served_refused_or_incomplete(seeds):
    data = post(b"abc", b"Expect: 100-continue\r\n") + chunked(b"de", b"f") + b"GET /?a HTTP/1.0\r\n\r\n"
    for seed in seeds:
        rng, test = random.Random(seed), ScriptedHttp()
        output = test.send(damage(rng, data), rng.randint(8, 200))
        assert output.count(b"HTTP/1.1 200 OK") == len(test.requests), seed
        assert test.session.closing or test.session.mid_frame or test.requests, seed


@pytest.mark.parametrize("seeds", SEEDS)
def test_both_protocols_agree_and_damage_is_the_senders_error(seeds):
    test = ScriptedDispatch(PARAMS)
    shapes = {(service, action): inspect.type_info(PARAMS[service][action]) for service, action in ACTIONS}
    versions = {service: version for version, service in VERSIONS.items()}
    for seed in seeds:
        rng = random.Random(seed)
        service, action = rng.choice(ACTIONS)
        value = random_value(rng, shapes[service, action])
        pairs = [("Action", action), ("Version", versions[service]), *flatten(service, action, value)]
        form, body = urlencode(pairs).encode(), json.dumps(value).encode()
        assert test.send(form).status == 200, seed
        if service == "sqs":
            expected = test.calls[0]
            assert (test.send_json(action, body).status, test.calls) == (200, [expected]), seed
            response = test.send_json(action, damage(rng, body))
            assert (response.status, "__type" in json.loads(response.body)) in ((200, False), (400, True)), seed
        response = test.send(damage(rng, form))
        is_error = ElementTree.fromstring(response.body).tag.endswith("}ErrorResponse")
        assert (response.status, is_error) in ((200, False), (400, True)), seed
