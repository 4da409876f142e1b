"""HTTP routes: /healthz (liveness), /readyz (readiness), /metrics (Prometheus), the console and its API.

A failed health check responds with status 503 and the reasons. The console's modules are imported on first use.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from cluster.auth.accounts import MONITORING
from gateways.common.http.messages import HttpRequest, HttpResponse, split_target
from gateways.common.http.policy import ConsolePolicy, check_origin
from gateways.common.http.responses import Refusal, json_response, method_not_allowed, response
from gateways.http.history import INTERVAL_MS, History
from node.monitoring.health import Health
from plait.version import __version__
from plait.wire.addresses import join_address, split_address
from plait.wire.errors import PlaitError
from replication.runtime.environment import Environment

if TYPE_CHECKING:
    from gateways.http.api.call import Routes
    from gateways.http.api.router import Api
    from node.broker import Broker

METRICS_TYPE = "text/plain; version=0.0.4; charset=utf-8"
"""Prometheus' text exposition format."""
READ_METHODS = (b"GET", b"HEAD")
API_PREFIX = "/api/"
TESTING_PREFIX = b"/api/v1/testing/"
STATIC_PREFIX = "/static/"

Scrape = Callable[[bool], Awaitable[bytes]]
"""Takes whether to include the metrics with names."""


class HttpRoutes:
    """Dispatches requests by path. Also works while the node is starting or stopping."""

    def __init__(
        self,
        env: Environment,
        health: Health,
        scrape: Scrape,
        policy: ConsolePolicy,
        read_static: Callable[[str], bytes | None],
        new_secret: Callable[[], bytes],
    ) -> None:
        """`read_static` returns a file of the console, or None. `new_secret` returns unpredictable bytes."""
        self.broker: Broker | None = None
        """Set while the node serves clients."""
        self.testing: Routes = {}
        """The API routes of the test controls."""
        self._env = env
        self._health = health
        self._scrape = scrape
        self._policy = policy
        self._read_static = read_static
        self._new_secret = new_secret
        self._history = History(env.clock)
        self._api: Api | None = None
        self._handlers: dict[str, Callable[[], Awaitable[HttpResponse]]] = {
            "/": self._index,
            "/healthz": self._healthz,
            "/readyz": self._readyz,
            "/metrics": self._metrics,
        }

    def console_url(self, scheme: str, address: str) -> str:
        """Return the console's URL for a listener bound to HOST:PORT, or "" if it is disabled."""
        if self._policy.why_disabled(self._login_required):
            return ""
        host, port = split_address(address)
        if host in ("0.0.0.0", "::"):  # all interfaces
            host = "localhost"
        return f"{scheme}://{join_address(host, port)}/"

    async def keep_history(self) -> None:
        """Sample the figures for the console's charts, until cancelled."""
        while True:
            await self._env.clock.sleep_ms(INTERVAL_MS)
            if self.broker is not None and not self._policy.why_disabled(self._login_required):
                with suppress(PlaitError):  # the node is stopping
                    await self._history.sample_if_due(self.broker)

    @property
    def _login_required(self) -> bool:
        return self.broker is not None and self.broker.auth.required

    async def respond(self, request: HttpRequest) -> HttpResponse:
        """Serve one request. Raises Refusal."""
        path, query = split_target(request.target)
        if path.startswith(API_PREFIX):
            if request.target.startswith(TESTING_PREFIX) and self.broker is not None and not self.testing:
                raise Refusal(404, "not_found", "this broker has no test controls; start it with --testing")
            self._check_console(request)
            check_origin(request.headers)
            return await self._open_api().respond(request, path, query)
        if request.body:
            raise Refusal(413, "bad_request", "requests with a body are not supported")
        if path not in self._handlers and not path.startswith(STATIC_PREFIX):
            return json_response(404, {"error": f"there is no page {path}", "pages": list(self._handlers)})
        if request.method not in READ_METHODS:
            raise method_not_allowed(request.method, ["GET", "HEAD"])
        if path.startswith(STATIC_PREFIX):
            return await self._asset(request, path.removeprefix(STATIC_PREFIX))
        if path == "/" and b"text/html" in request.headers.get(b"accept", b""):
            reason = self._policy.why_disabled(self._login_required)
            if reason:  # the browser gets the JSON index, whose field "console" says why the console is off
                return await self._index(console=reason)
            return await self._asset(request, "index.html")
        if path == "/metrics":
            self._policy.check_scraper(request.headers)
            if await self._may_scrape_names(request):
                return await self._metrics(with_names=True)
        if path == "/readyz" and query == "fast":  # also fails on a slow host, for load balancers
            return await self._readyz(*self._health.reasons_to_avoid())
        return await self._handlers[path]()

    def _check_console(self, request: HttpRequest) -> None:
        # If other machines can reach the console, access depends on whether authentication is on. The node knows
        # that only while it serves clients.
        if self.broker is None and self._policy.mode != "off" and not self._policy.loopback:
            raise self._not_serving()
        self._policy.check(request.headers, self._login_required)

    def _open_api(self) -> Api:
        if self.broker is None:
            raise self._not_serving()
        if self._api is None:
            from gateways.http.api.router import Api

            self._api = Api(self._env, self.broker, self._history, self._policy, self._new_secret, self.testing)
        return self._api

    def _not_serving(self) -> Refusal:
        reasons = "; ".join(self._health.readiness_failures()) or "it is starting"
        return Refusal(503, "unavailable", f"this node does not serve clients now: {reasons}")

    async def _asset(self, request: HttpRequest, name: str) -> HttpResponse:
        from gateways.http.assets import read_asset

        self._check_console(request)
        return await read_asset(self._env.tasks, self._read_static, name)

    async def _index(self, **more: str) -> HttpResponse:
        pages = [path for path in self._handlers if path != "/"]
        return json_response(
            200, {"broker": "plait", "version": __version__, **self._health.details(), "pages": pages, **more}
        )

    async def _healthz(self) -> HttpResponse:
        liveness_failures, _ = await self._health.of_host()
        return self._health_response("healthy", liveness_failures)

    async def _readyz(self, *other_reasons: str) -> HttpResponse:
        _, readiness_failures = await self._health.of_host()
        return self._health_response("ready", [*readiness_failures, *other_reasons])

    async def _metrics(self, with_names: bool = False) -> HttpResponse:
        return response(200, METRICS_TYPE, await self._scrape(with_names))

    async def _may_scrape_names(self, request: HttpRequest) -> bool:
        """Return whether a scraper may see the names in all namespaces. Raises Refusal for a wrong login."""
        broker = self.broker
        if broker is None:  # the node is starting or stopping, and cannot check a login
            return False
        if not broker.auth.required:
            return True
        if b"authorization" not in request.headers:
            return False
        from gateways.common.http.logins import check_credentials  # it imports the broker

        try:
            user = (await check_credentials(broker.auth, request, "http")).user
        except PlaitError as error:
            raise Refusal(503 if error.retriable else 401, error.code, error.message) from None
        if not (broker.access.is_administrator(user) or broker.access.has_tag(user, MONITORING)):
            raise Refusal(403, "permission_denied", f"user {user!r} needs the tag {MONITORING} to read metrics")
        return True

    def _health_response(self, check: str, reasons: list[str]) -> HttpResponse:
        body: dict[str, Any] = {check: not reasons, "reasons": reasons, **self._health.details()}
        return json_response(503 if reasons else 200, body)
