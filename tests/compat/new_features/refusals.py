"""Requests that a cluster must refuse while an older node remains, and carry out afterwards.

A function of a `Sample` sends one setting or key by one route. Each request gets a `name` of its own, for what it
creates or changes.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from dataclasses import dataclass, field

from plait.wire.queue_arguments import ARGUMENTS
from tests.compat.new_features.mixed_cluster import SUBSCRIBED
from tests.compat.new_features.routes import Routes
from tests.compat.scenario import client_of
from tests.integration.auth.identity import AUDIENCE


@dataclass(frozen=True)
class Sample:
    """A setting or key, with a value other than its default."""

    path: str
    """The key, as its declaration names it. A class of values may follow, after a space."""
    value: object
    required: dict[str, object] = field(default_factory=dict)
    """Other keys, without which it is invalid."""

    @property
    def key(self) -> str:
        return self.path.partition(" ")[0]

    @property
    def label(self) -> str:
        """The path, as part of a queue's name."""
        return re.sub(r"\W+", "-", self.path)

    @property
    def mapping(self) -> dict[str, object]:
        return {self.key: self.value, **self.required}

    @property
    def amqp_argument(self) -> str:
        return f"x-{self.key.replace('_', '-')}"


Step = Callable[[Routes, str, Sample], object]


@dataclass(frozen=True)
class Refusal:
    send: Step
    prepare: Step | None = None
    """Creates what the request refers to, before any node is upgraded."""
    suits: Callable[[Sample], bool] = lambda sample: True
    is_visible: bool = True
    """Whether its success shows in the nodes' definitions."""
    older_nodes_may_act: bool = False
    """Whether an older node may carry out the part of the request that it knows."""


def _has_argument(sample: Sample) -> bool:
    return sample.amqp_argument in ARGUMENTS


# Queues


def create_by_sdk(via: Routes, name: str, sample: Sample) -> None:
    with via.sdk() as client:
        client.queue(name, **sample.mapping)


def create_by_http(via: Routes, name: str, sample: Sample) -> None:
    via.http_api("POST", "queues", {"name": name, "settings": sample.mapping})


def create_by_amqp(via: Routes, name: str, sample: Sample) -> None:
    with via.amqp() as channel:
        channel.queue_declare(name, durable=True, arguments={sample.amqp_argument: sample.value})


def create_by_rabbitmq_api(via: Routes, name: str, sample: Sample) -> None:
    via.rabbitmq_api(
        "PUT", f"queues/%2F/{name}", {"durable": True, "arguments": {sample.amqp_argument: sample.value}}
    )


def _with_exchange(name: str, **sections: list[dict]) -> dict:
    """Return RabbitMQ's definitions, with an exchange that a refused import must not create either."""
    return {"exchanges": [{"name": name, "vhost": "/", "type": "fanout"}], **sections}


def _queue_export(name: str, sample: Sample) -> dict:
    return _with_exchange(name, queues=[{"name": name, "vhost": "/", "plait_settings": sample.mapping}])


def create_by_import(via: Routes, name: str, sample: Sample) -> None:
    via.import_rabbitmq(_queue_export(name, sample))


def create_by_api_import(via: Routes, name: str, sample: Sample) -> None:
    via.rabbitmq_api("POST", "definitions", _queue_export(name, sample))


def _apply(via: Routes, name: str, **sections: object) -> None:
    """Apply a file, with an exchange that a refused file must not create either."""
    via.apply({"exchanges": {name: {"type": "fanout"}}, **sections})


def queue_by_apply(via: Routes, name: str, sample: Sample) -> None:
    _apply(via, name, queues={name: sample.mapping})


def _plain_queue(via: Routes, name: str, _: Sample) -> None:
    with via.sdk() as client:
        client.queue(name)


def change_by_sdk(via: Routes, name: str, sample: Sample) -> None:
    with via.sdk() as client:
        client.change(name, **sample.mapping)


def change_by_http(via: Routes, name: str, sample: Sample) -> None:
    via.http_api("PATCH", f"queues/{name}", {"settings": sample.mapping})


CREATE_LOCAL_QUEUE = [Refusal(create_by_amqp, suits=_has_argument, older_nodes_may_act=True)]
CREATE_OWNED_QUEUE = [
    *CREATE_LOCAL_QUEUE,
    Refusal(create_by_sdk),
    Refusal(create_by_http),
    Refusal(create_by_rabbitmq_api, suits=_has_argument, older_nodes_may_act=True),
    Refusal(create_by_import, older_nodes_may_act=True),
    Refusal(create_by_api_import, older_nodes_may_act=True),
]
CREATE_QUEUE = [Refusal(queue_by_apply)]
CHANGE_QUEUE = [Refusal(send, _plain_queue) for send in (change_by_sdk, change_by_http, queue_by_apply)]


# Shared subscriptions


def _plain_subscription(via: Routes, name: str, _: Sample) -> None:
    with via.sdk() as client:
        client.topic(SUBSCRIBED).create_subscription(name)


