"""`plait quota`: limit what a user or namespace may use."""

from __future__ import annotations

from typing import Any, Literal

from cyclopts import App

from plait import Client
from plait.cli.common.options import DEFAULT_OPTIONS, Options
from plait.cli.common.output import emit, print_json, print_table
from plait.cli.common.session import connected, usage_error, with_client
from plait.config.values import is_none, parse_size
from plait.wire.quotas import CONNECTIONS, QUEUES, QUOTAS, STORED_BYTES

app = App(name="quota", help="Limit what a user or namespace may use.")


@app.command(name="set")
def set_(holder: str, /, *limits: str, options: Options = DEFAULT_OPTIONS) -> int:
    """Change quotas, for example: plait quota set user:alice publish_bytes_per_s=1MB queues=100.

    Parameters
    ----------
    holder
        user:NAME, namespace:NAME, default-user (each user without a limit of its own) or default-namespace.
    limits
        QUOTA=LIMIT pairs, or QUOTA=none to remove one. publish_bytes_per_s, consume_bytes_per_s and connections
        count per node. queues (with topics) and stored_bytes count per cluster.
    """
    try:
        values = dict(map(_parse_limit, limits))
        if not values:
            raise ValueError("pass at least one QUOTA=LIMIT, such as queues=100")
    except ValueError as error:
        return usage_error(f"invalid limit: {error}")
    return _change(holder, values, "set", options)


@app.command
def clear(holder: str, /, *, options: Options = DEFAULT_OPTIONS) -> int:
    """Remove all quotas of a user or namespace. A user returns to those of default-user.

    Parameters
    ----------
    holder
        user:NAME, namespace:NAME, default-user or default-namespace.
    """
    no_limits: dict[str, int | None] = dict.fromkeys(QUOTAS)
    return _change(holder, no_limits, "cleared", options)


@app.command(name="list")
@connected
async def list_(client: Client, *, options: Options = DEFAULT_OPTIONS) -> None:
    """List the quotas with their current use. Rates and connections are those of the busiest node."""
    holders = list(await client.quotas())
    if options.json:
        print_json(holders)
    elif holders:
        rows = []
        for holder in holders:
            rows += [_row(holder, quota) for quota in QUOTAS if quota in holder["limits"]]
        columns = ["holder", "quota", "limit", "used", "archived", "source"]
        if not any(row["archived"] for row in rows):
            columns.remove("archived")
        print_table(rows, columns)
    else:
        print("no quotas are set; add one with: plait quota set user:NAME QUOTA=LIMIT")


def _row(holder: dict[str, Any], quota: str) -> dict[str, Any]:
    return {
        "holder": f"{holder['kind']}:{holder['name']}" if holder["name"] else f"default-{holder['kind']}",
        "quota": quota,
        "limit": holder["limits"][quota],
        "used": holder["used"][quota],
        "archived": holder.get("archived_bytes") if quota == STORED_BYTES else None,
        "source": "default-user" if quota in holder["inherited"] else "own",
    }


def _change(holder: str, limits: dict[str, int | None], outcome: str, options: Options) -> int:
    prefix, _, name = holder.partition(":")
    is_default = holder in ("default-user", "default-namespace")
    is_named = prefix in ("user", "namespace") and name != ""
    if not (is_default or is_named):
        return usage_error(
            f"expected user:NAME, namespace:NAME, default-user or default-namespace, got {holder!r}"
        )
    kind: Literal["user", "namespace"] = "user" if prefix in ("user", "default-user") else "namespace"

    async def work(client: Client) -> None:
        await client.set_quota(kind, name, **limits)
        emit(options, {outcome: holder}, f"{outcome} the quotas of {holder}")

    return with_client(options, work)


def _parse_limit(text: str) -> tuple[str, int | None]:
    quota, equals, value = text.partition("=")
    if not equals or quota not in QUOTAS:
        raise ValueError(f"expected QUOTA=LIMIT with one of {', '.join(QUOTAS)}, got {text!r}")
    if is_none(value):
        return quota, None
    if quota in (CONNECTIONS, QUEUES) and not value.isdecimal():
        raise ValueError(f"{quota} must be a whole number or none, got {value!r}")
    return quota, int(value) if value.isdecimal() else parse_size(value)
