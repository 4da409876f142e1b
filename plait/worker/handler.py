"""Builds the arguments of a worker's function from its annotations."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from datetime import datetime
from functools import partial
from types import AsyncGeneratorType, GeneratorType
from typing import Any, Protocol, get_args

from plait import blocking
from plait.client.client import Client
from plait.client.messages.types import Received
from plait.client.messages.values import check_decodable, syntax_error
from plait.tasks.signature import resolve_annotation
from plait.wire.errors import SettingInvalid
from plait.worker.attempt import Attempt, NotUnderstood, Postpone, Reject

_SCALARS = (bool, int, float)
_MISFITS = (ValueError, TypeError, LookupError, AttributeError)
"""What decoders and validators raise for a payload of another shape. Anything else is an ordinary failure."""


class Inputs(Protocol):
    """What a handler can ask for. Only the event loop's process has the async objects."""

    @property
    def attempt(self) -> Attempt: ...

    def message(self) -> Received: ...

    def client(self) -> Client: ...

    def blocking_message(self) -> blocking.Leased: ...

    def blocking_client(self) -> blocking.Client: ...


Argument = Callable[[Inputs], Any]


class Handler:
    """A function, and how to get each of its arguments."""

    def __init__(self, function: Callable[..., Any], scope: Mapping[str, Any], is_periodic: bool = False) -> None:
        """`scope` has the local names that string annotations may use. Raises SettingInvalid."""
        self.name = name_of(function)
        self.is_async = inspect.iscoroutinefunction(function)
        self.wraps_async = wraps_async(function)
        """Whether the code that gets the arguments is async, maybe behind a sync decorator."""
        self._function = function
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise SettingInvalid(
                f"Handler {self.name} is a generator, so calling it does nothing. Remove `yield`."
            )
        self._positional: list[Argument] = []
        self._keywords: dict[str, Argument] = {}
        self._has_payload = False
        self._is_periodic = is_periodic
        self._bind_parameters(scope)

    @property
    def takes_async_objects(self) -> bool:
        return self._takes(_client) or self._takes(_message)

    @property
    def takes_blocking_client(self) -> bool:
        return self._takes(_blocking_client)

    def bind(self, inputs: Inputs) -> Callable[[], Any]:
        """Return the call with its arguments. Raises Reject if the payload cannot be decoded."""
        return partial(
            self._function,
            *[argument(inputs) for argument in self._positional],
            **{name: argument(inputs) for name, argument in self._keywords.items()},
        )

    def _takes(self, argument: Argument) -> bool:
        return argument in (*self._positional, *self._keywords.values())

    def _bind_parameters(self, scope: Mapping[str, Any]) -> None:
        skipped: list[inspect.Parameter] = []
        for parameter in inspect.signature(self._function).parameters.values():
            if parameter.kind is parameter.VAR_KEYWORD:
                continue
            argument = self._argument(parameter, scope)
            if argument is None:
                skipped.append(parameter)
            elif parameter.kind is parameter.KEYWORD_ONLY or skipped:
                self._keywords[parameter.name] = argument
            else:
                self._positional.append(argument)
        sees_message = self._has_payload or any(map(self._takes, (_message, _blocking_message, _attempt)))
        if skipped and not sees_message and not self._is_periodic:
            self._check_no_payload(skipped[0], scope)

    def _argument(self, parameter: inspect.Parameter, scope: Mapping[str, Any]) -> Argument | None:
        """Return None for a parameter that keeps its default."""
        has_default = parameter.default is not parameter.empty
        if parameter.kind is parameter.VAR_POSITIONAL and self._has_payload:
            return None
        try:
            wanted = self._resolve(parameter, scope)
        except SettingInvalid:
            if not has_default:
                raise
            wanted = Any
        for kind in (wanted, *get_args(wanted)) if has_default else (wanted,):  # as in `Client | None = None`
            if argument := self._worker_object(parameter.name, kind):
                return argument
        if self._is_periodic:
            return self._tick(parameter, wanted)
        if has_default:
            return None
        if self._has_payload:
            raise SettingInvalid(
                f"Handler {self.name} has a second payload parameter, {parameter.name!r}. Annotate it as "
                "plait.Leased or plait.Client, or give it a default."
            )
        return self._payload(parameter.name, wanted)

    def _worker_object(self, name: str, wanted: Any) -> Argument | None:
        if not isinstance(wanted, type):
            return None
        if wanted in (blocking.Leased, blocking.Client) and self.wraps_async:
            raise SettingInvalid(
                f"Handler {self.name} is async, so plait.blocking.{wanted.__name__} would block its event loop. "
                f"Annotate {name!r} as plait.{wanted.__name__}."
            )
        if wanted is Client and not self.wraps_async:
            raise SettingInvalid(
                f"Handler {self.name} runs in a thread, where it cannot use plait.Client. Annotate {name!r} as "
                "plait.blocking.Client, or make the handler `async def`."
            )
        if issubclass(wanted, Received):
            return _message if self.wraps_async else _blocking_message
        objects: dict[type, Argument] = {Client: _client, blocking.Client: _blocking_client, Attempt: _attempt}
        return objects.get(wanted)

    def _tick(self, parameter: inspect.Parameter, wanted: Any) -> Argument | None:
        is_required = parameter.default is parameter.empty
        is_annotated = parameter.annotation is not parameter.empty
        if not self._has_payload and (parameter.name == "tick" or (is_required and is_annotated)):
            return self._payload(parameter.name, wanted if is_annotated and wanted is not Any else datetime)
        if is_required and parameter.kind is not parameter.VAR_POSITIONAL:
            raise SettingInvalid(
                f"The periodic job {self.name} has no value for {parameter.name!r}. Give it a default, or name it "
                "`tick` to get the scheduled time."
            )
        return None

    def _payload(self, name: str, wanted: Any) -> Argument:
        if wanted not in (bytes, str):
            try:
                check_decodable(wanted)
            except TypeError as error:
                raise SettingInvalid(f"Handler {self.name} cannot decode {name!r}: {error}") from None
        self._has_payload = True
        return partial(_payload, wanted)

    def _check_no_payload(self, parameter: inspect.Parameter, scope: Mapping[str, Any]) -> None:
        """Refuse a handler such as `f(job: Job | None = None)`, which would acknowledge each message unread."""
        if parameter.annotation is not parameter.empty and self._resolve(parameter, scope) not in _SCALARS:
            raise SettingInvalid(
                f"Handler {self.name} gets no payload, because {parameter.name!r} keeps its default. Remove the "
                "default, or put a parameter for the payload before it."
            )

    def _resolve(self, parameter: inspect.Parameter, scope: Mapping[str, Any]) -> Any:
        if parameter.annotation is parameter.empty:
            return bytes
        try:
            return resolve_annotation(self._function, parameter.annotation, scope)
        except (NameError, AttributeError) as error:
            raise SettingInvalid(
                f"Cannot resolve the annotation of {parameter.name!r} in handler {self.name}: {error}. Import the "
                "type at run time, outside `if TYPE_CHECKING`."
            ) from None


