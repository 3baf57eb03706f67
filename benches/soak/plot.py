"""Draws series over time as SVG."""

from collections.abc import Mapping, Sequence

COLOURS = ["#0072b2", "#e69f00", "#009e73", "#999999"]
WIDTH, HEIGHT, LEFT, GAP = 900, 130, 60, 45

# Pairs of a time in minutes and a value, by the name of their line.
Lines = Mapping[str, Sequence[tuple[float, float]]]


def panel(top: int, title: str, lines: Lines) -> list[str]:
    end = max(minute for points in lines.values() for minute, _ in points)
    highest = max(value for points in lines.values() for _, value in points) or 1
    bottom = top + HEIGHT
    legend = "".join(
        f'<tspan dx="16" fill="{colour}">{name}</tspan>' for name, colour in zip(lines, COLOURS, strict=False)
    )
    parts = [
        f'<text x="{LEFT}" y="{top - 8}"><tspan font-weight="bold">{title}</tspan>{legend}</text>',
        f'<rect x="{LEFT}" y="{top}" width="{WIDTH}" height="{HEIGHT}" fill="none" stroke="#ccc"/>',
        f'<text x="{LEFT - 6}" y="{top + 10}" text-anchor="end">{highest:.0f}</text>',
        f'<text x="{LEFT - 6}" y="{bottom}" text-anchor="end">0</text>',
        f'<text x="{LEFT + WIDTH}" y="{bottom + 14}" text-anchor="end">{end:.0f} min</text>',
    ]
    for points, colour in zip(lines.values(), COLOURS, strict=False):
        path = " ".join(f"{LEFT + WIDTH * x / end:.0f},{bottom - HEIGHT * y / highest:.0f}" for x, y in points)
        parts.append(f'<polyline points="{path}" fill="none" stroke="{colour}"/>')
    return parts


def plot(panels: Mapping[str, Lines]) -> str:
    size = f'width="{LEFT + WIDTH + 20}" height="{len(panels) * (HEIGHT + GAP) + 10}"'
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="12">',
        f'<rect {size} fill="white"/>',
    ]
    for number, (title, lines) in enumerate(panels.items()):
        parts += panel(30 + number * (HEIGHT + GAP), title, lines)
    return "\n".join([*parts, "</svg>\n"])
