"""`plait exchange`: declare, bind and publish to exchanges."""

from __future__ import annotations

import json
import os
from contextlib import suppress
from dataclasses import dataclass
from typing import Annotated, Any

from cyclopts import App, Parameter

from plait import BadRequest, Client, Exchange, NotFound
from plait.cli.common.completers import TargetName
from plait.cli.common.delivery_options import DeliveryFlags
from plait.cli.common.dry_run import DryRun, preview_loss, warning_of_dependents
from plait.cli.common.options import DEFAULT_OPTIONS, Flag, Options, Pairs, parse_header
from plait.cli.common.output import emit, print_json, print_line, print_table
from plait.cli.common.session import connected, usage_error, with_client
from plait.client.exchange import ExchangeType
from plait.common.plural import plural
from plait.wire.native.requests.exchanges import DeleteExchange, Unbind

app = App(name="exchange", help="Manage exchanges and their bindings, and publish to them.")


@Parameter(name="*")
@dataclass(frozen=True)
class BindingFlags:
    """The flags that identify a binding.

    Parameters
    ----------
    routing_key
        Routing key to match. In a topic exchange, * matches one word and # any number of words.
        In a consistent-hash exchange, it is the weight.
    argument
        Header to match in a headers exchange, or x-match=any. Repeatable.
    to_exchange
        DESTINATION is an exchange, not a queue or topic.
    """

    routing_key: str = ""
    argument: Pairs = None
    to_exchange: Flag = False


@app.command(alias="create")
@connected
async def declare(
    client: Client,
    name: str,
    /,
    *,
    type_: Annotated[ExchangeType, Parameter(name="--type")] = "direct",
    auto_delete: Flag = False,
    internal: Flag = False,
    argument: Pairs = None,
    options: Options = DEFAULT_OPTIONS,
) -> None:
    """Create an exchange, unless an equal one exists.

    Parameters
    ----------
    name
        Exchange name.
    type_
        How the exchange matches messages with bindings.
    auto_delete
        Delete the exchange when its last binding is removed.
    internal
        Accept messages only from other exchanges.
    argument
        alternate-exchange=NAME, x-delayed-type=TYPE, hash-header=NAME or hash-property=NAME. Repeatable.
    """
    arguments = _arguments(argument)
    await client.exchange(name, type_, auto_delete=auto_delete, internal=internal, arguments=arguments)
    emit(options, {"declared": name}, f"declared {type_} exchange {name}")


@app.command(name="list")
@connected
async def list_(client: Client, *, options: Options = DEFAULT_OPTIONS) -> None:
    """List the exchanges."""
    found = list(await client.exchanges())
    if options.json:
        print_json(found)
    else:
        rows = [_row(each) | {"name": each["name"] or "(default)"} for each in found]
        print_table(rows, ("name", "type", "auto_delete", "internal", "arguments"))


@app.command
@connected
async def bindings(client: Client, name: str, /, *, options: Options = DEFAULT_OPTIONS) -> None:
    """List the bindings of an exchange.

    Parameters
    ----------
    name
        Exchange name.
    """
    found = list(await (await client.exchange(name)).bindings())
    if options.json:
        print_json(found)
    elif found:
        print_table([_row(each) for each in found], ("destination", "to", "routing_key", "arguments"))
    else:
        print_line(f"exchange {name} has no bindings")


@app.command
@connected
async def bind(
    client: Client,
    name: str,
    destination: TargetName,
    /,
    *,
    binding: BindingFlags = BindingFlags(),
    options: Options = DEFAULT_OPTIONS,
) -> None:
    """Route an exchange's matching messages to a queue, topic or exchange.

    Parameters
    ----------
    name
        Exchange name.
    destination
        Queue, topic or exchange that receives the messages.
    """
    source, target = await _ends(client, name, destination, binding)
    await source.bind(target, binding.routing_key, arguments=_arguments(binding.argument))
    emit(options, {"bound": destination, "exchange": name}, f"bound {destination} to exchange {name}")


