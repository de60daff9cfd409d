//! Links, source paths and error codes in the manual agree with the tree.

use super::tree::{File, Finding, Tree};

/// The page that lists every error code.
const ERROR_CODES_PAGE: &str = "docs/reference/error-codes.md";
/// Inline code that starts with one of these is taken for a path in the repository.
const SOURCE_FOLDERS: [&str; 8] =
    ["docs/", "epilog/", "fs/", "prolog/", "site-config/", "spank-plugin/", "stager/", "tests/"];

/// The Markdown pages of the tree.
pub(super) fn pages(tree: &Tree) -> impl Iterator<Item = &File> {
    tree.files.iter().filter(|file| file.path.ends_with(".md"))
}

/// Checks that relative links, their anchors, and source paths in inline code exist.
pub fn check(tree: &Tree) -> Vec<Finding> {
    let mut found = Vec::new();
    for page in pages(tree) {
        for (number, line) in prose(page) {
            let mut problems = Vec::new();
            // Splitting at backticks alternates between text and inline code.
            for (index, part) in line.split('`').enumerate() {
                if index.is_multiple_of(2) {
                    problems.extend(link_targets(part).filter_map(|target| broken_link(tree, page, target)));
                } else if is_source_path(part) && !exists(tree, part) {
                    problems.push(format!("{part} does not exist: correct the path"));
                }
            }
            found.extend(problems.into_iter().map(|message| Finding::new(&page.path, number, message)));
        }
    }
    found
}

/// Checks that the manual lists every `E-` code that a product source spells out.
pub fn error_codes(tree: &Tree) -> Vec<Finding> {
    let documented = tree.get(ERROR_CODES_PAGE).map_or("", |page| page.text.as_str());
    let mut found = Vec::new();
    for file in tree.rust().filter(|file| !file.is_test()) {
        for (number, line) in file.lines() {
            let missing = codes(line).filter(|code| !documented.contains(code));
            found.extend(missing.map(|code| {
                Finding::new(&file.path, number, format!("{code} is not documented: add it to {ERROR_CODES_PAGE}"))
            }));
        }
    }
    found
}

fn codes(line: &str) -> impl Iterator<Item = &str> {
    line.split(|c: char| !c.is_ascii_alphanumeric() && c != '-').filter(|word| word.starts_with("E-"))
}

/// The numbered lines outside fenced code blocks.
fn prose(page: &File) -> impl Iterator<Item = (usize, &str)> {
    let mut fenced = false;
    page.lines().filter(move |(_, line)| {
        let is_fence = line.trim_start().starts_with("```");
        fenced ^= is_fence;
        !fenced && !is_fence
    })
}

fn link_targets(text: &str) -> impl Iterator<Item = &str> {
    let targets = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    targets.filter(|target| !target.contains("://"))
}

fn broken_link(tree: &Tree, page: &File, target: &str) -> Option<String> {
    let (relative, anchor) = target.split_once('#').unwrap_or((target, ""));
    let path = if relative.is_empty() { Some(page.path.clone()) } else { resolve(&page.path, relative) };
    let Some(path) = path.filter(|path| exists(tree, path)) else {
        return Some(format!("the link to {target} leads to no file: correct it"));
    };
    let has_heading = |file: &File| prose(file).filter_map(|(_, line)| anchor_of(line)).any(|name| name == anchor);
    let resolves = anchor.is_empty() || tree.get(&path).is_some_and(has_heading);
    (!resolves).then(|| format!("{path} has no heading for #{anchor}: correct the link"))
}

/// The path that `relative` names from the folder of `page`, or `None` if it leaves the repository.
fn resolve(page: &str, relative: &str) -> Option<String> {
    let mut parts: Vec<&str> = page.split('/').collect();
    parts.pop();
    for part in relative.split('/') {
        match part {
            "" | "." => {}
            ".." => {
                parts.pop()?;
            }
            name => parts.push(name),
        }
    }
    Some(parts.join("/"))
}

/// The anchor that GitHub gives a heading, or `None` if the line is not a heading.
fn anchor_of(line: &str) -> Option<String> {
    let title = line.strip_prefix('#')?.trim_start_matches('#').strip_prefix(' ')?;
    let kept = title.trim().chars().filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
    Some(kept.collect::<String>().to_lowercase().replace(' ', "-"))
}

fn is_source_path(code: &str) -> bool {
    SOURCE_FOLDERS.iter().any(|folder| code.starts_with(folder))
        && code.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '/' | '.' | '-' | '_'))
}

/// Whether `path` is a file of the tree, or a folder that contains one.
fn exists(tree: &Tree, path: &str) -> bool {
    let path = path.trim_end_matches('/');
    let mut rests = tree.files.iter().filter_map(|file| file.path.strip_prefix(path));
    rests.any(|rest| rest.is_empty() || rest.starts_with('/'))
}
