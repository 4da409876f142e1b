"""Version negotiation, framing and bad input."""

import pytest

from gateways.kafka.errors import Code
from gateways.kafka.handlers import HANDLERS
from gateways.kafka.schemas.api_versions import API_VERSIONS
from tests.integration.kafka.raw import encode_request

SOFTWARE = {"client_software_name": "test", "client_software_version": "1.0"}


@pytest.mark.parametrize("version", API_VERSIONS.versions)
def test_api_versions_lists_the_handlers(raw, version):
    response = raw.call(API_VERSIONS, version, **SOFTWARE)
    assert response.error_code == Code.NONE
    assert {each.api_key: each.max_version for each in response.api_keys} == {
        api.key: api.versions[-1] for api in HANDLERS
    }


def test_a_newer_client_learns_the_supported_versions(raw):
    raw.socket.sendall(encode_request(API_VERSIONS, 99, SOFTWARE))
    response = raw.receive(API_VERSIONS, 0)
    assert response.error_code == Code.UNSUPPORTED_VERSION
    assert [each.max_version for each in response.api_keys if each.api_key == API_VERSIONS.key] == [4]
    assert raw.call(API_VERSIONS, 4, **SOFTWARE).error_code == Code.NONE
