"""A dispatcher without a broker."""

from random import Random
from types import SimpleNamespace
from unittest.mock import Mock

from gateways.common.counters import ListenerCounters
from gateways.common.http.messages import HttpRequest
from gateways.sqs.dispatch import Dispatcher
from gateways.sqs.request import Context


class ScriptedDispatch:
    """Each action of `params` records its parameters in `calls`, and returns or raises `outcome`."""

    def __init__(self, params):
        self.calls, self.outcome = [], {}
        node = Mock()
        node.auth.required = False
        node.access.listeners = {}
        env = SimpleNamespace(random=Random(0), clock=SimpleNamespace(wall_ms=lambda: 0))
        self.context = Context(env, node, ListenerCounters(), "http", "127.0.0.1:9324")
        handlers = {
            service: {action: self._handler(kind) for action, kind in actions.items()}
            for service, actions in params.items()
        }
        self._dispatcher = Dispatcher(self.context, handlers)

    def _handler(self, kind):
        def handler(request: object, params: kind):
            self.request = request
            self.calls.append(params)
            if isinstance(self.outcome, Exception):
                raise self.outcome
            return self.outcome

        return handler

    def send(self, body, target=b"/", headers=None, method=b"POST"):
        """Return the response, or None if there is none yet."""
        self.calls.clear()
        responses = []
        http = HttpRequest(method, target, headers or {})
        http.body, http.peer_host, http.respond = body, "127.0.0.1", responses.append
        self._dispatcher.handle(http)
        return responses[0] if responses else None

    def send_json(self, action, body, **headers):
        named = {name.replace("_", "-").encode(): value for name, value in headers.items()}
        return self.send(body, headers={b"x-amz-target": b"AmazonSQS." + action.encode(), **named})
