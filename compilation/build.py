"""Compile the modules of modules.txt with mypyc.

    python compilation/build.py DIRECTORY     write the extension modules under DIRECTORY
    python compilation/build.py --check       only check that mypyc accepts the modules

Run it from the root of the source tree. Python prefers an extension module to the source file beside it, so give
a copy of the tree as DIRECTORY to get a compiled tree. Needs mypy, setuptools, trio and a C compiler.
"""

from __future__ import annotations

import argparse
import sysconfig
from pathlib import Path

from mypyc.build import mypycify
from setuptools import Distribution

HERE = Path(__file__).parent
LIBRARY = "_all"
"""The shared library in each package that holds the code of its compiled modules."""


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    action = parser.add_mutually_exclusive_group(required=True)
    action.add_argument("directory", nargs="?")
    action.add_argument("--check", action="store_true")
    parser.add_argument("--work", type=Path, default=Path("build/mypyc"), help="where intermediate files go")
    parser.add_argument("-O", dest="optimization", default="1", help="the C compiler's optimization level")
    arguments = parser.parse_args()

    work = arguments.work / sysconfig.get_config_var("SOABI")
    paths = [line for line in (HERE / "modules.txt").read_text().splitlines() if line and not line.startswith("#")]
    libraries: dict[str | None, list[str]] = {}
    for path in paths:
        libraries.setdefault(".".join([*Path(path).parent.parts, LIBRARY]), []).append(path)
    extensions = mypycify(
        [f"--config-file={HERE / 'mypy.ini'}", f"--cache-dir={work / 'cache'}", *paths],
        separate=[(modules, name) for name, modules in libraries.items()],
        target_dir=str(work / "c"),
        opt_level=arguments.optimization,
        debug_level="0",
    )
    if arguments.check:
        return
    for extension in extensions:
        extension.extra_compile_args = [*extension.extra_compile_args, "-w"]  # a new warning must not stop a build
        extension.extra_link_args = ["-s"]
    distribution = Distribution({"ext_modules": extensions})
    command = distribution.get_command_obj("build_ext")
    command.build_lib, command.build_temp = arguments.directory, str(work / "objects")
    distribution.run_command("build_ext")


if __name__ == "__main__":
    main()
