//! Finds and reads the files that `include` names.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use glob::{MatchOptions, Pattern};

/// Maximum size of a file, in bytes.
const MAX_SIZE: u64 = 16 << 20;
/// Kong's default prefix. Relative paths start there, and Troop's default is another one.
const KONG_PREFIX: &str = "/usr/local/kong";

/// The files that Kong writes into its prefix from its templates.
const GENERATED: &[&str] = &[
    "nginx-inject.conf",
    "nginx-kong.conf",
    "nginx-kong-gui-include.conf",
    "nginx-kong-inject.conf",
    "nginx-kong-stream.conf",
    "nginx-kong-stream-inject.conf",
];

/// Whether `include` names a file of Kong or OpenResty, which Troop doesn't need.
pub fn belongs_to_kong(included: &str, prefix: &Path) -> bool {
    let path = Path::new(included);
    let in_prefix = path.strip_prefix(prefix).or(path.strip_prefix(KONG_PREFIX));
    let in_prefix = in_prefix.unwrap_or(path);

    // OpenResty's image has this list of media types, and Troop's doesn't.
    let lacks_types = path.ends_with("mime.types") && !prefix.join(path).exists();
    lacks_types || GENERATED.iter().any(|name| in_prefix == Path::new(name))
}

/// Whether this is the missing `nginx.conf` of a prefix. Kong's `prepare` always writes that file,
/// and Troop's only if it has a template.
pub fn is_left_to_prepare(template: &Path, prefix: &Path) -> bool {
    let is_prefix = |folder: &Path| folder == prefix || folder.join("pids").is_dir();
    template.ends_with("nginx.conf")
        && template.parent().is_some_and(is_prefix)
        && template.try_exists().is_ok_and(|exists| !exists)
}

/// The files that `include` names, in nginx's order. As in nginx, a pattern may match no file. A
/// path without wildcards is returned even if there is no such file.
pub fn matching(included: &str, prefix: &Path) -> io::Result<Vec<PathBuf>> {
    let folders = [prefix, Path::new(KONG_PREFIX)];
    if !included.contains(['*', '?', '[']) {
        let mut paths = folders.iter().map(|folder| folder.join(included));
        let existing = paths.find(|path| path.exists());
        return Ok(vec![existing.unwrap_or_else(|| prefix.join(included))]);
    }

    // Kubernetes keeps second copies of mounted files in folders such as `..data`.
    let options = MatchOptions {
        require_literal_leading_dot: true,
        ..MatchOptions::new()
    };
    for folder in folders {
        let pattern = Path::new(&Pattern::escape(&folder.to_string_lossy())).join(included);
        let found = glob::glob_with(&pattern.to_string_lossy(), options);
        let found = found.map_err(|error| io::Error::other(error.msg))?;
        let paths: Result<Vec<_>, _> = found.collect();
        let paths = paths.map_err(|error| io::Error::from(error.error().kind()))?;
        if !paths.is_empty() {
            return Ok(paths);
        }
    }
    Ok(Vec::new())
}

/// The text of a file. Bytes that aren't UTF-8, as in a comment in Latin-1, are replaced.
pub fn read(path: &Path) -> io::Result<String> {
    // Opening a pipe could wait forever. `/dev/null` is a usual way to include nothing.
    if !path.metadata()?.is_file() && path != Path::new("/dev/null") {
        return Err(io::Error::other("it is not a regular file"));
    }

    let mut bytes = Vec::new();
    File::open(path)?
        .take(MAX_SIZE + 1)
        .read_to_end(&mut bytes)?;
    if bytes.len() as u64 > MAX_SIZE {
        let limit = MAX_SIZE >> 20;
        return Err(io::Error::other(format!("it is larger than {limit} MiB")));
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