def subscribe_by_sdk(via: Routes, name: str, sample: Sample) -> None:
    with via.sdk() as client:
        client.topic(SUBSCRIBED).create_subscription(name, **sample.mapping)


def change_subscription_by_sdk(via: Routes, name: str, sample: Sample) -> None:
    with via.sdk() as client:
        client.topic(SUBSCRIBED).change_subscription(name, **sample.mapping)


def subscription_by_apply(via: Routes, name: str, sample: Sample) -> None:
    _apply(via, name, topics={SUBSCRIBED: {"subscriptions": {name: sample.mapping}}})


SUBSCRIBE = [Refusal(subscribe_by_sdk), Refusal(subscription_by_apply)]
CHANGE_SUBSCRIPTION = [
    Refusal(send, _plain_subscription) for send in (change_subscription_by_sdk, subscription_by_apply)
]


# Policies


def _policy(name: str, sample: Sample) -> dict:
    return {"pattern": f"^{name}$", "definition": sample.mapping}


def _policy_export(name: str, sample: Sample) -> dict:
    return _with_exchange(name, policies=[{"name": name, "vhost": "/", **_policy(name, sample)}])


def policy_by_sdk(via: Routes, name: str, sample: Sample) -> None:
    with via.sdk() as client:
        client.set_policy(name, **_policy(name, sample))


def policy_by_http(via: Routes, name: str, sample: Sample) -> None:
    via.http_api("POST", "policies", {"name": name, **_policy(name, sample)})


def policy_by_rabbitmq_api(via: Routes, name: str, sample: Sample) -> None:
    via.rabbitmq_api("PUT", f"policies/%2F/{name}", _policy(name, sample))


def policy_by_import(via: Routes, name: str, sample: Sample) -> None:
    via.import_rabbitmq(_policy_export(name, sample))


def policy_by_api_import(via: Routes, name: str, sample: Sample) -> None:
    via.rabbitmq_api("POST", "definitions", _policy_export(name, sample))


def policy_by_apply(via: Routes, name: str, sample: Sample) -> None:
    _apply(via, name, policies={name: _policy(name, sample)})


PUT_POLICY = [Refusal(send) for send in (policy_by_sdk, policy_by_http, policy_by_rabbitmq_api)]
PUT_POLICIES = [
    Refusal(policy_by_import, older_nodes_may_act=True),
    Refusal(policy_by_api_import, older_nodes_may_act=True),
    Refusal(policy_by_apply),
]


# Token issuers


def _issuer(via: Routes, name: str, sample: Sample) -> dict:
    return {"url": via.surroundings.provider.url, "audience": f"{AUDIENCE}-{name}", **sample.mapping}


def issuer_by_sdk(via: Routes, name: str, sample: Sample) -> None:
    with via.sdk() as client:
        client.add_issuer(name, keys=via.surroundings.provider.key_set, **_issuer(via, name, sample))


def issuer_by_apply(via: Routes, name: str, sample: Sample) -> None:
    keys = json.loads(via.surroundings.provider.key_set)
    _apply(via, name, issuers={name: _issuer(via, name, sample) | keys})


PUT_ISSUER = [Refusal(issuer_by_sdk), Refusal(issuer_by_apply)]


# Cluster settings


def setting_by_sdk(via: Routes, _: str, sample: Sample) -> None:
    with via.sdk() as client:
        client.change_cluster_settings(sample.mapping)


def setting_by_apply(via: Routes, name: str, sample: Sample) -> None:
    _apply(via, name, settings={sample.key: sample.value + 1})  # a change also after `setting_by_sdk`


def reset_by_sdk(via: Routes, _: str, sample: Sample) -> None:
    with via.sdk() as client:
        client.change_cluster_settings({}, reset=[sample.key])


def _is_definition(sample: Sample) -> bool:
    return sample.key != "moves_paused"


SET_CLUSTER_SETTING = [Refusal(setting_by_sdk), Refusal(setting_by_apply, suits=_is_definition)]
RESET_CLUSTER_SETTING = [Refusal(reset_by_sdk, is_visible=False)]


# Restores


def _back_up(via: Routes, name: str, settings: dict[str, object]) -> None:
    source = via.surroundings.other_broker
    with client_of(source.address) as client:
        client.queue(name, **settings).publish(b"restored")
    via.cli("backup", via.surroundings.folder / name, server=source.address)


def _backup_with_sample(via: Routes, name: str, sample: Sample) -> None:
    _back_up(via, name, sample.mapping)


def _plain_backup(via: Routes, name: str, _: Sample) -> None:
    _back_up(via, name, {})


def restore(via: Routes, name: str, _: Sample) -> None:
    via.cli("restore", via.surroundings.folder / name, "--only", name)


RESTORE_PLAIN_QUEUE = Refusal(restore, _plain_backup, older_nodes_may_act=True)
RESTORE_QUEUE = [Refusal(restore, _backup_with_sample)]
