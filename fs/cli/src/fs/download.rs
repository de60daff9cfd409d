//! `forebay fs download`: makes a filesystem from an uploaded snapshot.

use anyhow::Context;
use forebay_admin::replies::tiers::Download;
use forebay_client::{ClientError, Filesystem};
use forebay_tier::upload::{DOWNLOAD_XATTR, DOWNLOADED, Locator};
use forebay_types::{Cred, Errno, InodeId, TierId};
use forebay_wire::cluster::AdminRequest;
use forebay_wire::level::Level;
use forebay_wire::tier::{Progress, TaskSpec};

use crate::connect::Connection;
use crate::fs::tier::{self, NewTier, StoreFlags, invalid};
use crate::output::{Output, bytes};
use crate::uploads::Upload;

/// The name of the tier through which the filesystem reads the upload.
const TIER: &str = "download";

#[derive(clap::Args)]
pub struct Arguments {
    /// A name for the new filesystem.
    name: String,
    #[command(flatten)]
    upload: Box<Upload>,
    #[command(flatten)]
    new: super::settings::New,
}

pub async fn run(connection: &Connection, arguments: Arguments, output: &Output) -> anyhow::Result<()> {
    let Arguments { name, upload, mut new } = arguments;
    let locator = upload.locator()?;
    // Refuse wrong flags before anything is created.
    upload.settings()?;
    connection.cluster_key()?.need_cluster_key(&connection.key_file()?)?;
    let cluster = connection.cluster()?;
    cluster.require_level(Level::TWO, "downloading a snapshot").await?;
    if cluster.current_map().await?.filesystem(&name).is_none() {
        new.encrypt = new.encrypt || upload.is_known_encrypted().await;
        new.create(connection, &name, None).await?;
    } else {
        new.need_same(&cluster, &name).await?;
    }
    let fs = connection.filesystem(&name).await?;
    let filled = fill(&fs, &locator, &upload.store, output).await;
    fs.abandon().await;
    let done = filled?;
    let (files, all, warning) = (done.done_files, done.done_bytes, connection.open_tier_warning(&locator.root));
    let value = Download {
        id: fs.id().0,
        name: name.clone(),
        locator: locator.to_string(),
        files,
        bytes: all,
        warning: warning.clone(),
    };
    output
        .print_line(&value, || format!("filesystem '{name}' is ready: {files} files, {} in tier '{TIER}'", bytes(all)));
    if let Some(warning) = warning.filter(|_| !output.is_json()) {
        forebay_program::message!("forebay: warning: {warning}");
    }
    Ok(())
}

async fn fill(fs: &Filesystem, locator: &Locator, store: &StoreFlags, output: &Output) -> anyhow::Result<Progress> {
    let (name, manifest) = (fs.name(), locator.manifest_key());
    if !may_fill(fs, &manifest).await? {
        return Err(invalid(format!("filesystem '{name}' exists and is not empty: choose another name")));
    }
    let unfinished = || format!("the download is incomplete (run it again, or 'forebay fs delete {name}')");
    let tier = attach(fs, locator, store).await.with_context(unfinished)?;
    let spec = TaskSpec::Download { fs: fs.id(), tier, manifest };
    let done = super::upload::run_with_progress(fs.cluster(), spec, output).await.with_context(unfinished)?;
    match fs.removexattr(&Cred::ROOT, InodeId::ROOT, DOWNLOAD_XATTR.as_bytes()).await {
        Ok(()) | Err(ClientError::Posix(Errno::NoData)) => Ok(done),
        Err(error) => Err(error.into()),
    }
}

/// Whether the filesystem is empty, or has an unfinished download of this manifest.
async fn may_fill(fs: &Filesystem, manifest: &str) -> Result<bool, ClientError> {
    match fs.getxattr(&Cred::ROOT, InodeId::ROOT, DOWNLOAD_XATTR.as_bytes()).await {
        Ok(state) => Ok(state.strip_suffix(DOWNLOADED.as_bytes()).unwrap_or(&state[..]) == manifest.as_bytes()),
        Err(ClientError::Posix(Errno::NoData)) => {
            let (entries, _) = fs.readdir(&Cred::ROOT, InodeId::ROOT, 0, 3, false).await?;
            Ok(entries.iter().all(|entry| matches!(&entry.name[..], b"." | b"..")))
        }
        Err(error) => Err(error),
    }
}

/// Attaches the upload's store. If an earlier run has attached it, the flags update its settings.
async fn attach(fs: &Filesystem, locator: &Locator, store: &StoreFlags) -> anyhow::Result<TierId> {
    let (cluster, url) = (fs.cluster(), locator.root.clone());
    let map = cluster.current_map().await?;
    let Some(known) = map.tiers.iter().find(|tier| tier.fs == fs.id() && tier.name == TIER) else {
        let new = NewTier { fs: fs.name().to_owned(), name: TIER.to_owned(), url, id: None, create: false };
        return Ok(tier::add(cluster, new, store).await?.0);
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
