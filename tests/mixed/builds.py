"""Builds the programs of the releases from the git history, and of the working tree."""

import hashlib
import os
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

from processes import Capability, CheckError, Version

ROOT = Path(__file__).resolve().parents[2]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
# The target directory of `python/check`.
PYTHON_TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target/python")
NODE_SOURCE = ROOT / "tests/mixed/node.rs"
NODE_MODULES = ROOT / "tests/mixed/node"

# The releases share a target directory, so that their common dependencies are compiled once.
RELEASE_ENVIRONMENT = {
    **os.environ,
    "CARGO_TARGET_DIR": str(TARGET / "mixed/target"),
    "CARGO_INCREMENTAL": "0",
    "CARGO_PROFILE_DEV_DEBUG": "0",
}


@dataclass(frozen=True)
class Release:
    """A released commit, and the capabilities that the commit was the first to have."""

    commit: str
    adds: tuple[Capability, ...] = ()

    def lacks(self) -> list[Capability]:
        later = RELEASES[RELEASES.index(self) + 1 :]
        return [capability for release in later for capability in release.adds]


# From the oldest to the newest.
RELEASES = [
    Release("4cf36c6"),
    Release("6f853f9"),
    Release("61f13a2", (Capability.ENTITIES,)),
    Release("650af15", (Capability.POSTS,)),
    Release("fb821a0", (Capability.RECEIPTS,)),
    Release("e091f3e", (Capability.COLLECTIONS,)),
]
DEFAULT_RELEASES = [RELEASES[0], *RELEASES[-2:]]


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


def build_release(release: Release) -> Version:
    """Builds a release, unless its programs were already built from the same sources."""
    output = TARGET / "mixed" / f"{release.commit}-programs"
    commands = cargo_commands(release)
    sources = [path.read_text() for path in (NODE_SOURCE, *sorted(NODE_MODULES.rglob("*.rs")))]
    digest = hashlib.sha256(repr((sources, commands)).encode()).hexdigest()
    stamp = output / "digest"
    if not stamp.exists() or stamp.read_text() != digest:
        print(f"building {release.commit}", flush=True)
        output.mkdir(parents=True, exist_ok=True)
        stamp.unlink(missing_ok=True)
        compile_programs(extract(release.commit), commands, output)
        stamp.write_text(digest)
    return Version("old", output / "tellwire", output / "mixed_node", frozenset(release.lacks()))


def extract(commit: str) -> Path:
    """Returns a directory with the files of a commit, which appears only when it is complete."""
    source = TARGET / "mixed" / commit
    if source.exists():
        return source
    archive = subprocess.run(["git", "archive", commit], cwd=ROOT, capture_output=True)
    if archive.returncode != 0:
        raise CheckError(
            f"cannot read commit {commit}: {archive.stderr.decode().strip()}\n"
            "This test needs the git history. In a shallow clone, run `git fetch --unshallow`."
        )
    partial = source.with_suffix(".partial")
    shutil.rmtree(partial, ignore_errors=True)
    partial.mkdir(parents=True)
    subprocess.run(["tar", "-x"], cwd=partial, input=archive.stdout, check=True)
    partial.rename(source)
    return source


def cargo_commands(release: Release) -> dict[str, list[str]]:
    """Returns the command for each program. All commands use the same build of the library."""
    lacks = release.lacks()
    has_cli = Capability.ENTITIES not in lacks
    features = "cli,postgres" if has_cli else "tokio/rt-multi-thread"
    options = ["--quiet", "--locked", "--package=tellwire", f"--features={features}"]
    # The node is a binary, because an example would need the dev-dependencies.
    node = ["cargo", "rustc", *options, "--bin=mixed_node", "--", "--cfg=released"]
    commands = {"mixed_node": node + [f'--cfg=lacks="{lacked.value}"' for lacked in lacks]}
    if has_cli:
        commands["tellwire"] = ["cargo", "build", *options, "--bin=tellwire"]
    return commands


def compile_programs(source: Path, commands: dict[str, list[str]], output: Path) -> None:
    """Copies each program to `output`, because the next release overwrites Cargo's copy."""
    (source / "src/bin").mkdir(exist_ok=True)
    shutil.copy(NODE_SOURCE, source / "src/bin/mixed_node.rs")
    modules = source / "src/bin" / NODE_MODULES.name
    shutil.rmtree(modules, ignore_errors=True)
    # Cargo notices a change only if the copies get new modification times.
    shutil.copytree(NODE_MODULES, modules, copy_function=shutil.copy)
    # Cargo identifies a workspace member by its name, version and relative path, which are the same
    # in all releases, so Cargo would mistake one release's library for another's. The path of a
    # workspace wrapper is also part of that identity, and does not affect the dependencies.
    wrapper = output / "rustc-wrapper"
    wrapper.write_text('#!/bin/sh\nexec "$@"\n')
    wrapper.chmod(0o755)
    environment = {**RELEASE_ENVIRONMENT, "RUSTC_WORKSPACE_WRAPPER": str(wrapper)}
    for program, command in commands.items():
        subprocess.run(command, cwd=source, env=environment, check=True)
        shutil.copy(Path(environment["CARGO_TARGET_DIR"], "debug", program), output)
