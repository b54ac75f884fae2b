"""Builds the programs of the released version from the git history, and of the working tree."""

import hashlib
import os
import shutil
import subprocess
from pathlib import Path

from processes import CheckError, Version

# The commit of the released version.
RELEASED = "06f4296f"

ROOT = Path(__file__).resolve().parents[2]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
# The target directory of `python/check`.
PYTHON_TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target/python")
NODE_SOURCE = ROOT / "tests/mixed/node.rs"
NODE_MODULES = ROOT / "tests/mixed/node"
UPGRADES = ROOT / "tests/mixed/upgrades"

# A separate target directory, whose lock does not hold up the builds of the working tree.
RELEASE_ENVIRONMENT = {
    **os.environ,
    "CARGO_TARGET_DIR": str(TARGET / "mixed/target"),
    "CARGO_INCREMENTAL": "0",
    "CARGO_PROFILE_DEV_DEBUG": "0",
}

# The command that builds each program of the release. Both use the same build of the library.
OPTIONS = ["--quiet", "--locked", "--package=tellwire", "--features=cli,kubernetes,postgres"]
RELEASE_COMMANDS = {
    # The node is a binary, because an example would need the dev-dependencies.
    "mixed_node": ["cargo", "rustc", *OPTIONS, "--bin=mixed_node", "--", "--cfg=released"],
    "tellwire": ["cargo", "build", *OPTIONS, "--bin=tellwire"],
}


def build_new() -> Version:
    """Builds the working tree. Any other selection of packages would compile the library again."""
    subprocess.run(["cargo", "test-all", "--no-run", "--quiet"], cwd=ROOT, check=True)
    return Version("new", TARGET / "test-all/tellwire", TARGET / "test-all/examples/mixed_node")


def current_python() -> Path:
    """Returns the interpreter for which `python/check --build` has installed the current wheel."""
    python = PYTHON_TARGET / "python/bin/python"
    if not python.exists():
        raise CheckError("the current wheel is not installed; run `python/check --build`")
    return python


def build_release() -> Version:
    """Builds the release, unless its programs were already built from the same sources."""
    output = TARGET / "mixed" / f"{RELEASED}-programs"
    sources = [path.read_text() for path in (NODE_SOURCE, *sorted(NODE_MODULES.rglob("*.rs")))]
    digest = hashlib.sha256(repr((sources, RELEASE_COMMANDS)).encode()).hexdigest()
    stamp = output / "digest"
    if not stamp.exists() or stamp.read_text() != digest:
        print(f"building {RELEASED}", flush=True)
        output.mkdir(parents=True, exist_ok=True)
        stamp.unlink(missing_ok=True)
        compile_programs(extract_release(), output)
        stamp.write_text(digest)
    return Version("old", output / "tellwire", output / "mixed_node")


def copy_manual(destination: Path, *folders: str) -> None:
    """Copies the release's manual and examples, and further folders, and applies the upgrades."""
    source = extract_release()
    shutil.rmtree(destination, ignore_errors=True)
    for folder in ("docs", "examples", "python/examples", *folders):
        # Cargo notices a change only if the copies get new modification times.
        shutil.copytree(source / folder, destination / folder, copy_function=shutil.copy)
    shutil.copy(source / "README.md", destination)
    # Inside a repository, git would silently skip the paths outside of the current directory.
    environment = {**os.environ, "GIT_CEILING_DIRECTORIES": str(destination.parent)}
    for patch in sorted(UPGRADES.glob("*.patch")):
        subprocess.run(["git", "apply", patch], cwd=destination, env=environment, check=True)


def extract_release() -> Path:
    """Returns a directory with the files of the release, which appears only when it is complete."""
    source = TARGET / "mixed" / RELEASED
    if source.exists():
        return source
    archive = subprocess.run(["git", "archive", RELEASED], cwd=ROOT, capture_output=True)
    if archive.returncode != 0:
        raise CheckError(
            f"cannot read commit {RELEASED}: {archive.stderr.decode().strip()}\n"
            "This test needs the git history. In a shallow clone, run `git fetch --unshallow`."
        )
    partial = source.with_suffix(".partial")
    shutil.rmtree(partial, ignore_errors=True)
    partial.mkdir(parents=True)
    subprocess.run(["tar", "-x"], cwd=partial, input=archive.stdout, check=True)
    partial.rename(source)
    return source


def compile_programs(source: Path, output: Path) -> None:
    """Adds the node program to the release's files, and copies the built programs to `output`."""
    shutil.copy(NODE_SOURCE, source / "src/bin/mixed_node.rs")
    modules = source / "src/bin" / NODE_MODULES.name
    shutil.rmtree(modules, ignore_errors=True)
    # Cargo notices a change only if the copies get new modification times.
    shutil.copytree(NODE_MODULES, modules, copy_function=shutil.copy)
    # Cargo identifies a workspace member by its name, version and relative path. After a change of
    # `RELEASED`, Cargo could therefore reuse the library of the previous commit. The path of a
    # workspace wrapper is also part of that identity, and does not affect the dependencies.
    wrapper = output / "rustc-wrapper"
    wrapper.write_text('#!/bin/sh\nexec "$@"\n')
    wrapper.chmod(0o755)
    environment = {**RELEASE_ENVIRONMENT, "RUSTC_WORKSPACE_WRAPPER": str(wrapper)}
    for program, command in RELEASE_COMMANDS.items():
        subprocess.run(command, cwd=source, env=environment, check=True)
        shutil.copy(Path(environment["CARGO_TARGET_DIR"], "debug", program), output)
