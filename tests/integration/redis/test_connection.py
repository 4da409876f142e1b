"""The handshake, pipelines and transactions, with redis-py."""

import pytest


@pytest.mark.parametrize("protocol", [2, 3])
def test_pipeline_replies_in_order(broker, protocol):
    with broker.client(protocol=protocol, db=3) as client:
        for transaction in (False, True):
            pipeline = client.pipeline(transaction).ping().echo(b"a\r\n\xff").echo("")
            assert pipeline.execute() == [True, b"a\r\n\xff", b""]
