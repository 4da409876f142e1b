"""Metadata, FindCoordinator and DescribeCluster."""

from gateways.kafka.session import Handlers

HANDLERS: Handlers = {}
