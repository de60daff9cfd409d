//! The commands for organizations, groups, credentials, export rules, TLS and S3.

pub mod auth;
pub mod credential;
pub mod group;
pub mod organization;
pub mod rules;
pub mod s3;

use forebay_admin::replies::access::Applied;

use crate::output::Output;

/// Prints a change of access, with the hosts that may not enforce it yet.
fn print_applied(output: &Output, applied: &Applied<impl serde::Serialize>, mut text: String) {
    if !applied.unconfirmed_hosts.is_empty() {
        text += &format!(
            "; these hosts have not confirmed it: {}. A host applies it as soon as it reaches the cluster group, and \
             refuses all credentials after 60 s without that",
            applied.unconfirmed_hosts.join(", ")
        );
    }
    output.print_line(applied, || text);
}
