"""Starts a broker, the order service and its workers, and shows how they behave. See README.md."""

import itertools
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import httpx

WAIT_S = 60
BURST = 40


class Process:
    """A Python module run in this directory, with its output in a file."""

    def __init__(self, log: Path, *arguments: str) -> None:
        self._log = log
        with log.open("w") as output:
            self._process = subprocess.Popen(
                [sys.executable, "-m", *arguments], cwd=Path(__file__).parent, stdout=output, stderr=output
            )

    def output(self) -> str:
        return self._log.read_text()

    def count(self, text: str) -> int:
        return self.output().count(text)

    def wait_until(self, condition: Callable[[], bool]) -> None:
        deadline_s = time.monotonic() + WAIT_S
        while not condition():
            if self._process.poll() is not None or time.monotonic() > deadline_s:
                sys.exit(f"{self._process.args} stopped or made no progress:\n{self.output()}")
            time.sleep(0.02)

    def wait_for(self, text: str, times: int = 1) -> None:
        self.wait_until(lambda: self.count(text) >= times)

    def stop(self) -> None:
        self._process.terminate()
        self._process.wait()


def main(stack: ExitStack) -> None:
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="plait-orders-")))
    logs, order_ids = itertools.count(), itertools.count(1)

    def start(*arguments: str) -> Process:
        process = Process(folder / f"{next(logs)}.log", *arguments)
        stack.callback(process.stop)
        return process

    def worker(name: str) -> Process:
        process = start("plait", "worker", f"workers:{name}")
        process.wait_for("is consuming")
        return process

    def place_orders(count: int) -> None:
        for _ in range(count):
            http.post("/orders", json={"id": next(order_ids), "item": "book"}).raise_for_status()

    for name in [name for name in os.environ if name.startswith("PLAIT_")]:
        del os.environ[name]
    ready = folder / "ready.json"
    broker = start(
        "plait", "serve", "--native", "127.0.0.1:0", "--data", f"{folder}/data", f"--ready-file={ready}"
    )
    broker.wait_until(ready.exists)
    os.environ["PLAIT_SERVER"] = json.loads(ready.read_text())["native"]
    service = start("uvicorn", "service:api", "--port", "0", "--no-access-log")
    service.wait_for("(Press CTRL+C")
    url = service.output().split("running on ")[1].split()[0]
    http = stack.enter_context(httpx.Client(base_url=url, timeout=WAIT_S, trust_env=False))
    payment, inventory, notification = worker("payment"), worker("inventory"), worker("notification")

    print("1. Every worker receives every order")
    place_orders(1)
    for process, text in (payment, "charged"), (inventory, "reserved"), (notification, "confirmed"):
        process.wait_for(text)
        print("  ", *(line for line in process.output().splitlines() if line.startswith(text)))

    print("2. A worker goes down and catches up")
    inventory.stop()
    place_orders(5)
    payment.wait_for("charged", 6)
    print(f"   inventory is down: {payment.count('charged')} charged, {inventory.count('reserved')} reserved")
    inventory = worker("inventory")
    inventory.wait_for("reserved", 5)
    print(f"   inventory is back and reserved the {inventory.count('reserved')} orders that it missed")

    print("3. A burst is levelled")
    began_s = time.monotonic()
    place_orders(BURST)
    print(f"   the service accepted {BURST} orders in {time.monotonic() - began_s:.1f} s")
    payment.wait_for("charged", 6 + BURST)
    print(f"   payment charged them, two at a time, in {time.monotonic() - began_s:.1f} s")

    print("4. A second worker shares the load")
    second, before = worker("payment"), payment.count("charged")
    began_s = time.monotonic()
    place_orders(BURST)
    second.wait_until(lambda: payment.count("charged") + second.count("charged") >= before + BURST)
    shares = f"{payment.count('charged') - before} + {second.count('charged')}"
    print(f"   two payment workers charged {shares} orders in {time.monotonic() - began_s:.1f} s")

    print("5. A full queue pushes back")
    notification.stop()
    statuses = [http.post("/invoices", json={"order_id": number}).status_code for number in range(1, 12)]
    print(f"   notification is down: {statuses.count(202)} invoices accepted, then HTTP {statuses[-1]}")
    worker("notification").wait_for("invoiced", statuses.count(202))
    print(f"   notification is back: HTTP {http.post('/invoices', json={'order_id': 11}).status_code}")


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # stop the child processes too
    with ExitStack() as cleanup:
        main(cleanup)
