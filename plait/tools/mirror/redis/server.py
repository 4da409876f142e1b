"""A connection to Redis or to Plait's Redis gateway.

redis-py's parsing of replies is turned off. It would put a stream entry's fields in a dictionary, although an
entry can repeat a field.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple
from urllib.parse import urlencode

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from plait.tools.mirror.cluster import in_parts
from plait.tools.mirror.context import Context
from plait.tools.mirror.endpoint import Endpoint
from plait.tools.mirror.link import MirrorError
from plait.wire.errors import BadRequest, Unavailable
from plait.wire.mirror.operations import CONNECTION_PREFIX, RECORDS_MAX

SEQUENCE_BITS = 64
ID_MAX = (1 << 2 * SEQUENCE_BITS) - 1
CLUSTER_SLOTS = 16_384
TIMEOUT_S = 60
PAGE_BYTES = 2 << 20
BULK_LIMIT_MIN_BYTES = 1 << 20
"""The lowest `proto-max-bulk-len`, which limits each argument of a command."""

Command = Sequence[bytes | str | int]


class Entry(NamedTuple):
    id: int
    fields: list[bytes]


class StreamInfo(NamedTuple):
    length: int
    added: int
    """How many entries were ever added."""
    last_id: int
    max_deleted_id: int
    first_id: int
    """The first entry's ID, or the ID just after `last_id` if the stream is empty."""
    last_entry: Entry | None

    @property
    def removed(self) -> int:
        return self.added - self.length


NO_STREAM = StreamInfo(length=0, added=0, last_id=0, max_deleted_id=0, first_id=1, last_entry=None)


def parse_id(text: bytes) -> int:
    """Convert an entry ID, `milliseconds-sequence`, to one integer that sorts the same way."""
    time_ms, _, sequence = text.partition(b"-")
    return int(time_ms) << SEQUENCE_BITS | int(sequence)


def split_id(entry_id: int) -> tuple[int, int]:
    return divmod(entry_id, 1 << SEQUENCE_BITS)


def format_id(entry_id: int) -> str:
    time_ms, sequence = split_id(entry_id)
    return f"{time_ms}-{sequence}"


def parse_map(reply: list[Any]) -> dict[bytes, Any]:
    return dict(zip(reply[::2], reply[1::2], strict=True))


def parse_entries(reply: list[Any]) -> list[Entry]:
    return [Entry(parse_id(entry_id), fields) for entry_id, fields in reply]


def parse_info(reply: list[Any]) -> StreamInfo:
    info = parse_map(reply)
    if b"entries-added" not in info:
        raise MirrorError("Redis 7 or later is needed, to tell whether entries were missed")
    last_id = parse_id(info[b"last-generated-id"])
    first = info[b"first-entry"]  # [ID, fields], or None
    last = info[b"last-entry"]
    return StreamInfo(
        length=info[b"length"],
        added=info[b"entries-added"],
        last_id=last_id,
        max_deleted_id=parse_id(info[b"max-deleted-entry-id"]),
        first_id=parse_id(first[0]) if first else last_id + 1,
        last_entry=parse_entries([last])[0] if last else None,
    )


def mean_bytes(entries: list[Entry]) -> int:
    return sum(len(field) for entry in entries for field in entry.fields) // max(1, len(entries))


def next_count(entries: list[Entry]) -> int:
    """Return how many entries to read after this page: about eight times as many, up to PAGE_BYTES."""
    grown_count = 8 * len(entries) + 8
    fitting_count = 1 + PAGE_BYTES // max(1, mean_bytes(entries))
    return min(RECORDS_MAX, grown_count, fitting_count)