def checked(result: Any) -> Any:
    """Return a handler's result, unless it shows that the message must not be acknowledged."""
    if isinstance(result, Postpone | Reject):  # as Celery's users write `return self.retry()`
        raise result
    if isinstance(result, GeneratorType | AsyncGeneratorType):
        raise TypeError("The handler returned a generator, which has not run. Remove `yield`.")
    return result


async def awaited(result: Any) -> Any:
    while inspect.isawaitable(result):
        result = await result
    return result


def name_of(function: Callable[..., Any]) -> str:
    return getattr(function, "__name__", None) or type(function).__name__


def accepts(function: Callable[..., Any], count: int) -> bool:
    try:
        inspect.signature(function).bind(*range(count))
    except TypeError:
        return False
    except ValueError:  # a built-in function may have no signature
        pass
    return True


def wraps_async(function: Callable[..., Any]) -> bool:
    inner = inspect.unwrap(function, stop=inspect.iscoroutinefunction)
    if isinstance(inner, partial):
        return wraps_async(inner.func)
    return inspect.iscoroutinefunction(inner) or inspect.iscoroutinefunction(type(inner).__call__)


def _attempt(inputs: Inputs) -> Attempt:
    return inputs.attempt


def _message(inputs: Inputs) -> Received:
    return inputs.message()


def _client(inputs: Inputs) -> Client:
    return inputs.client()


def _blocking_message(inputs: Inputs) -> blocking.Leased:
    return inputs.blocking_message()


def _blocking_client(inputs: Inputs) -> blocking.Client:
    return inputs.blocking_client()


def _payload(wanted: Any, inputs: Inputs) -> Any:
    message = inputs.attempt.message
    try:
        if wanted is bytes:
            return message.value
        return message.text if wanted is str else message.json(wanted)
    except _MISFITS as error:
        refusal = Reject if syntax_error(message.value) else NotUnderstood
        raise refusal(
            f"cannot decode the payload: {error if isinstance(error, ValueError) else repr(error)}"
        ) from error
