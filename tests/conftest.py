"""Settings for all tests. Hypothesis runs a seeded sample unless --random-examples is given."""

from __future__ import annotations

import gc
import os
import sys
from pathlib import Path

import pytest
import structlog
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

from tests import fork_server

pytest_plugins = ["tests.workers"]

SAMPLE_DIVISOR = 5
"""By default a property test runs its `max_examples` divided by this."""
SAMPLE_MIN = 20

# Many container images turn the bytecode cache off. Each process that a test starts would compile Plait again.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False

# A command that names no server must not reach the cluster of the developer's context.
os.environ["XDG_CONFIG_HOME"] = str(Path(__file__).resolve().parents[1] / ".pytest_cache" / "config")
os.environ.pop("PLAIT_CONTEXT", None)

# By default the collector runs after every 700 new objects, which slows imports, parsing and simulations.
gc.set_threshold(50_000)

# By default structlog draws a traceback with its source and local variables, which takes a tenth of a second.
structlog.dev.ConsoleRenderer.get_active().exception_formatter = structlog.dev.plain_traceback

settings.register_profile("plait", deadline=None, print_blob=True, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("plait")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--random-examples",
        type=int,
        default=0,
        metavar="FACTOR",
        help="run property tests on FACTOR times their max_examples, at random, instead of a seeded sample",
    )
    parser.addoption("--no-fork-server", action="store_true", help="start every process with a new interpreter")


def pytest_configure(config: pytest.Config) -> None:
    if not config.getoption("--no-fork-server"):
        fork_server.install()
    if not config.getoption("--random-examples"):
        # Hypothesis also draws the constants of all imported modules. Parsing them takes up to a minute in each
        # process, and makes a seeded sample depend on the other tests.
        assert hasattr(providers, "_get_local_constants")
        providers._get_local_constants = lambda: providers._local_constants


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Function]) -> None:
    """Scale each property test. A profile cannot, because a test's own `max_examples` overrides it."""
    factor = config.getoption("--random-examples")
    holders = {}  # the cases of a parametrized test share their settings
    for item in items:
        if item.get_closest_marker("verify"):
            continue
        if hasattr(item.function, "_hypothesis_internal_use_settings"):
            holders[item.function] = "_hypothesis_internal_use_settings"
        elif isinstance(getattr(item.cls, "settings", None), settings):  # a state machine
            holders[item.cls] = "settings"
    for holder, attribute in holders.items():
        setattr(holder, attribute, _scaled(getattr(holder, attribute), factor))


def pytest_collection_finish() -> None:
    gc.freeze()  # otherwise every full collection walks all modules and test items


def _scaled(declared: settings, factor: int) -> settings:
    examples = declared.max_examples
    if factor:
        return settings(declared, max_examples=factor * examples, derandomize=False)
    sample = min(examples, max(SAMPLE_MIN, examples // SAMPLE_DIVISOR))
    return settings(declared, max_examples=sample, derandomize=True, database=None)
