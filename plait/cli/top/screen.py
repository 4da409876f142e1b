"""Draws `plait top` to fit the terminal, and handles its keys."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import trio
from rich.cells import cell_len, set_cell_size
from rich.console import Console, Group
from rich.live import Live
from rich.text import Text

from plait.cli.common.output import format_cell
from plait.cli.common.stuck import is_stuck
from plait.cli.top.figures import COLUMNS, SORT_FIELDS, Figures, Row, Selection, cells, columns_for, totals, whole
from plait.common.escaping import escape
from plait.common.plural import plural

DROPPED_FIRST = ("leased", "kind", "oldest", "consumers", "in/s", "out/s", "status")
"""The order in which columns leave a narrow terminal."""
LEFT_ALIGNED = ("name", "kind", "status", "clients")
GAP = "  "
NAME_CELLS_MIN = 16
STATUS_CELLS_MAX = 20
CLIENTS_CELLS_MIN = 12
RESIZE_CHECK_S = 0.25
_KEYS = re.compile(r"\x1b[\[O][0-9;]*[~A-Za-z]|.", re.DOTALL)
"""Matches one key press: an escape sequence, or a single character."""
_SCROLL_LINES = {"j": 1, "\x1b[B": 1, "\x1bOB": 1, "k": -1, "\x1b[A": -1, "\x1bOA": -1}
"""How many lines a key scrolls: j, k, and the down and up arrows in both of their encodings."""
_SCROLL_PAGES = {" ": 1, "\x1b[6~": 1, "\x1b[5~": -1}
"""How many pages a key scrolls: space, Page Down and Page Up."""


class Screen:
    def __init__(self, title: str, figures: Figures, selection: Selection, limit: int | None) -> None:
        self.problem = "waiting for the first figures"
        """Why the figures are not current, or ""."""
        self._title = title
        self._figures = figures
        self._selection = selection
        self._limit = limit
        self._rows: list[Row] = []
        self._totals = totals([])
        self._first = 0
        """The index of the first visible row."""
        self._console = Console(markup=False, emoji=False, highlight=False)
        self._live = Live(console=self._console, screen=True, auto_refresh=False)

    @contextmanager
    def shown(self) -> Iterator[None]:
        with _unbuffered_keyboard(), self._live:
            self.refresh()
            yield

    def refresh(self) -> None:
        rows = self._selection.apply(self._figures.rows)
        self._rows = rows[: self._limit]
        self._totals = totals(rows)
        self._draw()

    async def interact(self) -> None:
        """Handle keys and changes of size. Returns when the user quits."""
        size = self._console.size
        while True:
            with trio.move_on_after(RESIZE_CHECK_S):
                if not _has_keyboard():
                    # Without a keyboard, only wait for the next check of the size.
                    await trio.sleep_forever()
                await trio.lowlevel.wait_readable(sys.stdin)
                keys = _KEYS.findall(os.read(sys.stdin.fileno(), 1_024).decode(errors="ignore"))
                has_input_ended = not keys
                if has_input_ended or "q" in keys:
                    return
                for key in keys:
                    self._press(key)
                self._draw()
            new_size = self._console.size
            if new_size != size:
                size = new_size
                self._draw()

    def _press(self, key: str) -> None:
        selection = self._selection
        self._first += _SCROLL_LINES.get(key, 0) + _SCROLL_PAGES.get(key, 0) * self._capacity()
        if key == "s":
            order = [*SORT_FIELDS]
            selection.sort = order[(order.index(selection.sort) + 1) % len(order)]
        elif key == "w":
            selection.only_stuck = not selection.only_stuck
        else:
            return
        # The order or the filter has changed, so return to the top.
        self._first = 0
        self.refresh()

    def _capacity(self) -> int:
        """Return how many rows fit, beside the header, the column headings and the help line."""
        return max(1, self._console.height - len(self._header()) - 2)

    def _header(self) -> list[Text]:
        """Return the title, the totals on as many lines as they need, and a line for any problem."""
        sums = self._totals
        width = self._console.width
        counts = [plural(sums[f"{noun}s"], noun) for noun in ("queue", "topic", "subscription")]
        figures = [
            f"in {format_cell(whole(sums['publish_rate']))}/s",
            f"out {format_cell(whole(sums['consume_rate']))}/s",
            *(f"{name} {format_cell(sums[name])}" for name in ("backlog", "lag", "stuck")),
        ]
        lines = [Text(f"{escape(self._title)}: {', '.join(counts)}", "bold"), Text()]
        for figure in figures:
            if lines[-1] and len(lines[-1]) + len(figure) > width:
                lines.append(Text())
            lines[-1].append(f"{figure}  ")
        return [*lines, Text(escape(self.problem), "bold red")]

    def _style_of(self, row: Row) -> str:
        if self.problem:
            return "dim"
        return "yellow" if is_stuck(row["stuck"]) else ""

    def _draw(self) -> None:
        self._live.update(Group(*self.lines()), refresh=True)

    def lines(self) -> list[Text]:
        capacity = self._capacity()
        width = self._console.width
        selection = self._selection
        self._first = max(0, min(self._first, len(self._rows) - capacity))
        rows = self._rows[self._first : self._first + capacity]
        texts = [{column: format_cell(value) for column, value in cells(row).items()} for row in rows]
        widths = _fit(texts, width)
        room_for_clients = width - sum(used + len(GAP) for used in widths.values())
        if "clients" in columns_for(rows) and room_for_clients >= CLIENTS_CELLS_MIN:
            widths["clients"] = room_for_clients
        lines = [*self._header(), _line({column: column.upper() for column in COLUMNS}, widths, "reverse")]
        for row, text in zip(rows, texts, strict=True):
            lines.append(_line(text, widths, self._style_of(row)))
        lines += [Text()] * (capacity - len(rows))
        position = f"{self._first + 1:,}-{self._first + len(rows):,} of {len(self._rows):,}" if rows else "no rows"
        shown = "stuck" if selection.only_stuck else "all"
        lines.append(Text(f"q quit  s sort: {selection.sort}  w show: {shown}  {position}  j/k scroll", "dim"))
        for line in lines:
            line.rstrip()
            line.truncate(width, overflow="ellipsis")
        return lines


def _fit(texts: list[dict[str, str]], width: int) -> dict[str, int]:
    """Choose the columns and their widths. Names and statuses are shortened, but never numbers.

    `texts` has each row's text by column. Widths are in terminal cells.
    """
    needed = {column: len(column) for column in COLUMNS if column != "clients"}  # they get only what is left
    for text in texts:
        for column in needed:
            needed[column] = max(needed[column], cell_len(text[column]))
    widths = needed | {"status": min(needed["status"], STATUS_CELLS_MAX)}

    def room_for_name() -> int:
        return width - sum(used + len(GAP) for column, used in widths.items() if column != "name")

    for column in DROPPED_FIRST:
        # The status is dropped last, and only if the names would not even get half of their usual minimum.
        name_min = NAME_CELLS_MIN // 2 if column == "status" else NAME_CELLS_MIN
        if room_for_name() < min(needed["name"], name_min):
            del widths[column]
    widths["name"] = max(1, min(needed["name"], room_for_name()))
    if "status" in widths and texts:
        unused = room_for_name() - widths["name"]
        widths["status"] = min(needed["status"], widths["status"] + unused)
    return widths


def _line(texts: dict[str, str], widths: dict[str, int], style: str) -> Text:
    parts = []
    for column, width in widths.items():
        part = Text(_shorten(texts[column], width) if column == "name" else texts[column])
        part.truncate(width, overflow="ellipsis")
        part.align("left" if column in LEFT_ALIGNED else "right", width)
        parts.append(part)
    return Text(GAP, style).join(parts)


def _shorten(name: str, width: int) -> str:
    """Cut out the middle, because related names often differ only at the end."""
    if cell_len(name) <= width:
        return name
    # `set_cell_size` keeps the start of a text, so the name is reversed to keep its end.
    end = set_cell_size(name[::-1], (width - 1) // 2)[::-1]
    return f"{set_cell_size(name, width // 2)}…{end}"


def _has_keyboard() -> bool:
    return sys.platform != "win32" and sys.stdin.isatty()


@contextmanager
def _unbuffered_keyboard() -> Iterator[None]:
    """Let the terminal pass on each key at once, without echo."""
    if not _has_keyboard():
        yield
        return
    import termios
    import tty

    saved = termios.tcgetattr(sys.stdin)
    tty.setcbreak(sys.stdin)
    try:
        yield
    finally:
        with suppress(termios.error):  # the terminal was closed
            termios.tcsetattr(sys.stdin, termios.TCSAFLUSH, saved)
