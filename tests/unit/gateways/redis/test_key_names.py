import random

from cluster.model.names import check_topic_name
from plait.wire.mapping.redis_keys import key_of, name_of

PIECES = [
    b"a",
    b".",
    b"plait.",
    b"%",
    b"%db",
    b"0",
    b"41",
    b"\0",
    b"\x1f",
    b"\xc3",
    b"\xa9",
    b"@" + b"0" * 16 + b":1",
]


def test_every_key_has_its_own_valid_name():
    rng = random.Random(1)
    for _ in range(3_000):
        database, key = rng.choice([0, 0, 1, 15]), b"".join(rng.choices(PIECES, k=rng.randrange(5)))
        assert key_of(check_topic_name(name_of(database, key))) == (database, key)


def test_ordinary_keys_are_readable():
    assert name_of(0, "orders:é 100%".encode()) == "orders:é 100%"
    assert name_of(9, b"orders") == "orders%db9"
    assert key_of("%41%db0") == (0, None)
