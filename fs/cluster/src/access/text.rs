//! Describes changes of access for the event log.

use forebay_types::size::print_size;
use forebay_wire::access::{AccessChange, AuthMode, GroupDefaults, S3Change};

fn of_defaults(GroupDefaults { compression, encrypt, move_after_s }: &GroupDefaults) -> String {
    let tiering = move_after_s.map(|seconds| format!(", eviction after {seconds} s")).unwrap_or_default();
    format!("compression {compression}{}{tiering}", if *encrypt { ", encryption" } else { "" })
}

/// It names no secret.
pub(crate) fn describe(change: &AccessChange) -> String {
    use AccessChange as C;
    match change {
        C::CreateCredential { name, role, filesystems, .. } => {
            let exported = filesystems.iter().map(|fs| format!(", and exported filesystem '{fs}' to it"));
            format!("created {} credential '{name}'{}", role.word(), exported.collect::<String>())
        }
        C::RevokeCredential { name } => format!("revoked credential '{name}'"),
        C::AddRule { owner, credential, rule, .. } => {
            let whom = credential.as_ref().map_or("all credentials".into(), |name| format!("credential '{name}'"));
            let from = rule.network.map(|network| format!(" from {network}")).unwrap_or_default();
            format!("exported {owner} to {whom}{from}{}", if rule.read_only { ", read-only" } else { "" })
        }
        C::RemoveRule { owner, id } => format!("removed export rule {id} of {owner}"),
        C::SetMode { mode: AuthMode::Open, .. } => "declared the network trusted with file data".into(),
        C::SetMode { mode: AuthMode::Enforce { rdma_plain }, .. } => {
            format!("required TLS on every connection{}", if *rdma_plain { ", except RDMA links" } else { "" })
        }
        C::SetOrganization { name, capacity_bytes, is_new: true } => {
            format!("created organization '{name}' with a capacity of {}", print_size(*capacity_bytes))
        }
        C::SetOrganization { name, capacity_bytes, is_new: false } => {
            format!("set the capacity of organization '{name}' to {}", print_size(*capacity_bytes))
        }
        C::DeleteOrganization { name } => format!("deleted organization '{name}', and revoked its credentials"),
        C::CreateGroup { name, defaults, .. } => format!("created group '{name}' with {}", of_defaults(defaults)),
        C::UpdateGroup { name, defaults } => format!("changed group '{name}' to {}", of_defaults(defaults)),
        C::DeleteGroup { name } => format!("deleted group '{name}'"),
        C::SetCapacity { fs, capacity_bytes: 0 } => format!("applied the first capacity of filesystem '{fs}'"),
        C::SetCapacity { fs, capacity_bytes } => {
            format!("set the capacity of filesystem '{fs}' to {}", print_size(*capacity_bytes))
        }
        C::SetDedup { fs, mode } => format!("set the deduplication of filesystem '{fs}' to {mode}"),
        C::Rewrap { fs, .. } => format!("wrapped the key of filesystem '{fs}' with the current master key"),
        C::AddKey { fs, key } => format!("gave {fs} the key {} of an upload", key.id),
        C::SetUserKeys { tier, uid, prefix, keys } => {
            format!(
                "{} the keys of user {uid} for '{prefix}' in {tier}",
                if keys.is_some() { "set" } else { "removed" }
            )
        }
        C::S3(change) => match &**change {
            S3Change::AddBucket(bucket) | S3Change::AddBucketWithModes(bucket, _) => {
                let snapshot = bucket.snapshot.as_ref().map(|(_, name)| format!(" in snapshot '{name}'"));
                let place = format!("{}/{}{}", bucket.fs, bucket.path, snapshot.unwrap_or_default());
                format!(
                    "added bucket '{}' for {place}{}",
                    bucket.name,
                    if bucket.read_only { ", read-only" } else { "" }
                )
            }
            S3Change::RemoveBucket { name } => format!("removed bucket '{name}'"),
            S3Change::CreateKey { key, .. } => format!("created S3 key {} for user {}", key.id, key.uid),
            S3Change::ReinstateKey { id } => format!("reinstated S3 key {id}"),
            S3Change::RevokeKey { id } => format!("revoked S3 key {id}"),
        },
    }
}
