"""Turns a task's arguments and its result into JSON, and back, by the function's annotations.

A job's message is one JSON object, with each argument under its parameter's name.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from types import SimpleNamespace
from typing import Any, get_args, get_origin, get_type_hints

import msgspec

from plait.client.messages.values import check_decodable, decode_json
from plait.client.queues.jobs import parse_id
from plait.tasks.job import Job
from plait.tasks.link import Link
from plait.tasks.round_trip import encode_as
from plait.wire.errors import NotFound, SettingInvalid

_split = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


def resolve_annotation(function: Callable[..., Any], annotation: Any, scope: Mapping[str, Any]) -> Any:
    """Evaluate one of a function's annotations. Raises NameError or AttributeError.

    The others may use names that are imported only for type checking.
    """
    inner = inspect.unwrap(function.func if isinstance(function, partial) else function)
    annotated = SimpleNamespace(__annotations__={"value": annotation})
    hints = get_type_hints(annotated, getattr(inner, "__globals__", {}), dict(scope), include_extras=True)
    return hints["value"]


class Signature:
    def __init__(self, name: str, function: Callable[..., Any], scope: Mapping[str, Any]) -> None:
        """`scope` has the local names that string annotations may use. Raises SettingInvalid."""
        self._name = name
        self._signature = inspect.signature(function)
        self._types: dict[str, Any] = {}
        self._job_results: dict[str, Any] = {}
        """For each parameter that takes a list of jobs, the type of their results."""
        parameters = self._signature.parameters.values()
        self._positional = [each.name for each in parameters if each.kind is not each.KEYWORD_ONLY]
        self._required = [each.name for each in parameters if each.default is each.empty]
        self._defaults = {each.name: each.default for each in parameters if each.default is not each.empty}
        for parameter in parameters:
            self._add_parameter(parameter, self._resolve(function, parameter.annotation, scope, parameter.name))
        self.result_type = self._resolve(function, self._signature.return_annotation, scope, "return")
        self._check_decodable(self.result_type, "its result")

    @property
    def takes_jobs_first(self) -> bool:
        return next(iter(self._signature.parameters), None) in self._job_results

    def encode(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bytes:
        """Raises TypeError or ValueError for arguments that the task could not be called with."""
        try:
            arguments = self._signature.bind(*args, **kwargs).arguments
        except TypeError as error:
            raise TypeError(f"{self._name}(): {error}") from None
        return msgspec.json.encode({name: self._encode_one(name, value) for name, value in arguments.items()})

    def decode(self, data: bytes, link: Link) -> tuple[list[Any], dict[str, Any]]:
        """Return the positional and the keyword arguments. Raises ValueError if they do not fit."""
        try:
            encoded = _split(data)
        except (msgspec.DecodeError, RecursionError) as error:
            raise ValueError(f"the message is not a JSON object: {error}") from None
        for name in self._required:
            if name not in encoded:
                raise ValueError(f"the argument {name!r} is missing")
        values = self._defaults.copy()
        for name, raw in encoded.items():
            values[name] = self._decode_one(name, bytes(raw), link)
        return [values.pop(name) for name in self._positional], values

    def _encode_one(self, name: str, value: Any) -> msgspec.Raw:
        try:
            return msgspec.Raw(
                encode_as(_ids_of(value) if name in self._job_results else value, self._types[name])
            )
        except (TypeError, ValueError) as error:
            raise TypeError(f"{self._name}(): the argument {name!r} is invalid: {error}") from error

    def _decode_one(self, name: str, data: bytes, link: Link) -> Any:
        if name not in self._types:
            raise ValueError(f"{self._name} has no parameter {name!r:.100}")
        try:
            value = decode_json(data, self._types[name])
            if name in self._job_results:
                return [Job(link, parse_id(job_id), None, self._job_results[name]) for job_id in value]
        except (ValueError, NotFound) as error:
            raise ValueError(f"the argument {name!r} is invalid: {error.__cause__ or error}") from error
        return value

    def _add_parameter(self, parameter: inspect.Parameter, wanted: Any) -> None:
        if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
            raise SettingInvalid(
                f"Task {self._name} cannot take {parameter}, because each argument is sent under its parameter's "
                "name. Take a list or a dict instead."
            )
        item, *_ = get_args(wanted) or (None,)
        if get_origin(wanted) in (list, Sequence) and (get_origin(item) or item) is Job:
            (self._job_results[parameter.name],) = get_args(item) or (Any,)
            wanted = list[str]
        elif getattr(wanted, "__module__", "").startswith("plait."):
            raise SettingInvalid(
                f"Task {self._name} cannot take {parameter.name!r} as {wanted.__name__}, because its caller "
                "passes all its arguments. Call plait.current_attempt() in it, or enqueue a job's id."
            )
        self._check_decodable(wanted, repr(parameter.name))
        self._types[parameter.name] = wanted

    def _resolve(self, function: Callable[..., Any], annotation: Any, scope: Mapping[str, Any], name: str) -> Any:
        if annotation is inspect.Parameter.empty:
            return Any
        try:
            return resolve_annotation(function, annotation, scope)
        except (NameError, AttributeError) as error:
            raise SettingInvalid(
                f"Cannot resolve the annotation of {name!r} in task {self._name}: {error}. Import the type at run "
                "time, outside `if TYPE_CHECKING`."
            ) from None

    def _check_decodable(self, wanted: Any, what: str) -> None:
        try:
            check_decodable(wanted)
        except TypeError as error:
            raise SettingInvalid(f"Task {self._name} cannot send {what} as JSON: {error}") from None


def _ids_of(jobs: Any) -> list[str]:
    if not isinstance(jobs, list | tuple) or not all(isinstance(job, Job) for job in jobs):
        raise TypeError("it must be a list of jobs")
    return [job.id for job in jobs]
