"""The values of the pytest fixtures. They import little, so that the plugin does not slow down pytest's start."""

from plait.testing.broker import PlaitBroker, PublishedMessage
from plait.testing.cluster import ClusterNode, PlaitCluster

__all__ = ["ClusterNode", "PlaitBroker", "PlaitCluster", "PublishedMessage"]
