"""Requests that manage permissions and namespaces. A namespace of "" is the default namespace."""

from collections.abc import Sequence
from typing import Annotated

from plait.wire.native.declaration import Request, request
from plait.wire.native.fields import texts

PATTERNS_MAX = 100
"""Maximum patterns for each right in one request."""


_PATTERNS = texts(PATTERNS_MAX)  # checks that a field is a list of at most this many strings


@request(95, "GRANT")
class GrantPermissions(Request):
    """Add patterns to a user's permissions. The response lists the user's permissions by namespace."""

    user: str
    namespace: str
    read: Annotated[Sequence[str], _PATTERNS]
    write: Annotated[Sequence[str], _PATTERNS]
    configure: Annotated[Sequence[str], _PATTERNS]


@request(96, "REVOKE")
class RevokePermissions(GrantPermissions):
    """Remove patterns."""

    everything: bool
    """Whether to remove all patterns in the namespace, and not only the given ones."""


@request(210, "CHANGE_RIGHTS")
class ChangeRights(GrantPermissions):
    """Like GRANT, or like REVOKE if `remove` is set, but also for the rights `view`, `group` and `create`."""

    view: Annotated[Sequence[str], _PATTERNS]
    group: Annotated[Sequence[str], _PATTERNS]
    create: Annotated[Sequence[str], _PATTERNS]
    remove: bool


@request(211, "SET_DEFAULT_NAMESPACE")
class SetDefaultNamespace(Request):
    """Set the namespace of a user's Kafka, SQS and Redis clients."""

    user: str
    namespace: str


@request(97, "CREATE_NAMESPACE")
class CreateNamespace(Request):
    """Register a namespace. The response is a map with the `adopted` queues and topics."""

    name: str
    adopt: bool
    """Whether existing queues and topics with the namespace's prefix may become part of it."""


@request(98, "NAMESPACES", read_only=True)
class ListNamespaces(Request):
    """List the registered namespaces."""


@request(99, "DELETE_NAMESPACE")
class DeleteNamespace(Request):
    name: str


@request(222, "FORCE_DELETE_NAMESPACE")
class ForceDeleteNamespace(DeleteNamespace):
    """Delete a namespace together with its queues and topics."""
