//! Architecture tests that enforce the layering: a module imports only from lower layers, and
//! modules in the same layer do not import each other.
//!
//! These tests also check that:
//!
//! - the protocol crate uses no clock and no randomness;
//! - tasks are spawned only in `node/` and `testkit/`, apart from a few listed exceptions;
//! - only a few designated files read the system's wall clock;
//! - user-facing messages contain no protocol-internal terms.
//!
//! The submodules check the manual and the workflows, because those checks also need only the
//! files of the repository.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod code_reference;
#[path = "../common/generated.rs"]
mod generated;
mod guarantees;
mod manual;
mod settings_reference;
mod workflows;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// The layer of each top-level module. The basic modules in layer 0 may import each other.
const LAYERS: &[(&str, u8)] = &[
    ("address", 0),
    ("backoff", 0),
    ("deterministic", 0),
    ("diagnostic", 0),
    ("files", 0),
    ("path", 0),
    ("phrase", 0),
    ("hash", 0),
    ("config", 0),
    ("lane", 0),
    ("link_error", 0),
    ("settings", 0),
    ("event", 0),
    ("logging", 1),
    ("wire", 1),
    ("codec", 1),
    ("secret", 1),
    ("trace", 1),
    ("time", 1),
    ("pack", 2),
    ("association", 2),
    ("membership", 2),
    ("roster", 2),
    ("entity", 2),
    ("sharding", 2),
    ("format", 2),
    ("frame", 3),
    ("transport", 3),
    ("lease", 3),
    ("seeds", 3),
    ("node", 4),
    ("store", 4),
    ("service", 5),
    ("adapter", 6),
    ("admin", 6),
    ("kubernetes", 6),
    ("testkit", 6),
    ("fuzzing", 6),
    ("bindings", 6),
    ("bin", 7),
];

/// The layer of each module within `node/`. A module imports only from lower layers.
const NODE_LAYERS: &[(&str, u8)] = &[
    ("clock", 0),
    ("lineage", 0),
    ("type_map", 0),
    ("typed_path", 0),
    ("secrets", 0),
    ("error", 0),
    ("diagnostics", 1),
    ("gate", 1),
    ("observers", 2),
    ("schedule", 2),
    ("fd_limit", 2),
    ("admission", 3),
    ("outbox", 3),
    ("ask", 4),
    ("peer", 5),
    ("mailbox", 6),
    ("tasks", 7),
    ("losses", 7),
    ("core", 8),
    ("inbound", 9),
    ("link", 10),
    ("shutdown", 11),
    ("cluster", 12),
    ("stats", 13),
    ("remote_ref", 13),
    ("typed_ref", 14),
    ("untyped", 14),
    ("startup", 13),
    ("actor", 15),
    ("serve", 16),
    ("stateful", 16),
    ("mod", 17),
    ("hooks", 18),
    ("load_shedder", 18),
    ("reach", 18),
    ("restarting", 18),
    ("signals", 18),
    ("unique_name", 18),
    ("builder", 19),
];

/// The layer of each module within `service/`. A module imports only from lower layers.
const SERVICE_LAYERS: &[(&str, u8)] = &[
    ("first_contact", 0),
    ("oversized", 0),
    ("pause", 0),
    ("redelivery", 0),
    ("routing", 0),
    ("takeover", 0),
    ("state", 1),
    ("watch", 1),
    ("stream", 1),
    ("catalog", 2),
    ("database", 3),
    ("group", 3),
    ("singleton", 4),
    ("journal", 4),
    ("entity", 5),
    ("mod", 6),
];

/// The layer of each module within `service/entity/`. A module imports only from lower layers.
const ENTITY_LAYERS: &[(&str, u8)] = &[
    ("ids", 0),
    ("error", 0),
    ("pdu", 0),
    ("storage", 1),
    ("runtime", 2),
    ("routing", 3),
    ("host", 4),
    ("inspect", 5),
    ("api", 6),
    ("mod", 7),
];

/// Names that the protocol crate must not use, because its caller supplies the time and the random
/// numbers.
const FORBIDDEN_IN_PROTO: &[&str] =
    &["Instant::now", "SystemTime", "fastrand::Rng::new()", "thread::sleep"];

/// Protocol-internal terms, which mean nothing to a user who reads a log.
const FORBIDDEN_IN_MESSAGES: &[&str] =
    &["Hello", "Welcome", "Activate", "Refuse", "PDU", "PDUs", "incarnation", "tombstone", "card"];

#[test]
fn modules_import_only_from_lower_layers() {
    let layers: BTreeMap<&str, u8> = LAYERS.iter().copied().collect();
    let mut violations = Vec::new();
    for (module, file, code) in library() {
        let Some(own_layer) = layers.get(module.as_str()) else {
            assert!(["lib", "prelude"].contains(&module.as_str()), "{module} has no layer");
            continue;
        };
        for used in paths_in(&code, "crate::") {
            let Some(layer) = layers.get(used.as_str()) else { continue };
            let is_allowed =
                used == module || layer < own_layer || (*layer == 0 && *own_layer == 0);
            if !is_allowed {
                violations.push(format!("{}: {module} uses crate::{used}", file.display()));
            }
        }
    }
    assert!(violations.is_empty(), "{violations:#?}");
}

