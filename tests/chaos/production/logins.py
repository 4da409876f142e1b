"""The clients' side of a secured cluster: each protocol has a narrowly permitted user in one namespace."""

from __future__ import annotations

import os
import secrets
import ssl
from pathlib import Path

import boto3
import botocore.session
import pika
import redis
import trio
from botocore.credentials import CredentialProvider, Credentials

import plait
from gateways.kafka.schemas.sasl import SASL_AUTHENTICATE, SASL_HANDSHAKE
from plait.config.password_file import PasswordFile, read_password_file
from tests.chaos.access import Access
from tests.chaos.raw_kafka import exchange

NAMESPACE = "shop"
NAMES = {
    "sdk": ["events-*", "jobs-*", "options-*", "scratch-*"],
    "amqp": ["amqp-*"],
    "kafka": ["kafka-*", "txn-*"],
    "redis": ["redis-*"],
    "sqs": ["sqs-*"],
}
"""What each user may read, write and configure."""
QUOTAS = {"queues": 200, "stored_bytes": 1 << 30, "connections": 500, "publish_bytes_per_s": 20 << 20}


def replace_file(path: Path, content: str) -> None:
    temporary = path.with_name(f"{path.name}.new")
    temporary.write_text(content)
    os.replace(temporary, path)


class _AccessKey(Credentials, CredentialProvider):
    """Gives boto3 the current key for each request."""

    METHOD = "chaos"

    def __init__(self) -> None:
        super().__init__("", "")
        self.current = Credentials("", "")

    def load(self):
        return self

    def get_frozen_credentials(self):
        return self.current.get_frozen_credentials()


class _RedisLogin(redis.CredentialProvider):
    """Gives redis-py the current password, also when its pool replaces a closed connection by itself."""

    def __init__(self, password_file: Path) -> None:
        self._password_file = password_file

    def get_credentials(self):
        return "redis", read_password_file(str(self._password_file))


class Logins(Access):
    def __init__(self, folder: Path, on_kafka_error) -> None:
        """`folder` has the operator's secrets, to which this adds the users' password files."""
        self._folder = folder
        self._on_kafka_error = on_kafka_error
        self.ca_file = folder.parent / "trusted.pem"
        self._key = _AccessKey()
        for user in NAMES:
            self.password_file(user).write_text(f"{secrets.token_hex(24)}\n")

    def definitions(self) -> dict:
        users = {user: {"password_file": str(self.password_file(user)), "namespace": NAMESPACE} for user in NAMES}
        rights = {user: dict.fromkeys(("read", "write", "configure"), names) for user, names in NAMES.items()}
        return {"users": users, "namespaces": {NAMESPACE: {"permissions": rights, "quotas": QUOTAS}}}

    def password_file(self, user: str) -> Path:
        return self._folder / f"{user}-password"

    def _password(self, user: str) -> str:
        return read_password_file(str(self.password_file(user)))

    def give_password(self, user: str, password: str) -> None:
        replace_file(self.password_file(user), f"{password}\n")

    def give_access_key(self, key_id: str, secret: str) -> None:
        self._key.current = Credentials(key_id, secret)

    def _connect(self, addresses, user: str, **options) -> plait.connect:
        password = PasswordFile(str(self.password_file(user)))
        return plait.connect(list(addresses), user=user, password=password, tls_ca=self.ca_file, **options)

    def application(self, addresses, **options):
        return self._connect(addresses, "sdk", namespace=NAMESPACE, **options)

    def operator(self, addresses, **options):
        return self._connect(addresses, "admin", **options)

    def judge(self, addresses):
        return self._connect(addresses, "admin", namespace=NAMESPACE, name="judge")

    def _tls(self) -> ssl.SSLContext:
        return ssl.create_default_context(cafile=self.ca_file)

    def amqp(self, address, heartbeat_s, *, as_operator=False):
        parameters = super().amqp(address, heartbeat_s)
        user = "admin" if as_operator else "amqp"
        parameters.credentials = pika.PlainCredentials(user, self._password(user))
        parameters.virtual_host = "/" if as_operator else NAMESPACE
        parameters.ssl_options = pika.SSLOptions(self._tls(), parameters.host)
        return parameters

    def kafka_settings(self):
        return {
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": str(self.ca_file),
            "sasl.mechanism": "SCRAM-SHA-512",
            "sasl.username": "kafka",
            "sasl.password": self._password("kafka"),
            "error_cb": self._on_kafka_error,
        }

    def kafka_login_follower(self, client):
        given = ""

        def follow() -> None:
            nonlocal given
            if (password := self._password("kafka")) != given:
                client.set_sasl_credentials("kafka", password)
                given = password

        return follow

    async def open_kafka(self, address):
        stream = trio.SSLStream(await super().open_kafka(address), self._tls(), server_hostname="127.0.0.1")
        try:
            await exchange(stream, SASL_HANDSHAKE, 1, mechanism="PLAIN")
            login = f"\0kafka\0{self._password('kafka')}".encode()
            response = await exchange(stream, SASL_AUTHENTICATE, 2, auth_bytes=login)
            assert not response.error_code, f"a valid Kafka login was refused: {response.error_message}"
        except BaseException:
            await trio.aclose_forcefully(stream)
            raise
        return stream

    def redis_options(self):
        return {
            "connection_class": redis.SSLConnection,
            "ssl_ca_certs": str(self.ca_file),
            "credential_provider": _RedisLogin(self.password_file("redis")),
        }

    def sqs(self, addresses, config):
        core = botocore.session.get_session()
        core.get_component("credential_provider").insert_before("env", self._key)
        session = boto3.Session(botocore_session=core, region_name="us-east-1")
        return [
            session.client("sqs", endpoint_url=f"https://{address}", config=config, verify=str(self.ca_file))
            for address in addresses
        ]
