"""Hatch build hook that adds the compiled modules to a wheel.

PLAIT_COMPILE=0 skips compilation, and PLAIT_COMPILE=1 makes it mandatory. By default, a machine that cannot
compile gets a pure Python wheel and a warning. Editable installs are never compiled.
"""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
import sysconfig
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

VARIABLE = "PLAIT_COMPILE"


class CompileHook(BuildHookInterface[Any]):
    def dependencies(self) -> list[str]:
        return [] if why_not_compiled() else list(self.config["compiler-dependencies"])

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        if version == "editable":
            return
        self._directory = TemporaryDirectory(prefix="plait-mypyc-")  # deleted when the build process exits
        output = Path(self._directory.name, "output")
        reason = why_not_compiled() or self._compile(output)
        if reason and os.environ.get(VARIABLE) == "1":
            raise RuntimeError(f"cannot compile Plait: {reason}; unset {VARIABLE} to install it as pure Python")
        if reason:
            self.app.display_warning(f"Building Plait as pure Python, which makes batches slower: {reason}")
            return
        build_data["pure_python"] = False
        build_data["infer_tag"] = True
        for path in sorted(output.rglob("*.so")):  # hatch moves the server's to plait/_server
            build_data["force_include"][str(path)] = str(path.relative_to(output))

    def _compile(self, output: Path) -> str:
        """Run the compiler. Return why it failed, or "" on success."""
        self.app.display_info(f"Compiling Plait with mypyc; {VARIABLE}=0 skips this")
        command = [sys.executable, "compilation/build.py", str(output), f"--work={self._directory.name}"]
        failed = subprocess.run(command, cwd=self.root).returncode
        return "compilation failed with the errors above" if failed else ""


def why_not_compiled() -> str:
    """Return the reason not to compile, or "" if there is none."""
    choice = os.environ.get(VARIABLE, "")
    if choice not in ("", "0", "1"):
        raise ValueError(f"{VARIABLE} is {choice!r}; set it to 0 to skip compilation or to 1 to require it")
    if choice == "0":
        return f"{VARIABLE} is 0"
    if sys.implementation.name != "cpython":
        return "mypyc needs CPython"
    if not _can_compile_c():
        return "no C compiler with Python's headers was found (on Debian, install gcc, libc6-dev and python3-dev)"
    return ""


def _can_compile_c() -> bool:
    compiler = shlex.split(os.environ.get("CC") or sysconfig.get_config_var("CC") or "cc")
    command = [*compiler, "-fsyntax-only", "-I", sysconfig.get_path("include"), "-x", "c", "-"]
    try:
        return subprocess.run(command, input=b"#include <Python.h>\n", capture_output=True).returncode == 0
    except OSError:
        return False
