"""A MinIO server with one bucket, by default on loopback."""

import os
import subprocess
from contextlib import suppress
from urllib.request import ProxyHandler, build_opener

from tests.compare import install
from tests.integration.amqp.broker import wait_until
from tests.integration.clusters import free_port

USER, SECRET = "dummy-user", "dummy-secret"


class Minio:
    url = "s3://bucket/plait"

    def __init__(self, folder, host="127.0.0.1"):
        (folder / "data/bucket").mkdir(parents=True)
        self.folder = folder
        self._address = f"{host}:{free_port()}"
        self.variables = {
            "AWS_ENDPOINT_URL": f"http://{self._address}",
            "AWS_ACCESS_KEY_ID": USER,
            "AWS_SECRET_ACCESS_KEY": SECRET,
            "AWS_EC2_METADATA_DISABLED": "true",
        }

    def start(self):
        variables = {
            "MINIO_ROOT_USER": USER,
            "MINIO_ROOT_PASSWORD": SECRET,
            "MINIO_BROWSER": "off",
            "MINIO_UPDATE": "off",
        }
        command = ["setpriv", "--pdeathsig", "KILL", install.minio(), "server", "--address", self._address, "data"]
        with (self.folder / "log").open("a") as log:
            variables |= {"HOME": str(self.folder), "PATH": os.environ["PATH"]}
            self.process = subprocess.Popen(
                command, cwd=self.folder, env=variables, stdout=log, stderr=log, start_new_session=True
            )

    def is_ready(self):
        url = f"http://{self._address}/minio/health/cluster"
        with suppress(OSError), build_opener(ProxyHandler({})).open(url, timeout=5):
            return True
        return False

    def kill(self):
        self.process.kill()
        self.process.wait()

    def __enter__(self):
        self.start()
        wait_until(self.is_ready)
        return self

    def __exit__(self, *_):
        self.kill()
