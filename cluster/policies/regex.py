"""Regular expressions in RE2's syntax, which Kafka uses. They take linear time, so they cannot block a node.

RE2's Python package has no wheels for musl. Rust's engine, as pydantic-core ships it, has the same design, so an
expression is rewritten where the two differ in syntax.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import NamedTuple

REPEAT_MAX = 1_000

_ESCAPE = r"\\(?:[pPx]\{[^}]*\}|[pP].|x..|0[0-7]{0,2}|[1-7][0-7]{1,2}|.)"
_MEMBER = rf"(?:{_ESCAPE}|[^\\])"
_NUMBER = "(?:0|[1-9][0-9]{0,8})"
TOKEN = re.compile(
    rf"\\Q.*?(?:\\E|\Z)|{_ESCAPE}|\[\^?+\]?+(?:\[:\^?\w+:\]|\\.|[^]\\])*+\]|\{{{_NUMBER}(?:,{_NUMBER}?)?\}}|.",
    re.DOTALL,
)
_GROUP = re.compile(r"\((?!\?)|\(\?P?<\w+>|\(\?([imsU]*(?:-[imsU]+)?[:)])")
_CLASS_ITEM = re.compile(rf"(\[:\^?\w+:\]|\\[dDsSwW]|\\[pP](?:\{{[^}}]*\}}|.))|({_MEMBER})(?:-({_MEMBER}))?", re.S)
_ASCII_CLASSES = {"d": "0-9", "s": r"\t\n\f\r ", "w": "0-9A-Za-z_"}
_ASSERTIONS = {"^": "^", "$": "$", r"\A": r"\A", r"\z": r"\z", r"\b": r"(?-u:\b)", r"\B": r"(?-u:\B)"}
_CONTROLS = {"a": 7, "f": 12, "n": 10, "r": 13, "t": 9, "v": 11}


class Regex(NamedTuple):
    matches: Callable[[str], bool]
    size: int
    """About the number of the automaton's states, which bounds the time per character of a name."""


def compile_regex(pattern: str, size_max: int, *, whole: bool = False) -> Regex:
    """Compile a search in a name, or a match of the `whole` name. Raises ValueError, or OverflowError."""
    from pydantic_core import SchemaError, SchemaValidator  # only clusters that use patterns need it

    text, size = _rewrite(pattern)
    if size > size_max:
        raise OverflowError("it is too large")
    schema = {"type": "str", "regex_engine": "rust-regex", "pattern": rf"\A(?:{text})\z" if whole else text}
    try:
        return Regex(SchemaValidator(schema).isinstance_python, size)
    except SchemaError as error:
        raise ValueError(str(error).rpartition("rror: ")[2]) from None


def _rewrite(pattern: str) -> tuple[str, int]:
    """Return the pattern in Rust's syntax, and its size."""
    parts: list[str] = []
    sizes, last, at = [0], 0, 0  # of each open group, and of what a repetition would apply to
    while at < len(pattern):
        match = _GROUP.match(pattern, at) or TOKEN.match(pattern, at)
        assert match, "the last alternative is any character"
        token, at = match[0], match.end()
        if match.re is _GROUP:
            parts.append(f"(?{match[1] or ':'}")
            sizes += [] if token.endswith(")") else [0]
            last = 0
        elif token in ("*", "+", "?") or (token[0] == "{" and len(token) > 1):
            count = max(map(int, re.findall(r"\d+", token)), default=1)
            if not last or count > REPEAT_MAX:
                raise ValueError(f"the repetition {token} is invalid")
            is_lazy = pattern.startswith("?", at)  # which does not change whether there is a match
            parts.append(token)
            sizes[-1] += last * max(count - 1, 0) + (count if "," in token else 1)
            last, at = 0, at + is_lazy
        elif token == ")" and len(sizes) > 1:
            parts.append(token)
            last = sizes.pop() + 1
            sizes[-1] += last
        elif token == "|":
            parts.append(token)
            sizes[-1], last = sizes[-1] + 1, 0
        else:
            for text, last in _atoms(token):
                parts.append(text)
                sizes[-1] += last
    if len(sizes) > 1:
        raise ValueError("a ) is missing")
    return "".join(parts), sizes[0]


def _atoms(token: str) -> list[tuple[str, int]]:
    """Return the text and size of each character, class or assertion in a token."""
    if token.startswith(r"\Q"):
        return [(_literal(each), 1) for each in token[2:].removesuffix(r"\E")]
    if token in ("(", ")", "[", "\\"):
        raise ValueError("it has a group of an unknown kind" if token == "(" else f"a {token} is not paired")
    if token in _ASSERTIONS:
        return [(f"(?:{_ASSERTIONS[token]})", 1)]
    if token in (".", r"\C"):
        return [("." if token == "." else "(?s:.)", 8)]
    negation, items = ("^" if token[1] == "^" else "", token[1:-1]) if token[0] == "[" else ("", token)
    members = "".join(map(_class_item, _CLASS_ITEM.finditer(items.removeprefix(negation))))
    return [(f"[{negation}{members}]", 1_000 if re.search(r"\\[pP]", members) else 8 if negation else 1)]


def _class_item(item: re.Match[str]) -> str:
    named, first, last = item.groups()
    if not named:
        return _literal(first) + (f"-{_literal(last)}" if last else "")
    if members := _ASCII_CLASSES.get(named[1].lower()):
        return f"[{'^' if named[1].isupper() else ''}{members}]"
    return f"[^{named.replace('^', '', 1)}]" if named[2:4] == "{^" else f"[{named}]"


def _literal(member: str) -> str:
    """Return a character, or an escape that stands for one, as a hexadecimal escape."""
    escaped = member[1:]
    if not escaped or (escaped.isascii() and not escaped[0].isalnum()):
        code = ord(member[-1])
    elif re.fullmatch(r"0|[0-7]{2,3}", escaped):
        code = int(escaped, 8)
    elif re.fullmatch(r"x([0-9A-Fa-f]{2}|\{[0-9A-Fa-f]+\})", escaped):
        code = int(escaped.strip("x{}"), 16)
    elif escaped in _CONTROLS:
        code = _CONTROLS[escaped]
    else:
        raise ValueError(f"the escape {member!r:.20} is unknown")
    return f"\\x{{{code:x}}}"
