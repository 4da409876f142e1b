"""The listener of a gateway that speaks HTTP."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Awaitable, Callable

import trio

from gateways.common.connection import Connection
from gateways.common.counters import ListenerCounters
from gateways.common.http.messages import Headers, HttpRequest, HttpResponse
from gateways.common.http.session import CLOSE, IDLE_TIMEOUT_S, HttpSession, status_of
from gateways.common.limits import ListenerLimits
from gateways.common.listener import CHECKS_PER_TIMEOUT, Listener
from plait.wire.errors import PlaitError
from replication.runtime.environment import Environment

SAMPLER_RESTART_MS = 60_000


class HttpListener(Listener):
    """Accepts HTTP connections. A subclass supplies `handle`, `refusal` and `body_bytes_max`.

    Those make it the `Application` (session.py) to which each `HttpSession` passes its requests.
    """

    tls_scheme = "https://"
    handshake = "HTTP request"
    body_bytes_max: int

    def __init__(self, env: Environment, host: str, port: int, limits: ListenerLimits) -> None:
        super().__init__(env, host, port, limits, ListenerCounters())
        self.heartbeat_interval_s = IDLE_TIMEOUT_S / CHECKS_PER_TIMEOUT

    @abstractmethod
    def handle(self, request: HttpRequest) -> None: ...

    @abstractmethod
    def refusal(self, status: int, message: str, headers: Headers) -> HttpResponse: ...

    async def run_with_sampler(self, sampler: Callable[[], Awaitable[None]]) -> None:
        """Serve, while `sampler` collects statistics in the background. Restart it if it fails."""

        async def keep_sampling() -> None:
            while True:
                try:
                    await sampler()
                except Exception as error:  # statistics are no reason to stop the node
                    self._log.error("sampling statistics failed", exc_info=error)
                await self.clock.sleep_ms(SAMPLER_RESTART_MS)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(keep_sampling, name=f"{self.protocol} sampler")
            await super().run()
            nursery.cancel_scope.cancel()

    def new_session(self, connection: Connection) -> HttpSession:
        return HttpSession(self, self.limits, connection)

    def identify(self, session: HttpSession) -> tuple[str, str, str]:
        namespace = ""
        return session.user, namespace, session.user_agent.decode("latin-1")

    def suggest_other_host(self, session: HttpSession) -> None:
        session.closes_after_response = True  # a load balancer then chooses again

    def encode_refusal(self, error: PlaitError) -> bytes:
        response = self.refusal(status_of(error), error.message, {})
        return response.encode_head(CLOSE) + response.body

    def on_heartbeat_timeout(self, connection: Connection, timeout_s: float) -> None:
        """Neither count nor log it, because closing an idle connection is routine in HTTP."""
