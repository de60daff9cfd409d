//! Crate layering: a crate depends only on those before it in one list, and the job-side crates depend on no core.
//!
//! Development dependencies are unrestricted.

use toml::Table;

use super::tree::{File, Finding, Tree};

/// The crates of `fs/`, from the innermost out. A crate may depend on those before it.
const LIST: [&str; 31] = [
    "types",
    "wire",
    "program",
    "control",
    "env",
    "erasure",
    "crypto",
    "cluster",
    "consensus",
    "meta",
    "drive",
    "cache",
    "tier",
    "direct",
    "rdma",
    "verbs",
    "channel",
    "net",
    "storage",
    "object",
    "fuse",
    "client",
    "purge",
    "mover",
    "server",
    "mount",
    "bypass",
    "s3",
    "csi",
    "admin",
    "cli",
];
/// The crates outside `fs/`, each with its allowed dependencies.
const JOB_SIDE: [(&str, &[&str]); 7] = [
    ("directive", &["types"]),
    ("hook", &["types", "wire", "control", "program", "directive", "site-config"]),
    ("site-config", &["types", "wire", "control", "program", "directive"]),
    ("prolog", &["types", "wire", "control", "program", "site-config", "directive", "hook"]),
    ("epilog", &["types", "wire", "control", "program", "site-config", "directive", "hook"]),
    ("spank-plugin", &["types", "wire", "control", "site-config", "directive", "hook"]),
    (
        "stager",
        &[
            "types",
            "wire",
            "control",
            "program",
            "env",
            "net",
            "storage",
            "tier",
            "client",
            "purge",
            "site-config",
            "directive",
            "hook",
        ],
    ),
];
/// Crates whose dependencies are unrestricted.
const FREE: [&str; 9] =
    ["tests", "golden", "memory-fs", "nodes", "s3-server", "simulated-os", "simulator", "skip", "testbed"];

/// Checks every manifest.
pub fn check(tree: &Tree) -> Vec<Finding> {
    tree.manifests().iter().flat_map(|(_, file, table)| check_crate(file, table)).collect()
}

fn check_crate(file: &File, table: &Table) -> Vec<Finding> {
    let Some(name) = package(table) else { return Vec::new() };
    if FREE.contains(&name) {
        return Vec::new();
    }
    let Some(allowed) = allowed(name) else {
        let remedy = "give it a place in the list of tests/src/tidy/arrows.rs and in docs/internals/overview.md";
        return vec![Finding::new(
            &file.path,
            1,
            format!("crate forebay-{name} has no place among the layers: {remedy}"),
        )];
    };
    let bad = dependencies(table).into_iter().filter(|dependency| !allowed.contains(&dependency.as_str()));
    bad.map(|dependency| {
        let line = file.lines().find(|(_, line)| line.starts_with(&format!("forebay-{dependency}")));
        let list = if allowed.is_empty() { "no crate of the workspace".to_owned() } else { allowed.join(", ") };
        let message = format!(
            "{name} may not depend on {dependency} (allowed: {list}): move the shared part into a crate both may use, or invert \
             the dependency with a trait"
        );
        Finding::new(&file.path, line.map_or(1, |(number, _)| number), message)
    })
    .collect()
}

fn package(table: &Table) -> Option<&str> {
    let name = table.get("package")?.get("name")?.as_str()?;
    Some(name.trim_prefix("forebay-"))
}

fn allowed(name: &str) -> Option<Vec<&'static str>> {
    if let Some((_, allowed)) = JOB_SIDE.iter().find(|(crate_name, _)| *crate_name == name) {
        return Some(allowed.to_vec());
    }
    let place = LIST.iter().position(|layer| *layer == name)?;
    let extra = match name {
        // It is every program.
        "cli" => ["directive", "site-config", "stager", "prolog", "epilog"].as_slice(),
        "admin" => &["directive", "site-config"],
        "s3" => &["site-config"],
        _ => &[],
    };
    Some(LIST[..place].iter().chain(extra).copied().collect())
}

/// The workspace crates among a manifest's normal, build and platform-specific dependencies.
fn dependencies(table: &Table) -> Vec<String> {
    let platforms = table.get("target").and_then(|target| target.as_table()).into_iter().flat_map(|t| t.values());
    let tables = platforms.filter_map(|platform| platform.as_table()).chain([table]);
    let sections = tables.flat_map(|t| ["dependencies", "build-dependencies"].map(|section| t.get(section)));
    let names = sections.flatten().filter_map(|section| section.as_table()).flat_map(|section| section.keys());
    names.filter_map(|name| name.strip_prefix("forebay-")).map(str::to_owned).collect()
}
