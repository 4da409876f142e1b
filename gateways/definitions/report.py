"""The response to `plait apply`, which `--json` prints. A *place* is an item's path in the definitions file."""

from __future__ import annotations

from typing import Any

from msgspec import Struct

from gateways.definitions.export import Items
from gateways.definitions.places import Note, Place
from gateways.definitions.plan import Action, Plan
from gateways.definitions.schema import Table
from plait.wire.passwords import MECHANISM, SHA_512

Fields = dict[str, tuple[Any, Any]]
"""The old and the new value of each field that differs."""


class ReportedNote(Struct):
    place: list[str]
    message: str


class ReportedChange(Struct):
    action: Action
    place: list[str]
    fields: Fields


class Report(Struct):
    errors: list[ReportedNote]
    risks: list[ReportedNote]
    """The changes that need --force."""
    warnings: list[ReportedNote]
    refused: bool  # whether the file has errors, or has risks and --force was not given
    changes: list[ReportedChange]
    unlisted: list[list[str]]
    """The items that are kept although the file does not list them."""


def make_report(plan: Plan, risks: list[Note], warnings: list[Note], refused: bool) -> Report:
    changes = []
    if not plan.document.errors:
        for place, action in plan.actions():
            fields = {} if action == "delete" else changed_fields(plan, place)
            changes.append(ReportedChange(action, list(place), fields))
    warnings = [note for note in warnings if note not in risks]
    unlisted = [list(place) for place in plan.kept_unlisted]
    return Report(
        _reported(plan.document.errors), _reported(risks), _reported(warnings), refused, changes, unlisted
    )


def changed_fields(plan: Plan, place: Place) -> Fields:
    """Return the fields of an item that the plan changes. A password is reported without its hash."""
    old = _fields_at(plan.old_items, place)
    new = _fields_at(plan.new_items, place)
    fields = {name: (old.get(name), new.get(name)) for name in old | new if old.get(name) != new.get(name)}
    if place.kind == "users":
        # A user can have a hash for SCRAM-SHA-256 (MECHANISM) and for SHA-512. Report only the first that changes.
        mechanism_of_field = {"password": MECHANISM, f"password for {SHA_512}": SHA_512}
        for name, mechanism in mechanism_of_field.items():
            old_hash = plan.before.catalogue.accounts.password_hash(place.name, mechanism)
            if plan.after.catalogue.accounts.password_hash(place.name, mechanism) != old_hash:
                fields[name] = ("set" if old_hash else None, "from password_file")
                break
    return fields


def _reported(notes: list[Note]) -> list[ReportedNote]:
    return [ReportedNote(list(note.place), note.message) for note in dict.fromkeys(notes)]


def _fields_at(items: Items, place: Place) -> Table:
    if place not in items:
        return {}
    body = items[place].body
    return _flatten(body) if isinstance(body, dict) else {"value": body}


def _flatten(body: Table, prefix: str = "") -> Table:
    """Join the keys of nested maps with dots."""
    fields: Table = {}
    for name, value in body.items():
        if isinstance(value, dict) and value:
            fields |= _flatten(value, f"{prefix}{name}.")
        else:
            fields[f"{prefix}{name}"] = value
    return fields
