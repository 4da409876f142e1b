"""What test_monitoring.py shares with other tests."""

from tests.tidy.repository import ROOT

FOLDER = ROOT / "deploy/monitoring"
PAGE = ROOT / "docs/operations/alerts.md"
