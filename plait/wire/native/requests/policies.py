"""Requests for the policies of the connection's namespace."""

from typing import Annotated, Any

from plait.wire.native.declaration import Request, request
from plait.wire.native.fields import Check


def _of_type(kind: type, description: str) -> Check:
    """The broker checks the value, and explains what it accepts."""

    def check(value: Any) -> Any:
        if type(value) is not kind:
            raise ValueError(f"must be {description}")
        return value

    return check


@request(190, "SET_POLICY")
class SetPolicy(Request):
    """The response is a map that says whether the policy was `created`."""

    name: str
    pattern: Annotated[str, _of_type(str, "text")]
    apply_to: str
    priority: Annotated[int, _of_type(int, "a whole number")]
    definition: dict[str, Any]
    operator: bool


@request(191, "POLICIES", read_only=True)
class ListPolicies(Request):
    """List the policies and operator policies."""


@request(192, "DELETE_POLICY")
class DeletePolicy(Request):
    """The response is a map that says whether a policy was `deleted`."""

    name: str
    operator: bool
