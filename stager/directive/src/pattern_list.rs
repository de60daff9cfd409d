//! Reads the value of `include=` or `exclude=` as people type it, into plain glob patterns.

use crate::lookalike::{Kind, Lookalike};

/// Patterns longer than this are not expanded. Staging refuses them, with a message that names the limit.
const MAX_EXPANDED_BYTES: usize = 1024;
/// Expansion stops at this many patterns, which is more than staging accepts.
const MAX_PATTERNS: usize = 256;
/// Bounds the work for braces that expand to nothing, such as `{ , }` many times over.
const MAX_STEPS: usize = 4 * MAX_PATTERNS;

/// Splits `text` at the commas outside `{}` and `[]`, and expands `{a,b}`. White space and typographic quotes around a
/// pattern are dropped. A leading `./` anchors a pattern at the source.
pub fn parse(text: &str) -> Vec<String> {
    let is_padding = |c: char| c.is_whitespace() || Lookalike::of(c).is_some_and(|known| known.kind == Kind::Quote);
    let mut pending: Vec<String> = split(text).into_iter().rev().map(str::to_owned).collect();
    let mut patterns = Vec::new();
    for _ in 0..MAX_STEPS {
        let Some(next) = pending.pop().filter(|_| patterns.len() < MAX_PATTERNS) else { break };
        let pattern = next.trim_matches(is_padding);
        match alternatives(pattern) {
            Some(expanded) => pending.extend(expanded.into_iter().rev()),
            None if pattern.is_empty() => {}
            None => patterns.push(anchor(pattern)),
        }
    }
    // An empty list would select everything, and a list that is cut short would select too little.
    if patterns.is_empty() || (patterns.len() < MAX_PATTERNS && !pending.is_empty()) {
        return vec![text.to_owned()];
    }
    patterns
}

fn anchor(pattern: &str) -> String {
    match pattern.strip_prefix("./") {
        Some(rest) => format!("/{rest}"),
        None => pattern.to_owned(),
    }
}

/// Splits at the commas that no closed pair of braces or brackets surrounds.
fn split(text: &str) -> Vec<&str> {
    let (mut parts, mut start, mut at) = (Vec::new(), 0, 0);
    while let Some(byte) = text.as_bytes().get(at) {
        if *byte == b',' {
            parts.push(&text[start..at]);
            start = at + 1;
        }
        at = group_end(text, at).unwrap_or(at) + 1;
    }
    parts.push(&text[start..]);
    parts
}

/// Returns the offset of the `}` or `]` that closes a group opening at `start`.
fn group_end(text: &str, start: usize) -> Option<usize> {
    let mut rest = text.bytes().enumerate().skip(start).take(MAX_EXPANDED_BYTES);
    match rest.next()?.1 {
        // A `]` right after `[` is a member of the set.
        b'[' => rest.skip(1).find(|(_, byte)| *byte == b']').map(|(at, _)| at),
        b'{' => {
            let mut depth = 1;
            let closing = rest.find(|(_, byte)| {
                depth += i32::from(*byte == b'{') - i32::from(*byte == b'}');
                depth == 0
            });
            closing.map(|(at, _)| at)
        }
        _ => None,
    }
}

/// Expands the first `{a,b}` of a pattern. Braces without a comma are ordinary characters.
fn alternatives(pattern: &str) -> Option<Vec<String>> {
    let mut at = 0;
    while at < pattern.len() && pattern.len() <= MAX_EXPANDED_BYTES {
        match (pattern.as_bytes()[at], group_end(pattern, at)) {
            (b'{', Some(end)) => {
                let (before, choices, after) = (&pattern[..at], split(&pattern[at + 1..end]), &pattern[end + 1..]);
                if choices.len() > 1 {
                    return Some(choices.iter().map(|choice| format!("{before}{}{after}", choice.trim())).collect());
                }
                at = end;
            }
            (_, end) => at = end.unwrap_or(at),
        }
        at += 1;
    }
    None
}

#[cfg(test)]
#[path = "pattern_list_tests.rs"]
mod tests;
