"""Logs `guest` in through every protocol, from loopback and from another address, and prints the outcomes.

Run it in a network namespace whose only interface, lo, also has the address REMOTE.
"""

import json
import sys
from base64 import b64encode
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pika
import redis
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from confluent_kafka import KafkaError, Producer

import plait
from plait.broker_process import BrokerProcess
from tests.integration.auth.logins import ADMIN, password_flags

REMOTE = "192.0.2.1"
PORTS = {
    "native": 4150,
    "http": 4160,
    "amqp": 5672,
    "kafka": 9092,
    "redis": 6379,
    "sqs": 9324,
    "rabbitmq-api": 15672,
}
BASIC = {"Authorization": f"Basic {b64encode(b'guest:guest').decode()}"}


def http(host, listener, path, headers, body=None):
    with closing(HTTPConnection(host, PORTS[listener], timeout=60)) as connection:
        connection.request("POST" if body else "GET", path, body, headers)
        response = connection.getresponse()
        assert response.status in (200, 401, 403), response.read()
        return response.status == 200, response.read()


def native(host):
    try:
        with plait.blocking.connect(f"{host}:{PORTS['native']}", user="guest", password="guest"):
            return True
    except plait.AuthenticationFailed:
        return False


def amqp(host):
    try:
        with pika.BlockingConnection(pika.ConnectionParameters(host)):
            return True
    except pika.exceptions.ProbableAuthenticationError:
        return False


def redis_auth(host):
    try:
        with redis.Redis(host, username="guest", password="guest", retry=None) as client:
            return client.ping()
    except redis.AuthenticationError:
        return False


def kafka(host, mechanism):
    outcomes = []

    def on_statistics(text):
        if any(broker["state"] == "UP" for broker in json.loads(text)["brokers"].values()):
            outcomes.append(True)

    def on_error(error):
        if error.code() == KafkaError._AUTHENTICATION:
            outcomes.append(False)

    login = {"sasl.mechanism": mechanism, "sasl.username": "guest", "sasl.password": "guest"}
    watch = {"error_cb": on_error, "stats_cb": on_statistics, "statistics.interval.ms": 50}
    producer = Producer({"bootstrap.servers": host, "security.protocol": "SASL_PLAINTEXT", **login, **watch})
    while not outcomes:
        producer.poll(0.05)
    return outcomes[0]


def sqs(host, key):
    headers = {"X-Amz-Target": "AmazonSQS.ListQueues", "Content-Type": "application/x-amz-json-1.0"}
    request = AWSRequest("POST", f"http://{host}:{PORTS['sqs']}/", headers, b"{}")
    SigV4Auth(Credentials(key.key_id, key.secret), "sqs", "eu-west-1").add_auth(request)
    return http(host, "sqs", "/", dict(request.headers), b"{}")[0]


def outcomes_from(host, key, token):
    return {
        "native": native(host),
        "amqp": amqp(host),
        "redis": redis_auth(host),
        "kafka PLAIN": kafka(host, "PLAIN"),
        "kafka SCRAM": kafka(host, "SCRAM-SHA-256"),
        "sqs": sqs(host, key),
        "http": http(host, "http", "/api/v1/queues", BASIC)[0],
        "console session": http(host, "http", "/api/v1/queues", {"Authorization": f"Bearer {token}"})[0],
        "management": http(host, "rabbitmq-api", "/api/whoami", BASIC)[0],
    }


def main(folder):
    listeners = [f"--{name}=0.0.0.0:{port}" for name, port in PORTS.items()]
    flags = [*listeners, "--advertise-kafka=127.0.0.1:9092", "--insecure", *password_flags(folder)]
    with BrokerProcess(folder, flags):
        with plait.blocking.connect("127.0.0.1", **ADMIN) as admin:
            admin.create_user("guest", "guest", administrator=True)
            key = admin.create_access_key(user="guest")
        login = json.dumps({"user": "guest", "password": "guest"})
        _, session = http("127.0.0.1", "http", "/api/v1/session", {"Content-Type": "application/json"}, login)
        token = json.loads(session)["token"]
        print(json.dumps({host: outcomes_from(host, key, token) for host in ("127.0.0.1", REMOTE)}))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
