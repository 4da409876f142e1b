"""Makes the target's topic configs follow the source's. A config that a broker refuses stops no topic."""

from __future__ import annotations

from confluent_kafka import KafkaError, KafkaException
from confluent_kafka.admin import NewTopic

from plait.tools.mirror.context import Context
from plait.tools.mirror.kafka import configs
from plait.tools.mirror.kafka.broker import REQUEST_S, KafkaBroker, is_lasting, results
from plait.tools.mirror.kafka.configs import Configs

UNLIMITED = "-1"
LARGEST = str(2**63 - 1)


class ConfigCopier:
    def __init__(self, context: Context, target: KafkaBroker) -> None:
        self._context = context
        self._target = target
        self._in_target: dict[tuple[str, str], str | None] = {}
        """For each config and value, the value that stands for it in the target, or None if none does."""

    def changes(self, source: Configs, target: Configs) -> dict[str, str | None]:
        """Return the configs to set in the target, with None for those to delete."""
        changed: dict[str, str | None] = {}
        for name, value in configs.changes(source, target, self._context.is_inbound).items():
            if value is None:
                changed[name] = None
                continue
            accepted = self._value_in_target(name, value)
            is_stand_in_set = accepted != value and accepted == target[name].value
            if accepted is not None and not is_stand_in_set:
                changed[name] = accepted
        return changed

    def shortened(self, source: Configs, target: Configs) -> list[str]:
        """On the way back, return the configs with which Plait's retention is stricter than Kafka's."""
        lower: list[str] = []
        for name in ("retention.ms", "retention.bytes", "delete.retention.ms", "min.compaction.lag.ms"):
            in_plait = configs.number(source, name)
            in_kafka = configs.number(target, name)
            if name in target and in_plait is not None and (in_kafka is None or in_plait < in_kafka):
                lower.append(name)
        policy = "cleanup.policy"
        if (
            policy in target
            and "delete" in configs.text(source, policy)
            and "delete" not in configs.text(target, policy)
        ):
            lower.append(policy)
        return [] if self._context.is_inbound else lower

    def refused(self, source: Configs) -> dict[str, str]:
        """Return the configs that are set on a topic itself, and that cannot be copied."""
        return {
            name: value
            for name, value in configs.own_values(source).items()
            if not configs.is_copied(name) or self._value_in_target(name, value) is None
        }

    def _value_in_target(self, name: str, value: str) -> str | None:
        if (name, value) not in self._in_target:
            # Some brokers take -1 for "no limit" where Kafka does not, as Redpanda does for delete.retention.ms.
            candidates = (value, LARGEST) if value == UNLIMITED else (value,)
            self._in_target[name, value] = next((each for each in candidates if self._accepts(name, each)), None)
        if self._in_target[name, value] is None:
            self._context.notice(f"the config {name}={value} is not copied, because the target refuses it")
        return self._in_target[name, value]

    def _accepts(self, name: str, value: str) -> bool:
        """Return whether the target accepts a config, by validating a topic that is never created."""
        topic = NewTopic(f"mirror-{self._context.run}", num_partitions=1, config={name: value})
        futures = self._target.admin.create_topics([topic], validate_only=True, request_timeout=REQUEST_S)
        try:
            results(futures)
        except KafkaException as error:
            cause = error.args[0]
            if not is_lasting(cause):
                raise
            # Any other refusal, as for a user who may not create that name, says nothing about the config.
            return bool(cause.code() != KafkaError.INVALID_CONFIG)
        return True
