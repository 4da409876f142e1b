"""The queues of an SQS endpoint, or of Plait's SQS gateway."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from typing import Any, NamedTuple

import boto3
from botocore.config import Config

from plait.tools.mirror.endpoint import Endpoint
from plait.wire.errors import BadRequest
from plait.wire.mirror.operations import CLUSTER_HEADER
from plait.wire.mirror.queue_rules import QueueRules

CONNECTIONS_MAX = 32
COUNT_DELAY_S = 60.0
"""Amazon's counts of messages may be wrong for this long."""
_ELASTICMQ_SERVERS = ("pekko-http", "akka-http")
_EXACT_SERVERS = ("Plait", *_ELASTICMQ_SERVERS)
"""How the services that count exactly name themselves."""
_REGION_IN_HOST = re.compile(r"(?:^|\.)sqs(?:-fips)?\.([a-z]+(?:-[a-z]+)+-[0-9]+)\.")


class Counts(NamedTuple):
    visible: int
    in_flight: int
    delayed: int


def region_of(endpoint: Endpoint) -> str | None:
    host, _ = endpoint.hosts[0]
    in_host = _REGION_IN_HOST.search(host)
    return endpoint.options.get("region") or (in_host[1] if in_host else None)


def dead_letter_queue(attributes: dict[str, str]) -> str | None:
    policy = json.loads(attributes.get("RedrivePolicy") or "{}")
    return str(policy["deadLetterTargetArn"]).rpartition(":")[2] if policy else None


def created_s(attributes: dict[str, str]) -> int:
    return int(attributes.get("CreatedTimestamp", 0))


def counts_of(attributes: dict[str, str]) -> Counts:
    return Counts(
        visible=int(attributes.get("ApproximateNumberOfMessages", 0)),
        in_flight=int(attributes.get("ApproximateNumberOfMessagesNotVisible", 0)),
        delayed=int(attributes.get("ApproximateNumberOfMessagesDelayed", 0)),
    )


def rules_of(attributes: dict[str, str]) -> QueueRules:
    retention_s = attributes.get("MessageRetentionPeriod")
    dlq = dead_letter_queue(attributes)
    max_receives = json.loads(attributes.get("RedrivePolicy") or "{}").get("maxReceiveCount")
    return QueueRules(
        ttl_ms=None if retention_s is None else int(retention_s) * 1_000,
        dead_letter_exchange=None if dlq is None else "",
        dead_letter_key=dlq,
        max_deliveries=None if max_receives is None else int(max_receives),
    )


class SqsService:
    """A boto3 client for one endpoint. Without a key in the URL, boto3 finds credentials in its usual places."""

    def __init__(self, endpoint: Endpoint) -> None:
        if endpoint.options.keys() - {"region", "profile"}:
            raise BadRequest("an SQS URL takes only the options region and profile")
        session = boto3.Session(
            endpoint.user or None, endpoint.password or None, profile_name=endpoint.options.get("profile")
        )
        config = Config(
            max_pool_connections=CONNECTIONS_MAX + 1,  # one for each worker thread, and one for the caller
            connect_timeout=10,
            retries={"mode": "standard"},
            client_cert=(endpoint.tls_cert, endpoint.tls_key or endpoint.tls_cert) if endpoint.tls_cert else None,
        )
        self.region = region_of(endpoint) or session.region_name or "us-east-1"
        self.client: Any = session.client(
            "sqs", self.region, endpoint_url=endpoint.url, verify=endpoint.tls_ca, config=config
        )
        self._urls: dict[str, str] = {}
        self.counts_exactly = False
        """Whether its counts are known to be current. `names` finds that out."""
        self.is_elasticmq = False
        self.cluster_id = ""
        """The same for its ID, if it is Plait."""

    def names(self) -> list[str]:
        pages = list(self.client.get_paginator("list_queues").paginate(PaginationConfig={"PageSize": 1_000}))
        headers = pages[0]["ResponseMetadata"]["HTTPHeaders"]
        self.counts_exactly = headers.get("server", "").startswith(_EXACT_SERVERS)
        self.is_elasticmq = headers.get("server", "").startswith(_ELASTICMQ_SERVERS)
        self.cluster_id = headers.get(CLUSTER_HEADER, "")
        listed = {url.rpartition("/")[2]: url for page in pages for url in page.get("QueueUrls", ())}
        self._urls |= listed
        return list(listed)

    def url(self, name: str) -> str:
        if name not in self._urls:
            self._urls[name] = self.client.get_queue_url(QueueName=name)["QueueUrl"]
        return self._urls[name]

    def attributes(self, name: str) -> dict[str, str]:
        """Return a queue's attributes, or an empty dictionary if the queue does not exist."""
        with suppress(self.client.exceptions.QueueDoesNotExist):
            return dict(
                self.client.get_queue_attributes(QueueUrl=self.url(name), AttributeNames=["All"])["Attributes"]
            )
        return {}

    def counts(self, name: str) -> Counts:
        return counts_of(self.attributes(name))

    def redrive_destinations(self, arn: str) -> list[str]:
        """Return where a dead-letter queue's running redrives go. "" stands for each message's own source."""
        listed = self.client.list_message_move_tasks(SourceArn=arn)
        running = [task for task in listed.get("Results", ()) if task["Status"] in ("RUNNING", "CANCELLING")]
        return [task.get("DestinationArn", "").rpartition(":")[2] for task in running]

    def tags(self, name: str) -> dict[str, str]:
        return dict(self.client.list_queue_tags(QueueUrl=self.url(name)).get("Tags", {}))
