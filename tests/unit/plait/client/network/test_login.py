"""The client verifies the server's SCRAM proof."""

import pytest
import trio
from scramp import ScramMechanism

import plait
from plait.client.network.login import Login


@pytest.mark.parametrize("server_key", [None, bytes(32)], ids=["right", "wrong"])
def test_server_must_prove_that_it_knows_the_password(server_key):
    mechanism = ScramMechanism()
    salt, stored_key, right_key, iterations = mechanism.make_auth_info("pencil")
    server = mechanism.make_server(lambda user: (salt, stored_key, server_key or right_key, iterations))

    async def main():
        exchange = await Login("kim", "pencil").begin()
        server.set_client_first(exchange.client_first)
        server.set_client_final(await exchange.step([server.get_server_first()]))
        with pytest.raises(plait.AuthenticationFailed):
            exchange.finish()  # a WELCOME without the proof
        if server_key:
            with pytest.raises(plait.AuthenticationFailed):
                await exchange.step([server.get_server_final()])
        else:
            await exchange.step([server.get_server_final()])
            exchange.finish()

    trio.run(main)
