//! The routes of a snapshot, by the router's numbers.

use std::sync::Arc;

use crate::RouteEntry;

/// How many routes a change copies.
const CHUNK: usize = 128;

type RouteChunk = [Option<Arc<RouteEntry>>; CHUNK];

/// Clones share their unchanged chunks. A deeper tree would cost a cache miss for each level.
#[derive(Clone, Default)]
pub struct RouteTable(Vec<Arc<RouteChunk>>);

impl RouteTable {
    #[inline]
    pub fn get(&self, index: usize) -> Option<&Arc<RouteEntry>> {
        self.0.get(index / CHUNK)?[index % CHUNK].as_ref()
    }

    pub fn set(&mut self, index: usize, entry: Option<Arc<RouteEntry>>) {
        while self.0.len() <= index / CHUNK {
            self.0.push(Arc::new([const { None }; CHUNK]));
        }
        Arc::make_mut(&mut self.0[index / CHUNK])[index % CHUNK] = entry;
    }

    /// All routes with their numbers, in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = (usize, &Arc<RouteEntry>)> {
        (0..self.0.len() * CHUNK).filter_map(|index| Some((index, self.get(index)?)))
    }
}
