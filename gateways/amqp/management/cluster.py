"""The overview and the nodes. A host that runs several shards (processes) appears as one node.

`call.cluster` is the caller's broker session across all virtual hosts. Its own `cluster` attribute has the
operations on nodes. `call.around` describes this node.
"""

from __future__ import annotations

from msgspec import UNSET

from cluster.exchanges.table import TYPES
from gateways.amqp.management import connections, exchanges, queues
from gateways.amqp.management.call import Call, Json, first_or_404
from gateways.amqp.management.listing import listing, selector
from node.broker import NodeStatus
from plait.version import __version__
from plait.wire.errors import BadRequest

API_VERSION = "4.2.0"
"""The version of RabbitMQ whose API this follows. Tools choose their requests by it."""
VERSIONS = {"rabbitmq_version": API_VERSION, "product_name": "Plait", "product_version": __version__}
FEATURE_FLAGS = {
    "detailed_queues_endpoint": "The endpoint /api/queues/detailed",
    "implicit_default_bindings": "The default exchange binds every queue",
    "quorum_queue": "Queues of the type quorum",
    "stream_queue": "Queues of the type stream",
    "virtual_host_metadata": "Descriptions and tags of virtual hosts",
}
"""Those of RabbitMQ's flags whose features Plait has. Frameworks check them at startup."""


async def feature_flags(call: Call) -> list[Json]:
    fixed = {"doc_url": "", "state": "enabled", "stability": "required", "provided_by": "rabbit"}
    return [{"name": name, "desc": text, **fixed} for name, text in FEATURE_FLAGS.items()]


async def enable_feature_flag(call: Call, name: str) -> None:
    """Only check the request, because every supported flag is always enabled."""
    call.require_administrator()
    if name not in FEATURE_FLAGS:
        raise BadRequest(f"unsupported feature flag {name!r:.100}")


async def overview(call: Call) -> Json:
    """Describe the cluster. The totals cover only the queues and connections that the user may see."""
    figures = await call.rates.figures()
    visible = await queues.find_all(call, None)
    queue_figures = [figures.get(queue.key) for queue in visible]
    queue_totals, message_stats = queues.totals(queue_figures)
    connected = await connections.find_all(call)
    row = {
        **VERSIONS,
        "management_version": API_VERSION,
        "cluster_name": call.cluster.cluster_id,
        "node": call.node_names[call.cluster.topology.node_id],
        "rates_mode": "basic",
        "disable_stats": False,
        "enable_queue_totals": False,
        "is_op_policy_updating_enabled": True,
        "default_queue_type": "classic",
        "exchange_types": [{"name": kind, "enabled": True} for kind in TYPES],
        "message_stats": message_stats,
        "queue_totals": queue_totals,
        "object_totals": {
            "connections": len(connected),
            "channels": sum(len(connection.details["channels"]) for connection in connected),
            "consumers": sum(queue.row.consumers or 0 for queue in queue_figures if queue is not None),
            "exchanges": len(await exchanges.find_all(call, None)),
            "queues": len(visible),
        },
    }
    select = selector(call)  # keeps the fields that the query's `columns` asks for
    if call.cluster.topology.is_monitor:
        row["listeners"] = listeners(call)
    return select(row)


def listeners(call: Call) -> list[Json]:
    """List this node's AMQP and management listeners, with RabbitMQ's names for their protocols."""
    node = call.node_names[call.cluster.topology.node_id]
    tls = call.around.certificate_expiry_s() is not None
    protocols = {"amqp": "amqp/ssl" if tls else "amqp", "rabbitmq_api": "https" if tls else "http"}
    rows = []
    for listener in call.around.listeners:
        if listener.protocol in protocols:
            host, port = listener.address
            protocol = protocols[listener.protocol]
            rows.append({"node": node, "protocol": protocol, "ip_address": host, "port": port, "tls": tls})
    return rows


async def name(call: Call) -> Json:
    return {"name": call.cluster.cluster_id}


async def version(call: Call) -> str:
    return API_VERSION


async def nodes(call: Call) -> object:
    return await listing(call, await _rows(call))


async def node(call: Call, name: str) -> Json:
    return selector(call)(await _find(call, name))


async def memory(call: Call, name: str) -> Json:
    used_bytes = (await _find(call, name)).get("mem_used")
    return {"memory": "not_available" if used_bytes is None else {"strategy": "rss", "total": {"rss": used_bytes}}}


async def _find(call: Call, name: str) -> Json:
    return first_or_404([row for row in await _rows(call) if row["name"] == name])


async def _rows(call: Call) -> list[Json]:
    call.require_monitor()
    status = await call.cluster.cluster.status().wait()
    return [_row(call, node) for node in status.nodes if node.state != "removed"]


def _row(call: Call, status: NodeStatus) -> Json:
    """Describe a node.

    As in RabbitMQ, a node that does not respond has no figures.
    """
    row = {
        "name": call.node_names.get(status.node),
        "type": "disc",
        "running": status.heard,  # whether the node has responded
        "being_drained": status.state == "draining",
        "mem_used": status.memory_bytes,
        "mem_limit": status.memory_bytes_max,
        "disk_free_limit": status.disk_free_bytes_min,
        "disk_free": status.disk_free_bytes,
        "uptime": UNSET if status.uptime_s is UNSET else 1_000 * status.uptime_s,
    }
    if status.alarms is not UNSET:
        row |= {"mem_alarm": "memory" in status.alarms, "disk_free_alarm": "disk" in status.alarms}
    return {name: value for name, value in row.items() if value is not UNSET}
