"""Check the web console's static files."""

import hashlib
import re

from tests.tidy.repository import ROOT, fail_on, files, text_of

STATIC = "gateways/http/static/"
VENDOR = ROOT / STATIC / "vendor"


def test_vendored_files_match_their_checksums():
    listed = dict(reversed(line.split()) for line in (VENDOR / "SHA256SUMS.txt").read_text().splitlines())
    libraries = [*VENDOR.glob("*.js"), *VENDOR.glob("*.css")]
    assert {file.name: hashlib.sha256(file.read_bytes()).hexdigest() for file in libraries} == listed


def test_console_never_parses_text_as_markup_or_code():
    sinks = re.compile(r"innerHTML|outerHTML|insertAdjacentHTML|document\.write|\beval\(|new Function", re.I)
    own = [name for name in files() if name.startswith(STATIC) and "/vendor/" not in name]
    assert own
    fail_on([f"{name}: uses {sink}" for name in own for sink in sinks.findall(text_of(name))])
