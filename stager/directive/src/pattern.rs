//! Matches paths against the patterns of `include=` and `exclude=`.

use forebay_types::glob::Glob;

/// Whether `path` (relative, `/`-separated) matches `pattern`.
///
/// `?` is one character, `*` any number, and `[a-z]` or `[!a-z]` one of a set; none of them matches `/`. `**` also
/// matches `/`, and `**/` matches zero or more directories. A pattern without `/` is matched against the last component
/// alone, so `*.jpg` finds pictures in every directory. A pattern that ends in `/` matches everything below that
/// directory. A pattern with a `[` that is not closed matches nothing.
pub fn matches(pattern: &str, path: &str) -> bool {
    Glob::parse(pattern).is_some_and(|glob| glob.matches(path))
}

#[cfg(test)]
#[path = "pattern_tests.rs"]
mod tests;
