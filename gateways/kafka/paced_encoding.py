"""Encodes the arrays of a response in time slices, so that the frame's encoder only has to copy them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import cache
from typing import Any

from gateways.kafka.codec import EncodedArray, compile_encoder
from gateways.kafka.schema import STRUCT, Api, Field
from replication.runtime.pacing import LONG_STEP_ITEMS, Pacer


class PacedEncoder:
    """Encodes one kind of struct in one version."""

    def __init__(self, fields: list[Field], version: int, flexible: bool) -> None:
        self._encode = compile_encoder(fields, version, flexible)
        self.arrays = {
            field.name: PacedEncoder(field.fields, version, flexible)
            for field in fields
            if field.array and field.kind == STRUCT and version in field.versions and field.tag is None
        }
        """The encoder for the items of each array of structs, by field name."""

    def encode(self, items: Sequence[Mapping[str, Any]]) -> EncodedArray:
        """Encode a few items without yielding."""
        array = EncodedArray()
        for item in items:
            array.append(item, self._encode)
        return array

    def append(self, array: EncodedArray, item: Mapping[str, Any]) -> None:
        array.append(item, self._encode)

    async def with_encoded_arrays(self, message: Mapping[str, Any], pacer: Pacer) -> dict[str, Any]:
        """Return a copy of `message` in which the long or nested arrays are already encoded."""
        result = dict(message)
        for name, encoder in self.arrays.items():
            items = message.get(name)
            if isinstance(items, list):
                result[name] = await encoder._encode_paced(items, pacer)
        return result

    def _has_nested_arrays(self, items: list[Any]) -> bool:
        return any(item.get(name) for name in self.arrays for item in items)

    async def _encode_paced(self, items: list[Any], pacer: Pacer) -> EncodedArray | list[Any]:
        if len(items) <= LONG_STEP_ITEMS and not self._has_nested_arrays(items):
            await pacer.admit(len(items))  # counts the work, and may yield to other tasks
            return items  # it is faster to encode them with their parent
        array = EncodedArray()
        for item in items:
            await pacer.admit()
            # Encode the item's own arrays first, so that encoding the item itself is quick.
            flat = await self.with_encoded_arrays(item, pacer) if self.arrays else item
            array.append(flat, self._encode)
        return array


@cache
def response_encoder(api: Api, version: int) -> PacedEncoder:
    return PacedEncoder(api.response, version, version in api.flexible)
