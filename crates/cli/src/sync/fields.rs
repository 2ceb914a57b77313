//! Finds what has changed inside of a field: which elements of a list, and which lines of a text.
//!
//! The real values are compared, so that a changed secret is noticed. The result only has the
//! values that may be shown.

use std::collections::{BTreeSet, HashMap};

use schema::Value;

/// A value before or after a change.
#[derive(Clone, Copy)]
pub struct FieldValue<'a> {
    pub real: &'a Value,
    /// The same without secrets.
    pub shown: &'a Value,
}

/// A changed value, without secrets.
#[derive(Debug, PartialEq)]
pub struct FieldChange {
    /// `config.allow`, or `config.targets[1].weight`
    pub path: String,
    pub before: Value,
    pub after: Value,
    /// What a list or a text with several lines has lost and gained. Both are empty for other
    /// values.
    pub removed: Vec<ChangedPart>,
    pub added: Vec<ChangedPart>,
}

/// An element of a list, or a line of a text.
#[derive(Debug, PartialEq)]
pub struct ChangedPart {
    /// Where it is in its list or text, from 0.
    pub index: usize,
    pub value: Value,
}

impl FieldChange {
    pub fn whole(path: &str, before: Value, after: Value) -> Self {
        Self {
            path: path.to_owned(),
            before,
            after,
            removed: Vec::new(),
            added: Vec::new(),
        }
    }
}

impl<'a> FieldValue<'a> {
    fn field(self, name: &str) -> Self {
        Self {
            real: &self.real[name],
            shown: &self.shown[name],
        }
    }

    fn element(self, index: usize) -> Self {
        Self {
            real: &self.real[index],
            shown: &self.shown[index],
        }
    }

    /// The names of an object's fields, unless it is hidden as a whole.
    fn names(self) -> Option<impl Iterator<Item = &'a String>> {
        let fields = self.real.as_object().filter(|_| self.shown.is_object())?;
        Some(fields.keys())
    }

    /// The elements of a list or the lines of a text, each as a real text and as what is shown.
    /// `None` for other values, and for those that are hidden as a whole.
    fn parts(self) -> Option<(Vec<String>, Vec<Value>)> {
        let (real, shown): (Vec<String>, Vec<Value>) = match (self.real, self.shown) {
            (Value::Array(real), Value::Array(shown)) => {
                (real.iter().map(Value::to_string).collect(), shown.clone())
            }
            (Value::String(real), Value::String(shown)) => (
                real.split('\n').map(str::to_owned).collect(),
                shown.split('\n').map(Value::from).collect(),
            ),
            _ => return None,
        };
        (real.len() == shown.len()).then_some((real, shown))
    }

    fn has_lines(self) -> bool {
        self.real.as_str().is_some_and(|text| text.contains('\n'))
    }
}

/// Adds the changes of a field to `found`. The order of a set's elements is no change.
pub fn compare(
    path: &str,
    old: FieldValue<'_>,
    new: FieldValue<'_>,
    is_set: bool,
    found: &mut Vec<FieldChange>,
) {
    if let (Some(old_names), Some(new_names)) = (old.names(), new.names()) {
        let count = found.len();
        for name in BTreeSet::from_iter(old_names.chain(new_names)) {
            let (old, new) = (old.field(name), new.field(name));
            if old.real != new.real {
                compare(&format!("{path}.{name}"), old, new, false, found);
            }
        }
        // Otherwise, the only difference is between a null and a missing field.
        if found.len() > count {
            return;
        }
    }

    let mut change = FieldChange::whole(path, old.shown.clone(), new.shown.clone());
    let are_lists = old.real.is_array() && new.real.is_array();
    let are_texts = old.real.is_string() && new.real.is_string();
    if (are_lists || are_texts && (old.has_lines() || new.has_lines()))
        && let (Some((old_real, old_shown)), Some((new_real, new_shown))) =
            (old.parts(), new.parts())
    {
        let (removed, added) = changed_indexes(&old_real, &new_real, is_set);

        // A record or a piece of code that was edited in its place is compared by itself.
        let is_edited = |index: &usize| {
            let both = [old.element(*index), new.element(*index)];
            both.iter().all(|each| each.real.is_object())
                || both.iter().any(|each| each.has_lines())
        };
        if are_lists && !removed.is_empty() && removed == added && removed.iter().all(is_edited) {
            for index in removed {
                let (old, new) = (old.element(index), new.element(index));
                compare(&format!("{path}[{index}]"), old, new, false, found);
            }
            return;
        }

        change.removed = parts_at(&removed, &old_shown);
        change.added = parts_at(&added, &new_shown);
    }
    found.push(change);
}

