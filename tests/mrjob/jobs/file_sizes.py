"""Measures whole files. mrjob gives each mapper the name of one, which it fetches with `hadoop fs`."""

from collections.abc import Iterator
from pathlib import Path

from mrjob.job import MRJob


class FileSizes(MRJob):
    def mapper_raw(self, path: str, uri: str) -> Iterator[tuple[str, int]]:
        self.increment_counter("input", "files")
        yield Path(uri).name, Path(path).stat().st_size


if __name__ == "__main__":
    FileSizes.run()
