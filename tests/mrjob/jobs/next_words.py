"""Lists the words that follow each word, in the order in which the reducer gets them."""

import itertools
from collections.abc import Iterator
from pathlib import Path

from mrjob.compat import jobconf_from_env
from mrjob.job import MRJob


class NextWords(MRJob):
    SORT_VALUES = True

    def jobconf(self) -> dict[str, str]:
        return {"mapreduce.job.reduces": "3", "next.words.arrow": "->"}

    def mapper(self, _: None, line: str) -> Iterator[tuple[str, str]]:
        self.increment_counter("lines", Path(jobconf_from_env("mapreduce.map.input.file")).name)
        yield from itertools.pairwise(line.split())

    def combiner(self, word: str, following: Iterator[str]) -> Iterator[tuple[str, str]]:
        # A set has no order, and each map task sees only some of the values.
        for other in set(following):
            yield word, other

    def reducer(self, word: str, following: Iterator[str]) -> Iterator[tuple[str, list[str]]]:
        self.increment_counter("words", "first")
        yield word + jobconf_from_env("next.words.arrow"), [other for other, _ in itertools.groupby(following)]


if __name__ == "__main__":
    NextWords.run()
