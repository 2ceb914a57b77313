//! Programs that were written for a release keep compiling. See `docs/reference/formats.md`.

mod changes;
mod releases;
