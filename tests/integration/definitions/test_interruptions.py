"""An apply that an election or its own client interrupts."""

import zlib

import pytest
import trio
from msgspec import msgpack

import plait
from gateways.definitions.execution import STEPS_IN_FLIGHT
from plait.cli.commands.definitions import _request
from plait.wire.native.requests.definitions import ApplyDefinitions
from tests.integration.simulated_cluster import simulate

KEY = {"kty": "OKP", "crv": "Ed25519", "x": "A" * 43}
FILE = {"issuers": {"pods": {"url": "https://issuer.example", "audience": "plait", "keys": [KEY]}}}


@pytest.mark.parametrize("error", [plait.NotLeader, plait.Unavailable, plait.OutcomeUnknown])
def test_file_with_an_issuer_is_applied_after_a_failed_read(error, monkeypatch):
    async def fail_once(name=""):
        monkeypatch.undo()
        raise error("the catalogue has no leader")

    async def scenario(world):
        async with world.client(1) as client:
            await client.queue("jobs")
            monkeypatch.setattr(world.nodes[1].metadata, "read_barrier", fail_once)
            request = ApplyDefinitions(dry_run=False, prune=False, force=False)
            report = await _request(client, request, zlib.compress(msgpack.encode(FILE)))
        assert report["errors"] == []
        assert [each["place"] for each in report["changes"]] == [["issuers", "pods"]]

    simulate(1, scenario)


@pytest.mark.verify
def test_apply_stops_when_its_client_leaves():
    file = {"queues": {f"q{number}": {} for number in range(10 * STEPS_IN_FLIGHT)}}

    async def scenario(world):
        catalogue = world.nodes[1].metadata.catalogue
        async with trio.open_nursery() as nursery, world.client(1) as client:
            request = ApplyDefinitions(dry_run=False, prune=False, force=False)
            nursery.start_soon(_request, client, request, zlib.compress(msgpack.encode(file)))
            while catalogue.topic("q0") is None:  # noqa: ASYNC110 - in virtual time
                await trio.sleep(0.001)
            nursery.cancel_scope.cancel()
        await trio.sleep(10)
        assert len(list(catalogue.topics("queue"))) <= 2 * STEPS_IN_FLIGHT

    simulate(1, scenario)