@app.command
@connected
async def unbind(
    client: Client,
    name: str,
    destination: TargetName,
    /,
    *,
    binding: BindingFlags = BindingFlags(),
    dry_run: DryRun = False,
    options: Options = DEFAULT_OPTIONS,
) -> None:
    """Remove the binding with exactly this routing key and these arguments, if it exists.

    Parameters
    ----------
    name
        Exchange name.
    destination
        Queue, topic or exchange that is bound.
    """
    to = "exchange" if binding.to_exchange else "queue"
    request = Unbind(name, destination, to, binding.routing_key, _arguments(binding.argument))
    if dry_run:
        await preview_loss(client, options, request)
        return
    removed = 0
    with suppress(NotFound):
        source, target = await _ends(client, name, destination, binding)
        before = len(await source.bindings())
        async with warning_of_dependents(client, request):
            await source.unbind(target, binding.routing_key, arguments=request.arguments)
        removed = before  # an auto-delete exchange ends with its last binding
        removed -= len(await source.bindings())
    text = f"unbound {destination} from exchange {name}" if removed > 0 else "there is no such binding"
    emit(options, {"unbound": destination, "exchange": name, "existed": removed > 0}, text)


@app.command
@connected
async def delete(
    client: Client,
    name: str,
    /,
    *,
    if_unused: Flag = False,
    dry_run: DryRun = False,
    options: Options = DEFAULT_OPTIONS,
) -> None:
    """Delete an exchange and its bindings, if it exists.

    Parameters
    ----------
    name
        Exchange name.
    if_unused
        Fail if the exchange has bindings.
    """
    try:
        exchange = await client.exchange(name)
    except NotFound:
        emit(options, {"deleted": name, "existed": False}, f"there is no exchange {name}")
        return
    if dry_run:
        await preview_loss(client, options, DeleteExchange(name, if_unused))
        return
    async with warning_of_dependents(client, DeleteExchange(name, if_unused)):
        await exchange.delete(if_unused=if_unused)
        emit(options, {"deleted": name, "existed": True}, f"deleted exchange {name}")


@app.command
def publish(
    name: str,
    message: str,
    /,
    *,
    routing_key: str = "",
    key: str | None = None,
    header: Pairs = None,
    delivery: DeliveryFlags = DeliveryFlags(),  # noqa: B008 - frozen
    options: Options = DEFAULT_OPTIONS,
) -> int:
    """Publish a message to an exchange. Fails if no binding matches.

    Parameters
    ----------
    name
        Exchange name.
    message
        Text to publish.
    routing_key
        Routing key that bindings match.
    key
        Message key, which selects the partition in each destination.
    header
        Message header, as NAME=VALUE. Repeatable.
    """
    try:
        headers = [*map(parse_header, header or ()), *delivery.headers()]
    except (ValueError, BadRequest) as error:
        return usage_error(str(error))

    async def work(client: Client) -> None:
        exchange = await client.exchange(name)
        key_bytes = None if key is None else os.fsencode(key)
        copies = await exchange.publish(os.fsencode(message), routing_key, key=key_bytes, headers=headers)
        if not copies:
            raise NotFound(
                f"no binding of exchange {name!r} matches the message with routing key {routing_key!r}; it was "
                "not stored: see `plait exchange bindings`"
            )
        emit(options, {"copies": copies}, f"published to {plural(copies, 'destination')}")

    return with_client(options, work)


async def _ends(
    client: Client, name: str, destination: str, flags: BindingFlags
) -> tuple[Exchange, Exchange | str]:
    return await client.exchange(name), await client.exchange(destination) if flags.to_exchange else destination


def _arguments(pairs: list[str] | None) -> dict[str, str]:
    for pair in pairs or ():
        if "=" not in pair:
            raise BadRequest(f"expected --argument as NAME=VALUE, got {pair!r}")
    return dict(pair.split("=", 1) for pair in pairs or ())


def _row(item: dict[str, Any]) -> dict[str, Any]:
    arguments = item["arguments"]
    return item | {"arguments": json.dumps(arguments, ensure_ascii=False, default=str) if arguments else None}
