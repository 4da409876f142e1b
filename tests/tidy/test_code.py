"""Apply the rules in code.py to the source, and check the metrics page."""

from __future__ import annotations

from tests.tidy import code, metrics, repository
from tests.tidy.repository import fail_on, text_of


def test_modules_have_docstrings():
    names = repository.python_files(*repository.PACKAGES)
    fail_on([each for name in names for each in code.missing_docstring(name, text_of(name))])


def test_server_does_io_only_through_environment():
    names = [
        name for name in repository.python_files(*repository.SERVER_PACKAGES) if name not in code.REAL_ENVIRONMENT
    ]
    fail_on([each for name in names for each in code.environment_bypasses(name, text_of(name))])


def test_broad_excepts_have_comments():
    names = repository.python_files(*repository.PACKAGES)
    fail_on([each for name in names for each in code.unexplained_broad_excepts(name, text_of(name))])


def test_type_ignores_have_reasons():
    names = repository.python_files(*repository.PACKAGES)
    fail_on([each for name in names for each in code.unexplained_type_ignores(name, text_of(name))])


def test_metrics_page_is_up_to_date():
    page = text_of(metrics.PAGE)
    assert page == metrics.updated(page), f"{metrics.PAGE} is not up to date: run scripts/metrics"