#[test]
fn submodules_import_only_from_lower_layers() {
    let mut violations = Vec::new();
    let parents =
        [("node", NODE_LAYERS), ("service", SERVICE_LAYERS), ("service/entity", ENTITY_LAYERS)];
    for (parent, submodules) in parents {
        let layers: BTreeMap<&str, u8> = submodules.iter().copied().collect();
        let root = repository().join("src").join(parent);
        for (submodule, file, code) in files_in(&format!("src/{parent}")) {
            let own_layer = *layers
                .get(submodule.as_str())
                .unwrap_or_else(|| panic!("{submodule} has no layer"));
            let absolute = paths_in(&code, &format!("crate::{}::", parent.replace('/', "::")));
            let depth = module_depth(&file, &root);
            let relative = (depth > 0).then(|| paths_in(&code, &"super::".repeat(depth)));
            for used in absolute.into_iter().chain(relative.into_iter().flatten()) {
                // A name that is not a listed module is an item exported by the parent's `mod.rs`.
                let layer = layers.get(used.as_str()).or(layers.get("mod"));
                if submodule != "mod"
                    && used != submodule
                    && layer.is_some_and(|layer| *layer >= own_layer)
                {
                    violations.push(format!("{}: {submodule} uses {used}", file.display()));
                }
            }
        }
    }
    assert!(violations.is_empty(), "{violations:#?}");
}

/// The short public paths of the services would bypass the checks of the layers.
#[test]
fn library_names_services_by_their_full_paths() {
    let services = SERVICE_LAYERS.iter().map(|(service, _)| *service);
    let services = Vec::from_iter(services);
    for (_, file, code) in files_in("src") {
        let short = paths_in(&code, "crate::").into_iter().find(|used| services.contains(&&**used));
        assert_eq!(short, None, "{}", file.display());
    }
}

#[test]
fn protocol_crate_uses_no_clock_or_randomness() {
    let mut violations = Vec::new();
    for (_, file, code) in files_in("proto/src") {
        for forbidden in FORBIDDEN_IN_PROTO.iter().filter(|forbidden| code.contains(**forbidden)) {
            violations.push(format!("{}: {forbidden}", file.display()));
        }
    }
    assert!(violations.is_empty(), "{violations:#?}");
}

#[test]
fn wall_clock_is_read_only_in_designated_files() {
    let mut violations = Vec::new();
    for (_, file, code) in library() {
        let name = file.to_string_lossy().replace('\\', "/");
        // Stores and certificates can exist before any node, so they cannot use a node's clock.
        let allowed = ["node/clock.rs", "store/clock.rs", "transport/tls/"];
        let reads_clock = code.contains("SystemTime::now");
        if reads_clock && !allowed.iter().any(|path| name.contains(path)) {
            violations.push(file);
        }
    }
    assert!(violations.is_empty(), "{violations:#?}");
}

#[test]
fn tasks_are_spawned_only_by_node_and_testkit() {
    let mut violations = Vec::new();
    for (module, file, code) in library() {
        // All QUIC links share a UDP socket, which needs a task to drive it.
        let is_quic = file.components().any(|part| part.as_os_str() == "quic");
        // A PostgreSQL store connects on a dedicated runtime, which shuts down with the store.
        let is_store_runtime = file.ends_with("postgres/connection/settings/connect.rs")
            || file.ends_with("postgres/connection/cancel.rs");
        // A blocking task keeps paused time from advancing while a store's thread is working.
        let is_store_wait = file.ends_with("store/blocking.rs");
        // In a simulated run, tasks replace the writer thread.
        let is_simulated_store =
            file.ends_with("redb/writer/inline.rs") || file.ends_with("simulated/connection.rs");
        let may_spawn = is_quic
            || is_simulated_store
            || is_store_runtime
            || is_store_wait
            || ["deterministic", "node", "testkit"].contains(&module.as_str());
        if !may_spawn && ["tokio::spawn(", "spawn_blocking("].iter().any(|call| code.contains(call))
        {
            violations.push(file);
        }
    }
    assert!(violations.is_empty(), "{violations:#?}");
}

