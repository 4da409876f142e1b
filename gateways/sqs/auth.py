"""Authentication of each request."""

from __future__ import annotations

from collections.abc import Awaitable

from cluster.auth.principal import ANONYMOUS
from gateways.sqs.errors import AwsError
from gateways.sqs.request import Context, Request


class Authenticator:
    def __init__(self, context: Context) -> None:
        self._node = context.node
        self._anonymous = context.node.session(ANONYMOUS, "")

    def authenticate(self, request: Request) -> Awaitable[None] | None:
        """Set the request's `principal` and `broker`, or return a coroutine that does. Raises AwsError."""
        if self._node.auth.required:
            raise AwsError("InvalidClientTokenId", "The security token included in the request is invalid.")
        request.principal, request.broker = ANONYMOUS, self._anonymous
        return None
