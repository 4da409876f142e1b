import pytest

from tests.integration.worker.project import Project


@pytest.fixture
async def client(plait_broker):
    async with plait_broker.connect() as client:
        yield client


@pytest.fixture
def project(tmp_path, plait_broker):
    with plait_broker.connect_blocking() as client:
        project = Project(tmp_path, client, plait_broker.address, plait_broker.namespace)
        yield project
        project.close()
        print(project.log)
