"""Calls a worker's function: builds the arguments from annotations, and uses a thread if it is sync."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from functools import partial
from types import SimpleNamespace
from typing import Any, get_type_hints

import msgspec

from plait import blocking
from plait.client.client import Client
from plait.client.messages.types import Leased, Received
from plait.wire.errors import SettingInvalid
from plait.worker.messages import blocking_message
from plait.worker.threads import Threads

Argument = Callable[[Client, Leased], Any]


class Reject(Exception):
    """Raise this in a handler to dead-letter the message without further attempts."""


class Handler:
    """A function, and how to get each of its arguments from a message."""

    def __init__(self, function: Callable[..., Any], scope: Mapping[str, Any]) -> None:
        """`scope` has the local names that string annotations may use. Raises SettingInvalid."""
        self.name: str = getattr(function, "__name__", None) or type(function).__name__
        self._function = function
        self._is_async = inspect.iscoroutinefunction(function)
        wraps_async = _wraps_async(function)
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise SettingInvalid(
                f"Handler {self.name} is a generator, so calling it does nothing. Remove `yield`."
            )
        self._positional: list[Argument] = []
        self._keywords: dict[str, Argument] = {}
        has_payload = False
        for parameter in inspect.signature(function).parameters.values():
            if parameter.kind is parameter.VAR_KEYWORD:
                continue
            if has_payload and (
                parameter.default is not parameter.empty or parameter.kind is parameter.VAR_POSITIONAL
            ):
                continue
            wanted = self._resolve(parameter, scope)
            argument: Argument
            if wanted is blocking.Leased and wraps_async:
                raise SettingInvalid(
                    f"Handler {self.name} is async, so plait.blocking.Leased would block its event loop. Annotate "
                    f"{parameter.name!r} as plait.Leased."
                )
            if isinstance(wanted, type) and issubclass(wanted, Received):
                argument = _message if wraps_async else _blocking_message
            elif wanted is Client and self._is_async:
                argument = _client
            elif wanted is Client:
                raise SettingInvalid(
                    f"Handler {self.name} runs in a thread, where it cannot use plait.Client. Make it "
                    "`async def`, or use a client from plait.blocking.connect."
                )
            elif has_payload:
                raise SettingInvalid(
                    f"Handler {self.name} has a second payload parameter, {parameter.name!r}. Annotate it as "
                    "plait.Leased or plait.Client, or give it a default."
                )
            else:
                self._check_decodable(parameter.name, wanted)
                argument, has_payload = partial(_payload, wanted), True
            if parameter.kind is parameter.KEYWORD_ONLY:
                self._keywords[parameter.name] = argument
            else:
                self._positional.append(argument)

    async def call(self, client: Client, message: Leased, threads: Threads) -> Any:
        """Return the function's result. Raises its exception, or Reject if the payload cannot be decoded."""
        call = partial(
            self._function,
            *(argument(client, message) for argument in self._positional),
            **{name: argument(client, message) for name, argument in self._keywords.items()},
        )
        result = call() if self._is_async else await threads.run(call)
        while inspect.isawaitable(result):  # also from an async function behind a sync decorator
            result = await result
        if inspect.isgenerator(result) or inspect.isasyncgen(result):
            raise TypeError(f"Handler {self.name} returned a generator, which has not run. Remove `yield`.")
        return result

    def _resolve(self, parameter: inspect.Parameter, scope: Mapping[str, Any]) -> Any:
        """Evaluate one annotation. The others may use names that are imported only for type checking."""
        if parameter.annotation is parameter.empty:
            return bytes
        function = inspect.unwrap(self._function.func if isinstance(self._function, partial) else self._function)
        annotated = SimpleNamespace(__annotations__={"value": parameter.annotation})
        try:
            hints = get_type_hints(
                annotated, getattr(function, "__globals__", {}), dict(scope), include_extras=True
            )
        except (NameError, AttributeError) as error:
            raise SettingInvalid(
                f"Cannot resolve the annotation of {parameter.name!r} in handler {self.name}: {error}. Import the "
                "type at run time, outside `if TYPE_CHECKING`."
            ) from None
        return hints["value"]

    def _check_decodable(self, name: str, wanted: Any) -> None:
        """Refuse at startup a type that would dead-letter every message."""
        if hasattr(wanted, "model_validate_json"):
            return
        try:
            decodable = not isinstance(msgspec.inspect.type_info(wanted), msgspec.inspect.CustomType)
        except (TypeError, NameError):
            return  # msgspec cannot tell, for example for a union of pydantic models
        if not decodable and wanted is not object:
            raise SettingInvalid(
                f"Handler {self.name} cannot decode {name!r} as {wanted!r}. Annotate it as bytes, str, dict, "
                "list, a dataclass, a msgspec.Struct or a pydantic model."
            )


def _wraps_async(function: Callable[..., Any]) -> bool:
    """Return whether the code that gets the arguments is async, looking through decorators and partials."""
    inner = inspect.unwrap(function, stop=inspect.iscoroutinefunction)
    if isinstance(inner, partial):
        return _wraps_async(inner.func)
    return inspect.iscoroutinefunction(inner) or inspect.iscoroutinefunction(type(inner).__call__)


def _blocking_message(client: Client, message: Leased) -> blocking.Leased:
    return blocking_message(message, client._connection)


def _message(client: Client, message: Received) -> Received:
    return message


def _client(client: Client, message: Received) -> Client:
    return client


def _payload(wanted: Any, client: Client, message: Received) -> Any:
    try:
        if wanted is bytes:
            return message.value
        return message.text if wanted is str else message.json(wanted)
    except Exception as error:  # validators may raise anything, and would raise it again on a retry
        raise Reject(f"cannot decode the payload: {error}") from error
