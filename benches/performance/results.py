"""The recorded results: a file for each part, with the value of every round."""

import json
import re
from dataclasses import asdict, dataclass, field
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
DIRECTORY = ROOT / "benches/performance/results"


@dataclass
class Part:
    """What one run has measured. Only figures of the same part can be compared."""

    facts: dict[str, str] = field(default_factory=dict)
    # The rounds of each figure, by system.
    figures: dict[str, dict[str, list[float]]] = field(default_factory=dict)

    def add(self, figure: str, system: str, *rounds: float) -> None:
        self.figures.setdefault(figure, {}).setdefault(system, []).extend(round(value, 2) for value in rounds)


def save(name: str, part: Part) -> None:
    text = json.dumps(asdict(part), indent=2, ensure_ascii=False)
    text = re.sub(r"\[[\d\s.,]*\]", lambda rounds: json.dumps(json.loads(rounds[0])), text)
    (DIRECTORY / f"{name}.json").write_text(text + "\n", encoding="utf-8")


def load(name: str) -> Part:
    return Part(**json.loads((DIRECTORY / f"{name}.json").read_text(encoding="utf-8")))
