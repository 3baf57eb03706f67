"""Records the commands and options of a release from its help, with values that it accepts for them."""

import re
import shlex
import subprocess
from pathlib import Path
from typing import Any

from cluster import Failure, Program
from recording import write_json

# The forms of values, by their name in the help. Those that the release accepts are recorded.
SAMPLES = {
    "TIME": ["250ms", "30s", "5m", "2h", "1d"],
    "PERIOD": ["30s", "2h", "1d"],
    "REVISIONS": ["42", "40..50", "1:42,2:10..17"],
    "SIZE": ["64M", "1G", "65536K", "67108864"],
    "BYTES": ["1000", "heal"],
    "ID": ["2", "n2"],
    "NODE": ["2", "n2"],
    "PEER": ["2", "n2"],
    "ID,...": ["4,5", "n4,n5"],
    "GROUP": ["2", "g2"],
    "JOB": ["7", "job-7"],
    "HOST": ["localhost"],
    "HOST:PORT": ["127.0.0.1:7101"],
    "HOST:PORT,...": ["127.0.0.1:7101", "localhost:7101,[::1]:7102"],
    "CURSOR": ["204", "1:204,2:87", "1:204+16384"],
    "LEASE": ["1:42"],
    "RECEIPT": ["1:42/1"],
    "FENCE": ["nightly//1:20:21"],
    "A..B": ["0..3"],
    "FROM-TO": ["1-2"],
    "NAME=VALUE": ["A=b"],
    "C": [","],
    "FIELDS": ["2", "1,1", "2.3,2.5nr"],
    "ENCODING": ["utf-8", "latin1", "utf-16le", "utf-16be", "utf-32le", "utf-32be"],
    "SOURCE": ["http://127.0.0.1:2379", "etcd.db"],
    "KINDS": ["all", "none", "power,torn,partition"],
    "APPLICATION": ["wc", "indexer", "grep", "sort"],
}
OTHER_SAMPLES = ["3"]
# Options that the help does not list.
HIDDEN = {"node": [["--level", "1"]]}
ENTRY = re.compile(r"^ {2,6}(?:(-\w), )?(--[\w-]+)?\.* ?(?:[<\[]([^>\]]+)[>\]])?")


def help_text(program: Program, words: list[str]) -> str | None:
    """Returns the help, or nothing if the words before `--help` are not accepted."""
    done = subprocess.run([program.binary, *words, "--help"], capture_output=True, text=True, env={}, check=False)
    # The exit code does not tell: it is 2 if `--help` stands in the place of a key or value.
    return done.stdout if "\nUsage: " in done.stdout else None


def entries(text: str) -> list[tuple[re.Match[str], str]]:
    """Returns the first line and the whole text of each option and argument in a help."""
    blocks = re.split(r"\n(?= {2}[-<\[]| {6}--|\S)", text[text.index("\nUsage:") :])
    found = [(ENTRY.match(block), block) for block in blocks]
    return [(match, block) for match, block in found if match and (match[2] or match[3])]


def possible_values(block: str) -> list[str]:
    inline = re.search(r"\[possible values: (.*?)\]", block)
    return inline[1].split(", ") if inline else re.findall(r"^ +- ([\w-]+)(?::|$)", block, re.MULTILINE)


def describe(program: Program, words: list[str]) -> list[dict[str, Any]]:
    """Describes a command and its subcommands.

    Each of `accepted` is a list of words that may follow the command. The test appends `--help`, which ends parsing
    before required or conflicting options are checked.
    """
    text = help_text(program, words)
    assert text, f"{words} has a help"
    accepted, notes, earlier = list(HIDDEN.get(" ".join(words), [])), {}, list[str]()
    # `etcd` parses its own flags, and would take `--help` for a value and start. `takeover.py` records them.
    for match, block in entries(text) if words != ["etcd"] else []:
        short, long, name = match.groups()
        if long in ("--help", "--version") and not name:
            continue
        before = [long] if long else earlier
        if name:
            values = possible_values(block) or SAMPLES.get(name, OTHER_SAMPLES)
            uses = [[*before, value] for value in values if help_text(program, [*words, *before, value])]
            if not uses and not long and f"-- <{name}>" in text:
                # It follows `--`, where `--help` is not an option. The examples show it.
                continue
            if not uses:
                raise Failure(f"`{' '.join(words)}` accepts none of {values} for {match[0].strip()}; see {__file__}")
            earlier = earlier if long else uses[0]
        else:
            uses = [before]
        accepted += uses + ([[short, *uses[0][1:]]] if short else [])
        # Defaults with spaces are sentences, which may change.
        if long and (found := re.findall(r"\[default: [^ \]]+\]|\[env: \w+", block)):
            notes[long] = found
    examples = [shlex.split(line)[1:] for line in re.findall(r"^  (quorate .*?)(?:  .*| [|<>] .*)?$", text, re.M)]
    # The help of `hadoop` has such a list, too, but its words are arguments.
    has_commands = re.search(r"^Usage: [^\n]*COMMAND", text, re.MULTILINE)
    groups = re.findall(r"^(?:Commands|\w[\w ]* commands):\n(.*?)\n\n", text, re.MULTILINE | re.DOTALL)
    listed = "\n".join(groups) if has_commands else ""
    subcommands = [name for name in re.findall(r"^  (\S+)", listed, re.MULTILINE) if name != "help"]
    command = {
        "command": " ".join(words),
        "accepted": [shlex.join(use) for use in accepted],
        "notes": notes,
        "examples": [shlex.join(example) for example in examples],
        "has_subcommands": bool(subcommands),
    }
    return [command, *(found for name in subcommands for found in describe(program, [*words, name]))]


def record(program: Program, directory: Path) -> list[str]:
    """Writes `commands.json`. Returns the commands that have the option --json."""
    commands = describe(program, [])
    leaves = [command for command in commands if not command.pop("has_subcommands")]
    write_json(directory / "commands.json", commands)
    return [command["command"] for command in leaves if "--json" in command["accepted"]]
