"""What the host says about itself: INFO, CONFIG, COMMAND and TIME. Every host is a master."""

from __future__ import annotations

from collections import Counter

from gateways.redis import limits
from gateways.redis.errors import RedisError, text
from gateways.redis.handshake import REDIS_VERSION
from gateways.redis.key_statistics import keyspace
from gateways.redis.replies import Reply, Status, Verbatim
from gateways.redis.server_mode import ServerMode
from gateways.redis.session import Context, Request
from gateways.redis.shards import on_each_shard, on_every_shard, shard_operation
from gateways.redis.table import Command, CommandTable, Handlers, Sharing
from node.broker import compile_glob
from plait.version import __version__

NAMES_BYTES_MAX = 4_096
"""Maximum total size of the names given to CONFIG GET or COMMAND INFO, which bounds their work."""

Sections = dict[str, dict[str, object]]


def info(request: Request) -> Reply:
    """The default sections leave out Keyspace, which asks other nodes. Some clients send INFO at each connect."""
    wanted = {text(each).lower() for each in request.args[1:]} or {"default"}
    if wanted & {"all", "everything", "keyspace"}:
        return _info_with_keyspace(request, wanted)
    mode = request.session.state(ServerMode)
    if wanted == {"server"} and mode.may_be_probing and not mode.is_decided:
        return _info_for_probe(request, wanted)
    return on_every_shard(request, _count, then=lambda counts: _format(_local_sections(request, wanted, counts)))


async def _info_for_probe(request: Request, wanted: set[str]) -> Reply:
    await request.session.state(ServerMode).decide()
    return _format(_local_sections(request, wanted, counts=[]))  # the section has no counts


async def _info_with_keyspace(request: Request, wanted: set[str]) -> Reply:
    sections = _local_sections(request, wanted, await on_each_shard(request, _count))
    sections["Keyspace"] = await keyspace(request)
    return _format(sections)


def _local_sections(request: Request, wanted: set[str], counts: list[dict[str, int]]) -> Sections:
    mode = request.session.state(ServerMode).name
    sections = _sections(request.session.context, mode, sum(map(Counter, counts), Counter()))
    if wanted & {"all", "default", "everything"}:
        return sections
    return {title: fields for title, fields in sections.items() if title.lower() in wanted}


def _format(sections: Sections) -> Reply:
    return Verbatim(
        "\r\n".join(
            f"# {title}\r\n" + "".join(f"{name}:{value}\r\n" for name, value in fields.items())
            for title, fields in sections.items()
        )
    )


@shard_operation
def _count(context: Context) -> dict[str, int]:
    sessions, counters = context.sessions.values(), context.counters
    return {
        "connected_clients": len(sessions),
        "maxclients": context.limits.connections_max,
        "blocked_clients": sum(each.waits for each in sessions),
        "pubsub_clients": sum(each.subscribed for each in sessions),
        "total_commands_processed": counters.commands.total(),
        "total_error_replies": counters.errors.total(),
        **{f"errorstat_{code}": count for code, count in counters.errors.items()},
    }


def _sections(context: Context, mode: str, totals: Counter[str]) -> Sections:
    return {
        "Server": {
            "redis_version": REDIS_VERSION,
            "plait_version": f"v{__version__}",
            "plait_node_id": context.node.node_id,
            "plait_cluster_id": context.node.cluster_id,
            "redis_mode": mode,
            "arch_bits": 64,
            "tcp_port": context.port,
            "uptime_in_seconds": (context.env.clock.monotonic_ns() - context.started_ns) // 10**9,
        },
        "Clients": {
            name: totals[name] for name in ("connected_clients", "maxclients", "blocked_clients", "pubsub_clients")
        },
        "Memory": {"maxmemory": 0, "maxmemory_policy": "noeviction"},
        "Persistence": {"loading": 0, "aof_enabled": 1},
        "Stats": {name: totals[name] for name in ("total_commands_processed", "total_error_replies")},
        "Replication": {"role": "master", "connected_slaves": 0},
        "Errorstats": {name: f"count={count}" for name, count in totals.items() if name.startswith("errorstat_")},
        "Cluster": {"cluster_enabled": 0},
    }


def config_get(request: Request) -> Reply:
    """Return the Redis settings that describe how Plait behaves."""
    context, patterns = request.session.context, _requested_names(request)
    request.session.state(ServerMode).has_read_config = True
    values = {
        b"appendonly": "yes",
        b"appendfsync": "always",
        b"save": "",
        b"databases": limits.DATABASES,
        b"maxclients": context.limits.connections_max,
        b"maxmemory": 0,
        b"maxmemory-policy": "noeviction",
        b"notify-keyspace-events": "",
        b"port": context.port,
        b"proto-max-bulk-len": limits.COMMAND_BYTES_MAX,
        b"timeout": 0,
    }
    globs = [compile_glob(pattern.lower()) for pattern in patterns]
    return {name: str(value) for name, value in values.items() if any(glob.fullmatch(name) for glob in globs)}


def config_set(request: Request) -> Reply:
    raise RedisError(
        f"CONFIG SET failed (possibly related to argument '{text(request.args[2])}') - Plait has no Redis "
        "settings; see `plait serve --help`"
    )


def command_info(request: Request) -> Reply:
    table = request.session.context.table
    names = _requested_names(request) or _names(table)
    described = {name: _describe(table, name.upper()) for name in set(names)}
    return [described[name] for name in names]


def _requested_names(request: Request) -> list[bytes]:
    names = request.args[2:]
    if (size := sum(map(len, names)) + len(names)) > NAMES_BYTES_MAX:
        raise RedisError(f"the names have {size} bytes, and the limit is {NAMES_BYTES_MAX}; ask for fewer")
    return names


def _names(table: CommandTable) -> list[bytes]:
    return sorted(name.lower() for name in table.commands.keys() | table.subcommands.keys())


def _describe(table: CommandTable, name: bytes) -> Reply:
    command = table.commands.get(name)
    subcommands = [_row(each.name, each, []) for each in table.subcommands.get(name, {}).values()]
    return _row(text(name), command, subcommands) if command or subcommands else None


def _row(name: str, command: Command | None, subcommands: list[Reply]) -> Reply:
    """Key positions and ACL categories are empty. Only Redis Cluster clients need them."""
    flags = [Status("blocking")] if command and command.blocking else []
    arity = command.arity if command else -2
    return [name.lower().replace(" ", "|"), arity, flags, 0, 0, 0, [], [], [], subcommands]


def time(request: Request) -> Reply:
    seconds, ms = divmod(request.session.env.clock.wall_ms(), 1_000)
    return [str(seconds), str(ms * 1_000)]


HANDLERS: Handlers = {
    "INFO": Command(info, -1),
    "TIME": Command(time, 1, Sharing.IN_TRANSACTION),
    "CONFIG GET": Command(config_get, -3),
    "CONFIG SET": Command(config_set, -4),
    "COMMAND": Command(command_info, 1),
    "COMMAND INFO": Command(command_info, -2),
    "COMMAND LIST": Command(lambda request: _names(request.session.context.table), 2),
    "COMMAND COUNT": Command(lambda request: len(_names(request.session.context.table)), 2),
}
