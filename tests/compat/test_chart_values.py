"""The values of the last release's Helm chart still render, to objects that can replace the release's."""

from __future__ import annotations

import json
import shutil

import pytest

from tests.compare import install
from tests.compat.chart import rendered
from tests.compat.processes import RELEASES, ROOT
from tests.compat.recorded import load, missing
from tests.kubernetes.chart import CHART, render

RECORDED = load(RELEASES[-1], "chart")

pytestmark = pytest.mark.skipif(
    not (install.cache() / "helm").exists(), reason="`python -m tests.kubernetes.chart` installs Helm"
)


@pytest.mark.parametrize("case", ["defaults", "insecure", "everything"])
def test_released_values_keep_their_objects_ports_flags_and_volumes(case):
    old = RECORDED[case]
    new = rendered(ROOT, old["values"])
    assert new["immutable"] == old["immutable"]
    assert missing(old["objects"], new["objects"]) == []


@pytest.mark.parametrize("case", ["defaults", "insecure", "everything"])
def test_chart_needs_none_of_its_new_defaults(case, tmp_path):
    """`helm upgrade --reuse-values` renders with the defaults of the installed chart."""
    chart = shutil.copytree(CHART, tmp_path / "plait")
    (chart / "values.yaml").write_text(json.dumps(RECORDED["defaults"]["values"]))
    values = RECORDED[case]["values"]
    assert render(values, chart=chart) == render(values)
