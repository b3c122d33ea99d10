"""Read the project's Markdown pages, and the examples on them. tests/README.md has the conventions for examples."""

from __future__ import annotations

import functools
import itertools
import re
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from markdown_it import MarkdownIt
    from markdown_it.token import Token

ROOT = Path(__file__).resolve().parents[3]


@functools.cache
def _parser(*disabled_rules: str) -> MarkdownIt:
    from markdown_it import MarkdownIt  # some CI stages import this module without having the library

    return MarkdownIt("commonmark").enable("table").disable(list(disabled_rules))


class Heading(NamedTuple):
    line: int
    level: int
    text: str
    anchor: str


@dataclass(frozen=True)
class Block:
    """A fenced block of code."""

    page: str
    anchor: str  # of the heading above it
    code: str
    output: str  # the text block directly below it, if there is one

    @property
    def section(self) -> str:
        return f"{self.page}#{self.anchor}"

    @property
    def file(self) -> str | None:
        """The file name in the comment on its first line."""
        match = re.match(r"# ((?:\w+/)*\w+\.py)\n", self.code)
        return match[1] if match else None


class Page:
    """A Markdown file, named by its path in the project."""

    def __init__(self, path: str, text: str | None = None) -> None:
        self.path = path
        self.text = (ROOT / path).read_text(encoding="utf-8") if text is None else text
        self._references: dict[str, Any] = {}
        # Every worker reads the whole manual when it collects the tests, so inline markup is parsed only on demand.
        self._tokens = _parser("inline").parse(self.text, self._references)

    def _find(self, kind: str) -> Iterator[tuple[int, Token, list[Token]]]:
        """Yield each token of this type, with its line number and the tokens that follow it."""
        for index, token in enumerate(self._tokens):
            if token.type == kind and token.map:
                yield token.map[0] + 1, token, self._tokens[index + 1 :]

    def _inline(self, token: Token) -> list[Token]:
        return _parser().parseInline(token.content, self._references)[0].children or []

    @functools.cached_property
    def headings(self) -> list[Heading]:
        """The headings without their markup, and the anchors that GitHub gives them."""
        found: list[Heading] = []
        for line, token, (title, *_) in self._find("heading_open"):
            text = "".join(
                part.content for part in self._inline(title) if part.type in ("text", "code_inline")
            )
            anchor = slug = re.sub(r"[^\w\- ]", "", text.lower()).replace(" ", "-")
            repeats = 0
            while any(earlier.anchor == anchor for earlier in found):
                repeats += 1
                anchor = f"{slug}-{repeats}"
            found.append(Heading(line, int(token.tag[1]), text, anchor))
        return found

    def subheadings(self, text: str) -> Iterator[str]:
        """Yield the headings within the section that has this heading."""
        (section,) = (heading for heading in self.headings if heading.text == text)
        for heading in self.headings[self.headings.index(section) + 1 :]:
            if heading.level <= section.level:
                break
            yield heading.text

    def blocks(self, language: str) -> Iterator[Block]:
        for line, token, following in self._find("fence"):
            if token.info.strip() == language:
                anchors = ["", *(heading.anchor for heading in self.headings if heading.line < line)]
                output = "".join(below.content for below in following[:1] if below.info.strip() == "text")
                yield Block(self.path, anchors[-1], token.content, output)

    def links(self) -> Iterator[tuple[int, str]]:
        """Yield the line number and the target of each link and image."""
        for line, token, _ in self._find("inline"):
            for part in self._inline(token):
                if part.type in ("softbreak", "hardbreak"):
                    line += 1
                elif part.type in ("link_open", "image"):
                    yield line, str(part.attrGet("href") or part.attrGet("src") or "")

    def tables(self, *header: str) -> Iterator[list[list[str]]]:
        """Yield the rows of each table whose header begins with these cells. The header is the first row."""
        for _, _, following in self._find("table_open"):
            rows: list[list[str]] = []
            for token in itertools.takewhile(lambda token: token.type != "table_close", following):
                if token.type == "tr_open":
                    rows.append([])
                elif token.type == "inline":
                    rows[-1].append(token.content)
            if tuple(rows[0][: len(header)]) == header:
                yield rows

    def table(self, *header: str) -> list[list[str]]:
        """Return the first of `tables()`."""
        for rows in self.tables(*header):
            return rows
        raise LookupError(f"{self.path} has no table whose header begins with {header}")

    def text_under(self, anchor: str) -> str:
        """Return the Markdown between this heading and the next one."""
        (start,) = (heading.line for heading in self.headings if heading.anchor == anchor)
        end = next((heading.line - 1 for heading in self.headings if heading.line > start), None)
        return "\n".join(self.text.splitlines()[start:end])


def acl_commands(cluster: bool) -> list[str]:
    """Return the commands that create the user "locks". Those for a cluster begin by creating it a second time."""
    text = "".join(block.code for block in Page("docs/operations/permissions.md").blocks("text"))
    commands = re.findall("ACL SETUSER locks .*", text)
    _, second = (index for index, command in enumerate(commands) if "-@all" in command)
    return commands[second:] if cluster else commands[:second]


# ---- examples ----


@functools.cache
def _python_blocks() -> list[Block]:
    paths = ["README.md", *sorted(path.relative_to(ROOT).as_posix() for path in ROOT.glob("docs/**/*.md"))]
    return [block for path in paths for block in Page(path).blocks("python")]


def _is_pytest_code(block: Block) -> bool:
    return block.page.endswith("/testing.md")


def pytest_file() -> str:
    """Return the code of the guide's page on testing, followed by that of the reference's."""
    return "\n\n".join(block.code for block in _python_blocks() if _is_pytest_code(block))


def snippets() -> list[Block]:
    """Return the examples that have no file name."""
    return [block for block in _python_blocks() if not block.file and not _is_pytest_code(block)]


def files() -> dict[str, Block]:
    """Return the examples that have a file name, by that name. The blocks and outputs of each file are joined."""
    found: dict[str, Block] = {}
    for block in _python_blocks():
        if not block.file or _is_pytest_code(block):
            continue
        first = found.setdefault(block.file, block)
        assert first.page == block.page, f"{first.page} and {block.page} both have a file {block.file}"
        if first is not block:
            code = block.code.partition("\n")[2].lstrip("\n")
            found[block.file] = replace(
                first, code=f"{first.code}\n\n{code}", output=first.output + block.output
            )
    return found


def redirected(code: str, url: str) -> str:
    """Point an example at a test's server. It must not be able to reach a server of the developer."""
    code = re.sub(r"redis://localhost(?=[\"'/])", url.removesuffix("/0"), code)
    left = re.search(r"localhost|REDIS_URL|\b(Redis|Valkey)\((?!host=)", code)
    assert not left, f'{left[0]!r} is not redirected: write from_url("redis://localhost") in\n{code}'
    return code


def write_files(folder: Path, url: str) -> None:
    """Write the examples that have a file name, for the server at this URL."""
    for name, block in files().items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(redirected(block.code, url), encoding="utf-8")


def imported(name: str, url: str) -> ModuleType:
    """Import an example that has this file name, for the server at this URL."""
    module = ModuleType(name.removesuffix(".py"))
    exec(compile(redirected(files()[name].code, url), name, "exec", dont_inherit=True), vars(module))
    return module
