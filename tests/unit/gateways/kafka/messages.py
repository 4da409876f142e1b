"""Random messages for any schema."""

from gateways.kafka.codec import Struct
from gateways.kafka.schema import STRUCT

LIMITS = {"int8": 127, "int16": 32_767, "uint16": 65_535, "int32": (1 << 31) - 1, "int64": 1 << 40}


def present(fields, version):
    return [field for field in fields if version in field.versions]


def random_message(rng, fields, version):
    return {field.name: random_field(rng, field, version) for field in present(fields, version)}


def random_field(rng, field, version):
    if version in field.nullable and rng.random() < 0.2:
        return None
    if field.array:
        return [
            random_value(rng, field, version) for _ in range(rng.choice([0, 1, 1, 2]) or field.tag is not None)
        ]
    return random_value(rng, field, version)


def random_value(rng, field, version):
    if field.kind == STRUCT:
        return random_message(rng, field.fields, version)
    if field.name.endswith("error_code"):
        return rng.randrange(100)
    if field.kind in LIMITS:
        return rng.choice([0, 1, 2, rng.randint(0, LIMITS[field.kind])])
    size = rng.choice([0, 1, 5, 126, 127, 300])
    return {
        "bool": rng.random() < 0.5,
        "float64": rng.random(),
        "uuid": rng.randbytes(16),
        "string": "".join(rng.choices("ab-é", k=size)),
    }.get(field.kind, rng.randbytes(size))


def plain(value):
    """Convert a decoded message to the form that the encoder takes."""
    if isinstance(value, Struct):
        return {name: plain(item) for name, item in vars(value).items()}
    return [plain(item) for item in value] if isinstance(value, list) else value
