"""A Kafka session without a broker, whose test answers the requests."""

from unittest.mock import Mock

from cluster.admission.limits import NodePressure
from cluster.auth.principal import ANONYMOUS
from gateways.common.limits import ListenerLimits
from gateways.kafka.metrics import Counters
from gateways.kafka.options import KafkaOptions
from gateways.kafka.session import Session
from replication.runtime.promise import Promise


class Scripted:
    def __init__(self, apis, login_required=False):
        self.started = []
        """The requests whose handlers have run, each with the promise of its response."""
        self.driver, node = Mock(), Mock()
        self.driver.certificate_names.return_value = ()
        node.auth.new_login.return_value.required = login_required
        node.auth.new_login.return_value.principal = ANONYMOUS
        node.pressure = NodePressure()
        node.access.listeners = {}
        routes = {api.key: (api, self._handle) for api in apis}
        self.session = Session(
            Mock(), node, ListenerLimits(), KafkaOptions(), "test", self.driver, routes, Counters(), {}, Mock()
        )

    def _handle(self, request):
        self.started.append((request, promise := Promise()))
        return promise

    def answer(self, index, response):
        self.started[index][1].resolve(response)

    def responses(self):
        """Take the output, and return the correlation id and the body of each response."""
        data, found = b"".join(iter(self.session.write_buffer.take, b"")), []
        while data:
            end = 4 + int.from_bytes(data[:4])
            found.append((int.from_bytes(data[4:8]), data[8:end]))
            data = data[end:]
        return found
