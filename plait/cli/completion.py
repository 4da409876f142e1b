"""`plait completion`: print a shell's completion script, and answer its requests.

The scripts only pass on the typed line. Those that cyclopts generates parse it themselves, and differ.
"""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Callable
from contextlib import redirect_stdout, suppress
from inspect import Parameter as Argument
from inspect import Signature
from io import StringIO
from pathlib import Path
from typing import Annotated, Literal

from cyclopts import App, Parameter

from plait.cli.app import COMPLETE, GLOBAL_FLAGS, build, move_global_flags
from plait.cli.common.options import DEFAULT_OPTIONS, Options
from plait.config.settings import fields

_SCRIPTS = {
    "bash": r"""_plait() {
  local rest
  COMPREPLY=()
  while IFS= read -r rest; do
    COMPREPLY+=("$2$rest")
  done < <("${1/#\~/$HOME}" completion bash --line="${COMP_LINE:0:COMP_POINT}" 2>/dev/null)
}
complete -o default -F _plait plait""",
    "zsh": r"""#compdef plait
_plait_words() {
  local typed="${words[1,CURRENT-1]} $QIPREFIX$PREFIX"
  local -a found=(${(f)"$(${~words[1]} completion zsh --line="$typed" 2>/dev/null)"})
  (( $#found )) && _describe plait found && return
  compset -P 1 '--*='
  _files
}
compdef _plait_words plait
[[ $funcstack[1] != _plait ]] || _plait_words""",
    "fish": r"""function __plait_words
    set -g __plait_found (plait completion fish --line=(commandline -cp | string collect) 2>/dev/null)
    set -q __plait_found[1]
end
complete -c plait -n __plait_words -f -a '$__plait_found'
""",
}


def completion(
    shell: Literal["bash", "zsh", "fish"], /, *, line: Annotated[str, Parameter(show=False)] = ""
) -> None:
    """Print the completion script.

    Parameters
    ----------
    shell
        The shell to print it for.
    """
    if not line:
        print(_SCRIPTS[shell])
        return
    (_, *before, typed), is_quoted = _split(line.replace("\\\n", ""))
    for word, text in _candidates([os.path.expandvars(each) for each in before], typed):
        rest = word.removeprefix(typed)  # bash splits words at = and :, and replaces only the last part
        if shell == "fish":
            print(word, text, sep="\t")
        elif shell == "zsh":
            print(re.sub(r"[:\\]", r"\\\g<0>", word) + (text and f":{text}"))
        elif not is_quoted:
            print(re.sub(r"[^\w@%+=:,./-]", r"\\\g<0>", rest))
        elif not re.search(r"""['"$`\\!]""", rest):
            print(rest)


def _split(line: str) -> tuple[list[str], bool]:
    """Return the words, of which the last may be empty, and whether the line ends inside quotes."""
    for quote in ("", "'", '"'):
        with suppress(ValueError):
            return [word.removesuffix("\0") for word in shlex.split(f"{line}\0{quote}")], bool(quote)
    raise AssertionError("one of the quotes closes any line")


def _candidates(before: list[str], typed: str) -> list[tuple[str, str]]:
    """Return the commands, flags and values that start with `typed`, with their descriptions."""
    app = build_for_completion()
    _, *before, _ = move_global_flags([COMPLETE, *before, typed])
    commands, apps, rest = app.parse_commands(before)
    is_value = rest and re.fullmatch(r"--[\w-]+", rest[-1]) and GLOBAL_FLAGS.get(rest[-1], True)
    if not is_value and any(not name.startswith("-") for name in apps[-1]):
        before = list(commands)  # cyclopts offers no command after a flag
    os.environ["CYCLOPTS_COMPLETION_WORDS"] = "\x1f".join([*before, typed, ""])  # asks for more than names
    with redirect_stdout(StringIO()) as output:
        app([COMPLETE])
    flag = typed[: typed.find("=") + 1] if typed.startswith("--") else ""
    rows = [(flag + row).partition("\t") for row in output.getvalue().split("\n") if row[:1] not in "\x1f"]
    return [(word, text) for word, _, text in rows if word.startswith(typed)]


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
