"""Parses a regular expression into a tree of `Part`s, which shows how much work it can cause.

For example, `ab*|c` is a *choice* between two *sequences*. The first has the *atom* `a` and a *repeat* of the atom
`b`. An atom is a character, a class, an assertion or a backreference, and its meaning is left to the `regex`
library. Every group is a choice, even if it has only one branch.

The parser also translates the pattern from Python's or RE2's syntax to the library's. Patterns are matched
against names, such as those of queues.
"""

from __future__ import annotations

import math
import re
from typing import Literal

from msgspec import Struct

DEPTH_MAX = 50

_TOKEN = re.compile(
    r"""
      (?P<quote> \\Q .*? (?: \\E | \Z ) )                   # \Qliteral text\E
    | (?P<comment> \(\?\# [^)]* \) )                        # (?#comment)
    | (?P<reference>
          \(\?P= \w+ \)                                     # (?P=name)
        | \\k< \w+ >                                        # \k<name>
        | \\[1-9] (?! [0-7]{2} ) [0-9]?                     # \1 to \99, unless it begins an octal escape
      )
    | \(\? (?P<flags> [aimsuxU]* (?: -[imsxU]+ )? ) [:)]    # (?i) or (?i-s: or (?:
    | (?P<group>                                            # the opening of
          \( (?! [?*] )                                     #   a numbered group
        | \(\? P? < \w+ >                                   #   a named group
        | \(\? <? [=!]                                      #   a lookahead or lookbehind
        | \(\? >                                            #   an atomic group
        | \(\? \( \w+ \)                                    #   a condition, such as (?(1)
      )
    | (?P<repeat>
          [*+?]
        | \{ [0-9]{1,9} \}                                  # {2}
        | \{ [0-9]{0,9} , [0-9]{0,9} \}                     # {2,5} or {2,} or {,5}
      ) [?+]?                                               # lazy or possessive
    | \\[pPxN] \{ [^}]* \}                                  # \p{Greek} or \x{41} or \N{name}
    | \\[pP] .                                              # \pL
    | \\x.. | \\u.{4} | \\U.{8}                             # a hexadecimal escape
    | \\0[0-7]{0,2} | \\[1-7][0-7]{2}                       # an octal escape
    | \\[1-9][0-9]? | \\.                                   # any other escape
    | \[ \^?+ \]?+                                          # a class, whose first character may be ]
        (?: \[:\^?\w+:\] | \\. | [^]\\] )*+                 #   [:alpha:], escapes and other characters
      \]
    | .
    """,
    re.DOTALL | re.VERBOSE,
)
_ESCAPE = re.compile(r"\\x\{(?P<code_point>\w+)\}|\\.")
_LITERAL_BRACES_IN_RE2 = re.compile(r"\{,|\b0\d")
"""RE2 reads {,2} and {02} as plain text."""
_OCTAL_IN_RE2 = re.compile(r"\\[1-7][0-7]")
r"""RE2 reads \12 as an octal escape, whereas Python and the library read it as a reference to group 12."""
_ASCII_ONLY_IN_RE2 = re.compile(r"\\[bdsw]", re.IGNORECASE)
LOOKAROUNDS = ("(?=", "(?!", "(?<=", "(?<!")
"""How the groups open that look ahead or behind."""
_BOUNDS = {"*": "{0,}", "+": "{1,}", "?": "{0,1}"}
_UNSUPPORTED = ("(", r"\g", r"\k", r"\G", r"\K", r"\L", r"\R", r"\X")
"""Atoms that are refused. "(" is an atom only if it opens a group that _TOKEN does not know, such as `(?R)`."""
_RESPELLED = {"{": r"\{", r"\C": "(?s:.)", r"\z": r"\Z"}
"""The library's way to write these atoms."""


