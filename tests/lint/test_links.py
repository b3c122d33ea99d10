"""The links of the Markdown files work on a Git host, and the pages that other files name exist."""

import posixpath
import re
from pathlib import PurePosixPath
from urllib.parse import unquote, urlsplit

import pytest
from support.pages import ROOT, Page

# Git cannot list the files, because a source distribution has no repository.
FOLDERS = ".ci .github aioredlock_c benchmarks docs requirements src tests tools".split()
INDEX = "docs/README.md"
UNLISTED = {INDEX, "docs/changelog.md"}  # the second only includes CHANGELOG.md in the HTML build


class Project:
    """The texts of files, by path. Paths are compared as strings, since a file system may ignore their case."""

    def __init__(self, texts):
        self.texts = texts
        self.paths = {*texts, *(str(folder) for path in texts for folder in PurePosixPath(path).parents)}
        self.pages = {path: Page(path, text) for path, text in texts.items() if path.endswith(".md")}

    def exists(self, path, anchor):
        if not anchor:
            return path in self.paths
        return path in self.pages and any(heading.anchor == anchor for heading in self.pages[path].headings)

    def broken_links(self):
        for page in self.pages.values():
            for line, link, path, anchor in relative_links(page):
                # The .rst files are unreadable without the HTML build.
                if path.endswith(".rst") or not self.exists(path, anchor):
                    yield f"{page.path}:{line}: {link}"

    def broken_mentions(self):
        for path in sorted(self.texts.keys() - self.pages.keys()):
            text = self.texts[path]
            for match in re.finditer(r"\b(docs/[\w/-]+\.(?:md|rst))\b(?:#([\w-]+))?", text):
                if not self.exists(*match.groups()):
                    line = text.count("\n", 0, match.start()) + 1
                    yield f"{path}:{line}: {match[0]}"


def relative_links(page):
    """Yield the line of each link into the project, the link, and the path and anchor that it leads to."""
    for line, link in page.links():
        url = urlsplit(link)
        if not url.scheme and not url.netloc:
            path = posixpath.join(posixpath.dirname(page.path), unquote(url.path)) if url.path else page.path
            yield line, unquote(link), posixpath.normpath(path.lstrip("/")), unquote(url.fragment)


@pytest.fixture(scope="module")
def project():
    paths = [*ROOT.iterdir(), *(path for folder in FOLDERS for path in (ROOT / folder).rglob("*"))]
    return Project(
        {
            path.relative_to(ROOT).as_posix(): path.read_text(encoding="utf-8", errors="replace")
            for path in sorted(paths)
            if path.is_file() and path.suffix not in (".pyc", ".pyd", ".so")
        }
    )


def assert_none(problems):
    if lines := "\n".join(problems):
        pytest.fail(lines, pytrace=False)


def test_every_link_resolves(project):
    assert_none(project.broken_links())


def test_every_page_that_another_file_names_exists(project):
    assert_none(project.broken_mentions())


def test_the_index_links_every_page(project):
    linked = {path for _, _, path, _ in relative_links(project.pages[INDEX])}
    unlinked = sorted(project.pages.keys() - linked - UNLISTED)
    assert_none(f"{INDEX}: no link to {path}" for path in unlinked if path.startswith("docs/"))


# ---- the check itself ----

TARGET = """
# Setup
## Setup
## The `on_lost` argument, *and* `@locked()`?
## Größe & [more](https://example.com)
```sh
# Comment
```
"""


def broken_links_in(text):
    texts = {"a/page.md": f"# Top\n\nSee\n{text}", "b/target.md": TARGET, "b/x y.svg": "", "b/api.rst": ""}
    return list(Project(texts).broken_links())


@pytest.mark.parametrize(
    "link",
    [
        "#top",
        "..",
        "../b/",
        "/b/target.md",
        "../b/x%20y.svg",
        "../b/target.md#setup-1",
        "../b/target.md#the-on_lost-argument-and-locked",
        "../b/target.md#größe--more",
        "https://example.com/missing.rst",
    ],
)
def test_a_correct_link_is_accepted(link):
    assert broken_links_in(f"[text]({link})") == []


@pytest.mark.parametrize(
    "link",
    [
        "target.md",
        "../../b/target.md",
        "../b/Target.md",
        "../B/target.md",
        "../b/api.rst",
        "#setup",
        "../b/target.md#Setup",
        "../b/target.md#setup-2",
        "../b/target.md#comment",
    ],
)
def test_a_wrong_path_case_or_anchor_is_found(link):
    assert broken_links_in(f"[text]({link})") == [f"a/page.md:4: {link}"]


def test_links_are_found_everywhere_but_in_code():
    text = "![image](a) [reference] `[span](x)`\n\n| h |\n|---|\n| [cell](c) |\n\n```\n[block](x)\n```\n[reference]: b"
    assert broken_links_in(text) == ["a/page.md:4: a", "a/page.md:4: b", "a/page.md:8: c"]


def test_a_missing_page_in_a_comment_is_found():
    missing = INDEX.lower()
    project = Project({INDEX: "# Top", "lock.c": f"/* {INDEX}#top\n * and {missing}. */"})
    assert list(project.broken_mentions()) == [f"lock.c:2: {missing}"]
