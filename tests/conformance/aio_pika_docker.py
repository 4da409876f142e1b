"""Replaces `tests/docker_client.py` of aio-pika: each "container" is the broker that is already running."""

from types import SimpleNamespace

ContainerInfo = DockerHostInfo = SimpleNamespace
DockerNotAvailableError = RuntimeError


def check_docker_available():
    return None


class DockerClient:
    def __init__(self, host_info=None):
        pass

    def run(self, image, ports, environment=None):
        return ContainerInfo(id="broker", host="127.0.0.1", ports={"5672/tcp": 5672, "5671/tcp": 5671})

    def kill(self, container_id):
        pass

    remove = kill
