//! Reads text files as editors and shells save them.

use std::io::{Error, ErrorKind, Result};
use std::path::Path;

/// Reads UTF-8, or UTF-16 with a byte order mark, which Windows PowerShell writes.
pub fn read(path: impl AsRef<Path>) -> Result<String> {
    let bytes = std::fs::read(path)?;
    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(&bytes);
    if !is_malformed {
        return Ok(text.into_owned());
    }

    let valid = text.split(char::REPLACEMENT_CHARACTER).next();
    let (line, name) = (
        valid.unwrap_or_default().split('\n').count(),
        encoding.name(),
    );
    let message = format!("line {line} is not valid {name}; save the file as UTF-8");
    Err(Error::new(ErrorKind::InvalidData, message))
}

/// Whether a name ends in `.yml`, `.yaml` or `.json`, in any case.
pub fn is_yaml_or_json(path: &Path) -> bool {
    let extension = path.extension().unwrap_or_default();
    ["yml", "yaml", "json"]
        .iter()
        .any(|known| extension.eq_ignore_ascii_case(known))
}
