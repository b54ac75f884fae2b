#!/usr/bin/env python3
"""Type-checks the released version's Rust examples and listings against the working tree.

The script generates one package. Each example is a target, and each listing of the user manual is a
module of the library.
"""

import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from builds import RELEASE_ENVIRONMENT, ROOT, TARGET, copy_manual
from processes import CheckError

PACKAGE = TARGET / "mixed/released-rust"
LISTING = re.compile(r"^```rust(?P<attributes>.*)\n(?P<code>(?s:.*?))^```", re.MULTILINE)
# The prefix of a line that rustdoc compiles but does not show.
HIDDEN = re.compile(r"^ *#( |$)", re.MULTILINE)

# The dependencies of the released programs. The script appends the examples.
MANIFEST = f"""
[workspace]

[package]
name = "released-programs"
edition = "2024"

[lib]
path = "listings/lib.rs"
test = false

[lints.rust]
unused = "allow"

# The features that the examples test for.
[features]
default = ["actix", "quic", "tls"]
actix = ["dep:actix"]
quic = []
tls = []

[dependencies]
actix = {{ version = "0.13", optional = true, default-features = false, features = ["macros"] }}
axum = {{ version = "0.8", default-features = false, features = ["form", "http1", "json", "tokio"] }}
encoding_rs = "0.8"
fastrand = "2"
futures-util = {{ version = "0.3", default-features = false, features = ["alloc"] }}
kameo = {{ version = "0.22", default-features = false }}
opentelemetry = {{ version = "0.33", default-features = false, features = ["trace"] }}
opentelemetry_sdk = {{ version = "0.33", default-features = false, features = ["trace"] }}
ractor = {{ version = "0.16", default-features = false, features = ["tokio_runtime"] }}
rcgen = {{ version = "0.14", default-features = false, features = ["aws_lc_rs", "pem"] }}
serde = {{ version = "1", features = ["derive"] }}
serde_json = "1"
tellwire-json.path = '{ROOT}/codecs/json'
tellwire-messagepack.path = '{ROOT}/codecs/messagepack'
tempfile = "3"
thiserror = "2"
tokio = {{ version = "1", features = ["io-std", "net", "process", "rt-multi-thread", "signal"] }}
tokio-postgres = {{ version = "0.7", default-features = false }}
tracing = {{ version = "0.1", default-features = false }}
tracing-opentelemetry = {{ version = "0.34", default-features = false }}
tracing-subscriber = {{ version = "0.3", default-features = false, features = ["fmt"] }}
unicode-normalization = "0.1"

[dependencies.tellwire]
path = '{ROOT}'
features = [
    "actix", "cron", "derive", "dns", "kameo", "kubernetes", "lz4", "metrics", "otel", "page",
    "postgres", "quic", "ractor", "simulation", "tower", "unix",
]

[[test]]
name = "simulations"
path = "examples/tests/example_simulations.rs"

[[bin]]
name = "nearest"
path = "python/examples/nearest.rs"
test = false
"""


def main() -> None:
    if sys.argv[1:]:
        sys.exit("usage: tests/mixed/released_rust.py")
    copy_manual(PACKAGE)
    listings = write_listings()
    examples = write_manifest()
    if not listings or not examples:
        raise CheckError(f"found {listings} listings and {examples} examples")
    # The dependencies get the versions that the working tree is tested with.
    shutil.copy(ROOT / "Cargo.lock", PACKAGE)
    command = ["cargo", "check", "--quiet", "--keep-going", "--lib", "--bins", "--tests"]
    subprocess.run(command, cwd=PACKAGE, env=RELEASE_ENVIRONMENT, check=True)
    print(f"released Rust: ok, {examples} examples and {listings} listings")


def write_listings() -> int:
    """Writes the library, and returns the number of its listings."""
    folder = PACKAGE / "listings"
    folder.mkdir()
    pages = [page for page in PACKAGE.glob("docs/**/*.md") if page.parent.name != "internals"]
    modules = []
    for page in [PACKAGE / "README.md", *sorted(pages)]:
        prefix = re.sub(r"\W", "_", str(page.relative_to(PACKAGE).with_suffix(""))).lower()
        for line, source in read_listings(page):
            (folder / f"{prefix}_{line}.rs").write_text(source)
            modules.append(f"mod {prefix}_{line};\n")
    (folder / "lib.rs").write_text("".join(modules))
    return len(modules)


def read_listings(page: Path) -> Iterator[tuple[int, str]]:
    """Yields the line of each listing's fence, and a module with the line numbers of the page."""
    text = page.read_text()
    for listing in LISTING.finditer(text):
        # The ignored listings are files of an example.
        if "ignore" in listing["attributes"]:
            continue
        line = text.count("\n", 0, listing.start()) + 1
        code = "\n" * line + HIDDEN.sub("", listing["code"])
        yield line, code if "fn main" in code else f"fn main() {{{code}}}\n"


def write_manifest() -> int:
    """Writes the manifest, and returns the number of the release's examples."""
    released = (PACKAGE / "examples/Cargo.toml").read_text()
    examples = re.findall(r'\[\[example]]\nname = "(.*)"\npath = "(.*)"', released)
    targets = [
        f'[[bin]]\nname = "{name}"\npath = "examples/{path}"\ntest = false\n'
        for name, path in examples
    ]
    (PACKAGE / "Cargo.toml").write_text("\n".join([MANIFEST, *targets]))
    return len(examples)


if __name__ == "__main__":
    try:
        main()
    except (CheckError, subprocess.SubprocessError) as error:
        sys.exit(f"released Rust: FAILED: {error}")
