//! Keyword values of directive keys.

use std::fmt;

macro_rules! choice {
    ($(#[$doc:meta])* $name:ident { $($(#[$vdoc:meta])* $variant:ident = $text:literal),+ $(,)? }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, serde::Serialize, serde::Deserialize)]
        pub enum $name {
            $($(#[$vdoc])* #[serde(rename = $text)] $variant,)+
        }

        impl $name {
            /// The keywords, in the order of the variants.
            pub const WORDS: &'static [&'static str] = &[$($text),+];

            /// Looks up the value of a keyword.
            pub fn from_word(word: &str) -> Option<Self> {
                match word {
                    $($text => Some(Self::$variant),)+
                    _ => None,
                }
            }

            /// Returns the value's keyword.
            pub fn word(self) -> &'static str {
                match self {
                    $(Self::$variant => $text,)+
                }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.word())
            }
        }
    };
}

/// Which version of a source a job sees.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Version {
    /// The source is listed again while the job waits.
    #[default]
    Latest,
    /// The objects found when the source was first listed.
    Pin,
    /// The version whose id starts like this.
    Id(String),
}

impl Version {
    /// Reads a keyword, or the start of an id.
    pub fn from_word(word: &str) -> Option<Self> {
        let is_id = (6..=32).contains(&word.len()) && word.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f'));
        match word {
            "latest" => Some(Self::Latest),
            "pin" => Some(Self::Pin),
            _ => is_id.then(|| Self::Id(word.to_owned())),
        }
    }
}

/// How much of an input must be hot before the job may start.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, serde::Serialize, serde::Deserialize)]
pub enum Ready {
    /// All of it.
    #[default]
    #[serde(rename = "100%")]
    All,
    /// Nothing: a read of a cold range recalls it.
    #[serde(rename = "none")]
    Nothing,
    /// This share of its bytes, from 1 to 99 percent.
    #[serde(rename = "percent")]
    Percent(u8),
}

/// The texts `00%` to `99%`.
static PERCENTAGES: [[u8; 3]; 100] = {
    let mut all = [[0; 3]; 100];
    let mut n = 0;
    while n < 100 {
        all[n as usize] = [b'0' + n / 10, b'0' + n % 10, b'%'];
        n += 1;
    }
    all
};

impl Ready {
    /// The keywords. The percentages from `1%` to `99%` are valid too.
    pub const WORDS: &'static [&'static str] = &["100%", "none"];

    /// Looks up the value of a keyword or a percentage.
    pub fn from_word(word: &str) -> Option<Self> {
        [Self::All, Self::Nothing].into_iter().chain((1..100).map(Self::Percent)).find(|ready| ready.word() == word)
    }

    /// Returns the value's keyword or percentage.
    pub fn word(self) -> &'static str {
        match self {
            Self::All | Self::Percent(100..) => "100%",
            Self::Nothing | Self::Percent(0) => "none",
            Self::Percent(n) => {
                std::str::from_utf8(&PERCENTAGES[usize::from(n)]).unwrap_or_default().trim_start_matches('0')
            }
        }
    }
}

impl fmt::Display for Ready {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

choice! {
    /// The job endings after which an output is copied.
    When {
        /// Exit code 0.
        #[default]
        Success = "success",
        /// Any ending.
        Always = "always",
        /// A failure of the job or of a node.
        Fail = "fail",
        /// The job's time limit.
        Timeout = "timeout",
        /// A requeue or preemption.
        Requeue = "requeue",
    }
}
choice! {
    /// What happens if the destination already has an object of the same name.
    Conflict {
        /// The output is parked; nothing is overwritten.
        #[default]
        Fail = "fail",
        /// The old object is replaced.
        Overwrite = "overwrite",
        /// The destination gets the suffix `.attempt-N`, and also `.job-ID` where that is taken; nothing is overwritten.
        Version = "version",
    }
}
choice! {
    /// How a job is kept from starting before its data is staged.
    Gate {
        /// As the site's `[gate] default` says.
        #[default]
        Auto = "auto",
        /// Held (priority 0) and released by the stager.
        Hold = "hold",
        /// Not at all: reads of cold ranges recall them.
        Lazy = "lazy",
    }
}
choice! {
    /// What happens to a pending job whose inputs cannot be staged.
    OnError {
        /// It stays held until `forebay job retry`.
        #[default]
        Hold = "hold",
        /// It is cancelled.
        Cancel = "cancel",
        /// It starts without those inputs.
        Start = "start",
    }
}
choice! {
    /// Where progress is reported to the user.
    Notify {
        /// In the job's admin comment.
        #[default]
        Comment = "comment",
        /// Nowhere.
        Nothing = "none",
    }
}
choice! {
    /// Whether an output must arrive for the job's staging to count as done.
    Commit {
        /// It must; a failure parks it.
        #[default]
        Required = "yes",
        /// A failure is a warning.
        Optional = "no",
    }
}
