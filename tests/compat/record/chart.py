"""Print values of the release's Helm chart, and what it renders from them."""

import json
import sys
from pathlib import Path

import yaml

from tests.compat.chart import CHART, rendered
from tests.compat.processes import RELEASES, extract_paths
from tests.unit.deploy.chart_helpers import EVERYTHING

source = Path(sys.argv[1])
extract_paths(source, RELEASES[-1], "deploy")
cases = {
    "defaults": yaml.safe_load((source / CHART / "values.yaml").read_text()),
    "insecure": {"insecure": True},
    "everything": EVERYTHING,
}
print(json.dumps({name: {"values": values} | rendered(source, values) for name, values in cases.items()}))
