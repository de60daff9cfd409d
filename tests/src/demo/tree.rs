//! Describes a directory tree on a node, and compares two descriptions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::Value;

use crate::error::{Context, LabError};
use crate::node::Node;

const PROGRAM: &str = include_str!("describe.py");
const DESCRIBED: Duration = Duration::from_secs(300);

/// The attributes of each path, as `describe.py` prints them.
pub type Tree = BTreeMap<String, BTreeMap<String, Value>>;

/// Reads every file and attribute below `path`.
pub fn describe(node: &Node, path: &str) -> Result<Tree, LabError> {
    let said = node.command("/usr/bin/python3").args(["-", path]).input(PROGRAM).deadline(DESCRIBED).run()?;
    serde_json::from_str(&said).context(|| format!("parse the description of {path}"))
}

/// Returns a line for each path that only one tree has, and for each attribute that differs and is not `ignored`.
pub fn differences(expected: &Tree, found: &Tree, ignored: &[&str]) -> Vec<String> {
    let mut lines = Vec::new();
    for path in expected.keys().chain(found.keys()).collect::<BTreeSet<_>>() {
        match (expected.get(path), found.get(path)) {
            (Some(was), Some(is)) => {
                for key in was.keys().chain(is.keys()).collect::<BTreeSet<_>>() {
                    let [was, is] = [was, is].map(|entry| entry.get(key).cloned().unwrap_or_default());
                    if was != is && !ignored.contains(&key.as_str()) {
                        lines.push(format!("{path}: {key} was {was}, and is {is}"));
                    }
                }
            }
            (Some(_), None) => lines.push(format!("{path} is missing")),
            (None, _) => lines.push(format!("{path} is unexpected")),
        }
    }
    lines
}

#[cfg(test)]
#[path = "tree_tests.rs"]
mod tests;
