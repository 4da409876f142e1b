"""An identity provider, and a broker with every protocol that tests of logins share."""

import base64
import http.client
import json
import os
import threading
import time
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer

import confluent_kafka
import jwt
import pika
import redis
from cryptography.hazmat.primitives.asymmetric import ec

from tests.integration.auth.logins import ADMIN, password_flags
from tests.integration.kafka.broker import KafkaBroker, running

AUDIENCE = "plait"


class Provider:
    def __init__(self, url="https://id.example"):
        self.url, self.keys, self.requests = url, [], []
        self.rotate()

    def rotate(self):
        self.key, self.key_id = ec.generate_private_key(ec.SECP256R1()), f"key-{len(self.keys)}"
        self.keys.append(jwt.algorithms.ECAlgorithm.to_jwk(self.key.public_key(), True) | {"kid": self.key_id})

    @property
    def key_set(self):
        return json.dumps({"keys": self.keys})

    def token(self, user, lifetime_s=600, **claims):
        claims = {"iss": self.url, "aud": AUDIENCE, "sub": user, "exp": time.time() + lifetime_s, **claims}
        return jwt.encode(claims, self.key, "ES256", {"kid": self.key_id})

    def document(self, path):
        self.requests.append(path)
        discovery = json.dumps({"issuer": self.url, "jwks_uri": f"{self.url}/keys"})
        return (self.key_set if path.endswith("/keys") else discovery).encode()

    @contextmanager
    def serving(self):
        document = self.document

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self):
                self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n" + document(self.path))

        with HTTPServer(("127.0.0.1", 0), Handler) as server:
            self.url = f"http://127.0.0.1:{server.server_port}"
            threading.Thread(target=server.serve_forever, args=(0.02,)).start()
            try:
                yield self
            finally:
                server.shutdown()


class Site(KafkaBroker):
    def __init__(self, folder, *flags):
        ports = [f"--{each}=127.0.0.1:0" for each in ("amqp", "redis", "rabbitmq-api", "http")]
        super().__init__(folder, *ports, "--log-format", "json", *flags)

    def user(self, password="", name=None):
        """Create a user with all rights."""
        name = name or f"user-{os.urandom(4).hex()}"
        self.admin.put_user(name, password=password, tags=["management"])
        self.admin.grant(name, read="*", write="*", configure="*")
        return name

    def port(self, protocol):
        return int(self.ready[protocol].rpartition(":")[2])

    def amqp(self, user="", password="", **options):
        options.setdefault("credentials", pika.PlainCredentials(user, password))
        return pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", self.port("amqp"), **options))

    def redis(self, **options):
        return redis.Redis("127.0.0.1", self.port("redis"), retry=None, single_connection_client=True, **options)

    def kafka(self, mechanism, user=None, password=None, **more):
        """Return a client's configuration."""
        login = {"sasl.username": user, "sasl.password": password} if user else {}
        sasl = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": mechanism}
        return {"bootstrap.servers": self.bootstrap, "log_level": 0, **sasl, **login, **more}

    def api(self, port, method, path, body=None, token=None, **headers):
        basic = base64.b64encode(":".join(ADMIN.values()).encode()).decode()
        headers |= {
            "Authorization": f"Bearer {token}" if token else f"Basic {basic}",
            "Content-Type": "application/json",
        }
        connection = http.client.HTTPConnection("127.0.0.1", self.port(port), timeout=30)
        try:
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            data = (response := connection.getresponse()).read()
        finally:
            connection.close()
        return response.status, json.loads(data) if data[:1] in (b"{", b"[") else data

    def events(self, event):
        lines = [json.loads(each) for each in self.log.read_text().split("\n")[:-1] if each.startswith("{")]
        return [each for each in lines if each["event"] == event]

    def connected(self, user):
        """Return the protocols of a user's connections."""
        found = self.api("http", "GET", f"/api/v1/connections?q={user}")[1]["items"]
        return sorted({each["protocol"] for each in found})


@contextmanager
def running_site(folder, *flags, **client):
    with (
        running(site := Site(folder, *password_flags(folder), *flags)),
        site.native(**ADMIN, **client) as site.admin,
    ):
        yield site


def produce(config, topic):
    """Return the first error of a Kafka producer that publishes one record, or None."""
    outcomes = []
    producer = confluent_kafka.Producer(config | {"error_cb": outcomes.append})
    producer.produce(topic, b"record", on_delivery=lambda error, _: outcomes.append(error))
    while not outcomes:
        producer.poll(0.05)
    producer.purge()
    return outcomes[0]