class Part(Struct, eq=False):
    kind: Literal["atom", "sequence", "choice", "repeat"]
    text: str = ""
    """An atom's expression with its flags, or how a choice's group opens."""
    parts: list[Part] = []
    """A sequence's elements, a choice's branches, or the one part that a repeat repeats."""
    low: int = 1
    high: float = 1
    """A repeat matches from `low` to `high` times. `high` may be infinite."""
    mode: str = ""
    """What follows a repetition: "?" if it is lazy, and "+" if it is possessive."""
    captures: int = 0
    """Which capturing group this is, counted from 1, or 0 if it captures nothing."""
    reference: str = ""
    """The name or number of the group that a backreference or a condition refers to."""
    flags: str = ""
    """The flags in effect for an atom, such as "i"."""

    @property
    def size(self) -> int:
        """The number of atoms and groups after the library has unrolled the repeats.

        It compiles `low + 1` copies of a repeated part, so `a{2}` and `a{2,}` both have size 3.
        """
        inner = sum(part.size for part in self.parts)
        if self.kind == "repeat":
            return (self.low + 1) * inner
        if self.text:  # an atom or a group counts itself
            return inner + 1
        return max(1, inner)

    def ways(self, length: int) -> float:
        """Return an upper bound on the ways in which it can match at one position of a name of this length."""
        ways_of_parts = [part.ways(length) for part in self.parts]
        if self.kind == "choice":
            return sum(ways_of_parts)
        if self.kind != "repeat":
            return math.prod(ways_of_parts, start=1.0)  # a sequence; an atom has no parts, and so one way
        ways_per_round = ways_of_parts[0]
        most_rounds = int(min(self.high, length))
        # A round is one match of the repeated part. `a{2,5}` can stop after four different numbers of rounds.
        stopping_points = min(self.high - self.low, length) + 1
        # The product is `ways_per_round ** most_rounds`, but it overflows to infinity instead of raising an error.
        return stopping_points * math.prod([ways_per_round] * most_rounds)


