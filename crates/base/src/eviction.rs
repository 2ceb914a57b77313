//! Decides which entries a full table drops, so that it harms whoever has filled it.

use std::cmp::Reverse;

/// An entry that a table could drop.
pub struct EvictionCandidate<Key, Group> {
    pub key: Key,
    /// The user of the table that the entry belongs to.
    pub group: Group,
    /// How much would be lost with the entry, compared with others of its group.
    pub weight: i64,
}

/// How many of its entries a full table should drop. It frees an eighth of its capacity, so that it
/// rarely has to be searched.
pub fn excess(entries: usize, capacity: usize) -> usize {
    entries.saturating_sub(capacity - capacity.div_ceil(8))
}

/// Chooses up to `count` entries. Each is the lightest of the group that then has the most entries.
pub fn choose<Key, Group: Ord + Copy>(
    candidates: impl Iterator<Item = EvictionCandidate<Key, Group>>,
    count: usize,
) -> Vec<Key> {
    let mut candidates = Vec::from_iter(candidates);
    candidates.sort_unstable_by_key(|entry| (entry.group, Reverse(entry.weight)));

    // An entry's rank is its position in its group, so only large groups have high ranks.
    let mut ranked = Vec::with_capacity(candidates.len());
    let (mut group, mut rank) = (None, 0_usize);
    for entry in candidates {
        if group != Some(entry.group) {
            (group, rank) = (Some(entry.group), 0);
        }
        rank += 1;
        ranked.push((rank, entry.key));
    }

    if count < ranked.len() {
        ranked.select_nth_unstable_by_key(count, |(rank, _)| Reverse(*rank));
        ranked.truncate(count);
    }
    ranked.into_iter().map(|(_, key)| key).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(count: usize) -> Vec<(char, i64)> {
        let entries = [('a', 9), ('b', 1), ('a', 7), ('a', 6), ('b', 2), ('a', 8)];
        let candidates = entries.map(|(group, weight)| EvictionCandidate {
            key: (group, weight),
            group,
            weight,
        });

        let mut keys = choose(candidates.into_iter(), count);
        keys.sort_unstable();
        keys
    }

    #[test]
    fn the_largest_group_loses_its_lightest_entries() {
        assert_eq!(chosen(2), [('a', 6), ('a', 7)]);
    }

    #[test]
    fn groups_of_the_same_size_lose_equally() {
        assert_eq!(chosen(4), [('a', 6), ('a', 7), ('a', 8), ('b', 1)]);
    }

    #[test]
    fn any_count_is_accepted() {
        assert_eq!([0, 6, 7].map(|count| chosen(count).len()), [0, 6, 6]);
    }
}
