"""The path of a request: find its action, authenticate, decode, run the handler and encode the response."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Mapping
from functools import partial
from typing import Any, get_type_hints

import msgspec

from gateways.common.http.messages import HttpRequest, HttpResponse
from gateways.common.http.responses import dated
from gateways.sqs import json_protocol, query_json, query_protocol, xml_responses
from gateways.sqs.auth import Authenticator
from gateways.sqs.errors import SNS, SQS, AwsError
from gateways.sqs.query_protocol import Form
from gateways.sqs.request import TARGET_HEADER, Context, Handler, Handlers, Request, Result
from plait.wire.mirror.operations import CLUSTER_HEADER
from replication.runtime.promise import Promise, start

_QUEUE_PATH = re.compile(rb"/(?:[a-z0-9-]+\.)?\d{12}/[^/?]")


class Route:
    """A handler, with the decoders for the type of its second argument."""

    def __init__(self, handler: Handler) -> None:
        params = list(get_type_hints(handler).values())[1]
        self.handler = handler
        self.decoder = msgspec.json.Decoder(params, strict=False)
        self.shape: Any = msgspec.inspect.type_info(params)


class Dispatcher:
    def __init__(self, context: Context, handlers: Mapping[str, Handlers]) -> None:
        self.counters = context.metrics
        self._context = context
        self._authenticator = Authenticator(context)
        self._routes = {
            (service, action): Route(handler)
            for service, actions in handlers.items()
            for action, handler in actions.items()
        }

    def handle(self, http: HttpRequest) -> None:
        request = Request(self._context, http)
        try:
            form = self._identify(request)
            pending = self._authenticator.authenticate(request)
            result = self._call(request, form) if pending is None else self._call_after(pending, request, form)
        except Exception as error:  # `_fail` logs a bug
            self._fail(request, error)
            return
        if isinstance(result, dict):
            self._reply(request, result)
            return
        if not isinstance(result, Promise):
            result = start(self._context.node.tasks, "sqs request", result, cancellable=True)
        http.cancel = result.abandon
        result.then(partial(self._on_done, request))

    def encode_error(
        self, error: AwsError, service: str = SQS, *, is_json: bool = False, wants_json: bool = False
    ) -> HttpResponse:
        self.counters.errors[error.shape] += 1
        if is_json:
            response = json_protocol.encode_error(error, self._context.new_id())
        else:
            encoding = query_json if wants_json and error.shape != "UnknownOperationException" else xml_responses
            response = encoding.encode_error(service, error, self._context.new_id())
        # The SDKs correct their clock from this header, and then retry any error with the status 403.
        if error.shape == "SignatureDoesNotMatch":
            return dated(response, self._context.env.clock.wall_ms())
        return response

    def _identify(self, request: Request) -> Form | None:
        """Set the request's service and action. Return its form, if it uses the Query protocol."""
        http, form = request.http, None
        if http.method not in (b"POST", b"GET"):
            raise AwsError("InvalidAction", f"The method {http.method.decode()} is not allowed; use POST.", 405)
        if request.is_json:
            action = http.headers[TARGET_HEADER].decode("latin-1").removeprefix(json_protocol.TARGET_PREFIX)
        else:
            form = query_protocol.parse_form(http)
            action = str(form.get("Action", ""))
            usual = SNS if (SNS, action) in self._routes and (SQS, action) not in self._routes else SQS
            request.service = query_protocol.VERSIONS.get(str(form.get("Version")), usual)
        is_to_queue = form is not None and _QUEUE_PATH.match(http.target)
        if not action:
            if is_to_queue:
                raise AwsError("UnknownOperationException", "The request has no Action.")
            raise AwsError("MissingAction", "The request has no Action. This port serves SQS and SNS clients.")
        if (request.service, action) not in self._routes or (
            is_to_queue and action in ("CreateQueue", "ListQueues")
        ):
            raise AwsError("InvalidAction", f"The action {action[:100]} is not valid for this endpoint.")
        request.action = action
        http.long_poll = action == "ReceiveMessage"
        self.counters.requests[request.service, action] += 1
        return form

    def _call(self, request: Request, form: Form | None) -> Result | Promise[Result] | Awaitable[Result]:
        route = self._routes[request.service, request.action]
        if form is None:
            params = json_protocol.decode(request.http.body, route.decoder)
        else:
            params = query_protocol.decode(form, request.service, request.action, route.shape)
        request.http.body = b""  # a long poll would hold it
        return route.handler(request, params)

    async def _call_after(self, authentication: Awaitable[None], request: Request, form: Form | None) -> Result:
        await authentication
        result = self._call(request, form)
        if isinstance(result, dict):
            return result
        return await (result.wait() if isinstance(result, Promise) else result)

    def _on_done(self, request: Request, promise: Promise[Result]) -> None:
        if promise.error is not None:
            self._fail(request, promise.error)
        else:
            self._reply(request, promise.result())

    def _reply(self, request: Request, result: Result) -> None:
        request_id = self._context.new_id()
        try:
            if request.is_json:
                response = json_protocol.encode_result(result, request_id)
            else:
                encoding = query_json if request.wants_json else xml_responses
                response = encoding.encode_result(request.service, request.action, result, request_id)
            if request.action == "ListQueues":  # lets a mirror check that it has reached the right cluster
                response.headers += f"{CLUSTER_HEADER}: {request.broker.cluster_id}\r\n".encode()
        except Exception as error:  # a result that cannot be encoded is a bug
            self._fail(request, error)
        else:
            request.http.respond(response)

    def _fail(self, request: Request, error: Exception) -> None:
        response = self.encode_error(
            request.error(error), request.service, is_json=request.is_json, wants_json=request.wants_json
        )
        request.http.respond(response)
