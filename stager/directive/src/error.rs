//! Errors for invalid directives.

use std::fmt;

/// A stable error code. Codes are documented and matched by scripts, so they are never renamed.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, serde::Serialize, serde::Deserialize)]
pub enum Code {
    /// The text is not of the form `verb argument key=value`.
    #[serde(rename = "E-DIR-SYNTAX")]
    Syntax,
    /// No such verb.
    #[serde(rename = "E-DIR-VERB")]
    Verb,
    /// The verb has no such key.
    #[serde(rename = "E-DIR-KEY")]
    Key,
    /// A value is invalid for its key.
    #[serde(rename = "E-DIR-VALUE")]
    Value,
    /// A name is invalid or undeclared.
    #[serde(rename = "E-DIR-NAME")]
    Name,
    /// A shell variable where only `%` substitutions work.
    #[serde(rename = "E-DIR-VAR")]
    Variable,
    /// An argument is missing or superfluous.
    #[serde(rename = "E-DIR-ARGUMENT")]
    Argument,
    /// A key, name or destination is repeated.
    #[serde(rename = "E-DIR-DUPLICATE")]
    Duplicate,
    /// A reserved word that this release does not implement.
    #[serde(rename = "E-DIR-UNSUPPORTED")]
    Unsupported,
    /// Too much text, or too many statements.
    #[serde(rename = "E-DIR-LIMIT")]
    Limit,
}

impl Code {
    /// The code as users see it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Syntax => "E-DIR-SYNTAX",
            Self::Verb => "E-DIR-VERB",
            Self::Key => "E-DIR-KEY",
            Self::Value => "E-DIR-VALUE",
            Self::Name => "E-DIR-NAME",
            Self::Variable => "E-DIR-VAR",
            Self::Argument => "E-DIR-ARGUMENT",
            Self::Duplicate => "E-DIR-DUPLICATE",
            Self::Unsupported => "E-DIR-UNSUPPORTED",
            Self::Limit => "E-DIR-LIMIT",
        }
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// An invalid value, without its position in the text.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{text}; {remedy} ({code})")]
pub struct ValueError {
    /// The error code.
    pub code: Code,
    /// What is wrong, naming the thing.
    pub text: String,
    /// What to write instead.
    pub remedy: String,
}

impl ValueError {
    pub(crate) fn new(code: Code, text: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { code, text: text.into(), remedy: remedy.into() }
    }

    pub(crate) fn at(self, line: u32, column: u32) -> DirectiveError {
        DirectiveError { code: self.code, line, column, text: self.text, remedy: self.remedy }
    }
}

/// The first error in a script or an option text.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, serde::Serialize, serde::Deserialize)]
#[error("{}column {column}: {text}; {remedy} ({code})", Where(*line))]
pub struct DirectiveError {
    /// The error code.
    pub code: Code,
    /// Line of the script, from 1; 0 in option text.
    pub line: u32,
    /// Column in characters, from 1.
    pub column: u32,
    /// What is wrong, naming the thing and the nearest known word.
    pub text: String,
    /// What to write instead.
    pub remedy: String,
}

/// Prints the start of a position: the line, or the option for line 0.
pub(crate) struct Where(pub u32);

impl fmt::Display for Where {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            0 => f.write_str("--forebay: "),
            line => write!(f, "line {line}, "),
        }
    }
}

/// Why a `%` substitution cannot be expanded for a job.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ExpandError {
    /// `%a` in a job that is not an array task.
    #[error("'{template}' uses %a, but the job is not an array task; submit with --array or use %j")]
    NotAnArrayTask {
        /// The text being expanded.
        template: String,
    },
    /// A job name, user or directory that would change the shape of the path.
    #[error("'{template}': %{letter} is '{value}', which cannot be part of a path here; use %j instead")]
    Unusable {
        /// The text being expanded.
        template: String,
        /// Which substitution.
        letter: char,
        /// What it stands for in this job.
        value: String,
    },
    /// A substitution that does not exist.
    #[error("'{template}': {reason}")]
    Template {
        /// The text being expanded.
        template: String,
        /// What is wrong with it.
        reason: ValueError,
    },
    /// The expanded text is not a valid URI or path.
    #[error("'{template}' becomes '{expanded}', and {reason}")]
    Shape {
        /// The text being expanded.
        template: String,
        /// What it became.
        expanded: String,
        /// What is wrong with that.
        reason: ValueError,
    },
}
