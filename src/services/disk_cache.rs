//! Keeps what plugins have fetched from other servers, in case these are unavailable after a
//! restart. Also keeps open alerts and rate limit counters. Each node has its own files. Callers
//! must encrypt any secrets.

use std::io;
use std::path::{Path, PathBuf};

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

    /// The value that was last saved with this key, if it can be read. Errors are logged.
    pub async fn load<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        let path = self.0.as_ref()?.join(file_name(key));
        read(&path).await.unwrap_or_else(|error| {
            // not the key: it can contain a URL with a secret
            tracing::warn!(path = %path.display(), %error, "cannot read saved data; ignoring it");
            None
        })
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

/// The value in a file; `None` if the file doesn't exist.
async fn read<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    match tokio::fs::read(path).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        text => Ok(Some(serde_json::from_slice(&text?)?)),
    }
}

fn file_name(key: &str) -> String {
    let id = Uuid::new_v5(&Uuid::NAMESPACE_OID, key.as_bytes());
    format!("{id}.json")
}

#[cfg(test)]
mod tests {
    use super::read;

    #[actix_rt::test]
    async fn a_damaged_file_is_an_error_but_a_missing_one_is_not() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a.json");
        assert_eq!(read::<u8>(&path).await.unwrap(), None);
        std::fs::write(&path, "{").unwrap();
        assert!(read::<u8>(&path).await.is_err());
    }
}
