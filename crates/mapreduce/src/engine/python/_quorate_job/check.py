"""`mr run --check`: compares a plain loop with several tasks on a sample. `src/cli/mr/check.rs` prints the report."""

from __future__ import annotations

import contextlib
import io
import json
import os

from .difference import first_difference, first_unequal
from .functions import hide_unrelated
from .inputs import reader
from .report import SHOWN_CHARACTERS, shown, tell
from .sample import Sample, store_samples
from .tasks import INPUT_DESCRIPTOR
from .trials import TrialError, Trials

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

    from .trials import Output

    # The result, its description, and the usual causes of a difference.
    Result = tuple[str, str, list[str]]

CAUSES_IN_MAP = [
    "map keeps something from earlier records, such as a `seen` set, but tasks share no variables. Yield it as a key,"
    " and decide in reduce. If map needs only the earlier lines of the same file, use --whole-files.",
]
CAUSES_IN_REDUCE = [
    "map sets a variable that reduce reads, but tasks share no variables. Yield it as a part of the values.",
    "reduce keeps something from earlier keys, such as a counter, but each reducer has its own. Use --reducers 1.",
]
CAUSES_IN_COMBINE = [
    "combine runs on any portions of the values, or not at all, so reduce must give the same with and without it."
    " Combine sums and counts instead of averages and lengths, yield what map yields, or remove combine.",
]
SMALLER_INPUT = "Check the job on a small input that has all the records of some keys, and gives some output."
CHANCE = "The output depends on random numbers, the time or the order of a set, so any two runs can differ."


def excerpt(line: str | None, start: int) -> str:
    if line is None:
        return "(no line)"
    end = start + SHOWN_CHARACTERS
    return ("..." if start else "") + line[start:end] + ("..." if line[end:] else "")


def place_of(key: Any, trials: Trials) -> str:
    if trials.has_reducers:
        return f"the key {trials.shown_keys.get(key, key)}"
    path, record = trials.records[key]
    return path if isinstance(record, io.IOBase) else f"this record of {path}: {shown(record)}"


def difference(expected: Output, run: Callable[[], Output], name: str, trials: Trials) -> str | None:
    """Describes the first difference between the plain loop and a run as tasks."""
    try:
        actual = run()
    except TrialError as error:
        return f"The job works as a plain loop, but fails as {name}:\n\n{indented(str(error))}"
    for key in sorted({*expected, *actual}, reverse=trials.has_reducers and trials.settings["reverse"]):
        if lines := first_difference(expected.get(key, []), actual.get(key, [])):
            position = first_unequal(lines[0] or "", lines[1] or "") or 0
            start = 0 if position < SHOWN_CHARACTERS // 2 else position - SHOWN_CHARACTERS // 4
            return (
                f"A plain loop and {name} give different output, first at {place_of(key, trials)}\n\n"
                f"  plain loop: {excerpt(lines[0], start)}\n  tasks:      {excerpt(lines[1], start)}"
            )
    return None


def indented(text: str) -> str:
    return "\n".join("  " + line for line in text.split("\n"))


def inconclusive(text: str) -> Result:
    return "inconclusive", f"The check is inconclusive: {text}", []


def compare(trials: Trials) -> Result:
    sample = trials.sample
    if sample.error:
        return "failed", f"The input cannot be read: {sample.error}", []
    if not sample.records:
        return inconclusive("the sample has no records, so there is nothing to check.")
    try:
        expected = trials.first_plain_loop()
    except TrialError as error:
        return "failed", f"The job fails as a plain loop:\n\n{indented(str(error))}", []
    if not trials.failed_keys:
        return find_difference(expected, trials) or without_difference(expected, trials)
    try:
        trials.plain_loop(left_out=set())
        failure = "  reduce has failed in one of two runs"
    except TrialError as error:
        failure = indented(str(error))
    if not sample.partial:
        return "failed", f"The job fails as a plain loop:\n\n{failure}", []
    # The other keys can still refute the job. The failed calls may have changed its variables, so it runs again.
    with contextlib.suppress(TrialError):
        if found := find_difference(trials.plain_loop(left_out=trials.failed_keys), trials):
            return found
    return inconclusive(
        f"reduce fails at {len(trials.failed_keys)} of the {len(trials.failed_keys) + len(expected)} keys of the"
        " sample. That may be a mistake of the job, or the sample may lack values that the whole input has, such as"
        f" the partners of a join.\n\n{failure}\n\n{SMALLER_INPUT}"
    )


def find_difference(expected: Output, trials: Trials) -> Result | None:
    if text := difference(expected, trials.tasks, "several tasks", trials):
        return "different", text, [*CAUSES_IN_MAP, *(CAUSES_IN_REDUCE if trials.has_reducers else []), CHANCE]
    has_combiner = trials.has_reducers and trials.has_combiner
    if has_combiner and (text := difference(expected, trials.tasks_with_combiner, "tasks with the combiner", trials)):
        return "different", text, CAUSES_IN_COMBINE
    return None


def without_difference(expected: Output, trials: Trials) -> Result:
    sample = trials.sample
    if not any(expected.values()):
        return inconclusive(f"the sample gives no output, so there was nothing to compare.\n\n{SMALLER_INPUT}")
    if unseen := sample.partial.difference(sample.inputs):
        return inconclusive(f"the sampled files of {sample.names[min(unseen)]} have no records.\n\n{SMALLER_INPUT}")
    text = "A plain loop and several tasks give the same output."
    if trials.has_reducers and sample.partial and len(set(sample.inputs)) > 1 and not trials.joins_inputs:
        text += " No key of the sample has values from two inputs, so this says nothing about a join of them."
    return "same", text, []


def check(file: str, settings_text: str) -> None:
    settings = json.loads(settings_text)
    directory = os.environ.pop("QUORATE_CHECK_DIRECTORY")
    if os.environ.pop("QUORATE_CHECK_STEP") == "sample":
        store_samples(lambda source: reader(settings)(source, settings), INPUT_DESCRIPTOR, directory)
    else:
        sample = Sample(directory)
        hide_unrelated(settings["neighbours"])
        write_report(f"{directory}/report.json", compare(Trials(file, settings, sample)), sample)
    tell("reporter:status:complete")


def write_report(path: str, outcome: Result, sample: Sample) -> None:
    result, text, causes = outcome
    report = {
        "result": result,
        # Bytes that are not UTF-8 have become surrogates, which JSON cannot hold.
        "text": text.encode(errors="backslashreplace").decode(),
        "causes": causes,
        "records": len(sample.records),
        "files": len({path for path, _ in sample.records}),
        "inputs": [{"input": name, "records": sample.inputs.count(at)} for at, name in enumerate(sample.names)],
    }
    with open(path, "w") as file:
        json.dump(report, file)