class Structure:
    """A parsed pattern. Raises ValueError if it is invalid or unsupported.

    With `is_python`, \\w, $ and {,2} mean what they do in Python, and otherwise what they do in RE2.
    """

    def __init__(self, pattern: str, is_python: bool) -> None:
        self.text = ""
        """The pattern in the library's syntax."""
        self.needs_backtracking = False
        """Whether it has a backreference, a condition, an atomic group or a possessive repetition."""
        self.has_lookaround = False
        self._pattern = pattern
        self._is_python = is_python
        self._at = 0
        self.groups: dict[str, int] = {}
        """Maps each way to refer to a capturing group to its number: `(?P<x>a)` gives {"x": 1, "1": 1}."""
        self.root = self._group(opening="", flags="", depth=0)

    def _group(self, opening: str, flags: str, depth: int) -> Part:
        """Parse from after a group's `opening` token to its ")", or to the end of the pattern."""
        if depth > DEPTH_MAX:
            raise ValueError("its groups are nested too deeply")
        self.text += opening
        is_condition = opening.startswith("(?(")
        is_atomic = opening == "(?>"
        if is_condition or is_atomic:
            self.needs_backtracking = True
        if opening in LOOKAROUNDS:
            self.has_lookaround = True
        group_number = self._number_group(opening)
        branches = [Part("sequence")]
        while match := self._next_token(is_verbose="x" in flags):
            token = match.group()
            parts = branches[-1].parts
            if token == ")":
                self.text += token
                break
            if token == "|":
                self.text += token
                branches.append(Part("sequence"))
            elif match["flags"] is not None:
                changed = _changed_flags(flags, match["flags"])
                if token.endswith(":"):  # they apply to a new group
                    parts.append(self._group("(?:", changed, depth + 1))
                else:
                    flags = changed
            elif match["group"]:
                parts.append(self._group(token, flags, depth + 1))
            elif match["repeat"] and not self._is_python and _LITERAL_BRACES_IN_RE2.search(token):
                # It is no repetition after all. Take only the brace, and tokenize the rest again.
                self._at = match.start() + 1
                parts.append(self._atom("{", flags))
            elif match["repeat"]:
                self._repeat(parts, match["repeat"], token)
            else:
                parts.extend(self._atoms(match, flags))
        reference = _group_name(opening) if is_condition else ""
        return Part("choice", opening, branches, captures=group_number, reference=reference)

    def _next_token(self, is_verbose: bool) -> re.Match[str] | None:
        """Consume the next token, skipping comments and, in verbose mode, spaces. Return None at the end."""
        while match := _TOKEN.match(self._pattern, self._at):
            self._at = match.end()
            token = match.group()
            if match["comment"] or (is_verbose and token.isspace()):
                continue
            if is_verbose and token == "#":
                line_end = self._pattern.find("\n", self._at)
                self._at = len(self._pattern) if line_end < 0 else line_end
                continue
            return match
        return None

    def _atoms(self, match: re.Match[str], flags: str) -> list[Part]:
        """Return a token's atom, or for quoted text one atom per character."""
        token = match.group()
        if match["quote"]:
            quoted = token.removeprefix(r"\Q").removesuffix(r"\E")
            return [self._atom(re.escape(character), flags) for character in quoted]
        if not self._is_python and _OCTAL_IN_RE2.fullmatch(token):
            # Write \12 as \012, which the library reads as octal too.
            digits = token.removeprefix("\\")
            return [self._atom(rf"\0{digits}", flags)]
        atom = self._atom(token, flags)
        if match["reference"]:
            self.needs_backtracking = True
            atom.reference = _group_name(token)
        return [atom]

    def _number_group(self, opening: str) -> int:
        """Give a capturing group its number, or return 0 for another. Groups of one name share a number."""
        is_named = "<" in opening and opening.endswith(">")
        if opening != "(" and not is_named:
            return 0
        number = max(self.groups.values(), default=0) + 1
        if is_named:
            number = self.groups.setdefault(_group_name(opening), number)
        self.groups[str(number)] = number
        return number

    def _repeat(self, parts: list[Part], bounds: str, token: str) -> None:
        """Wrap the last of `parts` in a repeat. For the token `{2,5}?`, `bounds` is `{2,5}`."""
        low, high = _parse_bounds(bounds)
        if not parts or parts[-1].kind == "repeat" or low > high:
            raise ValueError(f"the repetition {token} is invalid")
        mode = token.removeprefix(bounds)
        parts[-1] = Part("repeat", parts=[parts[-1]], low=low, high=high, mode=mode)
        if mode == "+":
            self.needs_backtracking = True
        self.text += token

    def _atom(self, token: str, flags: str) -> Part:
        """Return an atom whose text includes its flags, so that it can be compiled on its own."""
        if token in _UNSUPPORTED:
            start = self._at - len(token)
            excerpt = self._pattern[start : start + 4]
            raise ValueError(f"{excerpt!r} is not supported")
        text = self._translate(token, flags)
        flags = flags.replace("x", "")  # spaces and comments are already gone
        if self._is_ascii_only(text):
            flags += "a"  # the ASCII flag
        if flags:
            text = f"(?{flags}:{text})"
        self.text += text
        return Part("atom", text, flags=flags)

    def _translate(self, token: str, flags: str) -> str:
        """Return an atom in the library's syntax."""
        if token.startswith(r"\k"):
            name = token.removeprefix(r"\k<").removesuffix(">")
            return f"(?P={name})"
        if token == "$" and not self._is_python and "m" not in flags:
            return r"\Z"  # in RE2, it does not match before a final line break
        text = _ESCAPE.sub(_translate_escape, token)
        return _RESPELLED.get(text, text)

    def _is_ascii_only(self, atom: str) -> bool:
        """Return whether an atom's classes must be limited to ASCII."""
        if r"\p" in atom.lower():  # a Unicode property
            return False
        if "[:" in atom[1:]:  # a POSIX class inside brackets, as in [[:alpha:]]
            return True
        return not self._is_python and _ASCII_ONLY_IN_RE2.search(atom) is not None


def _translate_escape(escape: re.Match[str]) -> str:
    r"""Turn \x{41} into \U00000041, and leave other escapes as they are."""
    if escape["code_point"]:
        return r"\U" + escape["code_point"].rjust(8, "0")
    return escape.group()


def _changed_flags(flags: str, change: str) -> str:
    """Apply a change such as "i-s". RE2's "U" (ungreedy) is dropped, since only whether a name matches counts."""
    added, _, removed = change.partition("-")
    return "".join(sorted(set(flags + added) - set(removed + "U")))


def _parse_bounds(bounds: str) -> tuple[int, float]:
    """Return the fewest and the most rounds of a repetition such as `*`, `{2}` or `{2,5}`."""
    in_braces = _BOUNDS.get(bounds, bounds)
    low_text, comma, high_text = in_braces.strip("{}").partition(",")
    low = int(low_text) if low_text else 0
    if not comma:
        return low, low
    high = float(high_text) if high_text else math.inf
    return low, high


def _group_name(token: str) -> str:
    """Return the name or number in a token such as `(?P=name)` or `(?(1)`."""
    last_word: str = re.findall(r"\w+", token)[-1]
    return last_word.lstrip("0")  # 01 is group 1
