//! Applies the site's `[[access]]` rules to a user's sources and destinations.
//!
//! Rules are matched by URL and not by tier, so a second tier that is attached above or below the first does not get
//! around them. Prefixes match whole path components: `users/al` does not grant `users/alice`.
//!
//! The site's keys to an object store serve all users, so where no rule or shared tier covers a place, each user has only
//! a directory of their own. A directory tier and a user's own keys have the store's permissions in its place.

use forebay_control::node::FaultClass;
use forebay_control::stager::Problem;
use forebay_directive::Conflict;
use forebay_site_config::{AccessRule, TierAccess, as_directory};
use forebay_wire::access::site_tier;
use forebay_wire::tier::{LinkScope, TierUser};
use nix::unistd::{Group, User};

use crate::core::user_problem;
use crate::fs::Located;

/// What a user wants to do at a URI.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Use {
    /// Stage it in.
    Read,
    /// Deliver an output to it.
    Write(Conflict),
}

/// The names of a user and of all the user's groups.
#[derive(Clone, Debug)]
struct Names {
    user: String,
    groups: Vec<String>,
}

/// A URI, with the tier and the keys that a user reaches it by.
pub type Place<'a> = (&'a str, &'a Located);

/// Returns the root of a place's tier, if its store cannot tell the user from others.
fn blind_root((uri, at): Place<'_>) -> Option<String> {
    let root = uri.trim_end_matches('/').strip_suffix(at.prefix.trim_end_matches('/')).unwrap_or(uri);
    (!uri.starts_with("file:") && site_tier(at.tier) == at.tier).then(|| as_directory(root.trim_end_matches('/')))
}

/// Fails unless the rules allow the use. Groups are looked up on each call, so that leaving one takes effect at once.
pub async fn check(access: &TierAccess, place: Place<'_>, (uid, gid): (u32, u32), wanted: Use) -> Result<(), Problem> {
    let is_ruled = access.rules.iter().any(|rule| overlaps(&rule.root(), place.0));
    if uid == 0 || !(is_ruled || closed_root(access, place, wanted).is_some()) {
        return Ok(());
    }
    judge(access, place, &look_up(uid, gid).await?, wanted)
}

/// Returns the places that the symlinks in a user's source may be followed to: those that the user may stage from.
pub async fn link_scope(access: &TierAccess, source: Place<'_>, (uid, gid): (u32, u32)) -> Result<LinkScope, Problem> {
    if uid == 0 || (access.rules.is_empty() && blind_root(source).is_none_or(|root| access.covers(&root))) {
        return Ok(LinkScope::default());
    }
    Ok(scope_of(access, source, &look_up(uid, gid).await?))
}

fn scope_of(access: &TierAccess, source: Place<'_>, names: &Names) -> LinkScope {
    let mut granted: Vec<String> = access.rules.iter().flat_map(|rule| grants(rule, names, Use::Read)).collect();
    let mut protected: Vec<String> = access.rules.iter().map(AccessRule::root).collect();
    if let Some(root) = blind_root(source).filter(|root| !access.covers(root)) {
        // A grant would overrule the entries in and above its directory.
        let open = access.shared.iter().cloned().chain([TierAccess::home(&root, &names.user)]);
        granted.extend(open.filter(|open| !protected.iter().any(|ruled| overlaps(ruled, open))));
        protected.push(root);
    }
    LinkScope { protected, granted }
}

async fn look_up(uid: u32, gid: u32) -> Result<Names, Problem> {
    let found = tokio::task::spawn_blocking(move || names(uid, gid).map_err(|errno| errno.to_string())).await;
    found.unwrap_or_else(|error| Err(error.to_string())).map_err(|reason| {
        let text = format!("user {uid} cannot be looked up: {reason}");
        Problem { class: FaultClass::Infra, ..user_problem("E-INFRA-NSS", text, "wait: it is retried automatically") }
    })
}

fn names(uid: u32, gid: u32) -> nix::Result<Names> {
    if uid == TierUser::ANYONE {
        return Ok(Names {
            user: uid.to_string(),
            groups: Vec::from_iter(Group::from_gid(gid.into())?.map(|it| it.name)),
        });
    }
    let Some(user) = User::from_uid(uid.into())? else { return Ok(Names { user: uid.to_string(), groups: vec![] }) };
    let name = std::ffi::CString::new(user.name.clone()).map_err(|_| nix::Error::EINVAL)?;
    let mut ids = nix::unistd::getgrouplist(&name, user.gid)?;
    if !ids.contains(&gid.into()) {
        ids.push(gid.into());
    }
    let mut groups = Vec::new();
    for id in ids {
        groups.extend(Group::from_gid(id)?.map(|group| group.name));
    }
    Ok(Names { user: user.name, groups })
}

