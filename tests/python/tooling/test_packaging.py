"""What the distributions contain, how they install, and the messages when they cannot."""

import email.message
import importlib.metadata
import os
import re
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest
from packaging.version import Version

import aioredlock_c

ROOT = Path(__file__).resolve().parents[3]
SHIPPED = (
    "setup.py",
    "pyproject.toml",
    "MANIFEST.in",
    "README.md",
    "CHANGELOG.md",
    "LICENSE",
    "LICENSE.hiredis",
)


@pytest.fixture
def tree(tmp_path: Path) -> Path:
    """Copy the inputs of a build, without the results of earlier builds."""
    copy = tmp_path / "tree"
    for name in ("src", "vendor", "aioredlock_c", "tools"):
        shutil.copytree(ROOT / name, copy / name, ignore=shutil.ignore_patterns("*.so", "__pycache__"))
    for name in SHIPPED:
        shutil.copy(ROOT / name, copy / name)
    return copy


def python(*arguments: str, cwd: Path, **environment: str) -> "subprocess.CompletedProcess[str]":
    """Run this interpreter. It compiles without optimization, which takes half the time."""
    switches = ("AIOREDLOCK_FILES", "AIOREDLOCK_HIREDIS", "LD_PRELOAD", "PYTHONPATH")
    clean = {name: value for name, value in os.environ.items() if name not in switches}
    return subprocess.run(
        [sys.executable, *arguments],
        cwd=cwd,
        env={**clean, "CFLAGS": "-O0", **environment},
        capture_output=True,
        text=True,
        timeout=240,
    )


def succeed(run: "subprocess.CompletedProcess[str]") -> str:
    assert run.returncode == 0, run.stderr
    return run.stdout


BUILD = ("setup.py", "--quiet", "build_ext", "--inplace")


@pytest.mark.slow
@pytest.mark.parametrize("compiler", ["/nonexistent/cc", "false"])
def test_without_a_compiler_the_last_line_says_what_is_needed(tree: Path, compiler: str) -> None:
    run = python(*BUILD, cwd=tree, CC=compiler)
    assert run.returncode == 1
    assert "Traceback" not in run.stderr
    last = run.stderr.strip().splitlines()[-1]
    assert "was not built" in last and "apt-get install gcc python3-dev" in last


@pytest.mark.slow
@pytest.mark.parametrize(
    ("platform", "advice"), [("win32", "Visual Studio Build Tools"), ("darwin", "xcode-select --install")]
)
def test_the_advice_names_the_compiler_of_the_system(tree: Path, platform: str, advice: str) -> None:
    program = f"""
import runpy, sys
from setuptools.command.build_ext import build_ext
from setuptools.errors import PlatformError
def fail(self, extension):
    sys.platform = {platform!r}
    raise PlatformError("no compiler")
build_ext.build_extension = fail
runpy.run_path("setup.py")
"""
    run = python("-c", program, *BUILD[1:], cwd=tree)
    assert run.returncode == 1
    assert advice in run.stderr.splitlines()[-1] and "apt-get" not in run.stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "said"),
    [
        ("sysconfig.get_config_vars()['Py_GIL_DISABLED'] = 1; sys.platform = 'win32'", "on Windows"),
        ("sys.implementation.name = 'pypy'", "does not support PyPy"),
        ("sysconfig.get_config_vars()['Py_GIL_DISABLED'] = 1; sys.version_info = (3, 13)", "from 3.14 on"),
    ],
)
def test_what_is_not_supported_is_refused_in_one_line(change: str, said: str) -> None:
    program = (
        "import runpy, setuptools.command.bdist_wheel, setuptools.command.build_ext, sys, sysconfig;"
        f"{change}; runpy.run_path('setup.py')"
    )
    run = python("-c", program, cwd=ROOT)
    assert run.returncode == 1
    (line,) = run.stderr.strip().splitlines()
    assert said in line


@pytest.mark.portable
def test_a_subinterpreter_is_refused_in_one_line() -> None:
    interpreters = pytest.importorskip("_interpreters", reason="from CPython 3.13 on")
    made = interpreters.create()
    error = interpreters.exec(made, "import aioredlock_c._core")
    interpreters.destroy(made)
    assert "does not support loading in subinterpreters" in error.formatted


