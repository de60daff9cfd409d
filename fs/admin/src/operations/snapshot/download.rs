//! Makes a filesystem from an uploaded snapshot.

use std::time::Duration;

use anyhow::Context;
use clap::Args;
use forebay_client::{ClientError, Filesystem};
use forebay_mover::uploads::Repository;
use forebay_object::Tier;
use forebay_tier::upload::{DOWNLOAD_XATTR, DOWNLOADED, Locator, SOURCE_XATTR, Update};
use forebay_types::{Cred, Errno, InodeId, TierId};
use forebay_wire::cluster::AdminRequest;
use forebay_wire::level::Level;
use forebay_wire::meta::XattrWhen;
use forebay_wire::store::{StoreAuth, StoreSettings};
use forebay_wire::tier::{Progress, TaskSpec};

use crate::events::Category;
use crate::operations::filesystem::settings::New;
use crate::operations::tier::StoreFlags;
use crate::operations::tier::attach::{NewTier, add};
use crate::operations::{Connection, Operation, invalid};
use crate::replies::tiers as replies;

/// The name of the tier through which the filesystem reads the upload.
pub const TIER: &str = forebay_cluster::DOWNLOAD_TIER;

/// How long a download waits for a look at the manifest. Only the storage hosts need to reach the store.
const LOOK_TIMEOUT: Duration = Duration::from_secs(3);

/// Create a filesystem from an uploaded snapshot, or update a downloaded one to another upload. Data is recalled when it is first read.
#[derive(Args)]
pub struct Download {
    /// A name for the new filesystem, or that of the one to update.
    pub name: String,
    #[command(flatten)]
    upload: Box<StoredUpload>,
    #[command(flatten)]
    new: New,
    /// In an update, drop the changes that were made here since the last download.
    #[arg(long)]
    force: bool,
}

impl Operation for Download {
    type Reply = replies::Download;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let (Self { name, upload, .. }, mut new) = (self, self.new.clone());
        let locator = upload.locator()?;
        // Refuse wrong flags before anything is created.
        upload.settings()?;
        connection.cluster_key()?.need_cluster_key(&connection.key_file()?)?;
        let cluster = connection.cluster()?;
        if cluster.current_map().await?.filesystem(name).is_none() {
            new.encrypt = new.encrypt || upload.is_known_encrypted().await;
            new.create(connection, name, None).await?;
        } else {
            new.need_same(&cluster, name).await?;
        }
        let work = async |fs: &Filesystem| {
            let manifest = locator.manifest_key();
            let update = update_of(fs, &locator, &manifest, self.force).await?;
            if let Some(bytes) = self.new.capacity_bytes()
                && fs.quota().capacity().await? != Some(bytes)
            {
                return Err(invalid(format!("filesystem '{name}' exists with another capacity: choose another name")));
            }
            Ok((fs.id().0, fill(connection, fs, (&locator, update), &upload.store).await?, claim_warning(fs).await?))
        };
        let (id, done, unclaimed) = connection.with_filesystem(name, work).await?;
        let warnings = unclaimed.into_iter().chain(connection.tier_access().notice(&locator.root));
        let (files, bytes, warning) = (done.done_files, done.done_bytes, warnings.reduce(|a, b| format!("{a}; {b}")));
        Ok(replies::Download { id, name: name.clone(), locator: locator.to_string(), files, bytes, warning })
    }

    fn event(&self) -> Option<Category> {
        Some(Category::Tier)
    }
}

/// Returns a warning if another cluster could delete the upload that the filesystem still needs.
pub(crate) async fn claim_warning(fs: &Filesystem) -> Result<Option<String>, ClientError> {
    match fs.getxattr(&Cred::ROOT, InodeId::ROOT, forebay_mover::UNCLAIMED_XATTR.as_bytes()).await {
        Ok(refusal) => Ok(Some(format!(
            "the store has no record that filesystem '{0}' needs its upload ({1}), so deleting the upload would lose \
             data: run 'forebay fs recall {0} /' or allow that write, and then 'forebay fs tier collect {0}'",
            fs.name(),
            String::from_utf8_lossy(&refusal)
        ))),
        Err(ClientError::Posix(Errno::NoData)) => Ok(None),
        Err(error) => Err(error),
    }
}

