"""Real clients renew Keycloak's tokens through a key rotation, without losing or repeating a message."""

import os
import shutil
import signal
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import confluent_kafka
import httpx
import jwt
import pytest

from tests.compare import install
from tests.integration.auth.identity import AUDIENCE, running_site
from tests.integration.clusters import free_port
from tests.integration.kafka.java_tools import QUICK_START

LIFETIME_S = 20
CLIENT = {"grant_type": "client_credentials", "client_id": "shop", "client_secret": "secret"}
MAPPER = {
    "name": "audience",
    "protocol": "openid-connect",
    "protocolMapper": "oidc-audience-mapper",
    "config": {"included.custom.audience": AUDIENCE, "access.token.claim": "true"},
}


class Keycloak:
    def __init__(self):
        self.port = free_port()
        self.url = f"http://127.0.0.1:{self.port}/realms/company"
        self.token_url = f"{self.url}/protocol/openid-connect/token"
        self._http = httpx.Client(base_url=f"http://127.0.0.1:{self.port}", timeout=120, trust_env=False)

    def token(self):
        return self._http.post(self.token_url, data=CLIENT).json()["access_token"]

    def create(self, path, **body):
        login = {"grant_type": "password", "client_id": "admin-cli", "username": "admin", "password": "admin"}
        token = self._http.post("/realms/master/protocol/openid-connect/token", data=login).raise_for_status()
        headers = {"Authorization": f"Bearer {token.json()['access_token']}"}
        self._http.post(f"/admin/{path}", json=body, headers=headers).raise_for_status()

    @contextmanager
    def running(self, log):
        flags = ["--http-host=127.0.0.1", f"--http-port={self.port}", "--db=dev-mem"]
        flags += ["--bootstrap-admin-username=admin", "--bootstrap-admin-password=admin"]
        env = os.environ | {"JAVA_OPTS_APPEND": "-XX:TieredStopAtLevel=1"}
        client = {
            "clientId": "shop",
            "secret": "secret",
            "serviceAccountsEnabled": True,
            "protocolMappers": [MAPPER],
        }
        command = [install.keycloak(), "start-dev", *flags]
        with (
            log.open("w") as out,
            subprocess.Popen(command, stdout=out, stderr=out, env=env, process_group=0) as server,
        ):
            try:
                while True:
                    assert server.poll() is None, log.read_text()
                    with suppress(httpx.HTTPError):
                        self.create(
                            "realms",
                            realm="company",
                            enabled=True,
                            accessTokenLifespan=LIFETIME_S,
                            clients=[client],
                        )
                        break
                    time.sleep(1)
                yield self
            finally:
                os.killpg(server.pid, signal.SIGKILL)


def java(site, keycloak):
    package = "org.apache.kafka.common.security.oauthbearer"
    settings = site.kafka("OAUTHBEARER") | {
        "sasl.jaas.config": f'{package}.OAuthBearerLoginModule required clientId="shop" clientSecret="secret";',
        "sasl.login.callback.handler.class": f"{package}.OAuthBearerLoginCallbackHandler",
        "sasl.oauthbearer.token.endpoint.url": keycloak.token_url,
    }
    allowed = f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={keycloak.token_url}"
    command = [
        "java",
        *QUICK_START,
        allowed,
        "-cp",
        f"{install.kafka()}/*",
        Path(__file__).with_name("TokenClient.java"),
    ]
    arguments = [f"{name}={value}" for name, value in settings.items()]
    return subprocess.Popen([*command, *arguments], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)


def confluent(site, keycloak, stop):
    oidc = {
        "method": "oidc",
        "client.id": "shop",
        "client.secret": "secret",
        "token.endpoint.url": keycloak.token_url,
    }
    config = site.kafka("OAUTHBEARER") | {f"sasl.oauthbearer.{name}": value for name, value in oidc.items()}
    producer, sent, read = confluent_kafka.Producer(config), 0, 0
    consumer = confluent_kafka.Consumer(config | {"group.id": "confluent", "auto.offset.reset": "earliest"})
    consumer.subscribe(["confluent"])
    while not stop.is_set() or read < sent:
        if not stop.wait(0.02):
            producer.produce("confluent", b"%d" % sent)
            sent += 1
        for record in consumer.consume(1_000, 0.05):
            assert record.value() == b"%d" % read
            read += 1
    consumer.close()
    return read


def amqp(site, keycloak, stop):
    with site.amqp("", keycloak.token()) as connection:
        channel, renewed_s, read = connection.channel(), time.monotonic(), 0
        channel.confirm_delivery()
        deliveries = channel.consume(channel.queue_declare("pika", durable=True).method.queue)
        while not stop.wait(0.05):
            channel.basic_publish("", "pika", b"%d" % read)
            delivery, _, body = next(deliveries)
            assert (body, delivery.redelivered) == (b"%d" % read, False)
            if time.monotonic() - renewed_s > LIFETIME_S / 2:
                connection.update_secret(keycloak.token(), "renewal")
                renewed_s = time.monotonic()
            channel.basic_ack(delivery.delivery_tag)
            read += 1
    return read


@pytest.mark.verify
@pytest.mark.skipif(not (shutil.which("javac") and shutil.which("mvn")), reason="needs a JDK and Maven")
def test_clients_renew_through_a_key_rotation(tmp_path):
    stop = threading.Event()
    with Keycloak().running(tmp_path / "keycloak.log") as keycloak, running_site(tmp_path) as site:
        site.user(name="shop")
        site.admin.add_issuer("company", url=keycloak.url, audience=AUDIENCE, user_claim="azp")
        for name in ("java", "confluent"):
            site.admin.topic(name, partitions=1)
        old_key = jwt.get_unverified_header(keycloak.token())["kid"]
        with java(site, keycloak) as program, ThreadPoolExecutor() as threads:
            try:
                assert program.stdout.readline() == "running\n"
                clients = [threads.submit(each, site, keycloak, stop) for each in (confluent, amqp)]
                time.sleep(1.5 * LIFETIME_S)
                kind = {"providerId": "rsa-generated", "providerType": "org.keycloak.keys.KeyProvider"}
                keycloak.create("realms/company/components", name="new", config={"priority": ["1000"]}, **kind)
                time.sleep(2.5 * LIFETIME_S)
                assert float(program.communicate("stop\n", timeout=120)[0]) >= 3, "renewals of the Java producer"
            finally:
                stop.set()
                program.kill()
        assert min(each.result() for each in clients) > 0
        new_key = jwt.get_unverified_header(keycloak.token())["kid"]
        assert sorted(site.admin.issuers()[0]["keys"]) == sorted([old_key, new_key])
        assert site.events("login failed") == []
