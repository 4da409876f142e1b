"""Builds the manual as a site with search. Run it with scripts/docs."""

import json
import shutil
import subprocess
import sys

from tests.tidy.prose import relative_links
from tests.tidy.repository import ROOT

CONTENTS = "docs/README.md"
SETTINGS = {
    "site_name": "Plait",
    "docs_dir": "pages",
    "site_dir": "site",
    "use_directory_urls": False,
    "theme": {
        "font": False,  # the default is loaded from another host
        "features": ["content.code.copy", "navigation.footer", "navigation.indexes", "search.highlight"],
    },
    "markdown_extensions": ["tables", "pymdownx.highlight", "pymdownx.superfences", {"toc": {"permalink": True}}],
}


def targets(page, text):
    """Return the files that some text of a page links to."""
    return list(dict.fromkeys(path for _, target, path, _ in relative_links(page, text) if target))


def linked_files(root):
    """Return the README and every file that a reader can reach from it."""
    names = ["README.md"]
    for name in names:
        if name.endswith(".md"):
            linked = targets(name, (root / name).read_text(encoding="utf-8"))
            names += [each for each in linked if each not in names and (root / each).is_file()]
    return names


def navigation(root):
    """Follow the sections of the table of contents."""
    sections = [each.split("\n", 1) for each in (root / CONTENTS).read_text(encoding="utf-8").split("\n## ")[1:]]
    return [
        {"Plait": "README.md"},
        {"Contents": CONTENTS},
        *({title: targets(CONTENTS, text)} for title, text in sections),
    ]


def build(root, folder):
    """Build FOLDER/site. Pages keep their paths, so that the same links work there and in the repository."""
    shutil.rmtree(folder / "pages", ignore_errors=True)
    for name in linked_files(root):
        (folder / "pages" / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(root / name, folder / "pages" / name)
    (folder / "mkdocs.yml").write_text(json.dumps(SETTINGS | {"nav": navigation(root)}))
    return subprocess.run(
        [sys.executable, "-m", "zensical", "build", "--clean", "--strict"], cwd=folder
    ).returncode


if __name__ == "__main__":
    sys.exit(build(ROOT, ROOT / "build/docs"))
