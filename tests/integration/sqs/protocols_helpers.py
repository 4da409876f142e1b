"""What test_protocols.py shares with other tests."""

import re
from urllib.request import urlopen


def metric(broker, series):
    with urlopen(f"http://{broker.ready['http']}/metrics") as page:
        match = re.search(re.escape(series) + r" (\d+)", page.read().decode())
    return int(match[1]) if match else 0
