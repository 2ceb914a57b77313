//! Programs that were written for a release keep compiling. See `docs/internals/formats.md`.

mod changes;
mod releases;
