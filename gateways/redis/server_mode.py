"""Tells StackExchange.Redis's two kinds of connection apart, since one port is both a Sentinel and a server.

That client begins every connection with `SENTINEL MASTERS`, `INFO replication` and `INFO server`, in one pipeline,
and takes the server's type from the last reply. It asks only a `sentinel` for the master, and selects a database
only on a `standalone` server. A connection for Sentinel sends neither CLIENT nor CONFIG before these commands, and
PING after them. An ordinary one sends CLUSTER, GET or ECHO after them.
"""

from __future__ import annotations

from gateways.redis.clients import Names
from gateways.redis.session import Session

STANDALONE = "standalone"
SENTINEL = "sentinel"
HANDSHAKE_MS = 500
"""How long the next command of a pipelined handshake may take to arrive."""
_POLL_MS = 5
_LIBRARY = "SE.Redis"


class ServerMode:
    """What a connection has shown of the kind of server that it expects."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self.name = STANDALONE
        """The `redis_mode` of INFO."""
        self.has_read_config = False
        self.may_be_probing = False
        """Whether a SENTINEL MASTERS may have come only to find the server's type."""
        self.is_decided = False
        """Whether `INFO server` has followed it. The client repeats both later, among its other commands."""

    def is_ordinary(self) -> bool:
        """Return whether the connection is known not to be for Sentinel, which has no CONFIG."""
        return self.has_read_config or self._session.state(Names).library.startswith(_LIBRARY)

    def is_anonymous(self) -> bool:
        return not self._session.state(Names).library

    async def decide(self) -> None:
        """Set `name` by the command that follows `INFO server`."""
        self.is_decided = True
        if await self._next_command() in (b"PING", b"SENTINEL", None):
            self.name = SENTINEL

    async def _next_command(self) -> bytes | None:
        for _ in range(HANDSHAKE_MS // _POLL_MS):
            if args := next(self._session.upcoming(), None):
                return args[0].upper()
            await self._session.env.clock.sleep_ms(_POLL_MS)
        return None
