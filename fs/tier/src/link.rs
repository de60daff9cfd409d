//! Follows and rewrites the text of symlinks, without looking anything up.

use std::collections::HashSet;

use crate::manifest::SymlinkEntry;
use crate::name;

/// Returns the path that the text of the link at `path` names, or `None` if it is absolute or leaves the root.
pub fn lexical(path: &str, target: &str) -> Option<String> {
    if target.starts_with('/') {
        return None;
    }
    let mut at = Vec::new();
    for part in name::split(path).0.split('/').chain(target.split('/')) {
        match part {
            "" | "." => {}
            ".." => {
                at.pop()?;
            }
            part => at.push(part),
        }
    }
    Some(at.join("/"))
}

/// Returns the text of a link at `path` that leads to `to`. Both are below the same root.
pub fn relative(path: &str, to: &str) -> String {
    let from: Vec<&str> = name::split(path).0.split('/').filter(|part| !part.is_empty()).collect();
    let to: Vec<&str> = to.split('/').filter(|part| !part.is_empty()).collect();
    let shared = from.iter().zip(&to).take_while(|(a, b)| a == b).count();
    let parts: Vec<&str> = std::iter::repeat_n("..", from.len() - shared).chain(to[shared..].iter().copied()).collect();
    if parts.is_empty() { ".".to_owned() } else { parts.join("/") }
}

/// Returns the text that an exported link needs in a copy of the export. That is its own, unless it reached its target
/// through the job's scratch, which the copy lacks. `links` has the paths of all links of the export.
pub fn portable_target(link: &SymlinkEntry, links: &HashSet<&str>) -> String {
    let Some(resolves_to) = &link.resolves_to else { return link.target.clone() };
    let works = |named: String| {
        named == *resolves_to || name::with_parents(&named).any(|path| path != link.path && links.contains(path))
    };
    match lexical(&link.path, &link.target).is_some_and(works) {
        true => link.target.clone(),
        false => relative(&link.path, resolves_to),
    }
}

#[cfg(test)]
#[path = "link_tests.rs"]
mod tests;
