"""Check the modules that wheels compile, without the cost of compiling them."""

from __future__ import annotations

import ast
import subprocess
import sys

import pytest

from tests.tidy.repository import ROOT, fail_on, text_of

MODULES = [line for line in text_of("compilation/modules.txt").splitlines() if line.endswith(".py")]


@pytest.mark.slow
def test_mypyc_accepts_the_modules():
    done = subprocess.run(
        [sys.executable, "compilation/build.py", "--check"], cwd=ROOT, capture_output=True, text=True
    )
    assert done.returncode == 0, done.stdout + done.stderr


def test_time_sliced_work_gets_no_generator_expression():
    fail_on(
        [
            f"{name}:{argument.lineno}: mypyc evaluates a generator expression at once; write a generator function"
            for name in MODULES
            for node in ast.walk(ast.parse(text_of(name)))
            if isinstance(node, ast.YieldFrom) and isinstance(node.value, ast.Call)
            for argument in node.value.args
            if isinstance(argument, ast.GeneratorExp)
        ]
    )
