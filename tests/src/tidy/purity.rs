//! Checks that pure crates use no clock, randomness, threads, async or I/O, so that a seed replays them exactly. Also
//! restricts `unsafe` to code that needs it for hardware or C interfaces.

use super::tree::{File, Finding, Tree};

/// Folders of the pure crates.
const PURE: [&str; 13] = [
    "fs/types/",
    "fs/wire/",
    "fs/env/",
    "fs/erasure/",
    "fs/crypto/",
    "fs/cluster/",
    "fs/consensus/",
    "fs/meta/",
    "fs/drive/",
    "fs/cache/",
    "fs/tier/",
    "stager/directive/",
    "stager/src/core/",
];
/// Paths that pure code may not use, each with the fix.
const IMPURE: [(&str, &str); 9] = [
    ("Instant::now", "take the time as an argument"),
    ("SystemTime::now", "take the time as an argument"),
    ("std::thread", "return an effect and let the shell run it"),
    ("thread::spawn", "return an effect and let the shell run it"),
    ("tokio::", "return an effect and let the shell run it"),
    ("rand::", "take a forebay_env::Rng"),
    ("getrandom::", "take a forebay_env::Rng"),
    ("std::fs::", "use an I/O trait of forebay_env"),
    ("std::net::Tcp", "use an I/O trait of forebay_env"),
];
/// Dependencies a pure crate may not have.
const IMPURE_CRATES: [&str; 8] =
    ["tokio", "rand", "getrandom", "rocksdb", "object_store", "fuser", "io-uring", "async-std"];
/// Folders whose code may be `unsafe`.
const UNSAFE: [&str; 13] = [
    "fs/object/src/file/identity",
    "fs/erasure/",
    "fs/direct/src/heap",
    "fs/direct/src/arena",
    "fs/direct/src/numa",
    "fs/rdma/",
    "fs/verbs/",
    "fs/channel/",
    "fs/storage/",
    "fs/fuse/",
    "fs/bypass/",
    "spank-plugin/",
    "tests/simulated-os/src/c_library",
];

/// Checks sources and manifests.
pub fn check(tree: &Tree) -> Vec<Finding> {
    let mut found = Vec::new();
    for file in tree.rust() {
        // Benchmarks measure pure code from outside.
        if is_pure(&file.path) && !file.is_test() && !file.path.contains("/benches/") {
            found.extend(impure(file));
        }
        // The test build has the feature `simulation` in all programs.
        if !file.path.starts_with("tests/") && !file.path.starts_with("fs/types/") && file.text.contains("PLANTED_BUG")
        {
            found.push(Finding::new(&file.path, 1, "only the simulator may plant a bug: call is_planted"));
        }
        if !UNSAFE.iter().any(|folder| file.path.starts_with(folder)) {
            found.extend(unsafe_code(file));
        }
    }
    for (folder, file, table) in tree.manifests() {
        let Some(dependencies) = table.get("dependencies").and_then(|d| d.as_table()) else { continue };
        for name in
            IMPURE_CRATES.iter().filter(|name| is_pure(&format!("{folder}/")) && dependencies.contains_key(**name))
        {
            let line = file.lines().find(|(_, line)| line.starts_with(name)).map_or(1, |(number, _)| number);
            let message =
                format!("a pure crate does not depend on {name}: put that part behind an I/O trait of forebay_env");
            found.push(Finding::new(&file.path, line, message));
        }
    }
    found
}

fn is_pure(path: &str) -> bool {
    PURE.iter().any(|folder| path.starts_with(folder))
}

fn impure(file: &File) -> Vec<Finding> {
    let mut found = Vec::new();
    for (number, line) in file.lines() {
        let code = code_of(line);
        for (name, remedy) in IMPURE.iter().filter(|(name, _)| names(code, name)) {
            found.push(Finding::new(&file.path, number, format!("pure code names {name}: {remedy}")));
        }
    }
    found
}

fn unsafe_code(file: &File) -> Vec<Finding> {
    let word = concat!("un", "safe");
    let starts = [
        format!("{word} {{"),
        format!("{word} fn"),
        format!("{word} impl"),
        format!("{word} extern"),
        format!("{word}("),
    ];
    let lines = file.lines().filter(|(_, line)| {
        let code = code_of(line);
        starts.iter().any(|start| names(code, start))
    });
    lines
        .map(|(number, _)| {
            Finding::new(&file.path, number, format!("{word} here: wrap it in a crate that may have it"))
        })
        .collect()
}

/// The line without its comment.
fn code_of(line: &str) -> &str {
    line.split("//").next().unwrap_or_default()
}

/// Whether `name` occurs in `code` at the start of a word (`operand::x` does not match `rand::`).
fn names(code: &str, name: &str) -> bool {
    code.match_indices(name).any(|(at, _)| !code[..at].ends_with(|c: char| c.is_alphanumeric() || c == '_' || c == '"'))
}