class RedisServer:
    def __init__(self, endpoint: Endpoint, context: Context) -> None:
        settings: dict[str, Any] = {"username": endpoint.user or None, "password": endpoint.password or None}
        if endpoint.has_tls:
            settings |= {
                "ssl_ca_certs": endpoint.tls_ca,
                "ssl_certfile": endpoint.tls_cert,
                "ssl_keyfile": endpoint.tls_key,
            }
        if endpoint is context.gateway:
            # By this name, Plait recognizes the mirror, and lets it change the streams that it is copying.
            settings["client_name"] = CONNECTION_PREFIX + context.run
        if not endpoint.options.keys().isdisjoint(("db", "protocol", "decode_responses")):
            raise BadRequest("leave db, protocol and decode_responses out of the URL; its path gives the database")
        try:
            self._client: Any = redis.Redis.from_url(
                f"{endpoint.url}?{urlencode(endpoint.options)}",
                protocol=2,
                socket_timeout=TIMEOUT_S,
                socket_connect_timeout=10,
                retry=Retry(NoBackoff(), 0),
                **settings,
            )
            self._client.response_callbacks.clear()
            context.resources.callback(self._client.close)
            greeting = parse_map(self.call("HELLO", 2))
        except (TypeError, ValueError):
            raise BadRequest("the URL has an option that redis-py does not take") from None
        except (redis.ConnectionError, redis.TimeoutError) as error:
            cause = endpoint.without_secrets(str(error)).rstrip(".")
            if isinstance(error, redis.AuthenticationError):
                raise MirrorError(f"{endpoint.url} refused the login: {cause}") from None
            is_external_redis = endpoint is context.job.other
            if is_external_redis and endpoint.has_tls and not endpoint.tls_cert:
                cause += "; if it needs a client certificate, pass --tls-cert"
            raise Unavailable(f"cannot connect to {endpoint.url}: {cause}") from None
        self.is_replica = greeting.get(b"role") == b"replica"
        self._check_mode(endpoint, greeting.get(b"mode"))
        self._taken_bytes = BULK_LIMIT_MIN_BYTES
        """The size of an argument that the server is known to take."""

    def read_role(self) -> None:
        """Update `is_replica`. A connection survives `REPLICAOF`."""
        self.is_replica = parse_map(self.call("HELLO", 2)).get(b"role") == b"replica"

    def is_plait_cluster(self, cluster_id: str) -> bool:
        return self._read_info("server").get(b"plait_cluster_id") == cluster_id.encode()

    def bytes_before_eviction(self) -> int | None:
        """Return how much the server can store before it evicts keys, or None if it does not, or does not tell."""
        memory = self._read_info("memory")
        limit_bytes = int(memory.get(b"maxmemory", 0))
        if not limit_bytes or memory.get(b"maxmemory_policy") == b"noeviction":
            return None
        return limit_bytes - int(memory[b"used_memory"])

    def count_evicted(self) -> int:
        return int(self._read_info("stats").get(b"evicted_keys", 0))

    def _read_info(self, section: str) -> dict[bytes, bytes]:
        """Return a section of INFO, or nothing if the user may not read it."""
        try:
            lines = self.call("INFO", section).splitlines()
        except redis.ResponseError:
            return {}
        return dict(line.split(b":", 1) for line in lines if b":" in line)

    def _check_mode(self, endpoint: Endpoint, mode: bytes | None) -> None:
        """Raise MirrorError unless this one server has all keys."""
        if mode == b"sentinel":
            raise MirrorError(f"{endpoint.url} is a Sentinel; give the address of its primary")
        if mode == b"cluster" and not self._has_all_slots():
            raise MirrorError(
                f"{endpoint.url} has only some keys of a Redis Cluster, and a cluster is not supported"
            )

    def _has_all_slots(self) -> bool:
        try:
            own_id = self.call("CLUSTER", "MYID")
            slots = self.call("CLUSTER", "SLOTS")
        except redis.ResponseError:
            return False
        # Each row is the first and the last slot, then the primary as [host, port, ID, ...].
        own_count = sum(last - first + 1 for first, last, primary, *_ in slots if primary[2] == own_id)
        return bool(own_count == CLUSTER_SLOTS)

    def takes_argument(self, size_bytes: int) -> bool:
        """Try an argument of this size. Redis closes the connection after one above its limit, like an outage."""
        for _ in range(2):  # one failure may be a short outage
            if size_bytes <= self._taken_bytes or self._echoes(size_bytes):
                self._taken_bytes = max(self._taken_bytes, size_bytes)
                return True
        return False

    def _echoes(self, size_bytes: int) -> bool:
        try:
            self.call("ECHO", bytes(size_bytes))
        except redis.ResponseError as error:
            if "Protocol error" not in str(error):  # Redis has read it, and only refuses the command
                return True
        except redis.ConnectionError:
            pass
        else:
            return True
        self._client.connection_pool.disconnect()
        self.call("HELLO", 2)  # raises in an outage
        return False

    def call(self, *command: bytes | str | int) -> Any:
        return self._client.execute_command(*command)

    def call_all(self, commands: Sequence[Command], is_atomic: bool = False) -> list[Any]:
        replies = []
        for part in [commands] if is_atomic else in_parts(commands, RECORDS_MAX):
            pipeline = self._client.pipeline(transaction=is_atomic)
            for command in part:
                pipeline.execute_command(*command)
            # Raise errors here, because redis-py would add the command, with the entry's data, to the message.
            replies += pipeline.execute(raise_on_error=False)
            for reply in replies:
                if isinstance(reply, Exception):
                    raise reply
        return replies

    def streams(self) -> set[bytes]:
        stream_keys = set()
        cursor = b"0"
        while True:
            cursor, keys = self.call("SCAN", cursor, "COUNT", 2_000, "TYPE", "stream")
            stream_keys.update(keys)
            if cursor == b"0":
                return stream_keys

    def info(self, key: bytes) -> StreamInfo:
        return parse_info(self.call("XINFO", "STREAM", key))

    def info_if_exists(self, key: bytes) -> StreamInfo | None:
        return self.info(key) if self.call("EXISTS", key) else None

    def entries(self, key: bytes, first_id: int, last_id: int) -> Iterator[Entry]:
        page: list[Entry] = []
        while first_id <= last_id:
            page = parse_entries(
                self.call("XRANGE", key, format_id(first_id), format_id(last_id), "COUNT", next_count(page))
            )
            if not page:
                return
            yield from page
            first_id = page[-1].id + 1
