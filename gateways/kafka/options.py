"""The settings of the Kafka gateway, which handlers read as `request.session.options`."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class KafkaOptions:
    pass
