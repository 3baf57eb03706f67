"""Finds the most used word of each length: three steps, with combiners, counters and a shipped file."""

import re
from collections.abc import Iterator
from pathlib import Path

from mrjob.job import MRJob
from mrjob.step import MRStep


class MostUsed(MRJob):
    FILES = ("stop_words.txt#ignored.txt",)

    def load(self) -> None:
        self.ignored = set(Path("ignored.txt").read_text().split())

    def words(self, _: None, line: str) -> Iterator[tuple[str, int]]:
        self.increment_counter("input", "lines")
        for word in re.findall(r"\w+", line.lower()):
            if word in self.ignored:
                self.increment_counter("input", "stop words")
            else:
                yield word, 1

    def add(self, word: str, counts: Iterator[int]) -> Iterator[tuple[str, int]]:
        yield word, sum(counts)

    def by_length(self, word: str, counts: Iterator[int]) -> Iterator[tuple[int, tuple[int, str]]]:
        self.increment_counter("words", "distinct")
        yield len(word), (sum(counts), word)

    def best(self, length: int, pairs: Iterator[tuple[int, str]]) -> Iterator[tuple[int, tuple[int, str]]]:
        yield length, max(pairs)

    def turn(self, length: int, pair: tuple[int, str]) -> Iterator[tuple[str, int]]:
        self.increment_counter("words", "letters", length)
        yield pair[1], pair[0]

    def steps(self) -> list[MRStep]:
        return [
            MRStep(mapper_init=self.load, mapper=self.words, combiner=self.add, reducer=self.by_length),
            MRStep(combiner=self.best, reducer=self.best),
            MRStep(mapper=self.turn),
        ]


if __name__ == "__main__":
    MostUsed.run()
