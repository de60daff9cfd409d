//! The requests of `forebay link`, and the links of `[[prestage]]`. Users see and change only their own, and root all.

use forebay_control::dataset::{LinkState, LinkStatus};
use forebay_control::node::FaultClass;
use forebay_control::stager::Refusal;
use forebay_types::Uuid;

use super::requests::{check_patterns, for_command, refusal};
use super::{Catalog, Link, NO_PLACE, Readers, Source, below, canonical_source, canonical_uri};
use crate::core::Core;
use crate::core::ids::Millis;
use crate::core::policy::Policy;

/// Maximum number of links of one user.
const LINKS_PER_USER: usize = 100;

impl Catalog {
    /// Makes the links of `[[prestage]]` entries match the site's configuration.
    pub(super) fn configure_links(&mut self, now: Millis, policy: &Policy) {
        let mut stale: Vec<Uuid> = self.links.values().filter(|link| link.is_configured).map(Link::id).collect();
        for (source, refresh_ms) in policy.prestage.iter().filter(|(source, _)| source.link.is_some()) {
            let id = source.linked_path().id();
            stale.retain(|other| *other != id);
            self.edit_link(id, |link| {
                (link.source, link.refresh_ms, link.list_at_ms) = (source.clone(), Some(*refresh_ms), Some(now));
                (link.is_configured, link.is_removed) = (true, false);
            });
        }
        for id in stale {
            self.edit_link(id, |link| (link.is_configured, link.is_removed) = (false, true));
        }
    }

    fn request_listing(&mut self, now: Millis, id: Uuid) {
        self.edit_link(id, |link| {
            (link.list_at_ms, link.is_requested) = (Some(now), true);
            (link.retry_at_ms, link.change_problem) = (0, None);
        });
    }

    /// Lists the caller's links, or those at the path `target`.
    pub(super) fn list_links(&self, uid: u32, target: Option<&str>) -> Vec<LinkStatus> {
        let mut links: Vec<_> = self.links_of(uid, target).map(|link| self.link_status(link)).collect();
        links.sort_by(|a, b| a.path.cmp(&b.path));
        links
    }

    fn links_of<'a>(&'a self, uid: u32, path: Option<&'a str>) -> impl Iterator<Item = &'a Link> {
        let is_named = move |link: &&Link| path.is_none_or(|path| path.trim_end_matches('/') == link.path());
        self.links.values().filter(move |link| uid == 0 || uid == link.source.uid).filter(is_named)
    }

    fn link_status(&self, link: &Link) -> LinkStatus {
        let (problem, jobs) = (self.link_problem(link), self.link_state.jobs.get(&link.id()));
        let waits_for = jobs.and_then(|jobs| jobs.in_place).filter(|_| link.contents.is_some());
        let is_opening = self.link_state.showing.contains(&link.id()) && link.change_problem.is_none();
        let is_deferred = waits_for.is_some() && self.newest(link) == link.latest && link.shown != link.latest;
        let state = match problem {
            _ if link.is_removed => LinkState::Removing,
            _ if link.is_requested => LinkState::Listing,
            _ if is_opening || self.is_show_due(link) => LinkState::Updating,
            Some(problem) if problem.class == FaultClass::User => LinkState::Failed,
            _ if problem.is_some() || link.latest.is_none() => LinkState::Listing,
            _ if link.shown == link.latest => LinkState::Current,
            _ if is_deferred => LinkState::Deferred,
            _ => LinkState::Updating,
        };
        let Source { uid, uri, include, exclude, .. } = link.source.clone();
        let (files, bytes) = link.shown.and_then(|id| self.get(id)).map(|it| it.size()).unwrap_or_default();
        let readers = match link.opened.first().map(|(_, readers)| *readers).unwrap_or_default() {
            Readers::Owner => "owner".to_owned(),
            Readers::Group(gid) => format!("group {gid}"),
            Readers::Everyone => "everyone".to_owned(),
        };
        LinkStatus {
            path: link.path().to_owned(),
            uri,
            include,
            exclude,
            uid,
            state,
            version: link.shown.map(|id| id.to_string()),
            files,
            bytes,
            readers,
            refresh_s: link.refresh_ms.map(|ms| ms / 1000),
            listed_s: link.listed_ms.map(|ms| ms / 1000),
            waits_for_job: waits_for.filter(|_| is_deferred),
            problem: problem.map(for_command),
        }
    }
}

