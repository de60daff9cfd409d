use std::fs::File;
use std::io::Read;
use std::os::fd::OwnedFd;

use nix::errno::Errno;
use nix::pty::openpty;

use super::*;

/// Prints a step, a moving progress bar, a note and another bar.
fn play(out: impl Into<OwnedFd>) {
    let screen = Screen::on(File::from(out.into()));
    screen.step("A job");
    screen.progress(0, 4, "recalled");
    screen.progress(2, 4, "recalled");
    screen.note("one line\nand another\n");
    screen.progress(4, 4, "recalled");
    screen.note("the end");
}

/// Reads everything that was written to the other end, which must be closed.
fn all(mut end: File) -> String {
    let mut bytes = Vec::new();
    match end.read_to_end(&mut bytes) {
        // A pseudoterminal returns `EIO` once its other side is closed.
        Err(error) if error.raw_os_error() == Some(Errno::EIO as i32) => {}
        read => drop(read.unwrap()),
    }
    String::from_utf8(bytes).unwrap()
}

/// The lines as a terminal shows them: split at the line discipline's `\r\n`, with only the text after the last erase.
fn seen(bytes: &str) -> Vec<&str> {
    bytes.split("\r\n").map(|line| line.rsplit(CLEAR).next().unwrap_or_default()).collect()
}

#[test]
fn terminal_shows_a_progress_bar_and_erases_it() {
    let pty = openpty(None, None).unwrap();
    play(pty.slave);
    let bytes = all(File::from(pty.master));
    let drawn: Vec<&str> = bytes.split(CLEAR).filter(|part| part.contains(" % recalled")).collect();
    let bars = [(0, "  0"), (15, " 50"), (30, "100")];
    assert_eq!(
        drawn,
        bars.map(|(n, part)| format!("           [{}{}] {part} % recalled", "#".repeat(n), ".".repeat(30 - n)))
    );
    let lines = seen(&bytes);
    assert!(lines[1].ends_with("s] 1. A job"), "{lines:?}");
    assert_eq!(lines[2..], ["           one line", "           and another", "           the end", ""]);
}

#[test]
fn a_pipe_is_given_plain_lines() {
    let (reader, writer) = io::pipe().unwrap();
    play(writer);
    let text = all(File::from(OwnedFd::from(reader)));
    assert!(!text.contains(|c: char| c.is_control() && c != '\n') && !text.contains('%'), "{text:?}");
    let lines: Vec<&str> = text.lines().collect();
    assert!(lines[1].ends_with("s] 1. A job"), "{lines:?}");
    assert_eq!(lines[2..], ["           one line", "           and another", "           the end"]);
}

#[test]
fn closed_output_is_ignored() {
    let (reader, writer) = io::pipe().unwrap();
    drop(reader);
    play(writer);
}

#[test]
fn bars_fill_and_sizes_have_units() {
    assert_eq!(bar(0, 0), format!("[{}]   0 %", ".".repeat(30)));
    assert_eq!(bar(1, 2), format!("[{}{}]  50 %", "#".repeat(15), ".".repeat(15)));
    assert_eq!(bar(9, 3), format!("[{}] 100 %", "#".repeat(30)));
    assert_eq!(size(1000), "1000 B");
    assert_eq!(size(1536), "1.5 KiB");
    assert_eq!(size(256 << 20), "256.0 MiB");
    assert_eq!(size(u64::MAX), "16777216.0 TiB");
}
