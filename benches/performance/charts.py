"""Formats figures as tables in Markdown and as bar charts in SVG."""

from collections.abc import Iterable
from html import escape
from statistics import median

# A title, and the rounds of each system.
Row = tuple[str, dict[str, list[float]]]

NAMES = {"quorate": "Quorate, native", "quorate-etcd": "Quorate, etcd port", "etcd": "etcd", "redis": "Valkey"}
# These stay distinct for readers who are colour-blind.
COLOURS = {"quorate": "#56b4e9", "quorate-etcd": "#0072b2", "etcd": "#e69f00", "redis": "#999999"}

COLUMNS = 2
PANEL_WIDTH = 420
NAME_WIDTH = 130
BAR_WIDTH = 220
LINE = 20


def number(value: float) -> str:
    """Rounds to three digits; the noise is larger than that."""
    return f"{float(f'{value:.3g}'):,.7g}"


def table(head: list[str], rows: Iterable[list[str]]) -> str:
    first, *others = (f"| {' | '.join(cells)} |" for cells in [head, *rows])
    return "\n".join([first, "|---|" + "---:|" * (len(head) - 1), *others])


def comparison(rows: list[Row]) -> str:
    """Returns a table with the median and the range of each system."""

    def cell(rounds: list[float] | None) -> str:
        return f"**{number(median(rounds))}** ({number(min(rounds))} to {number(max(rounds))})" if rounds else ""

    systems = [system for system in NAMES if any(system in figure for _, figure in rows)]
    body = ([title, *(cell(figure.get(system)) for system in systems)] for title, figure in rows)
    return table(["", *(NAMES[system] for system in systems)], body)


def panel(title: str, figure: dict[str, list[float]]) -> Iterable[str]:
    scale = BAR_WIDTH / max(map(max, figure.values()))
    yield f'<text x="10" y="{LINE}" font-weight="bold">{escape(title)}</text>'
    for line, (system, rounds) in enumerate(figure.items(), start=2):
        y = line * LINE
        low, high = (NAME_WIDTH + scale * value for value in (min(rounds), max(rounds)))
        width = scale * median(rounds)
        yield f'<text x="10" y="{y}">{NAMES[system]}</text>'
        yield f'<rect x="{NAME_WIDTH}" y="{y - 12}" width="{width:.1f}" height="16" fill="{COLOURS[system]}"/>'
        yield f'<path d="M{low:.1f} {y - 4}H{high:.1f}" stroke="black"/>'
        yield f'<text x="{high + 5:.1f}" y="{y}">{number(median(rounds))}</text>'


def chart(rows: list[Row]) -> str:
    """Returns a panel for each row, with a scale of its own that begins at zero."""
    height = LINE * (2 + max(len(figure) for _, figure in rows))
    size = f'width="{COLUMNS * PANEL_WIDTH}" height="{-(-len(rows) // COLUMNS) * height}"'
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="12">',
        f'<rect {size} fill="white"/>',
    ]
    for position, row in enumerate(rows):
        down, across = divmod(position, COLUMNS)
        lines += [f'<g transform="translate({across * PANEL_WIDTH} {down * height})">', *panel(*row), "</g>"]
    return "\n".join([*lines, "</svg>\n"])