@pytest.mark.slow
def test_the_source_package_installs_without_a_network(tree: Path, tmp_path: Path) -> None:
    """This covers the system's hiredis; `make build` and the wheels cover the bundled one."""
    succeed(python("setup.py", "--quiet", "sdist", cwd=tree))
    (package,) = (tree / "dist").glob("*.tar.gz")
    with tarfile.open(package) as archive:
        shipped = {name.partition("/")[2] for name in archive.getnames()}
    assert not {name for name in shipped if name.endswith((".so", ".o", ".pyc"))}
    assert shipped.issuperset({*SHIPPED, "vendor/hiredis/read.c"})

    library = tmp_path / "libhiredis.so"
    sources = [f"hiredis/{name}.c" for name in ("alloc", "async", "hiredis", "net", "read", "sds")]
    compile_it = ["cc", "-shared", "-fPIC", "-w", "-o", str(library), *sources]
    subprocess.run(compile_it, cwd=tree / "vendor", check=True)
    flags = {
        "AIOREDLOCK_HIREDIS": "system",
        "CFLAGS": f"-O0 -I{tree}/vendor",
        "LDFLAGS": f"-L{tmp_path} -Wl,-rpath,{tmp_path}",
    }
    offline = ["--no-index", "--no-build-isolation", "--no-deps", "--target", str(tmp_path / "installed")]
    succeed(python("-m", "pip", "install", *offline, str(package), cwd=tmp_path, **flags))
    program = (
        "import ctypes, importlib.metadata as m, aioredlock_c._core as core;"
        "ctypes.CDLL(core.__file__).redisReaderFree; print(*m.files('aioredlock-c'))"
    )
    installed = succeed(python("-c", program, cwd=tmp_path / "installed")).split()
    assert {"LICENSE", "LICENSE.hiredis", "py.typed", "_core.pyi"} <= {Path(name).name for name in installed}


def files_in(root: Path, *folders: str) -> set[str]:
    paths = (path for folder in folders for path in (root / folder).rglob("*"))
    return {
        str(path.relative_to(root)) for path in paths if path.is_file() and "__pycache__" not in path.parts
    }


@pytest.mark.slow
def test_the_source_package_has_all_that_make_needs(tree: Path) -> None:
    folders = (".ci", ".github/workflows", "benchmarks", "docs", "requirements", "tests")
    files = ("Makefile", ".clang-format", ".gitignore", *(page.name for page in ROOT.glob("*.md")))
    for name in folders:
        shutil.copytree(ROOT / name, tree / name, ignore=shutil.ignore_patterns("__pycache__", ".*"))
    for name in files:
        shutil.copy(ROOT / name, tree)
    succeed(python("setup.py", "--quiet", "sdist", cwd=tree))
    with tarfile.open(next(tree.glob("dist/*.tar.gz"))) as archive:
        shipped = {name.partition("/")[2] for name in archive.getnames()}
    assert shipped >= {*files, *files_in(tree, *folders, "src", "tools", "aioredlock_c")}


@pytest.mark.slow
@pytest.mark.parametrize("compiles", [True, False])
def test_pip_neither_picks_up_nor_leaves_stale_modules(tree: Path, tmp_path: Path, compiles: bool) -> None:
    for source in tree.rglob("*.c"):  # the extension does not matter here, and takes long to compile
        source.write_text("" if compiles else "#error")
    succeed(python("setup.py", "--quiet", "build_py", cwd=tree))
    (staged,) = tree.glob("build/lib*/aioredlock_c")
    (staged / "removed.py").touch()
    (staged / "log.py").write_text("newer than the source, but of another commit")
    (tree / "aioredlock_c/added").mkdir()
    (tree / "aioredlock_c/added/__init__.py").touch()

    target = tmp_path / "installed"
    offline = ["--no-index", "--no-build-isolation", "--no-deps", "--no-compile", f"--target={target}"]
    run = python("-m", "pip", "install", *offline, ".", cwd=tree)
    assert (run.returncode == 0) is compiles, run.stderr
    assert not list(tree.glob("build/**/*.py"))
    if compiles:
        installed = {name for name in files_in(target, "aioredlock_c") if not name.endswith(".so")}
        assert installed == files_in(tree, "aioredlock_c")
        assert all((target / name).read_bytes() == (tree / name).read_bytes() for name in installed)


def test_the_licence_of_hiredis_is_that_of_its_sources() -> None:
    """The file is in git because pip reads a clone's licenses before the sources are downloaded."""
    ours = (ROOT / "LICENSE.hiredis").read_text()
    assert (ROOT / "vendor/hiredis/COPYING").read_text() in ours and "The fast_float authors" in ours
    if (ROOT / ".git").exists() and shutil.which("git"):
        ignored = subprocess.run(["git", "check-ignore", "LICENSE.hiredis"], cwd=ROOT, capture_output=True)
        assert ignored.stdout == b""


@pytest.mark.slow
def test_without_a_network_the_last_line_says_so_and_what_to_do(tree: Path) -> None:
    shutil.rmtree(tree / "vendor")
    nowhere = {"PIP_CONFIG_FILE": os.devnull, "PIP_NO_INDEX": "1", "PIP_FIND_LINKS": ""}
    run = python(*BUILD, cwd=tree, **nowhere)
    assert run.returncode == 1
    assert "Traceback" not in run.stderr
    last = run.stderr.strip().splitlines()[-1]
    assert "Is there a network?" in last and "AIOREDLOCK_HIREDIS=system" in last


