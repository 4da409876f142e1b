"""Why a partition moves."""

from __future__ import annotations

from enum import StrEnum


class Reason(StrEnum):
    REQUEST = "request"
    REPAIR = "repair"
    FACTOR = "factor"
    SHARDS = "shards"
    RACKS = "racks"
    DISK = "disk"
    TRAFFIC = "traffic"
    TOPIC = "topic"
    COUNTS = "counts"


EXPLANATIONS: dict[str, str] = {
    Reason.REQUEST: "an administrator asked for it",
    Reason.REPAIR: "a node is dead, draining or leaving",
    Reason.FACTOR: "it needs another number of replicas",
    Reason.SHARDS: "the host's shards have changed",
    Reason.RACKS: "replicas share a rack",
    Reason.DISK: "the disk is fuller than the others",
    Reason.TRAFFIC: "the core is busier than the others",
    Reason.TOPIC: "the topic is spread unevenly",
    Reason.COUNTS: "the node has more partitions than the others",
}
