"""Generate the fields of the stored formats from their declarations."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, get_args

from msgspec import Struct
from msgspec.structs import fields

from plait.tools.backup.archive.format import Checkpoint, Delta
from plait.tools.backup.directory.files import Manifest
from plait.wire.backup.entries import Entry, StringsEntry
from plait.wire.backup.pages import PartitionPage
from tests.manual.markdown import table


def records_in(annotation: Any) -> Iterator[type[Struct]]:
    """Yield the records that a type names, such as `Blob` for `list[Blob] | None`."""
    if isinstance(annotation, type) and issubclass(annotation, Struct):
        yield annotation
    for argument in get_args(annotation):
        yield from records_in(argument)


def with_nested(record: type[Struct]) -> Iterator[type[Struct]]:
    yield record
    for field in fields(record):
        for nested in records_in(field.type):
            yield from with_nested(nested)


def field_list(record: type[Struct]) -> str:
    texts = []
    for field in fields(record):
        text = f"`{field.encode_name}`"
        if not field.required:
            text += "?"
        for nested in records_in(field.type):
            text += f" ({nested.__name__})"
        texts.append(text)
    return ", ".join(texts) or "None"


def record_table(*roots: type[Struct]) -> str:
    """List these records, and all that they contain."""
    records = dict.fromkeys(record for root in roots for record in with_nested(root))
    rows = []
    for record in records:
        form = "array" if record.__struct_config__.array_like else "map"
        rows.append((record.__name__, form, field_list(record)))
    return table(("Record", "Form", "Fields"), rows)


def entry_table() -> str:
    stored = [entry for entry in records_in(Entry) if entry is not StringsEntry]  # only requests have that one
    return table(
        ("`type`", "Fields"), [(f"`{entry.__struct_config__.tag}`", field_list(entry)) for entry in stored]
    )


def parts() -> dict[str, str]:
    return {
        "manifest": record_table(Manifest),
        "entries": entry_table(),
        "archive": record_table(Checkpoint, Delta),
        "page": record_table(PartitionPage),
    }
