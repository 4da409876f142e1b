"""XINFO and XCFGSET, with redis-py."""

import pytest
import redis


def test_info_describes_entries_groups_and_consumers(client, key):
    for number in (1, 2, 3):
        client.xadd(key, {"data": number}, id=number)
    client.xgroup_create(key, "g", 0)
    client.xreadgroup("g", "c", {key: ">"}, count=2)
    client.xgroup_createconsumer(key, "g", "d")
    info = client.xinfo_stream(key)
    assert (info["length"], info["groups"], info["last-generated-id"]) == (3, 1, b"3-0")
    assert (info["first-entry"], info["last-entry"]) == ((b"1-0", {b"data": b"1"}), (b"3-0", {b"data": b"3"}))
    assert client.xinfo_groups(key) == [
        {"name": b"g", "consumers": 2, "pending": 2, "last-delivered-id": b"2-0", "entries-read": 2, "lag": 1}
    ]
    consumers = [
        (each["name"], each["pending"], each["inactive"] < 0) for each in client.xinfo_consumers(key, "g")
    ]
    assert consumers == [(b"c", 2, False), (b"d", 0, True)]
    full = client.xinfo_stream(key, full=True)
    assert list(full["entries"]) == [b"1-0", b"2-0", b"3-0"]
    assert [row[:2] for row in full["groups"][0]["pending"]] == [[b"1-0", b"c"], [b"2-0", b"c"]]
    with pytest.raises(redis.ResponseError, match="NOGROUP No such consumer group 'x'"):
        client.xinfo_consumers(key, "x")
    with pytest.raises(redis.ResponseError, match="no such key"):
        client.xinfo_groups(f"{key}-none")


def test_repeated_append_returns_the_first_id_until_it_is_forgotten(client, key):
    def add(token):
        return client.execute_command("XADD", key, "IDMP", "producer", token, "*", "data", "x")

    first = add("a")
    assert add("a") == first
    info = client.xinfo_stream(key)
    assert [info[name] for name in ("length", "pids-tracked", "iids-added", "iids-duplicates")] == [1, 1, 1, 1]
    client.execute_command("XCFGSET", key, "IDMP-MAXSIZE", 1)
    assert client.xinfo_stream(key)["idmp-maxsize"] == 1
    assert len({first, add("a"), add("b"), add("a")}) == 4
    with pytest.raises(redis.ResponseError, match="between 1 and 86400 seconds"):
        client.execute_command("XCFGSET", key, "IDMP-DURATION", 0)
