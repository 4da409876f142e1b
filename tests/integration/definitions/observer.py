"""Finds out with real clients what works in a namespace, and where its messages go."""

import math
from contextlib import ExitStack, closing, suppress
from functools import partial

import confluent_kafka
import pika
import redis
from botocore.exceptions import ClientError

import plait
from tests.integration.amqp.broker import wait_until
from tests.integration.auth.logins import ADMIN
from tests.integration.definitions.random_files import CLAIMS, DURATIONS_MS, EXCHANGES, GROUPS, KEYS, TOPICS, USERS
from tests.integration.definitions.site import PASSWORD, PROVIDER
from tests.integration.sqs.auth_helpers import client_of

WORKS, DENIED, FAILS = "works", "denied", "fails"
SIZES = (1, 2_000)
CLIENT_ERRORS = (plait.PlaitError, pika.exceptions.AMQPError, redis.RedisError, ClientError)
DENIALS = ("PermissionDenied", "ACCESS_REFUSED", "NOT_ALLOWED", "NoPermission", "AccessDenied", "AUTHORIZATION")


def outcome_of(operation):
    try:
        operation()
    except CLIENT_ERRORS as error:
        return _failure(f"{type(error).__name__} {error!r}")
    return WORKS


def _failure(text):
    return DENIED if any(denial in text for denial in DENIALS) else FAILS


class Program:
    """One user's clients. They stay connected while files are applied."""

    def __init__(self, site, namespace, user, stack):
        self._site = site
        self._namespace = namespace
        self._user = user
        self._sdk = stack.enter_context(site.native(user=user, password=PASSWORD, namespace=namespace))
        self._redis = stack.enter_context(site.redis(username=user, password=PASSWORD))
        self._sqs = stack.enter_context(client_of(site, site.admin.create_access_key(user=user)))
        self._connection = None
        self._channel = None
        stack.callback(self._close_amqp)

    def declare(self, sections):
        """Declare the queues as a program that was written for this file would."""
        queues = sections["queues"]
        attributes = {name: str(value) for name, value in queues["sqs1"]["sqs"].items()}
        lease = {name: value for name, value in queues["own1"].items() if name == "lease_ms"}
        arguments = queues["amqp1"]["amqp"]
        return {
            "AMQP declare": outcome_of(
                lambda: self._amqp().queue_declare("amqp1", durable=True, arguments=arguments)
            ),
            "SQS create": outcome_of(lambda: self._sqs.create_queue(QueueName="sqs1", Attributes=attributes)),
            "SDK declare": outcome_of(lambda: self._sdk.queue("own1", **lease)),
        }

    def work(self):
        url = f"{self._site.endpoint}/000000000000/sqs1"
        operations = {
            "AMQP get": lambda: self._amqp().basic_get("amqp1", auto_ack=True),
            "SQS receive": lambda: self._sqs.receive_message(QueueUrl=url, VisibilityTimeout=0),
            "SDK purge": lambda: self._sdk.queue("own1", create=False).purge(),
        }
        for exchange in EXCHANGES:
            operations[f"AMQP publish to {exchange}"] = partial(self._publish, exchange)
        for size in SIZES:
            operations[f"SQS send {size}"] = partial(self._sqs.send_message, QueueUrl=url, MessageBody="x" * size)
            operations[f"SDK publish {size}"] = partial(self._publish_with_sdk, size)
        for topic in TOPICS:
            operations[f"Redis add to {topic}"] = partial(self._redis.xadd, topic, {"a": 1})
            operations[f"Redis read {topic}"] = partial(self._redis.xrange, topic, count=1)
        for group in GROUPS:
            operations[f"Redis group {group}"] = partial(self._redis.xreadgroup, group, "c", {"stream": ">"})
        return {name: outcome_of(operation) for name, operation in operations.items()} | self._produce()

    def _produce(self):
        """A Kafka client remembers a refusal, so this one is new each time."""
        config = self._site.kafka("PLAIN", self._user, PASSWORD) | {"linger.ms": 0, "batch.num.messages": 1}
        producer = confluent_kafka.Producer(config)
        outcomes = {}

        def delivered(size, error, _=None):
            outcomes[f"Kafka produce {size}"] = _failure(str(error)) if error else WORKS

        error = producer.list_topics("log", timeout=60).topics["log"].error
        for size in SIZES:
            if error:
                delivered(size, error)
                continue
            try:
                producer.produce("log", b"x" * size, b"key", on_delivery=partial(delivered, size))
            except confluent_kafka.KafkaException as refusal:  # the first one's refusal has arrived already
                delivered(size, refusal)
        assert producer.flush(60) == 0
        return outcomes

    def _publish_with_sdk(self, size):
        self._sdk.queue("own1", create=False).publish(b"x" * size)

    def _publish(self, exchange):
        self._amqp().basic_publish(exchange, "a", b"x", pika.BasicProperties(headers={"a": "1"}))

    def _amqp(self):
        if self._connection is None or self._connection.is_closed:
            self._connection = self._site.amqp(self._user, PASSWORD, virtual_host=self._namespace, heartbeat=0)
        if self._channel is None or self._channel.is_closed:
            self._channel = self._connection.channel()
            self._channel.confirm_delivery()
        return self._channel

    def _close_amqp(self):
        if self._connection is not None:
            with suppress(pika.exceptions.AMQPError):
                self._connection.close()


