"""Align the lines of a dump with its columns.

sacct does not quote, so a job name, constraint or submit line can add delimiters and newlines to a row. Only the
types of the other columns tell where such text ends. We follow every possible *reading* of the lines at once, like a
nondeterministic automaton, and drop a reading when a cell does not fit its column. If the surviving readings disagree
about a column that a replay uses, the row is ambiguous, and we reject it rather than guess.

One assumption keeps free text and lists from swallowing the following rows: a value that contains a delimiter or
newline has no timestamp between two of them. Every row has one, in Submit.

Most lines are *regular*: they have one fitting cell per column. Text cannot continue from one regular line into the
next, so the automaton runs only around irregular lines.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import NamedTuple

from pytest_flux.embedded.traces.sacct.columns import TIMESTAMP, USED, Header
from pytest_flux.protocol.errors import ProtocolError

_MOST_READINGS = 2000
_is_timestamp = re.compile(rf"{TIMESTAMP}|[12]\d{{9}}").fullmatch


class Row(NamedTuple):
    """The used columns of a row, by name, and the number of a line that it is on."""

    line: int
    values: dict[str, str]


_Values = tuple[str, ...]


class _Reading(NamedTuple):
    """One way to read the lines so far: the complete rows, and the used values of the current row.

    The next cell belongs to ``column``. It continues the previous cell if ``is_inside``. ``line`` is the line of the
    current row's Submit, which is the same however the text around it is divided.
    """

    rows: tuple[tuple[int, _Values], ...] = ()
    column: int = 0
    is_inside: bool = False
    values: _Values = ()
    line: int = 0

    @property
    def is_between_rows(self) -> bool:
        """Whether the input may end here."""
        return not self.column and not self.is_inside


class Aligner:
    """Turns the lines below one header into rows. Raises ProtocolError for lines that cannot be aligned."""

    def __init__(self, header: Header) -> None:
        self._header = header
        self._used = [(name, place) for place, name in enumerate(header.names) if name in USED]
        self._typed = [(place, each.pattern.fullmatch) for place, each in enumerate(header.columns) if each.pattern]
        self._texts = [place for place, each in enumerate(header.columns) if each.pattern is None or each.is_list]
        self._dates = {
            place for place, name in enumerate(header.names) if name in ("Submit", "Start", "End", "Eligible")
        }
        self._readings = {_Reading()}
        # A regular line waits here, because the next line may show that its row continues.
        self._held: tuple[int, list[str]] | None = None
        self._was_regular = True
        # The first irregular line of the current row, with its cells.
        self._irregular: tuple[int, list[str]] = (0, [])

    def add(self, number: int, line: str) -> Iterator[Row]:
        """Add a line, and yield the rows that are now certain."""
        if not line.strip():
            # An empty line is between rows, or in free text, which no replay uses.
            return
        cells = self._header.split(line)
        misfits = self._misfits(cells)
        is_regular = misfits is not None and not misfits
        # A row whose dates have an unknown format has no timestamp, so text could swallow it unnoticed.
        has_other_dates = (
            misfits is not None
            and not is_regular
            and all(place in self._dates and cells[place] for place in misfits)
            and not any(map(_is_timestamp, cells))
        )
        if (is_regular and self._was_regular) or (has_other_dates and self._can_end()):
            yield from self.finish()
            self._held = number, cells
            return
        if self._held is not None:
            self._readings, self._held = self._advance(*self._held), None
        if not is_regular and self._can_end():
            self._irregular = number, cells
        readings = self._advance(number, cells)
        if readings:
            self._readings, self._was_regular = readings, is_regular
            yield from self._agreed_rows()
            return
        # No reading fits. If the line has the right length, reading it by position either works, because only an
        # unused column is unusual, or names the invalid value.
        width = len(self._header.names)
        if len(cells) < width or any(cells[width:]) or not self._can_end():
            raise self._misaligned()
        yield from self.finish()
        yield self._by_position(number, cells)

    def finish(self) -> Iterator[Row]:
        """Yield the remaining rows: the next line starts a new row, or there is none."""
        self._was_regular = True
        if self._held is not None:
            held, self._held = self._held, None
            yield self._by_position(*held)
            return
        self._readings = {each for each in self._readings if each.is_between_rows}
        if not self._readings:
            raise self._misaligned()
        yield from self._agreed_rows()
        if len(self._readings) > 1:
            raise self._ambiguous()

    def _can_end(self) -> bool:
        return any(each.is_between_rows for each in self._readings)

    def _misfits(self, cells: list[str]) -> set[int] | None:
        """The columns whose cells do not fit them; None if the number of cells is wrong."""
        if len(cells) != len(self._header.names):
            return None
        return {place for place, fits in self._typed if not fits(cells[place])}

    def _by_position(self, number: int, cells: list[str]) -> Row:
        return Row(number, {name: cells[place] for name, place in self._used})

    def _advance(self, number: int, cells: list[str]) -> set[_Reading]:
        """The readings that survive a line."""
        readings = self._readings
        for place, cell in enumerate(cells, 1):
            readings = {new for old in readings for new in self._read(old, cell, number, place == len(cells))}
            if len(readings) > _MOST_READINGS:
                self._readings = readings
                raise self._ambiguous()
        if not any(cells):
            # Spreadsheets write an empty row as delimiters only.
            readings |= {each for each in self._readings if each.is_between_rows}
        return readings

    def _read(self, reading: _Reading, cell: str, number: int, ends_line: bool) -> Iterator[_Reading]:
        """The readings after one cell: its column may end here, or continue."""
        rows, place, is_inside, values, line = reading
        column = self._header.columns[place]
        if column.pattern is None:
            may_continue = not _is_timestamp(cell)
            if is_inside and not may_continue:
                return
        else:
            is_item = column.is_list and bool(cell) and not _is_timestamp(cell)
            may_continue = is_item and not ends_line
            if not column.pattern.fullmatch(cell) or (is_inside and not is_item):
                return
        if column.name in USED:
            values = (*values[:-1], f"{values[-1]},{cell}") if is_inside else (*values, cell)
            line = number if column.name == "Submit" else line
        if may_continue:
            yield _Reading(rows, place, True, values, line)
        is_last = place + 1 == len(self._header.columns)
        if is_last and ends_line:
            yield _Reading((*rows, (line, values)))
        elif not is_last and not ends_line:
            yield _Reading(rows, place + 1, False, values, line)

    def _agreed_rows(self) -> Iterator[Row]:
        while len(firsts := {each.rows[:1] for each in self._readings}) == 1 and (first := firsts.pop()):
            self._readings = {each._replace(rows=each.rows[1:]) for each in self._readings}
            line, values = first[0]
            yield Row(line, {name: value for (name, _), value in zip(self._used, values, strict=True)})

    def _ambiguous(self) -> ProtocolError:
        firsts = {each.rows[0] if each.rows else (each.line, each.values) for each in self._readings}
        line = min((line for line, _ in firsts if line), default=self._irregular[0])
        detail, suspects = "", self._texts
        choices = zip(*(values for _, values in firsts), strict=False)
        for (name, place), values in zip(self._used, choices, strict=False):
            if len(differing := sorted(set(values))) > 1:
                detail = f" ({name} could be {differing[0][:40]!r} or {differing[1][:40]!r})"
                before = [text for text in self._texts if text <= place]
                suspects = [*before[-1:], *self._texts[len(before) :][:1]]
                break
        return ProtocolError(f"line {line} of sacct is ambiguous{detail}: {self._blame(suspects)}")

    def _misaligned(self) -> ProtocolError:
        number, cells = self._irregular
        width = len(self._header.names)
        misfit = next((place for place, fits in self._typed if place >= len(cells) or not fits(cells[place])), width)
        cause = self._blame([text for text in self._texts if text <= misfit][-1:])
        cause = f"the line was cut off, or {cause}" if len(cells) < width else cause
        return ProtocolError(f"line {number} of sacct has {len(cells)} columns, but the header has {width}: {cause}")

    def _blame(self, places: list[int]) -> str:
        names = " or ".join(self._header.names[place] for place in places)
        return (
            f"{names or 'a value'} contains {self._header.delimiter!r} or a newline; "
            "export the jobs without that column, or with another --delimiter"
        )
