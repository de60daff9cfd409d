//! Tests the binary as a user would: every command has help, and exit codes match those that the help lists.

use std::process::{Command, Output};

fn forebay(words: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_forebay"));
    command.args(words).env_remove("FOREBAY_HOSTS").env_remove("FOREBAY_KEY");
    command.env("FOREBAY_SITE", "/nonexistent/site.toml").output().unwrap()
}

fn help(words: &[&str]) -> String {
    let output = forebay(&[words, &["--help"]].concat());
    assert!(output.status.success(), "{words:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the subcommands that a help text lists, and checks that each has a description.
fn commands(words: &[&str], text: &str) -> Vec<String> {
    let listed = text.lines().skip_while(|line| *line != "Commands:").skip(1).take_while(|line| !line.is_empty());
    // A line with a deeper indent continues the previous description.
    let entries = listed.filter_map(|line| line.strip_prefix("  ").filter(|rest| !rest.starts_with(' ')));
    let described = entries.filter_map(|line| {
        let (name, about) = line.trim().split_once(' ').unwrap_or((line.trim(), ""));
        assert!(!about.trim().is_empty(), "{words:?}: nothing is said about {name}");
        (name != "help").then(|| name.to_owned())
    });
    described.collect()
}

/// Collects all leaf commands below `words`, checking the help of each.
fn leaves(words: &[&str], found: &mut Vec<String>) {
    let text = help(words);
    assert!(text.lines().next().is_some_and(|line| !line.starts_with("Usage:")), "{words:?} does not say what it does");
    let below = commands(words, &text);
    if below.is_empty() {
        assert!(text.contains("--json"), "{words:?} has no --json");
        assert!(text.contains("Usage:"), "{words:?} shows no usage");
        found.push(words.join(" "));
    }
    for name in &below {
        leaves(&[words, &[name]].concat(), found);
    }
}

#[test]
fn every_command_has_help_and_json() {
    let mut found = Vec::new();
    leaves(&[], &mut found);
    for expected in [
        "status",
        "stats",
        "cluster create",
        "cluster keygen",
        "fs create",
        "fs import",
        "fs recall",
        "fs evict",
        "fs tier attach",
        "fsck",
        "job check",
        "job status",
        "job wait",
        "job retry",
        "job cancel",
        "job report",
        "local status",
        "local umount",
        "dev",
    ] {
        assert!(found.iter().any(|name| name == expected), "no {expected} among {found:?}");
    }
    assert!(help(&[]).contains("Exit codes:"));
}

/// Runs a command and returns its exit code and standard error.
fn refused(words: &[&str]) -> (Option<i32>, String) {
    let output = forebay(words);
    (output.status.code(), String::from_utf8(output.stderr).unwrap())
}

#[test]
fn usage_errors_exit_with_2_and_name_the_fix() {
    let dir = tempfile::tempdir().unwrap();
    let key = dir.path().join("none.key").display().to_string();
    let open = dir.path().join("open.key").display().to_string();
    std::fs::write(&open, format!("{}\n", "ab".repeat(32))).unwrap();
    std::fs::set_permissions(&open, std::os::unix::fs::PermissionsExt::from_mode(0o644)).unwrap();
    let site = dir.path().join("site.toml").display().to_string();
    std::fs::write(&site, "schema = 1\n[cluster]\nname = \"x\"\n[storag]\n").unwrap();
    for (words, parts) in [
        (&["nonsense"][..], &["nonsense"][..]),
        (&["status"], &["--hosts", "site.toml"]),
        (&["--hosts", "127.0.0.1:9", "--key", &key, "status"], &["none.key"]),
        (&["--hosts", "127.0.0.1:9", "--key", &open, "status"], &["chmod 600", "open.key"]),
        (&["--site", &site, "status"], &["site.toml:4:2", "storage"]),
        (&["fs", "recall", "scratch", "/x", "--range", "9-1"], &["9-1", "A-B"]),
        (&["cluster", "create", "--name", "x", "--ec", "four", "h:1"], &["four"]),
    ] {
        let (code, said) = refused(words);
        assert_eq!(code, Some(2), "{words:?}: {said}");
        for part in parts {
            assert!(said.contains(part), "{words:?}: no {part:?} in {said}");
        }
    }
}

#[test]
fn unreachable_daemon_exits_with_8_and_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let site = dir.path().join("site.toml").display().to_string();
    let sockets = format!("stagerd = \"{0}/stagerd.sock\"\nnode = \"{0}/node.sock\"", dir.path().display());
    let text = "schema = 1\n[cluster]\nname = \"x\"\n[storage]\nhosts = [\"127.0.0.1:9\"]\nfilesystem = \"fs\"\n";
    std::fs::write(&site, format!("{text}[socket]\n{sockets}\n")).unwrap();
    for (words, part) in [
        (&["--site", &site, "job", "status"][..], "stagerd.sock"),
        (&["--site", &site, "local", "status"], "node.sock"),
    ] {
        let (code, said) = refused(words);
        assert_eq!(code, Some(8), "{words:?}: {said}");
        assert!(said.contains(part), "{said}");
    }
}

#[test]
fn errors_are_one_json_value_and_escaped_text() {
    for (words, part) in [
        (&["--json", "nonsense"][..], "nonsense"),
        (&["--json", "status"], "--hosts"),
        (&["--json", "--site", "/dev/zero", "status"], "limit of 1 MiB"),
        (&["--json", "job", "check", "/dev/zero"], "limit of 4 MiB"),
        (&["--json", "--hosts", "a b", "status"], "HOST:PORT"),
        // Addresses without a port are accepted, so the key is what fails.
        (&["--json", "--hosts", "localhost,::1,[::1]", "--key", "/no/\u{1b}\nkey", "status"], "key: No such file"),
    ] {
        let output = forebay(words);
        let value: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        let said = String::from_utf8(output.stderr).unwrap();
        assert_eq!((output.status.code(), value["exit_code"].as_i64()), (Some(2), Some(2)), "{words:?}: {said}");
        assert!(value["error"].as_str().unwrap().contains(part) && said.contains(part), "{value}, {said}");
        assert!(!said.contains('\u{1b}') && !said.contains("\nkey"), "{said:?}");
        assert!(said.matches("No such file").count() <= 1, "{said}");
    }
}

#[test]
fn closed_pipe_keeps_the_exit_code_and_full_disk_is_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let key = |name: &str| dir.path().join(name).display().to_string();
    let command = |words: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_forebay"));
        command.args(words);
        command
    };
    let closed = || std::io::pipe().unwrap().1;
    for (words, code) in [
        (&["cluster", "keygen", &key("a")][..], 0),
        (&["--help"], 0),
        (&["--json", "nonsense"], 2),
        (&["--json", "--site", &key("none"), "job", "status"], 2),
    ] {
        let status = command(words).stdout(closed()).stderr(closed()).status().unwrap();
        assert_eq!(status.code(), Some(code), "{words:?}");
    }
    let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
    let output = command(&["cluster", "keygen", &key("b")]).stdout(full).output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&output.stderr).contains("standard output"));
}
