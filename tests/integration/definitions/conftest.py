import pytest

from tests.integration.backup.conftest import cli  # noqa: F401 - a fixture
from tests.integration.definitions.site import running_site


@pytest.fixture(scope="package")
def site(tmp_path_factory):
    with running_site(tmp_path_factory.mktemp("definitions")) as site:
        yield site
