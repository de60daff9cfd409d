//! Characters that word processors, chat programs and web pages put in place of ASCII, or that cannot be seen.

use crate::error::{Code, DirectiveError};

/// A character that a reader would take for ASCII, or would not see.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Lookalike {
    pub character: char,
    /// Its name in messages.
    pub name: &'static str,
    /// How it looks.
    pub kind: Kind,
}

/// How a [`Lookalike`] looks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// Like a space, or like nothing.
    Invisible,
    /// Like `'` or `"`.
    Quote,
    /// Like other ASCII punctuation.
    Punctuation,
}

const fn entry(character: char, name: &'static str, kind: Kind) -> Lookalike {
    Lookalike { character, name, kind }
}

/// The characters that messages name. `job_submit.lua` is generated from this table too.
pub const LOOKALIKES: &[Lookalike] = &[
    entry('\u{A0}', "a no-break space", Kind::Invisible),
    entry('\u{AD}', "a soft hyphen", Kind::Invisible),
    entry('\u{2002}', "an en space", Kind::Invisible),
    entry('\u{2003}', "an em space", Kind::Invisible),
    entry('\u{2009}', "a thin space", Kind::Invisible),
    entry('\u{200B}', "a zero-width space", Kind::Invisible),
    entry('\u{200C}', "a zero-width non-joiner", Kind::Invisible),
    entry('\u{200D}', "a zero-width joiner", Kind::Invisible),
    entry('\u{200E}', "a left-to-right mark", Kind::Invisible),
    entry('\u{200F}', "a right-to-left mark", Kind::Invisible),
    entry('\u{2028}', "a line separator", Kind::Invisible),
    entry('\u{202F}', "a narrow no-break space", Kind::Invisible),
    entry('\u{2060}', "a word joiner", Kind::Invisible),
    entry('\u{3000}', "an ideographic space", Kind::Invisible),
    entry('\u{FEFF}', "a byte-order mark", Kind::Invisible),
    entry('\u{FFFD}', "a byte that is not UTF-8", Kind::Invisible),
    entry('\u{2018}', "a typographic quote", Kind::Quote),
    entry('\u{2019}', "a typographic quote", Kind::Quote),
    entry('\u{201C}', "a typographic quote", Kind::Quote),
    entry('\u{201D}', "a typographic quote", Kind::Quote),
    entry('\u{201E}', "a typographic quote", Kind::Quote),
    entry('\u{2010}', "a typographic hyphen", Kind::Punctuation),
    entry('\u{2011}', "a no-break hyphen", Kind::Punctuation),
    entry('\u{2013}', "an en dash", Kind::Punctuation),
    entry('\u{2014}', "an em dash", Kind::Punctuation),
    entry('\u{2212}', "a minus sign", Kind::Punctuation),
    entry('\u{FF03}', "a full-width '#'", Kind::Punctuation),
    entry('\u{FF0C}', "a full-width ','", Kind::Punctuation),
    entry('\u{FF1A}', "a full-width ':'", Kind::Punctuation),
    entry('\u{FF1D}', "a full-width '='", Kind::Punctuation),
];

impl Lookalike {
    /// Looks up a character.
    pub fn of(character: char) -> Option<&'static Self> {
        LOOKALIKES.iter().find(|known| known.character == character)
    }
}

impl std::fmt::Display for Lookalike {
    /// Prints the name and the code point, as in `a no-break space, U+00A0`.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}, U+{:04X}", self.name, u32::from(self.character))
    }
}

/// Names the first lookalike on the line of `error`. It is the likely cause, and the user cannot see it.
pub(crate) fn explain(mut error: DirectiveError, script: &str, option: &str) -> DirectiveError {
    let line = match error.line {
        0 => option,
        number => script.split('\n').nth(number as usize - 1).unwrap_or_default(),
    };
    let before_comment = line.split(" #").next().unwrap_or_default();
    let found = before_comment.chars().enumerate().find_map(|(index, c)| Some((index + 1, Lookalike::of(c)?)));
    if let Some((column, lookalike)) = found.filter(|_| error.code != Code::Limit) {
        error.text = format!("{} (column {column} has {lookalike})", error.text);
    }
    error
}