impl Core {
    /// Creates a link, or lists an equal one again. Returns its path.
    pub(super) fn link(&mut self, now: Millis, mut source: Source, refresh_s: Option<u64>) -> Result<String, Refusal> {
        source.uri = canonical_uri(&source.uri).map_err(|reason| refusal(2, "E-DIR-VALUE", reason))?;
        check_patterns(&source)?;
        let (given, mount) = (source.link.take().unwrap_or_default(), &self.policy.mount);
        let is_inside = |path: &String| below(mount, path).is_some_and(|rest| !rest.is_empty()) && !path.contains('\n');
        let path = canonical_source(&given).ok().filter(is_inside).ok_or_else(|| {
            refusal(2, NO_PLACE, format!("{given:?} is no plain path below {mount}; write it as the nodes see it"))
        })?;
        source.link = Some(path.clone());
        let (id, catalog) = (source.linked_path().id(), &mut self.catalog);
        let others = catalog.links.values().filter(|link| link.source.uid == source.uid && link.id() != id);
        if source.uid != 0 && others.count() >= LINKS_PER_USER {
            let text = format!("you have {LINKS_PER_USER} links; remove some: forebay link --remove PATH");
            return Err(refusal(4, "E-IN-QUOTA", text));
        }
        let known = catalog.links.get(&id);
        let is_in_use = |link: &&Link| link.dir.is_some() || catalog.in_flight.contains(&super::Target::Link(id));
        match known.filter(|link| link.is_configured || is_in_use(link)) {
            Some(link) if link.is_removed => {
                return Err(refusal(2, "E-LINK-BUSY", format!("{path} is being removed; wait until it is gone")));
            }
            Some(link) if link.source.id() != source.id() => {
                let text = format!("{path} shows {} already; first run: forebay link --remove {path}", link.source.uri);
                return Err(refusal(2, "E-LINK-BUSY", text));
            }
            Some(_) => {}
            None => catalog.edit_link(id, |link| *link = Link { source, ..Link::default() }),
        }
        if let Some(seconds) = refresh_s.filter(|_| !catalog.links[&id].is_configured) {
            catalog.edit_link(id, |link| link.refresh_ms = Some(seconds.max(1).saturating_mul(1000)));
        }
        catalog.request_listing(now, id);
        Ok(path)
    }

    fn named_links(&self, uid: u32, path: &str) -> Result<Vec<Uuid>, Refusal> {
        let ids: Vec<Uuid> = self.catalog.links_of(uid, Some(path)).map(Link::id).collect();
        if ids.is_empty() {
            let text = format!("you have no link at {path:?}; 'forebay link' shows yours");
            return Err(refusal(2, "E-LINK-UNKNOWN", text));
        }
        Ok(ids)
    }

    pub(super) fn refresh_link(&mut self, now: Millis, uid: u32, path: &str) -> Result<(), Refusal> {
        self.named_links(uid, path)?.into_iter().for_each(|id| self.catalog.request_listing(now, id));
        Ok(())
    }

    pub(super) fn unlink(&mut self, uid: u32, path: &str) -> Result<(), Refusal> {
        let (ids, jobs) = (self.named_links(uid, path)?, self.link_jobs());
        for id in &ids {
            let link = &self.catalog.links[id];
            let remedy = match jobs.get(id).filter(|_| link.dir.is_some()) {
                _ if link.is_configured => "remove its [[prestage]] entry and restart the stager".to_owned(),
                Some(jobs) => format!("job {} has named it; wait for it", jobs.any),
                None => continue,
            };
            return Err(refusal(2, "E-LINK-BUSY", format!("{path} is not removed: {remedy}")));
        }
        for id in ids {
            self.catalog.edit_link(id, |link| (link.is_removed, link.retry_at_ms) = (true, 0));
        }
        Ok(())
    }
}
