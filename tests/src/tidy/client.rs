//! Keeps the client's `Filesystem` a front: its parts do not import it, and its internal methods do not become more.

use super::tree::{File, Finding, Tree};

const CLIENT: &str = "fs/client/src/";
/// The files of the parts begin with one of these.
const PARTS: [&str; 10] = [
    "read",
    "prefetch",
    "leases",
    "log",
    "write_back",
    "space",
    "shard",
    "namespace/reader",
    "namespace/local",
    "namespace/parts",
];
/// An exported handle, which is made from a `Filesystem`.
const HANDLE: &str = "read/frozen.rs";
/// Lower this whenever methods move to a part.
const INTERNAL_METHODS_MAX: usize = 56;

/// Checks the client's sources.
pub fn check(tree: &Tree) -> Vec<Finding> {
    let (mut found, mut internal) = (Vec::new(), Vec::new());
    for file in tree.rust().filter(|file| !file.is_test()) {
        let Some(name) = file.path.strip_prefix(CLIENT) else { continue };
        if name != HANDLE && PARTS.iter().any(|part| name.starts_with(part)) {
            let uses = |line: &str| line.starts_with("use ") || line.starts_with("impl ");
            let lines = file.lines().filter(|(_, line)| uses(line) && line.contains("Filesystem"));
            let message = "this part of the client must not know Filesystem: give it the state that it needs";
            found.extend(lines.map(|(number, _)| Finding::new(&file.path, number, message)));
        }
        internal.extend(internal_methods(file).map(|number| (&file.path, number)));
    }
    if let Some((path, number)) = internal.get(INTERNAL_METHODS_MAX) {
        let message = format!("Filesystem has {} internal methods: put the new one on a part", internal.len());
        found.push(Finding::new(path, *number, message));
    }
    found
}

/// The lines on which methods of `Filesystem` begin that are not exported.
fn internal_methods(file: &File) -> impl Iterator<Item = usize> {
    let mut is_inside = false;
    file.lines().filter_map(move |(number, line)| {
        is_inside = line == "impl Filesystem {" || (is_inside && line != "}");
        let method = line.strip_prefix("    ").filter(|_| is_inside)?;
        let method = method.trim_start_matches("pub(crate) ").trim_start_matches("pub(super) ");
        (method.starts_with("fn ") || method.starts_with("async fn ")).then_some(number)
    })
}
