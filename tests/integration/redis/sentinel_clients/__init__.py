"""Programs that add entries through Sentinel, one for each client library. The first use installs them.

Each takes a stream and the Sentinels' addresses. It adds the numbers from 0 on, repeats a failed one, and prints
each that was confirmed. REDIS_USER, REDIS_PASSWORD and REDIS_CA apply to the Sentinels and the master.
"""

import shutil
import subprocess
import sys
import threading
import time
from itertools import pairwise
from pathlib import Path

from tests.compare import install
from tests.conformance.sources import conformance_cache, digest

HERE = Path(__file__).parent
PROGRAMS = ("go", "javac", "mvn", "npm")


def build_writers():
    """Return each library's command."""
    sources = sorted(path for path in HERE.rglob("*") if path.is_file() and ".py" not in path.suffix)
    folder = conformance_cache() / f"sentinel-{digest([path.read_bytes() for path in sources])}"
    if not (folder / "complete").exists():
        shutil.copytree(HERE, folder, dirs_exist_ok=True)
        inside = ("env", "-C", folder)
        install.run(*inside, "npm", "install", "--ignore-scripts")
        install.run(*inside, "mvn", "-q", "-B", "dependency:copy-dependencies", "-DoutputDirectory=libs")
        install.run(*inside, "javac", "-proc:none", "-cp", "libs/*", "Writer.java", "LettuceWriter.java")
        install.run("go", "-C", folder / "go_writer", "build", "-buildvcs=false", "-o", "writer")
        (folder / "complete").touch()
    java = ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{folder}:{folder}/libs/*"]
    return {
        "redis-py": [sys.executable, HERE / "writer.py"],
        "Jedis": [*java, "Writer"],
        "Lettuce": [*java, "LettuceWriter", "plain"],
        "Lettuce-MasterReplica": [*java, "LettuceWriter", "master-replica"],
        "go-redis": [folder / "go_writer/writer"],
        "ioredis": ["node", folder / "writer.mjs"],
    }


class Writer:
    def __init__(self, processes, command, stream, sentinels, variables):
        self.stream = stream
        self.confirmed_s = []
        """When each number was confirmed."""
        child = processes.spawn(*command, stream, *sentinels, variables=variables, stdout=subprocess.PIPE)
        threading.Thread(target=self._read, args=(child.stdout,), daemon=True).start()

    def _read(self, output):
        with output:
            for _ in output:
                self.confirmed_s.append(time.monotonic())

    def has_written_since(self, time_s):
        """One confirmation could be that of an earlier write, so this needs several."""
        return len(self.confirmed_s) >= 5 and self.confirmed_s[-5] > time_s

    def longest_pause_s(self, since_s):
        return max(later - earlier for earlier, later in pairwise(self.confirmed_s[:]) if later > since_s)
