"""What test_sasl.py shares with other tests."""

from gateways.kafka.errors import Code
from gateways.kafka.schemas.sasl import SASL_AUTHENTICATE, SASL_HANDSHAKE


def log_in(client, token):
    assert client.call(SASL_HANDSHAKE, 1, mechanism="PLAIN").error_code == Code.NONE
    return client.call(SASL_AUTHENTICATE, 2, auth_bytes=token)
