"""The export and import of definitions, in the format of RabbitMQ's management API (/api/definitions)."""

from __future__ import annotations

from contextlib import suppress
from email import message_from_bytes

import structlog

from cluster.model.topic_settings import known_settings, settings_from, settings_to_store
from gateways.amqp.management import cluster, exchanges, policies, queues, users, vhosts
from gateways.amqp.management.call import Call, Json
from gateways.common.rabbitmq import accounts
from gateways.common.rabbitmq.importer import Importer
from node.broker.auth.permissions import UserPermissions
from plait.wire.errors import BadRequest, PlaitError
from plait.wire.native.requests.exchanges import PREDECLARED
from plait.wire.queue_arguments import parse_declaration
from plait.wire.rabbitmq_definitions import (
    parse_definitions,
)
from replication.runtime.pacing import paced

KINDS_REPORTED_AS_ERRORS = ("login", "topic permission", "parameter")
"""The kinds of unsupported definitions that make an import answer with an error, and not only log a warning.

They change who may do what or where messages go, and an error is the only way to tell the caller.
"""
FAILURES_SHOWN = 10
_logger = structlog.get_logger("plait.gateways.rabbitmq_api")


async def export(call: Call, vhost: str | None = None) -> Json:
    """Export the definitions of one virtual host, or of the whole cluster.

    Like RabbitMQ's, this leaves out exclusive queues.
    """
    call.require_administrator()
    clock = call.env.clock
    declared = [
        await _exported_queue(call, queue) async for queue in paced(clock, await queues.find_all(call, vhost))
    ]
    exclusive = set()
    for queue in declared:
        is_exclusive = queue.pop("exclusive")  # an export has no such field
        if is_exclusive:
            exclusive.add((queue["vhost"], queue["name"]))
    all_exchanges = await exchanges.find_all(call, vhost)
    own = [(scope, exchange) for scope, exchange in all_exchanges if exchange.name not in PREDECLARED]
    sections = {
        "parameters": await policies.parameters(call, vhost=vhost),
        "policies": await policies.find_all(call, vhost, operator=False),
        "queues": [queue for queue in declared if (queue["vhost"], queue["name"]) not in exclusive],
        "exchanges": [exchanges.declaration(scope, exchange) async for scope, exchange in paced(clock, own)],
        "bindings": [
            exchanges.binding_declaration(binding_vhost, binding)
            async for binding_vhost, binding in exchanges.find_bindings(call, vhost)
            if binding.to == "exchange" or (binding_vhost, binding.destination) not in exclusive
        ],
    }
    head = {"rabbit_version": cluster.API_VERSION, **cluster.VERSIONS}
    if vhost is not None:  # the export of one virtual host does not name it, and has no users
        for rows in sections.values():
            for row in rows:
                del row["vhost"]
        return head | sections
    all_users = await users.find_all(call)
    call.cluster.audit("export definitions", "", reads="password hashes").end()
    return (
        head
        | sections
        | {
            "vhosts": [vhosts.declaration(call, name) for name in call.vhosts()],
            "users": [_exported_user(call, user) for user in all_users],
            "permissions": users.permission_rows(call, all_users),
            "topic_permissions": [],
            "global_parameters": [],
        }
    )


async def _exported_queue(call: Call, queue: queues.Queue) -> Json:
    """Describe a queue in RabbitMQ's fields, and add `plait_settings` if those fields would lose a setting.

    They cannot describe all that another protocol made or changed, such as a compacted topic.
    """
    settings = queue.view.declared or queue.view.settings
    row = queues.declaration(queue)
    if settings.rules.by_amqp:
        # Parse the row as an import would. If that gives the same settings, the row is enough.
        with suppress(PlaitError):
            flags = {name: row[name] for name in ("durable", "auto_delete")}
            declared = parse_declaration(queue.name, queue.vhost, row["arguments"], **flags).settings()
            rebuilt = settings_from(queue.view.kind, declared)
            names = set(known_settings(queue.view.kind)) - {"attributes", "dead_letter_namespace"}
            if all(getattr(rebuilt, name) == getattr(settings, name) for name in names):
                return row
    scope = await call.scope(queue.vhost)
    return row | {"plait_settings": scope.broker.names.unqualify_settings(settings_to_store(settings))}


def _exported_user(call: Call, user: UserPermissions) -> Json:
    stored = call.cluster.users.stored(user.name)
    missing = call.cluster.users.not_exportable(user.name)
    login = accounts.exported_login(stored) if stored else {}
    return users.row(user) | login | ({"not_exported": missing} if missing else {})


async def load(call: Call, vhost: str | None = None) -> None:
    """Import all that can be imported, and then report what could not. It can be repeated."""
    call.require_administrator()
    if vhost is not None:
        await call.scope(vhost)  # raises unless the user may use this virtual host
    try:
        definitions = await call.env.tasks.offload("definitions", lambda: parse_definitions(_uploaded(call)))
    except ValueError as error:
        raise BadRequest(f"the body cannot be imported: {error}") from None
    if vhost is not None:  # import everything into this virtual host, and skip the cluster-wide sections
        definitions.vhosts = []
        definitions.users = []
        definitions.permissions = []
        for item in definitions.in_vhosts():
            item.vhost = vhost
    for queue in definitions.queues:
        queue.type = None  # as in RabbitMQ, an import ignores this field and uses the argument x-queue-type
    report = await Importer(call.around.broker, call.principal, call.cluster).run(definitions)
    unmapped = report.unmapped
    for note in unmapped:
        _logger.warning("not imported", kind=note.kind, vhost=note.vhost, name=note.name, why=note.reason)
    failures = [
        f"{note.kind} {note.name!r:.100}: {note.reason}"
        for note in unmapped
        if note.failed or note.kind in KINDS_REPORTED_AS_ERRORS
    ]
    if failures:
        shown = "; ".join(failures[:FAILURES_SHOWN])
        if len(failures) > FAILURES_SHOWN:
            shown += "; the log has the rest"
        raise BadRequest(f"{len(failures):,} of the definitions failed, and all others were imported: {shown}")


def _uploaded(call: Call) -> bytes:
    """Return the body, or the file in a form as `curl -F file=@definitions.json` sends it."""
    content_type = call.http.headers.get(b"content-type", b"")
    if not content_type.lower().startswith(b"multipart/form-data"):
        return call.http.body
    form = message_from_bytes(b"Content-Type: %s\r\n\r\n%s" % (content_type, call.http.body))
    files = [
        part.get_payload(decode=True)
        for part in form.walk()
        if part.get_param("name", header="content-disposition") == "file"
    ]
    return files[0] if files and isinstance(files[0], bytes) else b""
