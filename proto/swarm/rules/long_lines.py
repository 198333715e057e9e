"""Puts long log lines together again. They travel in pieces, so that no message grows without a limit."""

import codecs
from collections.abc import Hashable, Iterable, Iterator, Sequence

from swarm.rules.log_lines import Line

PIECE_BYTES = 256 * 1024  # a line is cut when it has this many
MAX_PIECES = 64  # a line with more continues as a new one


def is_cut(text: bytes, whole: bool) -> bool:
    """Whether the line continues in another piece. A short one without a line feed is the last line of its container."""
    return not whole and len(text) >= PIECE_BYTES


class Pieces[T]:
    """Collects the pieces of each stream's current line."""

    def __init__(self) -> None:
        self._begun: dict[Hashable, list[T]] = {}

    def add(self, stream: Hashable, piece: T, continues: bool) -> list[T]:
        """All pieces of the line if this is its last one, and otherwise none."""
        found = self._begun.pop(stream, [])
        found.append(piece)
        if continues and len(found) < MAX_PIECES:
            self._begun[stream] = found
            return []
        return found

    def unfinished(self) -> list[list[T]]:
        return list(self._begun.values())


class LinePieces(Pieces[Line]):
    def feed(self, line: Line) -> list[Line]:
        """See `add`."""
        if line.source.notice:
            return [line]
        return self.add(stream_of(line), line, is_cut(line.text, line.source.whole))


def stream_of(line: Line) -> tuple[str, int]:
    return line.source.task_id, line.source.stream


def joined(pieces: Sequence[Line]) -> Line:
    """Joins the pieces into one line, which has the time of its last piece."""
    return pieces[0] if len(pieces) == 1 else pieces[-1]._replace(text=b"".join(piece.text for piece in pieces))


def whole_lines(lines: Iterable[Line]) -> Iterator[Line]:
    """Joins the pieces. If a line has too many, or lacks its last one, it ends between two characters."""
    pieces = LinePieces()
    for line in lines:
        if found := pieces.feed(line):
            made = joined(found)
            if is_cut(line.text, line.source.whole):
                made, rest = _split_last_character(made)
                pieces.add(stream_of(line), rest, continues=True)
            yield made
    for found in pieces.unfinished():
        if (made := _split_last_character(joined(found))[0]).text:
            yield made


def _split_last_character(line: Line) -> tuple[Line, Line]:
    """Splits off the first bytes of an incomplete last character. The second part is empty if there is none."""
    decoder = codecs.getincrementaldecoder("utf-8")("ignore")
    decoder.decode(line.text[-3:])
    rest, _ = decoder.getstate()
    return line._replace(text=line.text.removesuffix(rest)), line._replace(text=rest)