/// Returns the directory that contains `uri`.
fn parent(uri: &str) -> String {
    as_directory(uri.trim_suffix('/').rsplit_once('/').map_or(uri, |(parent, _)| parent))
}

fn overlaps(root: &str, uri: &str) -> bool {
    let directory = as_directory(uri);
    directory.starts_with(root) || root.starts_with(&directory)
}

/// Returns the directories that a rule opens to a user.
fn grants(rule: &AccessRule, names: &Names, wanted: Use) -> Vec<String> {
    let named = |group: &&String| rule.groups.is_empty() || rule.groups.contains(group);
    let groups: Vec<&String> = names.groups.iter().filter(named).collect();
    let is_member = !rule.groups.is_empty() && !groups.is_empty();
    if !(is_member || rule.users.contains(&names.user) || (rule.users.is_empty() && rule.groups.is_empty())) {
        return Vec::new();
    }
    let expand = |prefix: &str, group: &str| {
        let pieces = prefix.trim_matches('/').split("%%");
        let path: Vec<String> = pieces.map(|piece| piece.replace("%u", &names.user).replace("%g", group)).collect();
        as_directory(&format!("{}{}", rule.root(), path.join("%")))
    };
    let mut granted = Vec::new();
    for prefix in if wanted == Use::Read { &rule.read } else { &rule.write } {
        match prefix.replace("%%", "").contains("%g") {
            true => granted.extend(groups.iter().map(|group| expand(prefix, group))),
            false => granted.push(expand(prefix, "")),
        }
    }
    granted
}

/// Returns the directory that a use touches. A destination without a slash may become a file with its manifest beside
/// it, and versions are written beside their destination.
fn touched_by(uri: &str, wanted: Use) -> String {
    match wanted {
        Use::Write(Conflict::Version) => parent(uri),
        Use::Write(_) if !uri.ends_with('/') => parent(uri),
        _ => as_directory(uri),
    }
}

fn is_plain(uri: &str) -> bool {
    !uri.split('/').any(|part| part == "." || part == "..")
}

/// Returns the root of a place's tier, if users may make this use only of their own directory there.
fn closed_root(access: &TierAccess, place: Place<'_>, wanted: Use) -> Option<String> {
    let is_covered = is_plain(place.0) && access.covers(&touched_by(place.0, wanted));
    blind_root(place).filter(|root| !is_covered && !access.covers(root))
}

fn refusal(names: &Names, place: &str, wanted: Use, remedy: String) -> Problem {
    let (code, verb) = if wanted == Use::Read { ("E-IN-403", "read") } else { ("E-OUT-403", "write") };
    user_problem(code, format!("the site's rules do not let {} {verb} {place}", names.user), remedy)
}

fn judge(access: &TierAccess, place @ (uri, _): Place<'_>, names: &Names, wanted: Use) -> Result<(), Problem> {
    if let Some(root) = closed_root(access, place, wanted) {
        let home = TierAccess::home(&root, &names.user);
        if !(is_plain(uri) && touched_by(uri, wanted).starts_with(&home)) {
            let how = TierAccess::how_to_share(&root);
            let remedy = format!("use a place below {home}; to share the tier with all, an administrator can {how}");
            return Err(refusal(names, uri, wanted, remedy));
        }
    }
    decide(&access.rules, uri, names, wanted)
}

fn decide(rules: &[AccessRule], uri: &str, names: &Names, wanted: Use) -> Result<(), Problem> {
    let touched = touched_by(uri, wanted);
    let mut granted: Vec<String> = rules.iter().flat_map(|rule| grants(rule, names, wanted)).collect();
    let is_granted = |directory: &str| granted.iter().any(|grant| directory.starts_with(grant));
    // A URI above a protected directory reaches all of it.
    let allows = |root: String| is_granted(if touched.starts_with(&root) { &touched } else { &root });
    let is_plain = is_plain(uri);
    if is_plain && rules.iter().map(AccessRule::root).filter(|root| overlaps(root, uri)).all(allows) {
        return Ok(());
    }
    let is_beside = is_plain && touched != as_directory(uri) && is_granted(&as_directory(uri));
    granted.retain(|grant| rules.iter().any(|rule| overlaps(&rule.root(), uri) && grant.starts_with(&rule.root())));
    granted.truncate(3);
    let remedy = match (is_beside, granted.is_empty()) {
        (true, _) => format!("use a place below {}", as_directory(uri)),
        (false, true) => "ask an administrator for access".to_owned(),
        (false, false) => format!("use a place below {}", granted.join(" or ")),
    };
    Err(refusal(names, if is_beside { &touched } else { uri }, wanted, remedy))
}

#[cfg(test)]
#[path = "access_tests.rs"]
mod tests;
