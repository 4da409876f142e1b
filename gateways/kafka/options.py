"""The settings of the Kafka gateway, which handlers read as `request.session.options`."""

from msgspec import Struct

LISTENERS = ("kafka", "kafka_internal")


class KafkaOptions(Struct, frozen=True):
    listener: str = "kafka"
    """The listener's name. Its clients are given the addresses of the other nodes' listeners of that name."""
    advertised_host: str = ""
    advertised_port: int = 0
    """Where clients reach this listener. The defaults are the host and port that it is bound to."""
    auto_create_topics: bool = True
    default_partitions: int = 1
    data_directory: str = ""