class Observer(ExitStack):
    """An observation maps each operation, route and duration to WORKS, DENIED or FAILS."""

    def __init__(self, site, namespace):
        super().__init__()
        self._site = site
        self._namespace = namespace
        self._admin = self.enter_context(site.native(**ADMIN, namespace=namespace))
        connection = self.enter_context(closing(site.amqp(*ADMIN.values(), virtual_host=namespace, heartbeat=0)))
        self._channel = connection.channel()
        self._channel.confirm_delivery()
        self._programs = {user: Program(site, namespace, namespace + user, self) for user in USERS}
        owner = f"{namespace}root"
        site.admin.create_user(owner, PASSWORD, administrator=True)
        site.admin.set_default_namespace(owner, namespace)
        self.callback(site.admin.delete_user, owner)
        with site.redis(username=owner, password=PASSWORD) as client:
            for group in GROUPS:
                client.xgroup_create("stream", group)

    def declare(self, sections):
        return self._by_user(lambda program: program.declare(sections))

    def observe(self, sections):
        queues = list(sections["queues"])
        kept = [*self._routes(queues), *self._durations([*queues, *TOPICS])]
        return dict.fromkeys(kept, WORKS) | self._by_user(Program.work) | self._token_logins()

    def _by_user(self, run):
        return {
            f"{user}: {name}": outcome
            for user, program in self._programs.items()
            for name, outcome in run(program).items()
        }

    def _token_logins(self):
        outcomes = {}
        for claim in [*CLAIMS, list(CLAIMS), "admin"]:
            selected = self._site.user_of(PROVIDER.token("person", aud=self._namespace, groups=claim))
            for user in ["admin", *(self._namespace + name for name in USERS)]:
                outcomes[f"a token for {claim} is {user}"] = WORKS if selected == user else DENIED
        return outcomes

    def _routes(self, queues):
        """Publish with every key, and reject what arrives. An alternate exchange only promises some queue."""
        wait_until(lambda: not any(map(self._is_moving_dead_letters, queues)))  # to a queue that is new
        for queue in queues:
            self._channel.queue_purge(queue)
        for exchange, keys in [("", queues), *((exchange, KEYS) for exchange in EXCHANGES)]:
            for key in keys:
                properties = pika.BasicProperties(headers={key: "1"})
                self._channel.basic_publish(exchange, key, f"{exchange}/{key}".encode(), properties)
        arrived = {queue: self._receive(queue) for queue in queues}
        for queue, messages in arrived.items():
            for message in messages:
                yield f"{message.value} is routed"
                yield f"{message.value} reaches {queue}"
                message.reject()
        wait_until(lambda: not any(map(self._is_moving_dead_letters, queues)))
        for queue in queues:
            for message in self._receive(queue):
                yield f"{message.value} reaches {queue} from {message.deaths[0].queue}"
                if message.value.startswith(b"/"):
                    yield f"{message.value} is dead-lettered"
                message.ack()

    def _receive(self, queue):
        return self._admin.queue(queue, create=False).receive(200, wait_s=0)

    def _is_moving_dead_letters(self, queue):
        details = self._admin.describe(queue).details
        waiting = sum(partition.get("dead_letters", 0) for partition in details["partitions_detail"])
        return waiting and not details.get("dead_letter_missing")

    def _durations(self, names):
        for name in names:
            settings = self._admin.describe(name).settings
            cleanup = settings.get("cleanup", "")
            limits = [settings.get("message_ttl_ms"), settings.get("max_age_ms")]
            if "delete" in cleanup:
                limits.append(settings["retention_ms"])
            kept_ms = min(filter(None, limits), default=math.inf)
            yield from (f"{name} keeps for {ms}" for ms in (*DURATIONS_MS, math.inf) if ms <= kept_ms)
            if "compact" not in cleanup:
                yield f"{name} keeps older values"
            if not settings.get("max_backlog_records") or settings["overflow"] == "refuse":
                yield f"{name} evicts nothing"
