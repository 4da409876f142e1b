"""Runs `plait apply` and `plait export` for an administrator."""

from __future__ import annotations

import zlib
from contextlib import suppress
from functools import partial
from itertools import groupby

import msgspec

from cluster.model import definition_commands as definitions
from cluster.model.commands import ChangeTopic, Command, CreateTopic, DeleteTopic, ResizeTopic
from cluster.model.subscription_commands import ChangeSubscription, Subscribe, Unsubscribe
from cluster.model.topic_settings import check_tiering
from gateways.definitions import schema
from gateways.definitions.export import Exporter
from gateways.definitions.plan import Plan, Step
from gateways.definitions.schema import Document, Table
from node.broker import Broker, BrokerSession
from node.broker.admin.previews import Change
from plait.wire.errors import BadRequest, InUse, NotFound, PlaitError
from plait.wire.native.requests.definitions import DOCUMENT_BYTES_MAX, ApplyDefinitions
from plait.wire.plural import plural
from replication.runtime.promise import all_of, spawn

STEPS_IN_FLIGHT = 32
_THREAD = "definitions"


async def export(broker: Broker) -> bytes:
    exporter = Exporter(await broker.definitions.copy(), broker.limits.max_record_bytes)
    return await broker.tasks.offload(_THREAD, lambda: _encode(exporter.document()))


async def apply(broker: Broker, admin: BrokerSession, user: str, request: ApplyDefinitions, file: bytes) -> bytes:
    """Return the report. Nothing is changed if it has errors, or has risks and the request does not force them."""
    document = await broker.tasks.offload(_THREAD, lambda: Document(_decode(file)))
    await _add_keys(broker, document)
    async with broker.definitions.lock:
        copy, limit_bytes = await broker.definitions.copy(), broker.limits.max_record_bytes
        plan = await broker.tasks.offload(_THREAD, partial(Plan, copy, document, user, limit_bytes))
        await broker.tasks.offload(_THREAD, partial(plan.make, request.prune))
        for step in plan.steps:
            if step.place[-2] == "topics" and (topic := copy.topic(plan.key_of(step.place))):
                with document.at(step.place):
                    old = broker.access.catalogue.topic(topic.name)
                    check_tiering(topic.declared, broker.has_archive, old.declared if old else None)
            if step.commands and isinstance(put := step.commands[0], definitions.PutPolicies):
                with document.at(step.place[:-1]):
                    await broker.policies.check_speed(put.host, [pattern for _, pattern, *_ in put.policies])
        risks = [] if document.errors else plan.risks + await _losses(broker, plan)
        is_refused = bool(document.errors or (risks and not request.force))
        if not (is_refused or request.dry_run):
            await _run(broker, admin, plan.steps, request.force)
    changes = [{"action": each.action, "place": each.place, "fields": each.changes} for each in plan.steps]
    notes = {"errors": document.errors, "risks": risks, "warnings": plan.warnings}
    report: Table = {name: [{"place": at, "message": text} for at, text in each] for name, each in notes.items()}
    report |= {"refused": is_refused, "changes": [] if document.errors else changes, "unlisted": plan.unlisted}
    return await broker.tasks.offload(_THREAD, partial(_encode, report))


async def _add_keys(broker: Broker, document: Document) -> None:
    for place, body in document.items.pop("issuers", {}).items():
        with document.at(place):
            fields = msgspec.structs.asdict(schema.convert(body, schema.Issuer)) | {"name": place[-1]}
            key_set = msgspec.json.encode({"keys": keys}) if (keys := fields.pop("keys")) else b""
            document.items["issuers"][place] = await broker.issuers.with_keys(fields, key_set)


