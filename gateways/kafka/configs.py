"""DescribeConfigs, AlterConfigs and IncrementalAlterConfigs."""

from gateways.kafka.session import Handlers

HANDLERS: Handlers = {}
