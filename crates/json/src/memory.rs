//! The node's memory for parsing. Code reserves the estimated size of a tree before it builds it.

use std::sync::{LazyLock, OnceLock};

use memchr::memchr_iter;
use tokio::sync::{Semaphore, SemaphorePermit};
use tracing::debug;
use troop_plugin::Reply;

use super::reader::JsonReader;

/// The bytes that all large trees of a node can take together, by default.
const PARSING_MEMORY: usize = 256 << 20;
/// Trees of up to this many bytes never wait for larger ones, and never fail because of them. Each
/// thread only has a few at a time, so don't keep one while a request waits for a server.
const SMALL_TREE: usize = 16 << 20;
/// The bytes of a `Value` for each object, array and further member. The largest is first.
const NODE_SIZES: [(u8, usize); 3] = [(b'{', 640), (b'[', 128), (b',', 64)];

static LIMIT: OnceLock<usize> = OnceLock::new();
static FREE_MEMORY: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(parsing_limit()));

/// Applies the setting `json_parsing_memory`. It can't change once a large tree has been built, or
/// after the first call.
pub fn set_parsing_limit(bytes: u64) {
    LIMIT.get_or_init(|| bytes.min(Semaphore::MAX_PERMITS as u64) as usize);
}

/// The bytes that all large trees of a node can take together.
pub fn parsing_limit() -> usize {
    *LIMIT.get_or_init(|| PARSING_MEMORY)
}

/// Why there is no memory for a tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MemoryError {
    #[error(
        "the JSON has too many values to be parsed in {} MiB",
        parsing_limit().max(SMALL_TREE) >> 20
    )]
    TooLarge,
    #[error("other large JSON documents are using the memory for parsing")]
    InUse,
}

impl MemoryError {
    /// The status for a client whose request has this JSON.
    pub fn status(self) -> u16 {
        match self {
            Self::TooLarge => 413,
            Self::InUse => 503,
        }
    }
}

impl From<MemoryError> for Reply {
    fn from(error: MemoryError) -> Self {
        Self::error(error.status(), error.to_string())
    }
}

/// A part of the node's memory for parsing. It is free again when this is dropped.
#[derive(Debug, Default)]
pub struct ParsingMemory {
    _permit: Option<SemaphorePermit<'static>>,
}

impl ParsingMemory {
    /// Waits until this many bytes are free. The caller must not hold another reservation, or two
    /// requests could wait for each other.
    pub async fn reserve(bytes: usize) -> Result<Self, MemoryError> {
        let Some(bytes) = counted_bytes(bytes)? else {
            return Ok(Self::default());
        };
        let permit = FREE_MEMORY.acquire_many(bytes).await;
        Ok(Self {
            _permit: Some(permit.expect("the semaphore is never closed")),
        })
    }

    /// Like [`ParsingMemory::try_reserve`], for the tree of this text.
    pub fn try_reserve_tree(text: &[u8]) -> Result<Self, MemoryError> {
        // A short text isn't read for an estimate, as its tree is small whatever it has.
        let (_, largest_node) = NODE_SIZES[0];
        if text.len() <= SMALL_TREE / (largest_node + 1) {
            return Ok(Self::default());
        }
        Self::try_reserve(tree_size(text))
    }

    /// Like [`ParsingMemory::reserve`], for code that can't wait.
    pub fn try_reserve(bytes: usize) -> Result<Self, MemoryError> {
        let Some(bytes) = counted_bytes(bytes)? else {
            return Ok(Self::default());
        };
        let Ok(permit) = FREE_MEMORY.try_acquire_many(bytes) else {
            debug!(bytes, "JSON not parsed: the memory for parsing is in use");
            return Err(MemoryError::InUse);
        };
        Ok(Self {
            _permit: Some(permit),
        })
    }
}

/// What a tree of this size takes from the shared memory. `None` for a small tree.
fn counted_bytes(bytes: usize) -> Result<Option<u32>, MemoryError> {
    if bytes <= SMALL_TREE {
        return Ok(None);
    }
    if bytes > parsing_limit().min(u32::MAX as usize) {
        debug!(bytes, "JSON not parsed: it exceeds the memory for parsing");
        return Err(MemoryError::TooLarge);
    }
    Ok(Some(bytes as u32))
}

/// Estimates the size of the tree for a text, in bytes.
pub fn tree_size(text: &[u8]) -> usize {
    tree_size_with(text, NODE_SIZES)
}

/// Like [`tree_size`], for another kind of tree. `node_sizes` has its bytes for each `{`, `[` and
/// `,` outside of strings.
pub fn tree_size_with(text: &[u8], node_sizes: [(u8, usize); 3]) -> usize {
    // For most texts, the quicker estimate is too low to matter.
    let rough_size = rough_tree_size(text, node_sizes);
    if rough_size <= SMALL_TREE / 8 {
        return rough_size;
    }

    // Prose and code in strings become no nodes. A parser stops where this finds an invalid string.
    let Ok(text) = std::str::from_utf8(text) else {
        return rough_size;
    };
    let (mut reader, mut size) = (JsonReader::new(text), text.len());
    while let Some(byte) = reader.peek() {
        if byte != b'"' {
            let node = node_sizes.iter().find(|(mark, _)| *mark == byte);
            size += node.map_or(0, |(_, size)| *size);
            reader.at += 1;
        } else if reader.string().is_err() {
            break;
        }
    }
    size
}

/// Like [`tree_size`], if strings in the text may be parsed as JSON too.
pub fn nested_tree_size(text: &[u8]) -> usize {
    rough_tree_size(text, NODE_SIZES)
}

fn rough_tree_size(text: &[u8], node_sizes: [(u8, usize); 3]) -> usize {
    let nodes = node_sizes.map(|(mark, size)| size * memchr_iter(mark, text).count());
    text.len() + nodes.iter().sum::<usize>()
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::{TreeError, parse, quoted};

    #[test]
    fn only_two_trees_for_a_megabyte_of_nested_objects_fit() {
        let text = r#"{"":{"":{"":{"":0}}}},"#.repeat(45_000);
        assert_eq!(PARSING_MEMORY / tree_size(text.as_bytes()), 2);
    }

    #[test]
    fn a_tree_that_can_never_fit_is_not_built() {
        let text = format!("[{}0]", "{},".repeat(400_000));
        assert!(matches!(
            parse(&text),
            Err(TreeError::Memory(MemoryError::TooLarge))
        ));

        let in_a_string = quoted(&text);
        assert_eq!(tree_size(in_a_string.as_bytes()), in_a_string.len());
        assert!(nested_tree_size(in_a_string.as_bytes()) > PARSING_MEMORY);
    }

    /// No other test of this crate may build a large tree, as they share the memory.
    #[test]
    fn a_large_tree_holds_its_memory_until_it_is_dropped() {
        let large = format!("[{}0]", "{},".repeat(30_000));
        let tree = parse(&large).expect("free memory");

        let mut waiting = Box::pin(ParsingMemory::reserve(PARSING_MEMORY));
        assert!(waiting.as_mut().now_or_never().is_none());
        assert!(matches!(
            parse(&large),
            Err(TreeError::Memory(MemoryError::InUse))
        ));
        assert!(parse("[{}]").is_ok());

        drop(tree);
        assert!(matches!(waiting.now_or_never(), Some(Ok(_))));
    }
}