async def _losses(broker: Broker, plan: Plan) -> list[tuple[schema.Place, str]]:
    found = {}
    effects = await broker.previews.count([change for each in plan.discarding.values() for change in each])
    for effect in sorted(effects, key=lambda each: each.removed or 0):
        place, cause = (
            plan.exporter.place_of(f"{effect.kind}s", effect.name),
            effect.note or ", ".join(effect.changes),
        )
        if effect.removed is None:
            found[place] = "is unavailable, so the messages that it would lose cannot be counted"
        elif count := effect.removed + effect.at_risk:
            found[place] = f"would lose {'up to ' * bool(effect.at_risk)}{plural(count, 'message')} ({cause})"
        elif effect.kind == "queue" and effect.note == "deleted":
            status = await broker.declared.status(effect.name, "", False, False).wait()
            if status and status.consumers:
                found[place] = f"would be deleted, which stops {plural(status.consumers, 'consumer')}"
    return list(found.items())


async def _run(broker: Broker, admin: BrokerSession, steps: list[Step], force: bool) -> None:
    done = []

    async def run(step: Step) -> None:
        admin.cluster.log_applied(step.action, "/".join(step.place), [*step.changes])
        for command in step.commands:
            is_rebinding = step.action == "replace" and isinstance(command, definitions.Bind)
            with suppress(*[NotFound] * is_rebinding):  # a temporary queue has gone since
                await broker.topology.through_election(partial(_submit, broker, command, force))
        done.append(step)

    for (kind, action), alike in groupby(steps, lambda each: (each.place[-2], each.action)):
        waiting, size = list(alike), 1 if "policies" in kind or action == "replace" else STEPS_IN_FLIGHT
        for start in range(0, len(waiting), size):
            running = {
                each.place: spawn(broker.tasks, "apply", run(each)) for each in waiting[start : start + size]
            }
            await all_of(running.values()).wait()
            for place, each in running.items():
                if isinstance(each.error, PlaitError):
                    advice = f"{len(done):,} of {len(steps):,} changes were made; apply the file again to continue"
                    raise type(each.error)(f"{'/'.join(place)}: {each.error.message}. {advice}")
                each.result()
    await broker.definitions.visibility.wait()


async def _submit(broker: Broker, command: Command, force: bool) -> None:
    """A command that also concerns partitions goes through its service. All are safe to repeat."""
    match command:
        case CreateTopic(kind, name, settings):
            await broker.admin.create(kind, name, dict(settings)).wait()
        case ChangeTopic(name, settings):
            await broker.admin.change(name, dict(settings)).wait()
        case ResizeTopic(name, partitions, replicas):
            await broker.admin.resize(name, partitions, replicas).wait()
        case DeleteTopic(name, topic_id):
            topic = None if force else broker.access.catalogue.topic_by_id(topic_id)
            counts = await broker.previews.count([Change(topic, topic.settings, None)] if topic else [])
            if (
                any(e.messages != 0 for e in counts)
                or not await broker.declared.delete(name, topic_id, not force).wait()
            ):
                raise InUse("it is no longer known to be empty, and was kept")
        case Subscribe(key, name, settings):
            await broker.subscriptions.subscribe(key, name, settings).wait()
        case ChangeSubscription(key, name, settings):
            await broker.subscriptions.change(key, name, settings).wait()
        case definitions.ChangeGroupConfigs(group, values):
            await broker.share_groups.configure(group, values).wait()
        case definitions.Unbind() | definitions.DeleteExchange() | definitions.DeletePolicy() | Unsubscribe():
            with suppress(NotFound):
                await broker.definitions.submit(command)
        case _:
            await broker.definitions.submit(command)


def _encode(value: object) -> bytes:
    return zlib.compress(msgspec.msgpack.encode(value))


def _decode(file: bytes) -> object:
    try:
        return msgspec.msgpack.decode(zlib.decompressobj().decompress(file, DOCUMENT_BYTES_MAX))
    except (zlib.error, ValueError, RecursionError, msgspec.DecodeError) as error:
        raise BadRequest(f"the definitions cannot be read: {error}; nothing was changed") from None
