"""The values of the pytest fixtures. They import little, so that the plugin does not slow down pytest's start.

`plait.pytest_plugin` defines the fixtures. `broker` and `cluster` are what a test receives, and both inherit the
`controls`. Those call the HTTP API of a `process` that runs `plait serve --testing`.
"""

from plait.testing.broker import PlaitBroker, PublishedMessage
from plait.testing.cluster import ClusterNode, PlaitCluster

__all__ = ["ClusterNode", "PlaitBroker", "PlaitCluster", "PublishedMessage"]
