import os
import subprocess
import sys

import pytest

from tests.tidy.repository import ROOT


@pytest.mark.verify
@pytest.mark.timeout(180)
def test_the_orders_demo_charges_each_order_once(url):
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "DATABASE_URL": url}
    demo = [sys.executable, ROOT / "examples/orders/demo.py"]
    finished = subprocess.run(demo, env=environment, capture_output=True, text=True, check=False)
    assert finished.returncode == 0, finished.stdout + finished.stderr
    assert "no broker is running, and the outbox has 2 rows" in finished.stdout
    assert "running: page" in finished.stdout
    assert "all 62 orders were charged once, and all 20 refunds followed their charge" in finished.stdout
