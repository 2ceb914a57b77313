//! Keeps what plugins have fetched from other servers, in case these are unavailable after a
//! restart. Also keeps open alerts and rate limit counters. Each node has its own files. Callers
//! must encrypt any secrets.

use std::io;
use std::path::PathBuf;

use serde::Serialize;
use serde::de::DeserializeOwned;
use uuid::Uuid;

/// A directory with a JSON file for each key. The default keeps nothing.
#[derive(Clone, Default)]
pub struct DiskCache(Option<PathBuf>);

impl DiskCache {
    /// The directory is created when it is first needed.
    pub fn new(directory: PathBuf) -> Self {
        Self(Some(directory))
    }

    /// The value that was last saved with this key, if it can be read.
    pub async fn load<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        let text = tokio::fs::read(self.0.as_ref()?.join(file_name(key))).await;
        serde_json::from_slice(&text.ok()?).ok()
    }

    /// Replaces the value with this key.
    pub async fn save(&self, key: &str, value: &impl Serialize) -> io::Result<()> {
        let Some(directory) = &self.0 else {
            return Ok(());
        };
        // not its parent: a node whose data directory was deleted must notice that
        if let Err(error) = tokio::fs::create_dir(directory).await
            && error.kind() != io::ErrorKind::AlreadyExists
        {
            return Err(error);
        }
        let path = directory.join(file_name(key));
        let unfinished = path.with_extension("new");
        tokio::fs::write(&unfinished, serde_json::to_vec(value)?).await?;
        // otherwise, a power cut can leave an empty file
        let file = tokio::fs::File::open(&unfinished).await?;
        file.sync_data().await?;
        tokio::fs::rename(unfinished, path).await
    }
}

fn file_name(key: &str) -> String {
    let id = Uuid::new_v5(&Uuid::NAMESPACE_OID, key.as_bytes());
    format!("{id}.json")
}
