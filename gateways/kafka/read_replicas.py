"""Sends a consumer with `client.rack` to a replica in its rack, and back to the leader (KIP-392).

A follower that cannot serve a fetch names the leader as the preferred replica. It does not answer with an
error, because librdkafka would then keep fetching from that follower.
"""

from __future__ import annotations

from gateways.kafka.errors import Code, KafkaError
from gateways.kafka.session import Request
from gateways.kafka.topics import NO_NODE, Topics, check_epoch, check_partition
from node.broker import PartitionFetch, TopicView


class ReadElsewhere(KafkaError):
    """Redirects the fetch of a partition. The client gets no error, and fetches from `node_id` next."""

    def __init__(self, node_id: int) -> None:
        super().__init__(Code.NONE)
        self.node_id = node_id


def choose_replica(request: Request, topic: TopicView, fetch: PartitionFetch, current_leader_epoch: int) -> None:
    """Raise ReadElsewhere or KafkaError, unless this node should serve the fetch."""
    topics = request.session.state(Topics)
    topology = request.broker.topology
    rack = request.body.rack_id
    check_partition(topic, fetch.partition)
    leader, epoch = topics.leader(topic, fetch.partition)
    is_in_client_rack = topology.is_in_rack(rack)
    if leader == NO_NODE:
        others = [node for node in topology.replicas(topic, fetch.partition) if node != topology.node_id]
        # If only this node has lost contact with the cluster, another replica will know the leader.
        if is_in_client_rack and others and topics.seems_cut_off():
            raise ReadElsewhere(request.session.env.random.choice(others))
        raise KafkaError(Code.NOT_LEADER_OR_FOLLOWER, f"{topic.name}-{fetch.partition} has no leader")
    check_epoch(epoch, current_leader_epoch)
    if leader != topology.node_id:  # a follower serves only clients in its rack, and only if it is up to date
        if not (is_in_client_rack and topology.has_current_follower(topic, fetch.partition)):
            raise ReadElsewhere(leader)
        fetch.nearest = True  # read this follower's own copy
    elif not is_in_client_rack:  # the leader is in another rack, so it looks for a follower in the client's
        listener = request.session.options.listener
        follower = topology.read_replica(topic, fetch.partition, rack, fetch.offset, listener)
        if follower:
            raise ReadElsewhere(follower)
