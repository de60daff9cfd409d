//! Checks that the manual's examples pass the real parsers, and that everything they accept is documented.

use std::path::{Path, PathBuf};

use clap::error::ErrorKind;
use clap::{CommandFactory, Parser};
use forebay_directive::Directives;
use forebay_directive::grammar::{MAGIC, VERBS};
use forebay_mount::{MountOptions, MountSource};
use forebay_site_config::SiteConfig;

use super::Arguments;

const MINIMAL_SITE: &str = "schema = 1\n[cluster]\nname = \"c\"\n[storage]\nhosts = [\"h:1\"]\nfilesystem = \"f\"\n";

fn root() -> PathBuf {
    Path::new(&std::env::var_os("CARGO_MANIFEST_DIR").expect("cargo or nextest runs this")).join("../..")
}

fn page(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap()
}

fn pages_below(folder: &Path, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            pages_below(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "md") {
            found.push(path);
        }
    }
}

/// The manual's fenced code blocks in one of `languages`, without their indentation.
fn blocks(languages: &[&str]) -> Vec<String> {
    let mut paths = vec![root().join("README.md")];
    pages_below(&root().join("docs"), &mut paths);
    let mut found = Vec::new();
    for path in paths {
        let text = std::fs::read_to_string(path).unwrap();
        for block in text.split("```").skip(1).step_by(2) {
            let (language, body) = block.split_once('\n').unwrap();
            if languages.contains(&language) {
                found.push(body.lines().map(str::trim).collect::<Vec<_>>().join("\n"));
            }
        }
    }
    found
}

/// Splits a shell line into words, removing quotes. Stops at a comment, a pipe or a redirection.
fn shell_words(line: &str) -> Vec<String> {
    let (mut words, mut word, mut quote) = (Vec::new(), String::new(), None);
    for c in line.chars().chain([' ']) {
        match (quote, c) {
            (Some(open), _) if c == open => quote = None,
            (None, '"' | '\'') => quote = Some(c),
            (None, '#' | '|' | '>' | '&') if word.is_empty() => break,
            (None, ' ') if word.is_empty() => {}
            (None, ' ') => words.push(std::mem::take(&mut word)),
            _ => word.push(c),
        }
    }
    words
}

/// The words of every line in the manual's shell blocks.
fn shell_commands() -> Vec<Vec<String>> {
    let text = blocks(&["sh", "bash"]).join("\n").replace("\\\n", " ");
    text.lines().map(shell_words).filter(|words| !words.is_empty()).collect()
}

#[test]
fn command_examples_parse() {
    let commands: Vec<_> = shell_commands().into_iter().filter(|words| words[0] == "forebay").collect();
    assert!(commands.len() > 30, "only {} examples were found", commands.len());
    for words in commands {
        if let Err(error) = Arguments::try_parse_from(&words) {
            assert!(matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion), "{words:?}: {error}");
        }
    }
}

#[test]
fn directive_examples_parse() {
    let scripts: Vec<_> = blocks(&["sh", "bash"]).into_iter().filter(|block| block.contains(MAGIC)).collect();
    assert!(scripts.len() > 4, "only {} job scripts were found", scripts.len());
    for script in scripts {
        let parsed = Directives::parse(&script, "").unwrap_or_else(|error| panic!("{error}\n{script}"));
        let lines: Vec<&str> = script.lines().filter(|line| line.starts_with(MAGIC)).collect();
        assert!(!parsed.is_empty(), "no directive takes effect:\n{script}");
        assert_eq!(Directives::parse(&lines.join("\n"), ""), Ok(parsed), "a directive follows a command:\n{script}");
    }
    let words = shell_commands().concat();
    let options: Vec<&str> = words.iter().filter_map(|word| word.strip_prefix("--forebay=")).collect();
    assert!(!options.is_empty());
    for option in options {
        Directives::parse("", option).unwrap_or_else(|error| panic!("{option}: {error}"));
    }
}

#[test]
fn mount_examples_parse() {
    let mounts: Vec<_> =
        shell_commands().into_iter().filter(|words| words.join(" ").starts_with("mount -t forebay")).collect();
    assert!(!mounts.is_empty());
    for words in mounts {
        let mut rest = words[3..].iter();
        let mut operands = Vec::new();
        while let Some(word) = rest.next() {
            if word == "-o" {
                MountOptions::parse(rest.next().unwrap(), false).unwrap_or_else(|error| panic!("{words:?}: {error}"));
            } else {
                operands.push(word);
            }
        }
        assert_eq!(operands.len(), 2, "{words:?}");
        MountSource::parse(operands[0]).unwrap_or_else(|error| panic!("{words:?}: {error}"));
    }
}

#[test]
fn site_examples_parse() {
    let examples = blocks(&["toml"]);
    assert!(!examples.is_empty());
    for example in examples {
        let text = if example.contains("schema =") { example } else { format!("{MINIMAL_SITE}{example}") };
        SiteConfig::parse(&text, Path::new("example")).unwrap_or_else(|error| panic!("{error}\n{text}"));
    }
}

/// Collects the subcommands and flags below `command` that `--help` does not explain.
fn unexplained(command: &clap::Command, name: &str, missing: &mut Vec<String>) {
    if command.get_about().is_none() {
        missing.push(name.to_owned());
    }
    let bare = command.get_arguments().filter(|argument| !argument.is_hide_set() && argument.get_help().is_none());
    missing.extend(bare.filter_map(clap::Arg::get_long).map(|flag| format!("{name} --{flag}")));
    for below in command.get_subcommands().filter(|below| !below.is_hide_set()) {
        unexplained(below, &format!("{name} {}", below.get_name()), missing);
    }
}

#[test]
fn every_command_and_flag_is_documented() {
    let forebay = Arguments::command();
    let mut missing = Vec::new();
    unexplained(&forebay, "forebay", &mut missing);
    assert!(missing.is_empty(), "give these a doc comment: {missing:?}");
    let reference = page("docs/reference/commands.md");
    for name in forebay.get_subcommands().filter(|command| !command.is_hide_set()).map(clap::Command::get_name) {
        assert!(reference.contains(&format!("`{name}`")), "add {name} to docs/reference/commands.md");
    }
}

#[test]
fn jobs_page_lists_every_directive_key() {
    let jobs = page("docs/jobs/directives.md");
    for verb in VERBS.iter().filter(|verb| verb.supported) {
        let heading = format!("`{}`", verb.name);
        let section = jobs.split("\n### ").find(|section| section.starts_with(&heading));
        let section = section.unwrap_or_else(|| panic!("add a section for {heading} to docs/jobs/directives.md"));
        for key in verb.supported_keys() {
            assert!(section.contains(&format!("| `{key}=")), "add {key}= of {heading} to docs/jobs/directives.md");
        }
    }
}
