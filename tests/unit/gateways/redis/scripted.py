"""A Redis session without a broker, whose test answers the commands XADD, READ and BLOCK."""

from unittest.mock import Mock

from cluster.admission.limits import NodePressure
from cluster.auth.principal import ANONYMOUS
from gateways.common.limits import ListenerLimits
from gateways.redis.pipeline import Pipeline
from gateways.redis.session import Context, Session
from gateways.redis.table import Command, CommandTable, Sharing
from replication.runtime.promise import Promise


def pack(*args):
    return b"*%d\r\n" % len(args) + b"".join(b"$%d\r\n%b\r\n" % (len(each), each) for each in args)


class Scripted:
    def __init__(self, handlers=(), login_required=False):
        self.started = []
        """The promises of the commands that have started."""
        self.driver, node, env = Mock(), Mock(), Mock()
        node.access.listeners, node.siblings.count = {}, 1
        env.clock.monotonic_ns.return_value = env.clock.wall_ms.return_value = 0
        node.pressure = NodePressure()
        self.driver.certificate_names.return_value = ()
        node.auth.new_login.return_value.required = login_required
        node.auth.new_login.return_value.principal = ANONYMOUS
        table = {
            "XADD": Command(self._handle, -2, Sharing.ALWAYS),
            "READ": Command(self._handle, -1),
            "BLOCK": Command(self._handle, -1, blocking=True),
            **dict(handlers),
        }
        self.session = Session(
            Context(env, node, ListenerLimits(), CommandTable(table), Pipeline, 0), 1, self.driver
        )

    def _handle(self, request):
        self.started.append(promise := Promise())
        return promise

    def output(self):
        return b"".join(iter(self.session.write_buffer.take, b""))
