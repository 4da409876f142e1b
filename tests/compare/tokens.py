"""Compares token logins with password logins: the publish rate, and the delay that many at once cause others."""

from __future__ import annotations

import multiprocessing
import resource
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import median

import jwt
from cryptography.hazmat.primitives.asymmetric import rsa

from gateways.kafka.schemas.sasl import SASL_AUTHENTICATE, SASL_HANDSHAKE
from tests.integration.auth.identity import AUDIENCE, Provider, running_site
from tests.integration.kafka.raw import RawClient

ROUNDS, PUBLISHES, CLIENTS = 5, 2_000, 1_000


def publishes_per_s(site, **login):
    with site.native(**login) as client:
        topic, began_s = client.topic("rate"), time.perf_counter()
        for _ in range(PUBLISHES):
            topic.publish(bytes(100))
        return PUBLISHES / (time.perf_counter() - began_s)


def log_in_together(address, mechanism, messages, logged_in):
    """Every Kafka client sends each step before any reads its response."""
    with ExitStack() as stack:
        clients = [stack.enter_context(RawClient(address)) for _ in messages]
        for each in clients:
            each.send(SASL_HANDSHAKE, 1, mechanism=mechanism)
        assert not any(each.receive(SASL_HANDSHAKE, 1).error_code for each in clients)
        for each, message in zip(clients, messages, strict=True):
            each.send(SASL_AUTHENTICATE, 1, auth_bytes=message.encode())
        assert not any(each.receive(SASL_AUTHENTICATE, 1).error_code for each in clients)
        logged_in.set()
        time.sleep(0.5)  # the disconnections are not measured


def slowest_publish_ms(site, mechanism, messages):
    topic, slowest_s = site.admin.topic("delay"), 0.0
    context = multiprocessing.get_context("spawn")
    logged_in = context.Event()
    crowd = context.Process(target=log_in_together, args=(site.bootstrap, mechanism, messages, logged_in))
    crowd.start()
    while crowd.is_alive() and not logged_in.is_set():
        began_s = time.perf_counter()
        topic.publish(b"")
        slowest_s = max(slowest_s, time.perf_counter() - began_s)
        time.sleep(0.002)
    crowd.join()
    assert crowd.exitcode == 0
    return slowest_s * 1_000


def main():
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    provider, key = Provider(), rsa.generate_private_key(65_537, 2_048)
    provider.keys = [jwt.algorithms.RSAAlgorithm.to_jwk(key.public_key(), True)]
    claims = {"iss": provider.url, "aud": AUDIENCE, "sub": "shop", "exp": time.time() + 3_600}
    tokens = [jwt.encode(claims | {"jti": f"{number:0500}"}, key, "RS256") for number in range(CLIENTS)]
    logins = {
        "Password": ({"user": "shop", "password": "secret"}, "PLAIN", ["\0shop\0secret"] * CLIENTS),
        "Token": ({"token": tokens[0]}, "OAUTHBEARER", [f"n,,\1auth=Bearer {each}\1\1" for each in tokens]),
    }
    results = {name: [] for name in logins}
    with tempfile.TemporaryDirectory() as folder, running_site(Path(folder)) as site:
        site.user("secret", "shop")
        site.admin.add_issuer("main", url=provider.url, audience=AUDIENCE, keys=provider.key_set)
        for name, (login, *crowd) in [*logins.items()] * ROUNDS:
            results[name].append((publishes_per_s(site, **login), slowest_publish_ms(site, *crowd)))
    print(f"| Login | Publishes/s | Slowest publish during {CLIENTS:,} logins, ms |\n|-|-:|-:|")
    for name, rounds in results.items():
        rates, delays = zip(*rounds, strict=True)
        cells = (f"{median(each):,.0f} ({min(each):,.0f} to {max(each):,.0f})" for each in (rates, delays))
        print("|", " | ".join((name, *cells)), "|")


if __name__ == "__main__":
    main()
