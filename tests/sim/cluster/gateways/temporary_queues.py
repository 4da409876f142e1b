"""Replies to temporary queues on all nodes, whose consumers sometimes have no room."""

from functools import partial

from node.broker.exchanges.publisher import Destinations
from tests.sim.cluster.gateways.workload import ACKNOWLEDGED, Workload, outcome, surely


class TemporaryQueues(Workload):
    clients_per_node = 1

    def __init__(self, world):
        super().__init__(world)
        self.declare("requests", {})
        self.owners, self.received, self.sent = {}, {}, {}

    async def run(self, client):
        publisher, pending = client.broker.exchange_publisher, []
        while not self.healed.is_set():
            if not pending or client.random.random() < 0.02:
                self._open(client)
            name = client.random.choice([*self.owners][-4:])
            for _ in range(client.random.choice((1, 1, 5))):
                plan, value = publisher.plan(Destinations([], deferred=[name]), "", None), client.next_value()
                pending.append(publisher.publish(plan, value, None, (), client.name, ACKNOWLEDGED))
                self.sent[name].append((client, value, pending[-1]))
            await client.think()
        for promise in pending:
            await outcome(promise)

    def _open(self, client):
        broker, name = client.broker, client.broker.temporary.name(client.random.randbytes(11).hex())

        async def create():
            await broker.admin.create(
                "queue", name, {"exclusive": broker.exclusives.begin("c"), "replicas": 1}
            ).wait()
            broker.temporary.forget(name)

        def receive(value, *_):
            return client.random.random() > 0.01 and not self.received[name].append(value)

        assert broker.temporary.defer(name, create)
        self.owners[name], self.received[name], self.sent[name] = client, [], []
        broker.temporary.receivers[name] = receive
        client.route(["requests"], client.next_value(), (), ACKNOWLEDGED)

    async def finish(self, client):
        for name, owner in self.owners.items():
            sent, received = self.sent[name], self.received[name]
            for sender in dict.fromkeys(each for each, _, _ in sent):
                direct = [value for value in received if value.split()[0] == sender.name.encode()]
                if direct != [value for each, value, _ in sent if each is sender][: len(direct)]:
                    self.broken(f"{name}: {sender.name}'s messages were repeated, reordered or skipped: {direct}")
            if not owner.life.dead and (status := await surely(owner, partial(_status, owner, name))):
                due = sum(bool(promise.value) or not each.life.dead for each, _, promise in sent)
                if not due <= len(received) + status.ready <= len(sent):
                    self.broken(
                        f"{name}: {len(received)} delivered and {status.ready} stored, of {due} to {len(sent)}"
                    )


async def _status(owner, name):
    return await owner.broker.declared.status(name, "c", False, True).wait()
