//! Matches paths against the patterns of `include=` and `exclude=`, with the same rules as the storage hosts' import.

/// Whether `path` (relative, `/`-separated) matches `pattern`.
///
/// `?` is one character, `*` any number, and `[a-z]` or `[!a-z]` one of a set; none of them matches `/`. `**` also
/// matches `/`, and `**/` matches zero or more directories. A pattern without `/` is matched against the last component
/// alone, so `*.jpg` finds pictures in every directory. A pattern that ends in `/` matches everything below that
/// directory. A pattern with a `[` that is not closed matches nothing.
#[must_use]
pub fn matches(pattern: &str, path: &str) -> bool {
    let path = if pattern.contains('/') { path } else { path.rsplit('/').next().unwrap_or(path) };
    let path: Vec<char> = path.chars().collect();
    let below = if pattern.ends_with('/') { format!("{pattern}**") } else { pattern.to_owned() };
    let pattern: Vec<char> = below.strip_prefix('/').unwrap_or(&below).chars().collect();
    // reached[i]: the pattern read so far matches the first i characters of the path.
    let mut reached = vec![false; path.len() + 1];
    reached[0] = true;
    let mut rest = pattern.as_slice();
    while let Some(&first) = rest.first() {
        let starts_component = pattern[..pattern.len() - rest.len()].last().is_none_or(|before| *before == '/');
        let taken = match rest {
            ['*', '*', '/', ..] if starts_component => {
                let from = reached.iter().position(|is| *is).unwrap_or(path.len());
                (from..path.len()).for_each(|i| reached[i + 1] |= path[i] == '/');
                3
            }
            ['*', more @ ..] => {
                let deep = more.first() == Some(&'*');
                (0..path.len()).for_each(|i| reached[i + 1] |= reached[i] && (deep || path[i] != '/'));
                1 + usize::from(deep)
            }
            ['[', more @ ..] => {
                let Some(set) = Set::parse(more) else { return false };
                advance(&mut reached, &path, |c| c != '/' && set.contains(c));
                1 + set.written_chars
            }
            _ => {
                advance(&mut reached, &path, |c| if first == '?' { c != '/' } else { c == first });
                1
            }
        };
        rest = &rest[taken..];
    }
    reached[path.len()]
}

/// Consumes one character of the path that `fits`.
fn advance(reached: &mut [bool], path: &[char], fits: impl Fn(char) -> bool) {
    for (i, c) in path.iter().enumerate().rev() {
        reached[i + 1] = reached[i] && fits(*c);
    }
    reached[0] = false;
}

/// A character set such as `[!a-z]`.
struct Set {
    negated: bool,
    ranges: Vec<(char, char)>,
    /// Characters after the `[`, including the `]`.
    written_chars: usize,
}

impl Set {
    fn parse(text: &[char]) -> Option<Self> {
        let negated = matches!(text.first(), Some('!' | '^'));
        let (mut rest, mut ranges) = (&text[usize::from(negated)..], Vec::new());
        loop {
            let (range, more) = match rest {
                [] => return None,
                [']', more @ ..] if !ranges.is_empty() => {
                    return Some(Self { negated, ranges, written_chars: text.len() - more.len() });
                }
                [from, '-', to, more @ ..] if *to != ']' => ((*from, *to), more),
                [single, more @ ..] => ((*single, *single), more),
            };
            ranges.push(range);
            rest = more;
        }
    }

    fn contains(&self, c: char) -> bool {
        self.ranges.iter().any(|(from, to)| (*from..=*to).contains(&c)) != self.negated
    }
}

#[cfg(test)]
#[path = "pattern_tests.rs"]
mod tests;
