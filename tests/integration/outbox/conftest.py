import pytest

from tests.integration.outbox.databases import with_tables
from tests.integration.worker.conftest import project  # noqa: F401 - a fixture
from tests.postgres import Postgres, programs


@pytest.fixture(scope="session")
def postgres():
    if not programs():
        pytest.skip("PostgreSQL is not installed; run scripts/servers postgresql")
    with Postgres("fsync=off") as server:
        yield server


@pytest.fixture(params=["sqlite", "postgresql"])
def url(request, tmp_path):
    if request.param == "sqlite":
        return f"sqlite:///{tmp_path}/shop.db"
    return request.getfixturevalue("postgres").new_database()


@pytest.fixture
def engine(url):
    engine = with_tables(url)
    yield engine
    engine.dispose()


@pytest.fixture
def client(plait_broker):
    with plait_broker.connect_blocking() as client:
        yield client
