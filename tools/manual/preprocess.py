"""Prepares the pages for readers, as a preprocessor of mdBook.

The pages link to files elsewhere in the repository, but the book must work without the repository. `src/linked` therefore has a symbolic
link to each of these files, and this script points the links of the pages there. It also removes the directives for the tests.

`preprocess.py strip FILE...` only removes the directives from the files.
"""

import json
import os
import re
import sys
from pathlib import Path
from typing import Any

SOURCE = Path(__file__).resolve().parent / "src"
LINKED = SOURCE / "linked"
DIRECTIVE = re.compile(r"^<!-- (not run|run before|run on):.*?-->\n", re.MULTILINE | re.DOTALL)
RELATIVE_LINK = re.compile(r"(?<=\]\()(?!https?:)[^)#]+")


def place_in_book(page: Path, link: str) -> Path:
    target = (page.resolve().parent / link).resolve()
    if target == SOURCE / "README.md":
        return SOURCE / "index.md"
    if target.is_relative_to(SOURCE):
        return target

    for entry in LINKED.iterdir():
        if target.is_relative_to(entry.resolve()):
            return entry / target.relative_to(entry.resolve())
    sys.exit(f"{page} links to {link}, which isn't in the book: add a symbolic link to {LINKED}")


def prepare(page: Path, text: str) -> str:
    text = DIRECTIVE.sub("", text)
    return RELATIVE_LINK.sub(lambda link: os.path.relpath(place_in_book(page, link[0]), page.parent), text)


def chapter_of(page: Path) -> dict[str, Any]:
    text = page.read_text("utf-8")
    title = text.splitlines()[0].removeprefix("# ")
    path = str(page.relative_to(SOURCE))
    return {"Chapter": {"name": title, "content": text, "path": path, "source_path": path, "sub_items": [], "parent_names": []}}


def prepare_chapters(items: list[Any]) -> None:
    for chapter in (item["Chapter"] for item in items if "Chapter" in item):
        chapter["content"] = prepare(SOURCE / chapter["source_path"], chapter["content"])
        prepare_chapters(chapter["sub_items"])


def main(arguments: list[str]) -> None:
    if arguments[:1] == ["supports"]:
        return
    if arguments[:1] == ["strip"]:
        for page in map(Path, arguments[1:]):
            page.write_text(DIRECTIVE.sub("", page.read_text("utf-8")), "utf-8")
        return

    context, book = json.load(sys.stdin.buffer)
    book["items"].append({"PartTitle": "Appendix"})
    book["items"] += [chapter_of(LINKED / name) for name in context["config"]["preprocessor"]["pages"]["appendix"]]
    prepare_chapters(book["items"])
    json.dump(book, sys.stdout)


if __name__ == "__main__":
    main(sys.argv[1:])
