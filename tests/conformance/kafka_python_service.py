"""Supplies `test/service.py`, which the package of kafka-python lacks: the broker is already running."""


class ExternalService:
    def __init__(self, host, port):
        pass


SpawnedService = None
