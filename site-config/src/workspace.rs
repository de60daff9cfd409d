//! `[workspace]`: the limits of users' workspaces.

use serde::{Deserialize, Serialize};

use crate::value::Seconds;

const DAY_S: u64 = 86_400;

/// A size in bytes, written as in `"20TiB"`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Size(pub u64);

impl TryFrom<String> for Size {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        forebay_directive::parse_size_bytes(&text)
            .map(Self)
            .map_err(|error| format!("{}; {}", error.text, error.remedy))
    }
}

impl From<Size> for String {
    fn from(size: Size) -> Self {
        forebay_directive::print_size(size.0)
    }
}

/// `[workspace]`: the limits of users' workspaces.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Workspaces {
    /// The most workspaces of one user, expired ones included. With 0, users cannot create any.
    pub per_user: u32,
    /// The largest size of a workspace.
    pub max_size: Size,
    /// The lifetime of a workspace whose user names none.
    pub lifetime: Seconds,
    /// The longest lifetime, counted from the creation or the last extension.
    pub max_lifetime: Seconds,
    /// How long before the expiry the owner is reminded.
    pub remind: Seconds,
    /// How long an expired workspace can be restored.
    pub grace: Seconds,
    max_extensions: u32,
}

impl Default for Workspaces {
    fn default() -> Self {
        let [lifetime, max_lifetime, remind, grace] = [30, 90, 7, 14].map(|days| Seconds(days * DAY_S));
        Self {
            per_user: 16,
            max_size: Size(100 << 40),
            lifetime,
            max_lifetime,
            remind,
            grace,
            max_extensions: u32::MAX,
        }
    }
}

impl Workspaces {
    /// How often a user may extend or restore one workspace.
    pub fn max_extensions(&self) -> u32 {
        self.max_extensions
    }

    /// The first key that cannot work, with the cause and the remedy.
    pub(crate) fn impossible(&self) -> Option<(&'static str, &'static str, &'static str)> {
        match self.lifetime.0 {
            0 => Some(("lifetime", "the duration is zero", "write at least \"1s\"")),
            seconds if seconds > self.max_lifetime.0 => {
                Some(("lifetime", "it is longer than max_lifetime", "lower it, or raise max_lifetime"))
            }
            _ => None,
        }
    }
}
