"""The listener of the management API. The endpoints are imported on first use, to keep startup fast."""

from __future__ import annotations

from contextlib import closing, suppress
from urllib.parse import parse_qsl

import trio

from gateways.amqp.errors import AmqpError
from gateways.amqp.management.call import ApiError, Call, Status, Surroundings
from gateways.amqp.management.rates import Rates
from gateways.common.http.logins import basic_credentials, check_credentials
from gateways.common.http.messages import Headers, HttpRequest, HttpResponse, split_target
from gateways.common.http.policy import ConsolePolicy, check_origin
from gateways.common.http.responses import Refusal, json_response, response
from gateways.common.http.server import HttpListener
from gateways.common.limits import ListenerLimits
from plait.wire.errors import AuthenticationFailed, BadRequest, PlaitError
from replication.runtime.environment import Environment

PREFIX = "/api/"
BODY_BYTES_MAX = 24 << 20
"""Fits a message of 16 MiB in base64."""
READS_MAX = 8
"""How many GET and HEAD requests run at a time. Others wait, which bounds the memory for large responses."""
UNQUEUED = ("health/", "healthchecks/", "aliveness-test/")
"""The paths that do not count against READS_MAX."""
CHALLENGE = 'WWW-Authenticate: Basic realm="RabbitMQ Management"\r\n'


class ManagementGateway(HttpListener):
    protocol = "rabbitmq_api"
    logger_name = "plait.gateways.rabbitmq_api"
    body_bytes_max = BODY_BYTES_MAX

    def __init__(
        self,
        env: Environment,
        around: Surroundings,
        host: str,
        port: int,
        limits: ListenerLimits,
        policy: ConsolePolicy,
    ) -> None:
        super().__init__(env, host, port, limits)
        self.env = env
        self.around = around
        self.rates = Rates(around.broker)
        self._policy = policy
        self._reads = trio.CapacityLimiter(READS_MAX)

    async def run(self) -> None:
        await self.run_with_sampler(self.rates.run)

    def handle(self, request: HttpRequest) -> None:
        scope = trio.CancelScope()
        # A change is completed even if its client leaves.
        request.cancel = scope.cancel if request.method in (b"GET", b"HEAD") else _carry_on
        self.around.broker.tasks.spawn("rabbitmq api request", self._respond, request, scope)

    def refusal(self, status: int, message: str, headers: Headers) -> HttpResponse:
        return json_response(
            status, {"error": "bad_request" if status < 500 else "unavailable", "reason": message}
        )

    async def _respond(self, request: HttpRequest, scope: trio.CancelScope) -> None:
        with scope:
            try:
                built = await self._build_response(request)
            except Exception as error:  # a bug in a handler fails only this request
                self.counters.internal_errors += 1
                self._log.error("request failed", path=split_target(request.target)[0], exc_info=error)
                built = self.refusal(500, "the broker failed on this request; its log has the details", {})
            request.respond(built)

    async def _build_response(self, request: HttpRequest) -> HttpResponse:
        try:
            return _response(await self._serve_request(request))
        except Refusal as error:
            return json_response(error.status, {"error": error.code, "reason": str(error)})
        except ApiError as error:
            return json_response(error.status, error.body, error.headers)

    async def _serve_request(self, request: HttpRequest) -> object:
        from gateways.amqp.management.routes import find_route, translate

        self._policy.check(request.headers, self.around.broker.auth.required)
        check_origin(request.headers)
        if request.method not in (b"GET", b"HEAD"):
            self._policy.check_may_change()
        path, query = split_target(request.target)
        if not path.startswith(PREFIX):
            raise ApiError(
                404, "Object Not Found", f"this port serves only {PREFIX}; the console is on the --http port"
            )
        path = path.removeprefix(PREFIX)
        try:
            try:
                handler, names = find_route(request.method.decode(), path)
                parameters = dict(parse_qsl(query, errors="strict"))
            except UnicodeError:
                raise BadRequest("the URL is not valid UTF-8; percent-encode names as UTF-8") from None
            with closing(await self._log_in(request, parameters)) as call:
                if request.method not in (b"GET", b"HEAD") or path.startswith(UNQUEUED):
                    return await handler(call, *names)
                async with self._reads:
                    return await handler(call, *names)
        except (AmqpError, PlaitError) as error:
            raise translate(error) from None

    async def _log_in(self, request: HttpRequest, parameters: dict[str, str]) -> Call:
        auth = self.around.broker.auth
        if auth.required and b"authorization" not in request.headers:
            raise ApiError(401, "not_authorized", "this cluster requires Basic credentials", CHALLENGE)
        principal = await check_credentials(auth, request, self.protocol)
        request.user = principal.user
        user = principal.user or "guest"
        if not auth.required:  # any credentials pass, but the client is shown under the name that it gave
            with suppress(AuthenticationFailed):
                user = basic_credentials(request)[0]
        return Call(self.env, self.around, self.rates, request, principal, user, parameters)


def _response(result: object) -> HttpResponse:
    if result is None:
        result = Status(204)
    if not isinstance(result, Status):
        return json_response(200, result)
    if result.body is None:
        return response(result.code, "application/json", b"", result.headers)
    return json_response(result.code, result.body, result.headers)


def _carry_on() -> None:
    """Do nothing. This is the `cancel` of a request that must complete.

    None would not do, because `Call.client_left` takes it to mean that the client has disconnected.
    """
