"""Rewrite the generated parts of the pages. scripts/docs runs this."""

from __future__ import annotations

from tests.manual import benchmarks, commands, formats, limits, metrics, readme, rounds, settings
from tests.manual.markdown import replace_parts
from tests.tidy.repository import ROOT, text_of

PAGES = {
    "README.md": readme.parts,
    "docs/reference/benchmarks.md": benchmarks.loopback_parts,
    "docs/reference/benchmarks-cloud.md": benchmarks.cloud_parts,
    "docs/reference/benchmarks-jobs.md": benchmarks.job_parts,
    "docs/reference/benchmarks-scale.md": benchmarks.scale_parts,
    "docs/reference/commands.md": commands.parts,
    "docs/reference/limits.md": limits.parts,
    "docs/reference/metrics.md": metrics.parts,
    "docs/reference/settings.md": settings.parts,
    "docs/reference/zones.md": rounds.parts,
    "plait/tools/backup/README.md": formats.parts,
}
"""Each function returns the page's generated parts by the names in their markers."""


def outdated_pages() -> dict[str, str]:
    """Return the new text of each page that is out of date."""
    texts = {name: replace_parts(text_of(name), parts()) for name, parts in PAGES.items()}
    return {name: text for name, text in texts.items() if text != text_of(name)}


def main() -> None:
    for name, text in outdated_pages().items():
        (ROOT / name).write_text(text, encoding="utf-8")
        print(f"updated {name}")


if __name__ == "__main__":
    main()
