//! What users see of their jobs, and what they can ask for.

pub(crate) mod amend;
pub(crate) mod comment;
pub(crate) mod notice;
pub(crate) mod paths;
pub(crate) mod requests;
pub(crate) mod status;