async fn fill(
    connection: &Connection,
    fs: &Filesystem,
    (locator, update): (&Locator, Option<Update<'_>>),
    store: &StoreFlags,
) -> anyhow::Result<Progress> {
    let (name, manifest, state) = (fs.name(), locator.manifest_key(), DOWNLOAD_XATTR.as_bytes());
    let download = async {
        let tier = attach(fs, locator, store).await?;
        if let Some(update) = update {
            fs.setxattr(&Cred::ROOT, InodeId::ROOT, state, update.text().as_bytes(), XattrWhen::Always).await?;
            fs.sync_all().await?;
        }
        let spec = TaskSpec::Download { fs: fs.id(), tier, manifest };
        anyhow::Ok(super::upload::run_with_progress(fs.cluster(), spec, connection).await?)
    };
    let done = download.await;
    if done.is_err() {
        let left = root_attribute(fs, DOWNLOAD_XATTR).await.unwrap_or_else(|_| Some(String::new()));
        let has_begun = left.is_some_and(|left| Update::parse(left.as_bytes()).is_none_or(|it| it.has_begun));
        match update {
            None => {
                return done.with_context(|| {
                    format!("the download is incomplete (run it again, or 'forebay fs delete {name}')")
                });
            }
            Some(_) if has_begun => return done.context("the update is incomplete (run it again)"),
            Some(_) => {}
        }
    }
    match fs.removexattr(&Cred::ROOT, InodeId::ROOT, state).await {
        Ok(()) | Err(ClientError::Posix(Errno::NoData)) => {
            done.with_context(|| format!("filesystem '{name}' is unchanged"))
        }
        Err(error) => Err(error.into()),
    }
}

async fn root_attribute(fs: &Filesystem, name: &str) -> Result<Option<String>, ClientError> {
    match fs.getxattr(&Cred::ROOT, InodeId::ROOT, name.as_bytes()).await {
        Err(ClientError::Posix(Errno::NoData)) => Ok(None),
        value => Ok(Some(String::from_utf8_lossy(&value?).into_owned())),
    }
}

/// Returns `None` if the filesystem is empty, or has an unfinished download of this manifest. Otherwise it must have been
/// downloaded from an upload of the same filesystem.
async fn update_of<'a>(
    fs: &Filesystem,
    locator: &Locator,
    manifest: &'a str,
    force: bool,
) -> anyhow::Result<Option<Update<'a>>> {
    let (name, state, source) =
        (fs.name(), root_attribute(fs, DOWNLOAD_XATTR).await?, root_attribute(fs, SOURCE_XATTR).await?);
    let is_ours = state.as_ref().is_some_and(|state| state.trim_suffix(DOWNLOADED) == manifest);
    let source = source.filter(|source| source.starts_with(&locator.key("")));
    if is_ours || (state.is_none() && source.is_none() && fs.tree().is_empty(InodeId::ROOT).await?) {
        return Ok(None);
    }
    let Some(source) = source else {
        return Err(invalid(format!(
            "filesystem '{name}' exists and is not empty, and is no download of this source: choose another name"
        )));
    };
    if fs.cluster().current_level().await? < Level::NEWEST {
        return Err(invalid(format!("filesystem '{name}' can be updated only after 'forebay cluster upgrade finish'")));
    }
    // An update that has not begun, or has reached its end, has left the filesystem at its source.
    let unfinished = state.as_deref().and_then(|state| match Update::parse(state.as_bytes()) {
        Some(earlier) => earlier.has_begun.then_some(earlier.manifest),
        None => Some(state.trim_suffix(DOWNLOADED)).filter(|key| *key != source),
    });
    if let Some(other) = unfinished.filter(|other| *other != manifest && !force) {
        return Err(invalid(format!(
            "the update of '{name}' to {}/{other} is unfinished: run that again first, or give --force",
            locator.root
        )));
    }
    Ok(Some(Update { manifest, force, has_begun: unfinished.is_some() }))
}

/// Attaches the upload's store. If an earlier run has attached it, the flags update its settings.
async fn attach(fs: &Filesystem, locator: &Locator, store: &StoreFlags) -> anyhow::Result<TierId> {
    let (cluster, url) = (fs.cluster(), locator.root.clone());
    let map = cluster.current_map().await?;
    let Some(known) = map.tiers.iter().find(|tier| tier.fs == fs.id() && tier.name == TIER) else {
        let new = NewTier { fs: fs.name().to_owned(), name: TIER.to_owned(), url, id: None, create: false };
        return Ok(add(cluster, new, store).await?.0);
    };
    if known.url.trim_end_matches('/') != url {
        return Err(invalid(format!("its tier '{TIER}' is {}, but the upload is in {url}", known.url)));
    }
    let options = store.options(&url, true)?;
    if !options.is_empty() && !url.starts_with("file:") {
        let request = AdminRequest::UpdateTier { fs: fs.name().to_owned(), name: TIER.to_owned(), options };
        cluster.administer(request).await?;
    }
    Ok(known.id)
}

/// An upload, and how to reach its store.
#[derive(Args)]
pub struct StoredUpload {
    /// The URL that 'forebay fs snapshot upload' printed.
    locator: String,
    #[command(flatten)]
    store: StoreFlags,
}

impl StoredUpload {
    fn locator(&self) -> anyhow::Result<Locator> {
        Locator::parse(&self.locator).map_err(|fault| invalid(fault.0))
    }

    /// Returns the checked settings of the store.
    fn settings(&self) -> anyhow::Result<StoreSettings> {
        let url = self.locator()?.root;
        let options = self.store.options(&url, true)?;
        if url.starts_with("file:") && !options.is_empty() {
            return Err(invalid(format!("{url} is a directory: leave out the settings of an object store")));
        }
        let settings = StoreSettings::default().with(options);
        forebay_object::remote::check_settings(&url, &settings).map_err(ClientError::Tier)?;
        Ok(settings)
    }

    /// Whether this machine can read the manifest, and that has a key. A provider's credentials are only the hosts'.
    async fn is_known_encrypted(&self) -> bool {
        use StoreAuth as A;
        let is_of_hosts =
            |auth| matches!(auth, A::Process { .. } | A::Instance { .. } | A::Container { .. } | A::WebIdentity { .. });
        let usable = self.settings().ok().filter(|settings| !is_of_hosts(settings.auth.clone()));
        let Some(repository) = usable.and_then(|_| self.open().ok()) else { return false };
        let read = tokio::time::timeout(LOOK_TIMEOUT, repository.manifest()).await;
        matches!(read, Ok(Ok(manifest)) if manifest.key.is_some())
    }

    /// Opens its repository from this machine.
    pub fn open(&self) -> anyhow::Result<Repository> {
        let locator = self.locator()?;
        let tier = Tier::open_with(&locator.root, &self.settings()?, None).map_err(ClientError::Tier)?;
        Ok(Repository::new(tier, locator))
    }
}
