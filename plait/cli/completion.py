"""`plait completion`: print a shell's completion script."""

from __future__ import annotations

import re
from collections.abc import Callable
from inspect import Parameter as Argument
from inspect import Signature
from pathlib import Path
from typing import Annotated, Literal

from cyclopts import App, Parameter

from plait.cli.app import build
from plait.cli.common.options import DEFAULT_OPTIONS, Options
from plait.config.settings import fields

_BASH_WHOLE_WORDS = r"""
_plait_whole_words() {  # bash splits --server=HOST:PORT and orders:eu at each = and :
  local -a words=()
  local i
  for ((i = 0; i <= COMP_CWORD; i++)); do
    if ((i > 1)) && [[ ${COMP_WORDS[i]} =~ ^:+$ || ${COMP_WORDS[i - 1]} =~ ^:+$ ]]; then
      words[${#words[@]} - 1]+=${COMP_WORDS[i]}
    elif ((i == COMP_CWORD)) || [[ ${COMP_WORDS[i]} != = || ${COMP_WORDS[i - 1]} != --* ]]; then
      words+=("${COMP_WORDS[i]}")
    fi
  done
  local COMP_WORDS=("${words[@]}") COMP_CWORD=$((${#words[@]} - 1))
  local typed=${words[COMP_CWORD]}
  COMP_WORDS[COMP_CWORD]=${typed//[\\\'\"]/}
  _plait "$@"
  COMPREPLY=("${COMPREPLY[@]#"${typed%"$2"}"}")  # bash replaces only $2, the part after the last colon
}
complete -o default -F _plait_whole_words plait"""
# The generated script only defines a function. This makes it work when it is sourced, or autoloaded as _plait.
_ZSH_ENTRY = """
_plait_or_files() {{
  local inserting=$compstate[insert]
  {function} "$@"
  compstate[insert]=$inserting  # describing an argument that has no choices turns insertion off
  (( compstate[nmatches] )) && return
  compset -P 1 '--*='
  _files
}}
compdef _plait_or_files plait
[[ $funcstack[1] != _plait ]] || _plait_or_files "$@"
"""


def completion(shell: Literal["bash", "zsh", "fish"], /) -> None:
    """Print the completion script.

    Parameters
    ----------
    shell
        The shell to print it for.
    """
    script = build_for_completion().generate_completion(shell=shell)
    print(script)
    if shell == "bash":
        print(_BASH_WHOLE_WORDS)
    if shell == "zsh" and (function := re.search(r"^(\w+)\(\) \{", script, re.MULTILINE)):
        print(_ZSH_ENTRY.format(function=function[1]))


def build_for_completion() -> App:
    """Build the command tree with the flags that cyclopts does not parse itself."""

    def before_the_command(*, options: Options = DEFAULT_OPTIONS) -> None:
        """Declares the global flags."""

    app = build(_serve_with_flags())
    app.default(before_the_command)
    return app


def _serve_with_flags() -> Callable[..., None]:
    """Declare the flags of `serve`, which has its own parser, so that the shell can complete them."""

    def serve() -> None:
        """Run a broker."""

    flags = [Argument("config", Argument.KEYWORD_ONLY, default=None, annotation=Path)]
    for each in fields():
        kind: object = bool if each.is_switch else Path if each.shape in ("FILE", "DIR", "PATH") else str
        if each.choices:
            kind = Literal[each.choices]
        parameter = Parameter(name=each.flag, negative="", help=each.description)
        annotation = Annotated[kind, parameter]  # type: ignore[valid-type]  # built at run time
        name = each.flag.removeprefix("--").replace("-", "_")
        flags.append(Argument(name, Argument.KEYWORD_ONLY, default=None, annotation=annotation))
    serve.__signature__ = Signature(flags)  # type: ignore[attr-defined]  # read by inspect.signature
    return serve
