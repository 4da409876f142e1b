"""The check of new connections after a reload."""

from types import SimpleNamespace

from replication.runtime.tls import TlsFailed
from server.new_links import NewLinkCheck


async def test_a_node_may_leave_during_the_check():
    links = {node: SimpleNamespace(address=(f"node-{node}", 1)) for node in (2, 3)}

    async def connect(host, port):
        links.pop(3, None)
        raise TlsFailed("unknown CA")

    environment = SimpleNamespace(network=SimpleNamespace(connect=connect))
    peers = SimpleNamespace(nodes_up=lambda: list(links), link=links.__getitem__, environment=environment)
    certificate = SimpleNamespace(contexts="old")
    check = NewLinkCheck(certificate)
    certificate.contexts = "new"
    await check.check(peers)
    await check.check(peers)
    assert [each.cause for each in check.problems] == ["the next connection to node 2 would fail: unknown CA"]
