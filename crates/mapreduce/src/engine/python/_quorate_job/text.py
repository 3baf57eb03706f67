"""Decodes the lines of a CSV file, and explains why a file is not text."""

from __future__ import annotations

import codecs
import io

from .report import InputError

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Any

BLOCK_CHARACTERS = 32 << 10
# The mark of UTF-32LE begins with that of UTF-16LE, so it comes first.
MARKS = [
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF32_LE, "utf-32le"),
    (codecs.BOM_UTF32_BE, "utf-32be"),
    (codecs.BOM_UTF16_LE, "utf-16le"),
    (codecs.BOM_UTF16_BE, "utf-16be"),
]
BINARY_FORMATS = [
    (b"PK\x03\x04", "a zip archive or an Excel workbook"),
    (b"\xd0\xcf\x11\xe0", "an Excel workbook"),
    (b"PAR1", "a Parquet file"),
    (b"ARROW1", "an Arrow file"),
    (b"Obj\x01", "an Avro file"),
    (b"SQLite format", "an SQLite database"),
    (b"%PDF-", "a PDF document"),
]
INSPECTED_BYTES = 4096
# Stands for bytes that cannot be decoded, until the number of their line is known. No valid text contains it.
INVALID = "\udfff"


def replace_invalid(error: UnicodeError) -> tuple[str, int]:
    assert isinstance(error, UnicodeDecodeError), "the handler is only for decoding"
    # Latin-1 has the five bytes that Windows-1252 lacks.
    return chr(error.object[error.start]) if error.encoding == "charmap" else INVALID, error.end


codecs.register_error("quorate", replace_invalid)


def wide_encoding(start: bytes) -> str | None:
    """Returns the form of UTF-16 or UTF-32 in which these bytes are lines of text."""
    for _, encoding in MARKS[1:]:
        text = codecs.getincrementaldecoder(encoding)("quorate").decode(start)
        if INVALID not in text and min(text, default="") >= "\t" and sum(map(text.count, "\r\n,;\t|")) > 1:
            return encoding
    return None


class Text:
    def __init__(self, path: str, stream: io.BufferedReader[Any], settings: dict[str, Any]) -> None:
        self.path = path
        self.limit: int = settings["row_limit"]
        self.keeps_invalid = bool(settings.get("skip_bad_records"))
        # The first line with invalid bytes that was kept, so that its row can be skipped.
        self.first_invalid: int | None = None
        self.start = stream.peek(INSPECTED_BYTES)[:INSPECTED_BYTES]
        marks = [*MARKS, (b"", str(settings["encoding"]))]
        self.mark, self.encoding = next(found for found in marks if self.start.startswith(found[0]))
        stream.read(len(self.mark))
        self.continue_with(stream, 1)

    def continue_with(self, stream: io.BufferedReader[Any], number: int) -> None:
        """Reads on in a part of the file that begins with this line."""
        self.file = io.TextIOWrapper(stream, self.encoding.replace("latin1", "cp1252"), "quorate", newline="")
        self.next_line = number
        self.characters = 0

    def lines(self) -> Iterator[str]:
        while line := self.file.readline(self.limit + 1):
            yield self.checked(line)

    def blocks(self) -> Iterator[list[str]]:
        """Yields the remaining lines. Checking many at once is faster."""
        while block := self.file.read(BLOCK_CHARACTERS):
            block += self.file.readline(self.limit + 1)
            self.characters += len(block)
            lines = io.StringIO(block, newline="").readlines()
            if INVALID in block or "\0" in block or len(block) > self.limit:
                yield from ([self.checked(line)] for line in lines)
            else:
                self.next_line += len(lines)
                yield lines

    def checked(self, line: str) -> str:
        if INVALID in line and self.keeps_invalid:
            self.first_invalid = self.first_invalid or self.next_line
        if (INVALID in line and not (self.keeps_invalid and self.is_like_text())) or "\0" in line:
            problem = self.why_not_text(line)
        elif len(line) > self.limit:
            problem = f"the line is longer than {self.limit} characters; increase --max-record"
        else:
            self.next_line += 1
            return line
        raise InputError(f"{self.path}, line {self.next_line}: {problem}")

    def is_like_text(self) -> bool:
        return b"\0" not in self.start or bool(self.mark) or self.encoding != "utf-8"

    def why_not_text(self, line: str) -> str:
        for start, name in BINARY_FORMATS:
            if self.start.startswith(start):
                return f"this is {name}; unpack it or save it as CSV, or read it with map_file"
        problem = f"this is not text in {self.encoding}"
        if self.mark:
            return f"{problem}, which the byte order mark of the file names; repair the line"
        if b"\0" in self.start or "\0" in line:
            encoding = wide_encoding(self.start)
            if encoding == self.encoding:
                return f"{problem}; repair the line"
            if encoding:
                return f"{problem}; use `--encoding {encoding}`"
            return "the file has zero bytes, so it is binary or damaged; repair it, or read it with map_file"
        if self.encoding != "utf-8":
            return f"{problem}; leave out --encoding"
        return f"{problem}; use `--encoding latin1` for Latin-1 or Windows-1252, and convert other encodings with iconv"
