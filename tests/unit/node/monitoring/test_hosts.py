"""What is sent about the largest cluster fits in its frames."""

from __future__ import annotations

import cbor2

from cluster.model.nodes import Node
from node.metadata.join import first_addresses
from node.monitoring.hosts import SUMMED, host_status
from plait.wire.native.frames import HEAD_BYTES_MAX
from replication.peers.join import Joined, read_joined
from replication.peers.protocol import HANDSHAKE_BYTES_MAX

ADDRESS = "plait-29.plait-nodes.production.svc.cluster.local:6166"


def test_the_status_of_thirty_hosts_of_sixteen_shards_fits_in_a_response():
    report = dict.fromkeys(SUMMED, 100_000) | {"lagging": [], "limits_reached": {}, "hears": list(range(30))}
    report["not_ready"] = ["this node is checking whether its replicas have caught up"]
    shards = [
        Node(500 + n, "plait-29", 1, 0, ADDRESS, ADDRESS, host=n and 500, shard=n, shards=16) for n in range(16)
    ]
    status = host_status(shards, {node.node_id: report for node in shards})
    assert status["leads"] == 1_600_000
    assert len(cbor2.dumps([status] * 30)) < HEAD_BYTES_MAX * 3 // 4


def test_a_join_response_has_the_first_addresses_that_fit():
    addresses = first_addresses(dict.fromkeys(range(1, 481), ADDRESS))
    header = Joined(1, "c" * 128, 481, addresses).to_header()
    assert len(cbor2.dumps(header)) < HANDSHAKE_BYTES_MAX - 128
    assert list(read_joined(header).addresses)[:30] == list(range(1, 31))
