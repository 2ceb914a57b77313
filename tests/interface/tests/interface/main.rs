//! Programs that were written for a release keep compiling. See `docs/formats.md`.

mod changes;
mod releases;
