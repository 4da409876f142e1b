"""Reads the groups and repetitions of a regular expression, which determine how much work it can cause.

Characters, classes and assertions are left to the `regex` library.
"""

from __future__ import annotations

import math
import re
from typing import Literal

from msgspec import Struct

DEPTH_MAX = 50

_ESCAPE = r"\\(?:[pPxN]\{[^}]*\}|[pP].|x..|u.{4}|U.{8}|0[0-7]{0,2}|[1-7][0-7]{2}|[1-9][0-9]?|.)"
_TOKEN = re.compile(
    r"(?P<quote>\\Q.*?(?:\\E|\Z))|(?P<comment>\(\?#[^)]*\))|"
    r"(?P<reference>\(\?P=\w+\)|\\k<\w+>|\\[1-9](?![0-7]{2})[0-9]?)"
    r"|\(\?(?P<flags>[aimsuxU]*(?:-[imsxU]+)?)[:)]|(?P<group>\((?![?*])|\(\?(?:P?<\w+>|<?[=!]|>|\(\w+\)))"
    r"|(?P<repeat>[*+?]|\{(?:[0-9]{1,9}|[0-9]{0,9},[0-9]{0,9})\})[?+]?"
    rf"|{_ESCAPE}|\[\^?+\]?+(?:\[:\^?\w+:\]|\\.|[^]\\])*+\]|.",
    re.DOTALL,
)
_BOUNDS = {"*": "0,", "+": "1,", "?": "0,1"}
_UNSUPPORTED = ("(", r"\g", r"\k", r"\G", r"\K", r"\L", r"\R", r"\X")
_RESPELLED = {"{": r"\{", r"\C": "(?s:.)", r"\z": r"\Z"}


class Part(Struct, eq=False):
    kind: Literal["atom", "sequence", "choice", "repeat"]
    text: str = ""
    """An atom's expression with its flags, or how a choice's group opens."""
    parts: list[Part] = []
    low: int = 1
    high: float = 1
    mode: str = ""
    """What follows a repetition: "?" if it is lazy, and "+" if it is possessive."""
    captures: int = 0
    """The number of a capturing group."""
    reference: str = ""
    """The name or number of the group that a backreference or a condition refers to."""
    flags: str = ""
    """Those of an atom."""

    @property
    def size(self) -> int:
        """The number of atoms and groups as the library compiles them: it writes `a{2}` or `a{2,}` three times."""
        inner = sum(each.size for each in self.parts)
        return (self.low + 1) * inner if self.kind == "repeat" else max(1, inner + bool(self.text))

    def ways(self, length: int) -> float:
        """Return an upper bound on the ways in which it can match at one position of a name."""
        inner = [each.ways(length) for each in self.parts]
        if self.kind != "repeat":
            return sum(inner) if self.kind == "choice" else math.prod(inner, start=1.0)
        counts = min(self.high - self.low, length) + 1
        return counts * math.prod(inner * int(min(self.high, length)))


class Structure:
    """Raises ValueError. With `is_python`, \\w, $ and {,2} mean what they do in Python, and otherwise in RE2."""

    def __init__(self, pattern: str, is_python: bool) -> None:
        self.text = ""
        """The pattern as the library spells it."""
        self.needs_backtracking = self.has_lookaround = False
        self._pattern, self._is_python, self._at = pattern, is_python, 0
        self.groups: dict[str, int] = {}
        """The number of each capturing group, by that number as text and by its name."""
        self.root = self._group("", "", 0)

    def _group(self, opening: str, flags: str, depth: int) -> Part:
        if depth > DEPTH_MAX:
            raise ValueError("its groups are nested too deeply")
        self.text += opening
        self.has_lookaround |= opening.endswith(("=", "!"))
        self.needs_backtracking |= opening.startswith(("(?>", "(?("))
        captures = self._number_group(opening)
        branches = [Part("sequence")]
        while found := _TOKEN.match(self._pattern, self._at):
            token, self._at, parts = found[0], found.end(), branches[-1].parts
            if "x" in flags and token == "#":
                self._at = (self._pattern + "\n").index("\n", self._at)
            elif found["comment"] or ("x" in flags and token.isspace()):
                continue
            elif found["flags"] is not None:
                added, _, removed = found["flags"].partition("-")
                changed = "".join(sorted({*flags, *added} - {*removed, "U"}))
                if token.endswith(":"):
                    parts.append(self._group("(?:", changed, depth + 1))
                else:
                    flags = changed
            elif found["group"]:
                parts.append(self._group(token, flags, depth + 1))
            elif found["repeat"] and not self._is_python and re.search(r"\{,|\b0\d", token):
                self._at = found.start() + 1
                parts.append(self._atom("{", flags))
            elif found["repeat"]:
                self._repeat(parts, found["repeat"], token)
            elif not self._is_python and re.fullmatch(r"\\[1-7][0-7]", token):  # octal in RE2
                parts.append(self._atom(rf"\0{token[1:]}", flags))
            elif found["quote"]:
                parts += [self._atom(re.escape(each), flags) for each in token[2:].removesuffix(r"\E")]
            elif token in "|)":
                self.text += token
                if token == ")":
                    break
                branches.append(Part("sequence"))
            else:
                parts.append(self._atom(token, flags))
                if found["reference"]:
                    self.needs_backtracking = True
                    parts[-1].reference = _group_name(token)
        reference = _group_name(opening) if opening.startswith("(?(") else ""
        return Part("choice", opening, branches, captures=captures, reference=reference)

    def _number_group(self, opening: str) -> int:
        """Return 0 for a group that captures nothing. Groups of one name share a number."""
        is_named = "<" in opening and opening.endswith(">")
        if opening != "(" and not is_named:
            return 0
        number = max(self.groups.values(), default=0) + 1
        if is_named:
            number = self.groups.setdefault(_group_name(opening), number)
        self.groups[str(number)] = number
        return number

    def _repeat(self, parts: list[Part], bounds: str, token: str) -> None:
        low, comma, high = _BOUNDS.get(bounds, bounds[1:-1]).partition(",")
        most = float(high or "inf") if comma else int(low)
        if not parts or parts[-1].kind == "repeat" or int(low or 0) > most:
            raise ValueError(f"the repetition {token} is invalid")
        parts[-1] = Part("repeat", "", [parts[-1]], int(low or 0), most, mode=token.removeprefix(bounds))
        self.needs_backtracking |= token == bounds + "+"
        self.text += token

    def _atom(self, token: str, flags: str) -> Part:
        if token in _UNSUPPORTED:
            raise ValueError(f"{self._pattern[self._at - len(token) :][:4]!r} is not supported")
        text = re.sub(r"\\x\{(\w+)\}|\\.", lambda each: rf"\U{each[1]:0>8}" if each[1] else each[0], token)
        text = r"\Z" if token == "$" and not self._is_python and "m" not in flags else _RESPELLED.get(text, text)
        text = f"(?P={token[3:-1]})" if token.startswith(r"\k") else text
        is_ascii = "[:" in text[1:] or (not self._is_python and re.search(r"(?i)\\[bdsw]", text))
        flags = flags.replace("x", "") + ("a" if is_ascii and r"\p" not in text.lower() else "")
        text = f"(?{flags}:{text})" if flags else text
        self.text += text
        return Part("atom", text, flags=flags)


def _group_name(token: str) -> str:
    """Return the name or number in a token such as `(?P=name)` or `(?(1)`."""
    return str(re.findall(r"\w+", token)[-1]).lstrip("0")
