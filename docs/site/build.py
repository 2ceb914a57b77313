#!/usr/bin/env python3
"""Builds the manual as a site with search, and checks the links of the result. Needs mdBook.

Usage: docs/site/build.py [FOLDER]    The default is target/manual. Open index.html in it.

mdBook only reads one folder, but the manual also links to other files of the repository. So this
script copies the pages and all that they link to, each to the same path in a temporary folder. It
makes mdBook's SUMMARY.md from the table of contents in docs/README.md.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from dataclasses import dataclass, field
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

PROJECT = Path(__file__).resolve().parents[2]
HOME = Path("README.md")
CONTENTS = Path("docs/README.md")

CODE_BLOCK = re.compile(r"^ *```.*?^ *```", re.MULTILINE | re.DOTALL)
LINK = re.compile(r"\]\(([^)\s]+)\)")
CONTENTS_ITEM = re.compile(r"- \[(.+?)\]\((.+?)\)")


@dataclass
class Chapter:
    """An entry of the site's navigation. One without a page only groups its children."""

    title: str
    page: Path | None = None
    children: list["Chapter"] = field(default_factory=list)

    def summary(self, depth: int = 0) -> str:
        line = f"{'  ' * depth}- [{self.title}]({self.page or ''})\n"
        return line + "".join(child.summary(depth + 1) for child in self.children)


def resolve(source: Path, link: str) -> Path | None:
    """Returns the file that a link in `source` points to, or None if it is on another site."""
    address = urlsplit(link)
    if address.scheme or address.netloc:
        return None
    if not address.path:
        return source
    return Path(os.path.normpath(source.parent / unquote(address.path)))


def prose(page: Path) -> str:
    return CODE_BLOCK.sub("", (PROJECT / page).read_text())


def linked_files(page: Path) -> list[Path]:
    """Returns the files of the repository that a page links to. check_links reports other links."""
    targets = (resolve(page, link) for link in LINK.findall(prose(page)))
    return [path for path in targets if path and ".." not in path.parts and (PROJECT / path).is_file()]


def title_of(page: Path) -> str:
    heading = re.search(r"^# (.+)", prose(page), re.MULTILINE)
    return heading[1] if heading else page.name


def read_contents() -> tuple[list[Chapter], dict[Path, Chapter]]:
    """Returns the parts of the manual, and the chapter of each page that they list."""
    parts: list[Chapter] = []
    chapters: dict[Path, Chapter] = {}
    group = None

    for line in prose(CONTENTS).splitlines():
        if line.startswith("## "):
            group = Chapter(line.removeprefix("## "))
            parts.append(group)
        elif line.startswith("### "):
            group = Chapter(line.removeprefix("### "))
            parts[-1].children.append(group)
        elif item := CONTENTS_ITEM.match(line):
            page = resolve(CONTENTS, item[2])
            if not group or not page or page in chapters or not (PROJECT / page).is_file():
                sys.exit(f"{CONTENTS}: an item must follow a heading, and name a page that no other item has: {line}")
            chapters[page] = Chapter(item[1], page)
            group.children.append(chapters[page])

    return parts, chapters


def collect_files(chapters: dict[Path, Chapter]) -> set[Path]:
    """Returns the pages and all files that they lead to, and gives each further page a chapter.

    Such a page goes below the README of its folder, as those of plugins do, or else below the
    first page that links to it.
    """
    pending = [*chapters, HOME, CONTENTS]
    files = set(pending)

    while pending:
        page = pending.pop(0)
        for linked in linked_files(page):
            if linked in files:
                continue
            files.add(linked)
            if linked.suffix != ".md":
                continue

            parent = chapters.get(linked.with_name("README.md")) or chapters.get(page)
            must_be_listed = linked.is_relative_to("docs")
            if not parent or must_be_listed and parent.page != linked.with_name("README.md"):
                sys.exit(f"{linked}: add this page to a list in {CONTENTS}")
            chapters[linked] = Chapter(title_of(linked), linked)
            parent.children.append(chapters[linked])
            parent.children.sort(key=lambda chapter: chapter.title.lower())
            pending.append(linked)

    return files


def write_book(book: Path) -> None:
    """Fills a folder with all that mdBook needs."""
    parts, chapters = read_contents()
    source = book / "src"
    for path in collect_files(chapters):
        (source / path).parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(PROJECT / path, source / path)

    summary = f"# Summary\n\n[Introduction]({HOME})\n[Contents]({CONTENTS})\n"
    for part in parts:
        summary += f"\n# {part.title}\n\n" + "".join(chapter.summary() for chapter in part.children)
    (source / "SUMMARY.md").write_text(summary)
    shutil.copyfile(Path(__file__).with_name("book.toml"), book / "book.toml")


class BuiltPage(HTMLParser):
    """The links and the anchors of an HTML file."""

    def __init__(self, text: str) -> None:
        super().__init__()
        self.links: list[str] = []
        self.anchors: set[str] = set()
        self.feed(text)

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if value and name == "id":
                self.anchors.add(value)
            elif value and name in ("href", "src") and tag != "base":
                self.links.append(value)


def check_links(site: Path) -> list[str]:
    """Returns a message for each link that leads to no file or heading of the site."""
    pages = {path.relative_to(site): BuiltPage(path.read_text()) for path in site.rglob("*.html")}
    problems = []

    for path, page in sorted(pages.items()):
        for link in page.links:
            target, anchor = resolve(path, link), unquote(urlsplit(link).fragment)
            if target is None:
                continue
            if ".." in target.parts or target.is_absolute() or not (site / target).is_file():
                problems.append(f"{path}: {link} leads to no file of the site")
            elif anchor and target in pages and anchor not in pages[target].anchors:
                problems.append(f"{path}: {link} leads to no heading")

    return problems


def main() -> None:
    if len(sys.argv) > 2 or sys.argv[-1].startswith("-"):
        sys.exit(__doc__)
    if not shutil.which("mdbook"):
        sys.exit("mdbook is not on the PATH. Install it, or run: ./test with docs/site/build.py")

    # mdBook empties the folder, so it must not be one with other files.
    site = Path(sys.argv[1]).resolve() if sys.argv[1:] else PROJECT / "target/manual"
    if site.exists() and any(site.iterdir()) and not (site / "toc.html").exists():
        sys.exit(f"{site} has other files than an earlier build of the manual; name an empty folder")

    with tempfile.TemporaryDirectory() as book:
        write_book(Path(book))
        subprocess.run(["mdbook", "build", book, "--dest-dir", str(site)], check=True)

    if problems := check_links(site):
        sys.exit("\n".join(problems))
    print(f"The manual is at {site / 'index.html'}")


if __name__ == "__main__":
    main()
