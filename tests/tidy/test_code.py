"""Apply the rules in code.py to the source."""

from __future__ import annotations

from tests.tidy import code, repository
from tests.tidy.repository import fail_on, text_of


def test_source_follows_the_rules():
    words, violations = code.count_words(map(text_of, repository.python_files())), []
    rules = [
        code.missing_docstring,
        code.unexplained_broad_excepts,
        code.unexplained_type_ignores,
        code.long_functions,
    ]
    for name in repository.python_files(*repository.PACKAGES):
        text = text_of(name)
        violations += [each for rule in rules for each in rule(name, text)]
        violations += code.unused_definitions(name, text, words)
        if name.startswith(repository.SERVER_PACKAGES) and name not in code.REAL_ENVIRONMENT:
            violations += code.environment_bypasses(name, text)
        if name.startswith(code.MESSAGE_PATH):
            violations += code.large_classes_without_slots(name, text)
    fail_on(violations)
