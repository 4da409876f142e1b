"""The query parameters of lists: filtering by name, sorting, paging and the choice of columns."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

import msgspec

from cluster.policies.patterns import check_pattern
from gateways.amqp.management.call import ApiError, Call, Json
from plait.wire.errors import BadRequest
from replication.runtime.pacing import ITEMS_PER_CHECK, paced, paced_sorted

T = TypeVar("T")
PAGE_SIZE_DEFAULT = 100
PAGE_SIZE_MAX = 500
COLUMNS_MAX = 100


async def listing(call: Call, rows: Sequence[Json]) -> object:
    return await lazy_listing(call, rows, lambda row: str(row.get("name", "")), lambda row: row)


async def lazy_listing(
    call: Call, items: Sequence[T], name_of: Callable[[T], str], row_of: Callable[[T], Json]
) -> object:
    """Filter, sort and page `items` as the query asks, and return the response.

    `row_of` is called only for the items on the page, unless the list is sorted. As in RabbitMQ, the name
    filter applies only if the query asks for a page.
    """
    clock = call.env.clock
    page = _page(call)
    total_count = len(items)
    if page and call.query.get("name"):
        matches = _matcher(call)
        items = [item async for item in paced(clock, items, ITEMS_PER_CHECK) if matches(name_of(item))]
    column = call.query.get("sort")
    if column:
        keys = [_sort_key(row_of(item), column) async for item in paced(clock, items)]
        order = await paced_sorted(clock, range(len(keys)), lambda index: keys[index])
        items = [items[index] for index in order]
    if call.flag("sort_reverse"):
        items = items[::-1]
    filtered_count = len(items)
    if page:
        number, size = page
        items = items[(number - 1) * size : number * size]
        if not items and number > 1:
            reason = f"Page out of range, page: {number} page size: {size}, len: {filtered_count}"
            raise ApiError(400, "page_out_of_range", reason)
    select = selector(call)
    rows = [msgspec.Raw(msgspec.json.encode(select(row_of(item)))) async for item in paced(clock, items)]
    if not page:
        return rows
    return {
        "filtered_count": filtered_count,
        "item_count": len(rows),
        "items": rows,
        "page": number,
        "page_count": math.ceil(filtered_count / size),
        "page_size": size,
        "total_count": total_count,
    }


def selector(call: Call) -> Callable[[Json], Json]:
    """Return a function that keeps the `columns` of a row, such as "name,message_stats.publish"."""
    paths = [column.split(".") for column in call.query.get("columns", "").split(",") if column]
    if len(paths) > COLUMNS_MAX:
        raise BadRequest(f"at most {COLUMNS_MAX} columns can be chosen, got {len(paths):,}")
    if not paths:  # the query chooses no columns, so keep them all
        return lambda row: row
    return lambda row: _select(row, paths)


def _select(value: Any, paths: list[list[str]]) -> Any:
    """Keep the parts of `value` that `paths` lead to. An empty path keeps all of it."""
    if isinstance(value, list):
        return [_select(item, paths) for item in value]
    if [] in paths or not isinstance(value, dict):
        return value
    # Group the paths by their first name: [["a", "b"], ["a", "c"]] gives {"a": [["b"], ["c"]]}.
    subpaths_by_name: dict[str, list[list[str]]] = {}
    for first, *rest in paths:
        subpaths_by_name.setdefault(first, []).append(rest)
    return {name: _select(value[name], subpaths) for name, subpaths in subpaths_by_name.items() if name in value}


def _page(call: Call) -> tuple[int, int] | None:
    """Return the number and the size of the requested page, if any."""
    if "page" not in call.query:
        return None
    try:
        number = int(call.query["page"])
        size = int(call.query.get("page_size", PAGE_SIZE_DEFAULT))
    except ValueError:
        raise BadRequest("Pagination parameters are invalid") from None
    if number < 1 or not 1 <= size <= PAGE_SIZE_MAX:
        reason = f"Invalid pagination parameters: page number {number}, page size {size}"
        raise ApiError(400, "invalid_pagination_parameters", reason)
    return number, size


def _matcher(call: Call) -> Callable[[str], object]:
    text = call.query["name"]
    if not call.flag("use_regex"):
        return lambda name: text.lower() in name.lower()
    return check_pattern(f"(?i){text}").matches


def _sort_key(row: Json, column: str) -> tuple[int, float, str]:
    """Missing values come first, then numbers, then text."""
    value: Any = row
    for name in column.split("."):
        value = value.get(name) if isinstance(value, dict) else None
    if value is None:
        return 0, 0, ""
    return (1, value, "") if isinstance(value, int | float) else (2, 0, str(value))
