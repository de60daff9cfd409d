//! `forebay fs tier`: cold tiers of filesystems.

mod attach;
pub mod credentials;
mod detach;
mod flags;
pub mod policy;
mod profiles;
mod trial;
mod usage;

use clap::Subcommand;
use forebay_admin::replies::Named;
use forebay_types::TierId;
use forebay_wire::cluster::AdminRequest;
use forebay_wire::stager::{StagerReply, StagerRequest, TierStatus};

pub use self::attach::{NewTier, add};
pub use self::detach::release;
pub use self::flags::{StoreFlags, invalid};
use crate::connect::Connection;
use crate::error::UsageError;
use crate::output::{Output, table};

#[derive(Subcommand)]
pub enum Command {
    /// Attach an object store, or a directory that every storage host sees at the same path.
    Attach {
        /// The filesystem.
        fs: String,
        /// A name for the tier.
        name: String,
        /// Its root: s3://bucket/prefix, az://container/prefix, gs://bucket/prefix or file:///absolute/directory.
        url: String,
        #[command(flatten)]
        store: Box<StoreFlags>,
        /// Take the id of a detached tier, which 'forebay fs tier usage' shows [default: the id that this URL had].
        #[arg(long)]
        id: Option<u32>,
    },
    /// Change the credentials, endpoints or other settings of an object store, while jobs run.
    Update {
        /// The filesystem.
        fs: String,
        /// The tier's name.
        name: String,
        #[command(flatten)]
        store: Box<StoreFlags>,
    },
    /// Try a tier from every storage host, and show what its store supports.
    Check {
        /// The filesystem.
        fs: String,
        /// The tier's name.
        name: String,
    },
    /// Declare that a tier's URL leads to the right place, although the object that identifies the tier is not there.
    Adopt {
        /// Also if none of the tier's evicted data is there.
        #[arg(long)]
        force: bool,
        /// The filesystem.
        fs: String,
        /// The tier's name.
        name: String,
    },
    /// Detach a tier that no file, job or transfer needs any more.
    Detach {
        /// The filesystem.
        fs: String,
        /// The tier's name.
        name: String,
        /// Detach it even if it is needed: files with bytes in it are unreadable until it is attached again.
        #[arg(long)]
        force: bool,
    },
    /// Show how many files have bytes only in each tier, detached tiers included.
    Usage {
        /// The filesystem.
        fs: String,
    },
    /// List the tiers of a filesystem.
    List {
        /// The filesystem.
        fs: String,
    },
}

pub async fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<()> {
    if let Command::List { fs } = &command
        && let Some(StagerReply::Tiers(tiers)) = connection.ask_without_key(fs, StagerRequest::Tiers)?
    {
        show(fs, &tiers, output);
        return Ok(());
    }
    let cluster = connection.cluster()?;
    match command {
        Command::Attach { fs, name, url, store, id } => {
            let tier = NewTier { fs, name, url, id: id.map(TierId), create: id.is_none() };
            attach::attach(connection, tier, &store, output).await?;
        }
        Command::Update { fs, name, store } => attach::update(&cluster, &fs, &name, &store, output).await?,
        Command::Check { fs, name } => attach::check(&cluster, &fs, &name, output).await?,
        Command::Adopt { fs, name, force } => attach::adopt(&cluster, &fs, &name, force, output).await?,
        Command::Usage { fs } => {
            let fs = connection.filesystem(&fs).await?;
            let shown = usage::show(&fs, output).await;
            fs.abandon().await;
            shown?;
        }
        Command::Detach { fs, name, force } => {
            if force {
                cluster.administer(AdminRequest::DetachTier { fs, name: name.clone() }).await?;
            } else {
                let fs = connection.filesystem(&fs).await?;
                let detached = detach::if_unused(&fs, &name).await;
                fs.abandon().await;
                detached?;
            }
            output.print(&Named { name: name.clone() }, || format!("tier '{name}' detached"));
        }
        Command::List { fs } => {
            let map = cluster.current_map().await?;
            let Some(entry) = map.filesystem(&fs) else {
                let have: Vec<&str> = map.filesystems.iter().map(|fs| fs.name.as_str()).collect();
                return Err(UsageError::UnknownFilesystem { fs, have: have.join(", ") }.into());
            };
            let tiers = map.tiers.iter().filter(|tier| tier.fs == entry.id);
            let tiers = tiers.map(|tier| TierStatus { id: tier.id.0, name: tier.name.clone(), url: tier.url.clone() });
            show(&fs, &tiers.collect::<Vec<_>>(), output);
        }
    }
    Ok(())
}

fn show(fs: &str, tiers: &[TierStatus], output: &Output) {
    output.print(&tiers, || match tiers {
        [] => format!("filesystem '{fs}' has no cold tier"),
        all => table(&all.iter().map(|tier| vec![tier.name.clone(), tier.url.clone()]).collect::<Vec<_>>()),
    });
}
