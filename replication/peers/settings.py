"""Timeouts and limits of the links between nodes."""

from __future__ import annotations

from dataclasses import dataclass, replace

KIBIBYTE = 1 << 10
MEBIBYTE = 1 << 20


@dataclass(frozen=True, slots=True)
class PeerSettings:
    """Peer link settings. `beat_ms` and `silence_ms` must be the same on all nodes."""

    beat_ms: int = 200
    """Interval between node heartbeats."""
    silence_ms: int = 1_000
    """Silence after which a peer is marked as down and its connections are closed."""
    busy_ms: int = 5_000
    """For how long a connected peer may be silent after it has announced that it is handling a large record."""
    handshake_ms: int = 2_000
    """Timeout for completing the handshake."""
    connect_ms: int = 2_000
    """Timeout for establishing a TCP connection."""
    backoff_min_ms: int = 50
    """Maximum delay before the first reconnect attempt. Doubles with each failure."""
    backoff_max_ms: int = 2_000
    """Upper bound of the reconnect delay."""
    stall_ms: int = 10_000
    """Time that a write may block before the connection is closed."""
    is_key_provisional: bool = False
    """Whether peers without an optional key must retry until `Peers.settle_key` has said if they need it."""
    handshakes_max: int = 64
    """Maximum pending incoming handshakes. A further one evicts the oldest."""
    peers_max: int = 1_024
    """Number of links at which unknown nodes are refused."""
    queue_messages: int = 65_536
    """Maximum Raft messages queued per peer. Further ones are dropped and their groups notified."""
    queue_bytes: int = 64 * MEBIBYTE
    """Maximum append payload queued per peer. A larger append is accepted if it is the only one."""
    frame_bytes: int = MEBIBYTE
    """Payload size at which a control frame is considered full."""
    bulk_beat_ms: int = 1_000
    """Interval between heartbeats on the bulk connection, which carries RPCs and snapshots."""
    bulk_silence_ms: int = 5_000
    """Silence after which the bulk connection is reopened. This does not mark the peer as down."""
    chunk_bytes: int = 64 * KIBIBYTE
    """Chunk size for interleaving request and response payloads."""
    bulk_frame_bytes: int = 256 * KIBIBYTE
    """Payload size at which a bulk frame is considered full."""
    requests_max: int = 4_096
    """Maximum requests in flight per peer and direction."""
    request_bytes: int = 80 * MEBIBYTE
    """Maximum total payload of the RPCs in flight per peer and direction. Must exceed the largest message."""
    payload_bytes_max: int = 72 * MEBIBYTE
    """Maximum payload of one request or response. Fits the largest record plus overhead."""
    campaigns_max: int = 16
    """Maximum Raft groups on this node that may campaign at once. Twice as many may if clients wait for them."""
    campaign_ms: int = 1_000
    """Time after which an unfinished election stops counting against `campaigns_max`."""
    wakes_max: int = 32
    """Maximum idle Raft groups that are awake at once only to check on their followers."""
    wake_ms: int = 5_000
    """Time after which a group that is still awake stops counting against `wakes_max`."""
    mismatch_beats: int = 5
    """Heartbeats for which two nodes must disagree about which Raft groups are idle before waking those groups."""

    def with_longer_silence(self, extra_ms: int) -> PeerSettings:
        """Extend every timeout that a pause or a long round trip could exceed."""
        return replace(
            self,
            silence_ms=self.silence_ms + extra_ms,
            handshake_ms=self.handshake_ms + extra_ms,
            stall_ms=self.stall_ms + extra_ms,
            bulk_silence_ms=self.bulk_silence_ms + extra_ms,
        )
