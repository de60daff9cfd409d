//! The groups of users, from this machine's name service.

use std::collections::HashMap;
use std::ffi::CString;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use forebay_types::Cred;
use nix::unistd::{Gid, User, getgrouplist};

use crate::error::{Result, refusal};

/// How long a user's groups are cached.
const TTL: Duration = Duration::from_secs(30);
/// How long the name service may take.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A user's name and ids.
#[derive(Clone)]
pub struct Identity {
    pub name: String,
    pub cred: Cred,
}

/// The users who have been looked up. It has at most one entry for each key.
#[derive(Default)]
pub struct Users(Mutex<HashMap<u32, (Instant, Identity)>>);

fn look_up(uid: u32) -> nix::Result<Option<Identity>> {
    let Some(user) = User::from_uid(uid.into())? else { return Ok(None) };
    let name = CString::new(user.name.as_str()).map_err(|_| nix::errno::Errno::EINVAL)?;
    let groups = getgrouplist(&name, user.gid)?.into_iter().map(Gid::as_raw);
    Ok(Some(Identity { name: user.name, cred: Cred::of_user(uid, user.gid.as_raw(), groups) }))
}

impl Users {
    pub async fn identity(&self, uid: u32) -> Result<Identity> {
        let known = self.0.lock().unwrap_or_else(PoisonError::into_inner).get(&uid).cloned();
        if let Some((_, identity)) = known.filter(|(since, _)| since.elapsed() < TTL) {
            return Ok(identity);
        }
        match tokio::time::timeout(TIMEOUT, tokio::task::spawn_blocking(move || look_up(uid))).await {
            Ok(Ok(Ok(Some(identity)))) => {
                self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(uid, (Instant::now(), identity.clone()));
                Ok(identity)
            }
            Ok(Ok(Ok(None))) => Err(refusal!(
                AccessDenied,
                "this key acts as user {uid}, whom the gateway's machine does not know: ask an administrator"
            )),
            _ => Err(refusal!(ServiceUnavailable, "the gateway's name service cannot look up user {uid}: try again")),
        }
    }
}