REPOSITORY = "https://github.com/Example/locks"
FILES = f"{REPOSITORY}/blob/v1.2.3"
# The Markdown of a README, what a release makes of it, and what any other build makes of it.
RELATIVE_LINKS = [
    ("[a](manual/a.md#b-c)", f"[a]({FILES}/manual/a.md#b-c)", "a"),
    ('[a](a.md "Title")', f'[a]({FILES}/a.md "Title")', "a"),
    ("[two\nlines](a.md)", f"[two\nlines]({FILES}/a.md)", "two\nlines"),
    ("[`f(keys[0](x), ']')`](a.md)", f"[`f(keys[0](x), ']')`]({FILES}/a.md)", "`f(keys[0](x), ']')`"),
    ("[the [demo] extra](a.md)", f"[the [demo] extra]({FILES}/a.md)", "the [demo] extra"),
    ("| [x] | [`a`](a.md) | `b` |", f"| [x] | [`a`]({FILES}/a.md) | `b` |", "| [x] | `a` | `b` |"),
    ("See ![a](a.svg).", f"See ![a]({FILES}/a.svg?raw=true).", "See ."),
    ("[a![b](b.svg)](a.md)", f"[a![b]({FILES}/b.svg?raw=true)]({FILES}/a.md)", "a"),
]
UNCHANGED = [
    "[a](https://example.org/a#b), [b](mailto:b@example.org) and [c](#same-page)",
    "`handlers[0](lock)` and ``a ` [b](c)``",
    "```python\nhandlers[0](lock)  # `a`\n\nhandlers[1](lock)\n```",
    "~~~\n[a](b)\n~~~",
]


def metadata_of(tree: Path, **environment: str) -> email.message.Message:
    succeed(python("setup.py", "--quiet", "egg_info", cwd=tree, **environment))
    return email.message_from_string((tree / "aioredlock_c.egg-info/PKG-INFO").read_text(encoding="utf-8"))


@pytest.mark.slow
@pytest.mark.parametrize("is_release", [True, False])
def test_relative_links_become_absolute_or_plain_text(tree: Path, is_release: bool) -> None:
    written, absolute, plain = zip(*RELATIVE_LINKS, strict=True)
    (tree / "README.md").write_text("\n\n".join([*UNCHANGED, *written, *UNCHANGED]))
    metadata = metadata_of(tree, AIOREDLOCK_FILES=FILES if is_release else "")
    expected = [*UNCHANGED, *(absolute if is_release else plain), *UNCHANGED]
    assert metadata.get_payload().strip() == "\n\n".join(expected)
    assert ("Project-URL" in metadata) is is_release


@pytest.mark.slow
def test_a_release_has_no_dead_links_on_an_index(tree: Path) -> None:
    metadata = metadata_of(tree, AIOREDLOCK_FILES=FILES)
    assert metadata.get_all("Project-URL") == [
        "Documentation, https://example.github.io/locks/",
        f"Changelog, {FILES}/CHANGELOG.md",
        f"Source, {REPOSITORY}",
        f"Issues, {REPOSITORY}/issues",
    ]
    prose = re.sub(r"^```.*?^```", "", metadata.get_payload(), flags=re.DOTALL | re.MULTILINE)
    links = re.findall(r"\](?:\(|: )([^\s)]+)", re.sub(r"`[^`\n]*`", "", prose))
    assert all(link.startswith(("https://", "#")) for link in links)
    paths = [re.split("[#?]", link)[0].removeprefix(f"{FILES}/") for link in links if link.startswith(FILES)]
    assert paths and all((ROOT / path).exists() for path in paths)


def test_a_wheel_for_a_missing_python_is_refused() -> None:
    command = ["sh", "tools/wheels.sh", sys.executable]
    environment = {**os.environ, "VERSIONS": "3.99"}
    run = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=60)
    assert run.returncode == 1
    assert "CPython 3.99 was not found" in run.stderr


def test_an_old_hiredis_is_refused(tree: Path) -> None:
    header = tree / "vendor/hiredis/hiredis.h"
    header.write_text(header.read_text().replace("#define HIREDIS_MAJOR 1", "#define HIREDIS_MAJOR 0"))
    command = ["cc", "-fsyntax-only", "-Isrc", "-Ivendor", "src/resp/parse.c"]
    run = subprocess.run(command, cwd=tree, capture_output=True, text=True)
    assert run.returncode == 1
    assert "aioredlock_c needs hiredis 1.0 or later" in run.stderr


def test_without_the_extension_the_import_says_what_to_do(tree: Path) -> None:
    run = python("-c", f"import sys; sys.path.insert(0, {str(tree)!r}); import aioredlock_c", cwd=tree)
    assert run.returncode != 0
    last = run.stderr.strip().splitlines()[-1]
    assert last.startswith("ImportError") and "make build" in last


def test_metadata_agrees_with_the_project() -> None:
    metadata = importlib.metadata.metadata("aioredlock-c")
    assert metadata["Version"] == aioredlock_c.__version__
    assert metadata["Requires-Python"] == ">=3.10"
    assert (Path(aioredlock_c.__file__).parent / "py.typed").exists()


def test_the_version_is_raised_after_each_release() -> None:
    """pip keeps an installed package where a newer one has the same version."""
    changes = (ROOT / "CHANGELOG.md").read_text()
    unreleased, newest = re.findall(r"^## \[?(Unreleased|\d[\w.]+)", changes, re.MULTILINE)[:2]
    if unreleased != "Unreleased":  # this is the commit of a release
        assert aioredlock_c.__version__ == unreleased
    else:
        assert Version(aioredlock_c.__version__) > Version(newest)
