# SPDX-License-Identifier: Apache-2.0
"""What is wrong with a file, where, and the fix; many problems at once."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from difflib import get_close_matches
from itertools import islice
from typing import Final, NoReturn


@dataclass(frozen=True, slots=True)
class Where:
    """The place in a file that an entry came from.

    Lines and columns count from 1. They are 0 in TOML, whose parser does not report places.
    """

    file: str
    line: int
    column: int
    path: str
    """The dotted way through the document, such as `spans.modboss.read.metadata`."""

    def __str__(self) -> str:
        return f"{self.file}:{self.line}:{self.column}" if self.line else self.file


def shorten(text: str, limit: int = 60) -> str:
    """`text` for a message: at most `limit` characters, with … where it was cut."""
    return text if len(text) <= limit else f"{text[: limit - 1]}…"


def listing(names: Iterable[str], limit: int = 8) -> str:
    """Return the first few names, with dots where there are more."""
    shown = [shorten(name) for name in islice(names, limit + 1)]
    return ", ".join(shown if len(shown) <= limit else [*shown[:limit], "..."])


def nearest(word: str, candidates: Iterable[str]) -> list[str]:
    """Up to three candidates that look like `word`, the nearest first."""
    # Never suggest the word itself, which the caller has refused. Whether letters are capitals does
    # not matter: `ADDRESS` means `address`.
    others = {each.lower(): each for each in islice(candidates, 2000) if each != word}
    return [others[each] for each in get_close_matches(word[:100].lower(), others, 3, 0.6)]


def did_you_mean(word: str, candidates: Iterable[str], otherwise: str = "") -> str:
    """`did you mean 'x'?` for the candidates nearest to `word`, or `otherwise` if none is near."""
    near = nearest(word, candidates)
    if not near:
        return otherwise
    *most, last = [repr(shorten(candidate)) for candidate in near]
    return f"did you mean {', '.join(most)} or {last}?" if most else f"did you mean {last}?"


@dataclass(frozen=True, slots=True)
class FileProblem:
    """One problem of a file: what is wrong, where, and the fix."""

    message: str
    where: Where | None = None
    """None if the problem lies in no file, such as the name of a catalog that is not installed."""
    mend: str = ""
    """The released name of `fix`."""

    @property
    def fix(self) -> str:
        """What to do about it; empty if the message says it."""
        return self.mend

    @property
    def file(self) -> str | None:
        """The file, as it was named to the loader."""
        return self.where.file if self.where is not None else None

    @property
    def line(self) -> int | None:
        """Line in the file, from 1."""
        return self.where.line if self.where is not None else None

    @property
    def column(self) -> int | None:
        """Column in the line, from 1."""
        return self.where.column if self.where is not None else None

    @property
    def path(self) -> str:
        """The dotted way through the document; empty for the document itself."""
        return self.where.path if self.where is not None else ""

    def __str__(self) -> str:
        place = f"{self.where}: " if self.file else ""
        path = f" in {self.path}" if self.path else ""
        fix = f"; {self.fix}" if self.fix else ""
        return f"{place}{self.message}{path}{fix}"


class StopReadingError(Exception):
    """Ends the reading of a file. The `FileProblems` say why; no user sees this exception."""


class FileProblems(list[FileProblem]):
    """The problems of one file, in the order in which they were found; at most `LIMIT`."""

    LIMIT: Final = 100
    """Enough to fix at a time. Finding suggestions for more would take long."""

    def add(self, message: str, where: Where | None, fix: str = "") -> None:
        """Add a problem, unless the same one is there. At the limit, stop reading."""
        problem = FileProblem(message, where, fix)
        if problem in self:
            return
        self.append(problem)
        if len(self) >= self.LIMIT:
            self.append(FileProblem("there are more problems", where, "fix these first"))
            raise StopReadingError

    def concern(self, where: Where) -> bool:
        """Return whether one of them is in the entry that stands there."""
        return any(f"{problem.path}.".startswith(f"{where.path}.") for problem in self)

    def stop(self, message: str, where: Where | None, fix: str = "") -> NoReturn:
        """Add a problem that makes it useless to read on."""
        self.append(FileProblem(message, where, fix))
        raise StopReadingError
