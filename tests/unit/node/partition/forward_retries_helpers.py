"""What test_forward_retries.py shares with other tests."""

from __future__ import annotations

from cluster.admission.limits import NodePressure
from cluster.admission.partition import PartitionAdmission
from cluster.catalogue.cluster_settings import ClusterSettings, limits_of
from cluster.model.topic_settings import Settings
from node.partition.publish import Publish, PublishHandler
from node.state.forward_dedup import ForwardId
from node.state.machine import PartitionState
from plait.wire.batch import encode_batch as batch_with
from plait.wire.batch import read_header
from replication.machine.interface import Entry


class Leader:
    """The publishing side of one partition; `commit` applies what is proposed."""

    def __init__(self, settings: Settings, state: PartitionState | None = None) -> None:
        self.state = state or PartitionState(is_queue=True)
        self.publishing = PublishHandler(
            "jobs/0",
            0,
            self.state,
            PartitionAdmission(limits_of(settings, ClusterSettings()), NodePressure(), 0),
        )
        self.publishing.begin_term(1_000)
        self.index = 0

    def send(self, origin: ForwardId, client: str = "node 2.1/c") -> Publish:
        batch = batch_with([b"x"], 1_000)
        publish = Publish(batch, read_header(batch), client, origin)
        self.publishing.offer(publish, 0)
        return publish

    def commit(self) -> None:
        proposals, self.publishing.proposals = self.publishing.proposals, []
        for proposal, publish in proposals:
            self.index += 1
            entry = Entry(
                self.index, 1, proposal.kind, proposal.base_offset, proposal.record_count, proposal.payload
            )
            ((offset, stamp_ms),) = self.state.apply(entry)
            self.publishing.on_committed(publish, offset, stamp_ms, 0)