/// A simulated run depends only on its seed, so the code that it runs uses `crate::deterministic`.
#[test]
fn simulated_code_has_no_source_of_random_order() {
    let forbidden = ["std::collections::Hash", "getrandom::", "fastrand::u", "dashmap::DashMap"];
    let mut violations = Vec::new();
    for (module, file, code) in library() {
        let name = file.to_string_lossy().replace('\\', "/");
        let is_real_io =
            ["store/postgres", "redb/file/io", "signals"].iter().any(|io| name.contains(io));
        if is_real_io || !["lease", "node", "service", "store"].contains(&module.as_str()) {
            continue;
        }
        let imports = [paths_in(&code, "std::collections::"), paths_in(&code, "tokio::sync::")];
        let is_random = |item: &String| ["HashMap", "HashSet", "watch"].contains(&item.as_str());
        let has_fixed_hasher = code.contains("BuildHasherDefault");
        let has_unbiased_select =
            code.split("select! {").skip(1).any(|rest| !rest.trim_start().starts_with("biased;"));
        if has_unbiased_select
            || !has_fixed_hasher
                && (imports.iter().flatten().any(is_random)
                    || forbidden.iter().any(|item| code.contains(item)))
        {
            violations.push(file);
        }
    }
    assert!(violations.is_empty(), "{violations:#?}");
}

/// Checks the width of comments, which rustfmt does not wrap. Tables, examples and lines with
/// inline code are exempt.
#[test]
fn comments_are_no_wider_than_code() {
    for (_, file, _) in library() {
        let text = fs::read_to_string(&file).unwrap();
        let mut is_example = false;
        for (line, text) in (1..).zip(text.lines()) {
            let comment = text.trim_start();
            is_example ^= comment.starts_with("//") && comment.contains("```");
            let is_text = comment.starts_with("//") && !is_example && !comment.contains(['|', '`']);
            let width = text.chars().count();
            assert!(!is_text || width <= 100, "{}:{line} has {width} columns", file.display());
        }
    }
}

#[test]
fn messages_contain_no_protocol_internal_terms() {
    let mut violations = Vec::new();
    for (_, file, code) in library().into_iter().filter(|(module, ..)| module != "testkit") {
        for text in code.lines().flat_map(|line| line.split('"').skip(1).step_by(2)) {
            // A string without spaces is a name rather than a message.
            let mut words = text.split(|c: char| !c.is_alphanumeric() && c != '_');
            if text.contains(' ') && words.any(|word| FORBIDDEN_IN_MESSAGES.contains(&word)) {
                violations.push(format!("{}: {text}", file.display()));
            }
        }
    }
    assert!(violations.is_empty(), "{violations:#?}");
}

/// Returns the root of the repository.
fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize().unwrap()
}

/// Returns the source files of both library crates.
fn library() -> Vec<(String, PathBuf, String)> {
    [files_in("proto/src"), files_in("src")].concat()
}

/// Returns the top-level module, the path and the code of each source file under `directory`. The
/// code excludes tests and comments.
fn files_in(directory: &str) -> Vec<(String, PathBuf, String)> {
    let root = repository().join(directory);
    let mut files = Vec::new();
    collect(&root, &mut files);
    assert!(files.len() > 20, "{directory} was not found");
    let describe = |file: PathBuf| {
        let module = first_module(&file, &root);
        let code = code(&fs::read_to_string(&file).unwrap());
        (module, file, code)
    };
    files.into_iter().map(describe).collect()
}

/// Returns the module directly under `root` that contains `file`.
fn first_module(file: &Path, root: &Path) -> String {
    let first = file.strip_prefix(root).unwrap().components().next().unwrap();
    Path::new(first.as_os_str()).file_stem().unwrap().to_str().unwrap().to_owned()
}

/// Returns how many modules lie between `root` and the items in `file`.
fn module_depth(file: &Path, root: &Path) -> usize {
    file.strip_prefix(root).unwrap().components().count() - usize::from(file.ends_with("mod.rs"))
}

fn collect(directory: &Path, files: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let is_test = path.file_stem().is_some_and(|stem| stem == "tests");
        if path.is_dir() && !is_test {
            collect(&path, files);
        } else if path.extension().is_some_and(|extension| extension == "rs") && !is_test {
            files.push(path);
        }
    }
}

/// Strips comment lines, and everything from the start of the test module to the end of the file.
fn code(text: &str) -> String {
    let is_test_module = |rest: &str| {
        let mut lines = rest.lines().skip(1);
        lines.next().is_some_and(|line| line.contains("(test"))
            && lines.next().is_some_and(|line| line.starts_with("mod ") && line.ends_with('{'))
    };
    let mut starts = text.match_indices("\n#[cfg(").map(|(start, _)| start);
    let text = &text[..starts.find(|start| is_test_module(&text[*start..])).unwrap_or(text.len())];
    let lines = text.lines().filter(|line| !line.trim_start().starts_with("//"));
    lines.collect::<Vec<_>>().join("\n")
}

/// Returns the names that follow `prefix` in the code, including names in a braced group.
fn paths_in(code: &str, prefix: &str) -> Vec<String> {
    let mut found = Vec::new();
    // A path that begins with `$crate` is resolved in the user's code, where a macro is expanded.
    for after in code.replace("$crate::", "").split(prefix).skip(1) {
        let names = match after.strip_prefix('{') {
            Some(group) => group.split('}').next().unwrap_or_default().split(',').collect(),
            None => vec![after],
        };
        for name in names {
            let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
            found.push(name.trim().chars().take_while(|c| is_word(*c)).collect());
        }
    }
    found
}
