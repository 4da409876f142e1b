"""Generate the benchmark pages' comparisons from the saved output of scripts/compare."""

from __future__ import annotations

from statistics import geometric_mean

from tests.compare.table import number
from tests.manual.markdown import table, tables_in
from tests.tidy.repository import text_of

RESULTS = "tests/compare/results/README.md"
OMITTED_COLUMNS = ("p50, ms", "CPU ratio", "MB per node", "Ratio")
BUSIEST_NODE = "On the busiest node, µs"
MOCK = "Plait / moto"


def results(heading: str) -> str:
    """Return one section of the saved output."""
    (section,) = [text for text in text_of(RESULTS).split("\n## ") if text.startswith(f"{heading}\n")]
    return section


def summary(heading: str, *also_omitted: str) -> str:
    """Return the main columns of a section's tables, without the comparisons with a mock."""
    omitted = OMITTED_COLUMNS + also_omitted
    texts = []
    for titles, rows in tables_in(results(heading)):
        if titles[0].startswith(MOCK):
            continue
        columns = [column for column, title in enumerate(titles) if title not in omitted]
        kept_titles = [titles[column] for column in columns]
        kept_rows = [[row[column] for column in columns] for row in rows if not row[0].startswith(MOCK)]
        texts.append(table(kept_titles, kept_rows, numeric_columns=len(columns) - 1))
    return "\n\n".join(texts)


def loopback_parts() -> dict[str, str]:
    return {"loopback": summary("Loopback", BUSIEST_NODE)}


def everyday_figures(heading: str) -> list[tuple[str, ...]]:
    """Return a row of `everyday` for each table that has a peer."""
    figures = []
    for titles, rows in tables_in(results(heading)):
        ratios = {title: float(ratio) for title, _, ratio, *_ in rows if ratio != "-"}
        if ratios:
            lowest = min(ratios, key=ratios.__getitem__)
            mean = geometric_mean(ratios.values())
            figures.append((titles[0], lowest, str(len(ratios)), number(mean), number(ratios[lowest])))
    return figures


def everyday(heading: str) -> str:
    titles = ("Compared", "Operation with the lowest ratio", "Operations", "Geometric mean", "Lowest")
    return table(titles, everyday_figures(heading), numeric_columns=3)


def job_parts() -> dict[str, str]:
    return {
        "jobs": summary("Job stacks"),
        "jobs in zones": summary("Job stacks in zones"),
        "everyday": everyday("Everyday operations"),
        "held out": everyday("Operations that were kept aside"),
    }


def cloud_parts() -> dict[str, str]:
    return {"zones": summary("Zones", "Nodes")}


def scale_parts() -> dict[str, str]:
    return {"tls": summary("TLS", "Nodes"), "shards": summary("Shards", "Nodes")}
