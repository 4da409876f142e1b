"""Purges a queue by mistake, and gets its messages back from the archive.

Run it with `python examples/undo_purge.py`. It starts its own broker in a temporary directory.
"""

import json
import subprocess
import sys
import tempfile
import time
from datetime import UTC, datetime
from pathlib import Path

import plait.blocking

PLAIT = [sys.executable, "-m", "plait"]


def undo_a_purge(server: str, archive: str) -> None:
    def run(*arguments: str) -> None:
        print("$ plait", *arguments, flush=True)
        subprocess.run([*PLAIT, *arguments, "--server", server], check=True)

    with plait.blocking.connect(server) as client:
        orders = client.queue("orders")
        orders.publish_many([f"order {number}" for number in range(1_000)])

        def last_checkpoint() -> int:
            return max((int(each["checkpoint"]) for each in client.cluster_status()["archives"]), default=0)

        begun = last_checkpoint() + 1  # that one may be older than the orders
        while last_checkpoint() <= begun:
            time.sleep(0.1)

        before = datetime.now(UTC).isoformat()
        run("queue", "purge", "orders", "--yes")
        run("restore", archive, "--at", before, "--only", "orders", "--into", "orders")
        print(f"orders has {orders.backlog().records} messages again")


def main() -> None:
    with tempfile.TemporaryDirectory() as folder:
        archive, ready = Path(folder, "archive").as_uri(), Path(folder, "ready.json")
        flags = ["--data", f"{folder}/data", "--native", "127.0.0.1:0", "--http", "off", "--log-level", "warning"]
        flags += ["--ready-file", str(ready), "--archive", archive, "--archive-interval", "1s"]
        with subprocess.Popen([*PLAIT, "serve", *flags], stdout=subprocess.DEVNULL) as broker:
            try:
                while not ready.exists() and broker.poll() is None:
                    time.sleep(0.05)
                undo_a_purge(json.loads(ready.read_text())["native"], archive)
            finally:
                broker.terminate()


if __name__ == "__main__":
    main()
