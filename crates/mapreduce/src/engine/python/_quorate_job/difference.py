"""Compares two outputs of a job, and tolerates the rounding of floats."""

from __future__ import annotations

import itertools
import math
import re

# A number that is not a part of a word, a version or an address.
NUMBER = re.compile(r"(?<![\w.])(-?\d+(?:\.\d+)?(?:[eE][-+]?\d+)?)(?!\w|\.\d)")
RELATIVE_TOLERANCE = 1e-6
# A sum that should be 0 is seldom exactly 0.
ABSOLUTE_TOLERANCE = 1e-9
# If the job rounds a number, the least error can change its last digit. That counts up to this share of the number.
LAST_DIGIT_TOLERANCE = 0.01


def is_same_number(first: str, second: str) -> bool:
    if first.lstrip("-").isdigit() and second.lstrip("-").isdigit():
        return first == second
    if math.isclose(float(first), float(second), rel_tol=RELATIVE_TOLERANCE, abs_tol=ABSOLUTE_TOLERANCE):
        return True
    decimals = max(len(number.partition(".")[2]) for number in (first, second))
    is_next = abs(float(first) - float(second)) < 1.5 * 10.0**-decimals
    return is_next and math.isclose(float(first), float(second), rel_tol=LAST_DIGIT_TOLERANCE)


def first_unequal(first: str, second: str) -> int | None:
    """Returns a position in the first line near which the second one begins to differ."""
    position = 0
    # Every second part is a number.
    for index, (one, other) in enumerate(itertools.zip_longest(NUMBER.split(first), NUMBER.split(second))):
        if one is None or other is None:
            return position
        if one != other and not (index % 2 and is_same_number(one, other)):
            return position + next(
                (at for at, (a, b) in enumerate(zip(one, other)) if a != b), min(len(one), len(other))
            )
        position += len(one)
    return None


def first_in_order(first: list[str], second: list[str]) -> tuple[str | None, str | None] | None:
    for one, other in itertools.zip_longest(first, second):
        if one is None or other is None or (one != other and first_unequal(one, other) is not None):
            return one, other
    return None


def first_difference(first: list[str], second: list[str]) -> tuple[str | None, str | None] | None:
    """Returns the first lines that differ, with None for a missing one. Another order alone is no difference."""
    difference = first_in_order(first, second)
    return difference if difference and first_in_order(sorted(first), sorted(second)) else None
