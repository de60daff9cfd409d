//! The commands in the README and the other pages of the manual exist.

use super::links::pages;
use super::tree::{File, Finding, Tree};

const README: &str = "README.md";

/// Checks the first word of each line in `sh` blocks: scripts exist and are executable, and a crate builds each
/// program.
pub fn check(tree: &Tree) -> Vec<Finding> {
    if tree.get(README).is_none() {
        return vec![Finding::new(README, 1, "is missing: write what this is and the two commands to try it")];
    }
    let programs = programs(tree);
    pages(tree).flat_map(|page| check_page(tree, page, &programs)).collect()
}

fn check_page(tree: &Tree, page: &File, programs: &[String]) -> Vec<Finding> {
    let mut found = Vec::new();
    let mut in_shell = false;
    for (number, line) in page.lines() {
        if let Some(kind) = line.trim_start().strip_prefix("```") {
            in_shell = !in_shell && kind == "sh";
            continue;
        }
        let word = line.split_whitespace().next().unwrap_or_default();
        // Outside the README, `./program` stands for a user's own program.
        let is_script = word.starts_with("tests/") || (word.starts_with("./") && page.path == README);
        let problem = if !in_shell {
            None
        } else if is_script {
            script(tree, word.trim_start_matches("./"))
        } else if word.starts_with("forebay") && !programs.iter().any(|program| program == word) {
            Some(format!("no crate builds the program {word}"))
        } else {
            None
        };
        found
            .extend(problem.map(|message| Finding::new(&page.path, number, message + ": fix the page or the program")));
    }
    found
}

fn script(tree: &Tree, path: &str) -> Option<String> {
    match tree.get(path) {
        Some(file) if file.executable => None,
        Some(_) => Some(format!("{path} is not executable")),
        None => Some(format!("{path} does not exist")),
    }
}

/// Programs the workspace builds: `[[bin]]` names, `src/bin/*.rs`, and crates with a `src/main.rs`.
fn programs(tree: &Tree) -> Vec<String> {
    let mut programs = Vec::new();
    for (folder, _, table) in tree.manifests() {
        let bins = table.get("bin").and_then(|bins| bins.as_array()).into_iter().flatten();
        programs.extend(bins.filter_map(|bin| Some(bin.get("name")?.as_str()?.to_owned())));
        let name = table.get("package").and_then(|p| p.get("name")).and_then(|n| n.as_str()).unwrap_or_default();
        if tree.get(&format!("{folder}/src/main.rs")).is_some() {
            programs.push(name.to_owned());
        }
    }
    let bins = tree.rust().filter(|file| file.path.contains("/src/bin/"));
    programs.extend(bins.filter_map(|file| file.name().strip_suffix(".rs")).map(str::to_owned));
    programs
}
