//! Records a host's multipart uploads in local files, so that it can abort them after it was killed.
//!
//! A store's own list of uploads would not do: it includes those of other programs, and cannot tell them from ours.

use std::collections::HashSet;
use std::io;
use std::path::PathBuf;
use std::sync::Mutex;

use super::lock;

/// An upload that has been neither completed nor aborted.
#[derive(Clone, Debug)]
pub(super) struct Record {
    /// A random name, which is also the file's.
    pub name: String,
    pub key: String,
    pub upload_id: String,
}

/// The unfinished uploads of one tier. Without a directory it records nothing.
#[derive(Debug)]
pub(super) struct Journal {
    directory: Option<PathBuf>,
    running: Mutex<HashSet<String>>,
}

impl Journal {
    pub fn new(directory: Option<PathBuf>) -> Self {
        Self { directory, running: Mutex::default() }
    }

    /// Records a running upload. A failure only risks leaking its parts, so the upload goes on.
    pub async fn begin(&self, record: &Record) {
        let Some(directory) = &self.directory else { return };
        lock(&self.running).insert(record.name.clone());
        let written = async {
            tokio::fs::DirBuilder::new().recursive(true).mode(0o700).create(directory).await?;
            tokio::fs::write(directory.join(&record.name), format!("{}\n{}\n", record.key, record.upload_id)).await
        };
        if let Err(error) = written.await {
            tracing::warn!(directory = %directory.display(), %error, "cannot record a multipart upload");
        }
    }

    /// Notes that an upload is no longer running, although the store may still have its parts.
    pub fn abandon(&self, record: &Record) {
        lock(&self.running).remove(&record.name);
    }

    /// Forgets an upload that has been completed or aborted.
    pub async fn end(&self, name: &str) {
        if let Some(directory) = &self.directory {
            // A file that stays is harmless: aborting its upload again finds nothing.
            let _ = tokio::fs::remove_file(directory.join(name)).await;
            lock(&self.running).remove(name);
        }
    }

    /// Returns the recorded uploads that are not running.
    pub async fn abandoned(&self) -> io::Result<Vec<Record>> {
        let Some(directory) = &self.directory else { return Ok(Vec::new()) };
        let mut files = match tokio::fs::read_dir(directory).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            files => files?,
        };
        let mut records = Vec::new();
        while let Some(file) = files.next_entry().await? {
            let name = file.file_name().to_string_lossy().into_owned();
            if lock(&self.running).contains(&name) {
                continue;
            }
            let text = tokio::fs::read_to_string(file.path()).await.unwrap_or_default();
            match text.strip_suffix('\n').and_then(|text| text.split_once('\n')) {
                Some((key, id)) => records.push(Record { name, key: key.to_owned(), upload_id: id.to_owned() }),
                None => self.end(&name).await,
            }
        }
        Ok(records)
    }
}
