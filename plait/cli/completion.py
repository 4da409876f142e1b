"""`plait completion`: print a shell's completion script, and answer its requests.

Each script only passes the typed line to `plait completion SHELL --line`, so all shells behave alike. The scripts
that cyclopts generates would each parse the line in their own way.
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

_SEPARATOR = "\x1f"
"""Separates the words that are passed to cyclopts. In its output, a line that starts with this is no candidate."""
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
    words, is_quoted = _split(line.replace("\\\n", ""))
    _program, *before, typed = words  # `typed` is the unfinished word at the cursor
    before = [os.path.expandvars(word) for word in before]
    for word, description in _candidates(before, typed):
        # bash also splits words at = and :, so its current word ($2 in the script) may be shorter than `typed`.
        # It therefore gets only the missing rest, which the script appends to that word.
        rest = word.removeprefix(typed)
        if shell == "fish":
            print(word, description, sep="\t")
        elif shell == "zsh":
            escaped = _escape(r"[:\\]", word)
            print(f"{escaped}:{description}" if description else escaped)
        elif not is_quoted:  # bash
            print(_escape(r"[^\w@%+=:,./-]", rest))
        elif not re.search(r"""['"$`\\!]""", rest):  # bash inside quotes: offer only what needs no escaping
            print(rest)


def _escape(pattern: str, text: str) -> str:
    """Put a backslash before each character that matches the pattern."""
    return re.sub(pattern, r"\\\g<0>", text)


def _split(line: str) -> tuple[list[str], bool]:
    """Return the words, of which the last may be empty, and whether the line ends inside quotes."""
    # Try each way to close the line. A NUL marks the cursor, so that shlex keeps an empty last word.
    for quote in ("", "'", '"'):
        with suppress(ValueError):
            words = shlex.split(f"{line}\0{quote}")
            return [word.removesuffix("\0") for word in words], quote != ""
    raise AssertionError("one of the quotes closes any line")


def _candidates(before: list[str], typed: str) -> list[tuple[str, str]]:
    """Return the commands, flags and values that start with `typed`, with their descriptions."""
    app = build_for_completion()
    # COMPLETE is the hidden command with which cyclopts lists candidates.
    reordered = move_global_flags([COMPLETE, *before, typed])
    before = reordered[1:-1]  # without COMPLETE and `typed` again
    commands, apps, arguments = app.parse_commands(before)
    previous = arguments[-1] if arguments else ""
    follows_flag = re.fullmatch(r"--[\w-]+", previous) is not None
    takes_value = GLOBAL_FLAGS.get(previous, True)  # any other flag is assumed to take one
    is_flag_value = follows_flag and takes_value
    # The last app is the innermost command. Iterating it gives its subcommands, and flags such as --help.
    has_subcommands = any(not name.startswith("-") for name in apps[-1])
    if has_subcommands and not is_flag_value:
        before = list(commands)  # drops the flags, because cyclopts offers no command after one
    # Given the words in this variable, cyclopts prints each candidate with its description, after a tab.
    os.environ["CYCLOPTS_COMPLETION_WORDS"] = _SEPARATOR.join([*before, typed, ""])
    with redirect_stdout(StringIO()) as output:
        app([COMPLETE])
    prefix = ""
    if typed.startswith("--") and "=" in typed:  # for --flag=value, cyclopts prints only the values
        prefix = typed[: typed.index("=") + 1]
    candidates = []
    for row in output.getvalue().split("\n"):
        if not row or row.startswith(_SEPARATOR):
            continue
        word, _, description = (prefix + row).partition("\t")
        if word.startswith(typed):
            candidates.append((word, description))
    return candidates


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
    for setting in fields():
        kind: object = str
        if setting.choices:
            kind = Literal[setting.choices]
        elif setting.is_switch:
            kind = bool
        elif setting.shape in ("FILE", "DIR", "PATH"):
            kind = Path
        parameter = Parameter(name=setting.flag, negative="", help=setting.description)
        annotation = Annotated[kind, parameter]  # type: ignore[valid-type]  # built at run time
        name = setting.flag.removeprefix("--").replace("-", "_")
        flags.append(Argument(name, Argument.KEYWORD_ONLY, default=None, annotation=annotation))
    serve.__signature__ = Signature(flags)  # type: ignore[attr-defined]  # read by inspect.signature
    return serve
