//! Handles the other deliveries above, beside and below an export's place, when it replaces their objects.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Mutex;

use forebay_object::same_etag;
use forebay_tier::manifest::Manifest;
use forebay_wire::tier::{Conflict, TierError};
use futures::FutureExt;

use super::Export;
use super::commit::Destination;
use super::source::{Item, Source};
use super::upload::current_digest;
use crate::lock;

/// Directories that are searched for manifests concurrently.
const CONCURRENCY: usize = 16;

/// Another export's place, and its manifest with that one's name and permission bits.
type Neighbour<'a> = (Destination<'a>, (String, Manifest, u16));

/// Whether the export `newer` may replace the files of `older`: they are of one job, and are not both `out` lines. The
/// stager's ids are `JOB out LINE` and `JOB copy URI`.
fn follows(newer: &str, older: &str) -> bool {
    let (mut new, mut old) = (newer.split(' '), older.split(' '));
    let is_same_job = new.next() == old.next();
    newer != older
        && is_same_job
        && matches!(new.next().zip(old.next()), Some(("copy", "copy" | "out") | ("out", "copy")))
}

impl Export<'_> {
    /// The deliveries that may list any of `keys`, and whose objects this export may replace.
    async fn neighbours<'a>(&self, to: &Destination<'a>, keys: Vec<&String>) -> Result<Vec<Neighbour<'a>>, TierError> {
        let (overwrites, mut directories) = (self.to.conflict == Conflict::Overwrite, BTreeSet::new());
        for key in keys {
            directories.extend(key.match_indices('/').map(|(at, _)| &key[..=at]).chain([""]));
        }
        // An overwrite takes over the manifest at its own place.
        directories.retain(|it| !overwrites || to.at(it).keys.beside("") != to.keys.beside(""));
        let is_wanted =
            &|text: &[u8]| overwrites || Manifest::decode(text).is_some_and(|it| follows(&self.to.id, &it.id));
        let mut all = Vec::new();
        for batch in Vec::from_iter(directories).chunks(CONCURRENCY) {
            let mut reading = Vec::new();
            for directory in batch {
                reading.push(async move { to.at(directory).manifests_that(usize::MAX, is_wanted).await }.boxed());
            }
            for (directory, found) in batch.iter().zip(futures::future::join_all(reading).await) {
                match found {
                    Ok(found) => all.extend(found.into_iter().map(|it| (to.at(directory), it))),
                    // The upload reports such a name with its file.
                    Err(TierError::BadName { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(all)
    }

    /// The objects in this export's way that its own job has delivered, each with whether its file differs now.
    pub(super) async fn own_objects(
        &self,
        source: &Source<'_>,
        to: &Destination<'_>,
    ) -> Result<HashMap<String, bool>, TierError> {
        let files = Mutex::new(HashMap::new());
        source
            .each(&|path, item| {
                if let Item::File(attr, _) = item {
                    lock(&files).insert(self.keys.file(&self.to.place(&path)), attr.ino);
                }
                Box::pin(async { Ok(()) })
            })
            .await?;
        let (files, mut own) = (std::mem::take(&mut *lock(&files)), HashMap::new());
        for (place, (_, manifest, _)) in self.neighbours(to, files.keys().collect()).await? {
            for old in manifest.files.iter().chain(&manifest.earlier) {
                let key = place.keys.file(&old.path);
                if let Some(ino) = files.get(&key)
                    && self.work.retry(|| self.tier.head(&key)).await.is_ok_and(|it| same_etag(&it.etag, &old.etag))
                {
                    own.insert(key, current_digest(self.work, &old.path, *ino).await? != old.blake3);
                }
            }
        }
        Ok(own)
    }

    /// Withdraws the markers of the deliveries that list any of the `replaced` keys.
    pub(super) async fn outdate_neighbours(
        &self,
        to: &Destination<'_>,
        is_directory: bool,
        replaced: &[String],
    ) -> Result<(), TierError> {
        let keys: HashSet<&String> = replaced.iter().collect();
        for (place, (name, mut manifest, bits)) in self.neighbours(to, replaced.iter().collect()).await? {
            let listed = manifest.files.len();
            manifest.files.retain(|it| !keys.contains(&place.keys.file(&it.path)));
            if manifest.files.len() < listed && !keys.contains(&place.keys.beside(&name)) {
                // A directory replaces the deliveries inside it. One above it keeps its other files.
                if is_directory && forebay_tier::name::within(&to.keys.beside(""), &place.keys.beside("")) {
                    manifest.retire();
                }
                let outdate = async {
                    place.withdraw_marker(&name).await?;
                    place.begin(manifest, Some(&name), bits).await
                };
                match outdate.await {
                    // The user's rights may end below that delivery.
                    Ok(()) | Err(TierError::Forbidden { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }
}
