"""Every version of every served API, compared with kio, an independent implementation."""

import dataclasses
import io
import random
import typing
from datetime import timedelta

import pytest
from kio.index import load_request_schema, load_response_schema
from kio.schema.errors import ErrorCode
from kio.serial import entity_reader, entity_writer

from gateways.kafka.codec import compile_decoder, compile_encoder
from gateways.kafka.errors import Code
from gateways.kafka.handlers import HANDLERS
from gateways.kafka.schema import STRUCT
from tests.unit.gateways.kafka.messages import plain, present, random_message

KIO_KINDS = {"error_code": "int16", "timedelta_i32": "int32", "timedelta_i64": "int64", "datetime_i64": "int64"}


def messages(api):
    for version in api.versions[3 if api.name == "Produce" else 0 :]:  # Kafka 4 only advertises Produce 0 to 2
        yield version, api.request, load_request_schema(api.key, version)
        yield version, api.response, load_response_schema(api.key, version)


def leaves(annotation):
    """The types that an annotation is made of."""
    origin, arguments = typing.get_origin(annotation), typing.get_args(annotation)
    return [origin, *(leaf for each in arguments for leaf in leaves(each))] if origin else [annotation]


def differences(fields, version, entity):
    ours = {field.name.removesuffix("_ms"): field for field in present(fields, version)}
    theirs = {field.name.removesuffix("_").removesuffix("_ms"): field for field in dataclasses.fields(entity)}
    where = f"v{version} {entity.__name__}"
    order = [name for name, field in theirs.items() if "tag" not in field.metadata]
    if ours.keys() != theirs.keys() or [name for name, field in ours.items() if field.tag is None] != order:
        yield f"{where} has {list(ours)}, expected {list(theirs)}"
        return
    for name, field in ours.items():
        other, types = theirs[name], leaves(theirs[name].type)
        kind = other.metadata.get("kafka_type", STRUCT)
        found = {"kind": field.kind, "array": field.array, "tag": field.tag}
        expected = {"kind": KIO_KINDS.get(kind, kind), "array": tuple in types, "tag": other.metadata.get("tag")}
        if field.kind in ("string", "bytes", "records", STRUCT):
            found["nullable"], expected["nullable"] = version in field.nullable, type(None) in types
        default = (
            other.default // timedelta(milliseconds=1) if isinstance(other.default, timedelta) else other.default
        )
        if isinstance(default, int) and default:
            found["default"], expected["default"] = field.default, default
        if found != expected:
            yield f"{where}.{name} is {found}, expected {expected}"
        if field.kind == STRUCT == kind:
            yield from differences(field.fields, version, next(filter(dataclasses.is_dataclass, types)))


@pytest.mark.parametrize("api", HANDLERS, ids=repr)
def test_fields_match_kio(api):
    found = []
    for version, fields, entity in messages(api):
        assert entity.__flexible__ == (version in api.flexible)
        found += differences(fields, version, entity)
    assert not found, "\n".join(found)


@pytest.mark.parametrize("api", HANDLERS, ids=repr)
def test_messages_survive_a_round_trip_through_kio(api):
    rng = random.Random(api.key)
    for version, fields, entity in messages(api):
        encode = compile_encoder(fields, version, entity.__flexible__)
        decode = compile_decoder(fields, version, entity.__flexible__)
        for _ in range(5):
            message = random_message(rng, fields, version)
            data = b"".join(encode(message, bytearray()))
            parsed, size = entity_reader(entity)(data, 0)
            entity_writer(entity)(rewritten := io.BytesIO(), parsed)
            assert (size, rewritten.getvalue()) == (len(data), data), (entity, message)
            assert b"".join(encode(plain(decode(memoryview(data), 0)), bytearray())) == data, (entity, message)


def test_error_codes_match_kio():
    assert {code.name: code.value for code in Code} == {
        code.name: ErrorCode[code.name.lower()].value for code in Code
    }