fn parts_at(indexes: &[usize], values: &[Value]) -> Vec<ChangedPart> {
    let parts = indexes.iter().map(|&index| ChangedPart {
        index,
        value: values[index].clone(),
    });
    parts.collect()
}

/// The indexes of the parts that only `old` has, and of those that only `new` has. Parts that have
/// moved count as removed and added. This takes linear time, as lists can have 100,000 elements.
fn changed_indexes(old: &[String], new: &[String], is_set: bool) -> (Vec<usize>, Vec<usize>) {
    let is_same = |(old, new): &(&String, &String)| old == new;
    let start = old.iter().zip(new).take_while(is_same).count();
    let (old, new) = (&old[start..], &new[start..]);
    let from_the_end = old.iter().rev().zip(new.iter().rev());
    let end = from_the_end.take_while(is_same).count();
    let (old, new) = (&old[..old.len() - end], &new[..new.len() - end]);

    let (mut removed, kept_in_old) = missing_and_kept(old, new);
    let (mut added, kept_in_new) = missing_and_kept(new, old);
    if !is_set && kept_in_old != kept_in_new {
        (removed, added) = ((0..old.len()).collect(), (0..new.len()).collect());
    }

    for index in removed.iter_mut().chain(&mut added) {
        *index += start;
    }
    (removed, added)
}

/// The indexes of the parts that `others` doesn't have, and the parts that it does have.
fn missing_and_kept<'a>(parts: &'a [String], others: &[String]) -> (Vec<usize>, Vec<&'a String>) {
    let mut available = HashMap::<&str, usize>::new();
    for other in others {
        *available.entry(other).or_default() += 1;
    }

    let (mut missing, mut kept) = (Vec::new(), Vec::new());
    for (index, part) in parts.iter().enumerate() {
        match available.get_mut(part.as_str()) {
            Some(count) if *count > 0 => {
                *count -= 1;
                kept.push(part);
            }
            _ => missing.push(index),
        }
    }
    (missing, kept)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All lists of up to four parts, out of three different ones.
    fn short_lists() -> Vec<Vec<String>> {
        let mut lists = vec![Vec::new()];
        for at in 0..1 + 3 + 9 + 27 {
            for part in ["a", "b", "c"] {
                lists.push([lists[at].clone(), vec![part.to_owned()]].concat());
            }
        }
        lists
    }

    fn without(list: &[String], indexes: &[usize]) -> Vec<String> {
        let kept = (0..list.len()).filter(|index| !indexes.contains(index));
        kept.map(|index| list[index].clone()).collect()
    }

    #[test]
    fn what_is_not_reported_is_the_same_in_both_lists() {
        let lists = short_lists();
        for old in &lists {
            for new in &lists {
                let (removed, added) = changed_indexes(old, new, false);
                assert_eq!(
                    without(old, &removed),
                    without(new, &added),
                    "{old:?} {new:?}"
                );
            }
        }
    }

    #[test]
    fn the_order_of_a_set_is_no_change() {
        let [old, new] = [["a", "b", "c"], ["c", "d", "a"]].map(|set| set.map(str::to_owned));
        assert_eq!(changed_indexes(&old, &new, true), (vec![1], vec![1]));
    }
}
