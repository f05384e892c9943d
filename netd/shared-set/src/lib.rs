//! A sorted set whose clones share memory, so that the difference of two versions is found without reading what they share.
#![forbid(unsafe_code)]

use std::cmp::Ordering;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A change copies one chunk, and a clone one pointer for each. This is about the square root of the rows of a large network.
const MAX_CHUNK_ITEMS: usize = if cfg!(test) { 4 } else { 256 };

type Chunk<T> = Arc<Vec<Arc<T>>>;

/// See the crate. In JSON it is a list.
pub struct SharedSet<T> {
    /// In order, and none is empty.
    chunks: Vec<Chunk<T>>,
}

/// What turns one set into another, in order.
#[derive(Debug)]
pub struct SetChange<'s, T> {
    /// The items that only the former set has.
    pub removed: Vec<&'s T>,
    /// The items that only the later set has.
    pub added: Vec<&'s T>,
}

impl<'s, T> SetChange<'s, T> {
    /// The removed items, then the added ones.
    pub fn items(&self) -> impl Iterator<Item = &'s T> {
        self.removed.iter().chain(&self.added).copied()
    }
}

impl<T> SharedSet<T> {
    /// An empty set.
    pub const fn new() -> Self {
        Self { chunks: Vec::new() }
    }

    /// Number of items.
    pub fn len(&self) -> usize {
        self.chunks.iter().map(|chunk| chunk.len()).sum()
    }

    /// Whether it has no item.
    pub fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    /// Removes all items.
    pub fn clear(&mut self) {
        self.chunks.clear();
    }

    /// All items in order.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.chunks.iter().flat_map(|chunk| chunk.iter()).map(|item| &**item)
    }

    /// The items for which `compare` returns `Equal`. It must agree with their order, as in a binary search.
    pub fn range(&self, compare: impl Fn(&T) -> Ordering) -> impl Iterator<Item = &T> {
        let (chunk, place) = self.find(&compare);
        let rest = self.chunks[chunk..].iter().flat_map(|chunk| chunk.iter()).skip(place);
        rest.map(|item| &**item).take_while(move |item| compare(item).is_eq())
    }

    /// The chunk and the place of the first item that is not less, or the end of the last chunk.
    fn find(&self, compare: impl Fn(&T) -> Ordering) -> (usize, usize) {
        let Some((_, others)) = self.chunks.split_last() else { return (0, 0) };
        let chunk = others.partition_point(|chunk| chunk.last().is_some_and(|last| compare(last).is_lt()));
        (chunk, self.chunks[chunk].partition_point(|item| compare(item).is_lt()))
    }

    fn get(&self, (chunk, place): (usize, usize)) -> Option<&Arc<T>> {
        self.chunks.get(chunk)?.get(place)
    }

    fn after(&self, (chunk, place): (usize, usize)) -> (usize, usize) {
        if place + 1 < self.chunks[chunk].len() { (chunk, place + 1) } else { (chunk + 1, 0) }
    }
}

impl<T: Ord> SharedSet<T> {
    /// Where an item is, or where it belongs.
    fn search(&self, item: &T) -> Result<(usize, usize), (usize, usize)> {
        let found = self.find(|other| other.cmp(item));
        if self.get(found).is_some_and(|other| **other == *item) { Ok(found) } else { Err(found) }
    }

    /// Whether it has this item.
    pub fn contains(&self, item: &T) -> bool {
        self.search(item).is_ok()
    }

    /// Returns whether the item is new.
    pub fn insert(&mut self, item: T) -> bool {
        let Err((chunk, place)) = self.search(&item) else { return false };
        if self.chunks.is_empty() {
            self.chunks.push(Chunk::default());
        }
        let items = Arc::make_mut(&mut self.chunks[chunk]);
        items.insert(place, Arc::new(item));
        if items.len() >= MAX_CHUNK_ITEMS {
            let half = items.split_off(MAX_CHUNK_ITEMS / 2);
            self.chunks.insert(chunk + 1, Arc::new(half));
        }
        true
    }

    /// Returns whether it had the item.
    pub fn remove(&mut self, item: &T) -> bool {
        let Ok((chunk, place)) = self.search(item) else { return false };
        Arc::make_mut(&mut self.chunks[chunk]).remove(place);
        if self.chunks[chunk].is_empty() {
            self.chunks.remove(chunk);
        }
        true
    }

    /// What turns this set into the later one.
    pub fn change_to<'s>(&'s self, later: &'s Self) -> SetChange<'s, T> {
        let mut change = SetChange { removed: Vec::new(), added: Vec::new() };
        let (mut old, mut new) = ((0, 0), (0, 0));
        loop {
            let chunks = self.chunks.get(old.0).zip(later.chunks.get(new.0));
            if chunks.is_some_and(|(one, other)| Arc::ptr_eq(one, other)) {
                (old, new) = ((old.0 + 1, 0), (new.0 + 1, 0));
                continue;
            }
            match (self.get(old), later.get(new)) {
                (Some(one), Some(other)) if one == other => (old, new) = (self.after(old), later.after(new)),
                (Some(one), other) if other.is_none_or(|other| one < other) => {
                    change.removed.push(&**one);
                    old = self.after(old);
                }
                (_, Some(other)) => {
                    change.added.push(&**other);
                    new = later.after(new);
                }
                (_, None) => return change,
            }
        }
    }
}

impl<T> Default for SharedSet<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> Clone for SharedSet<T> {
    fn clone(&self) -> Self {
        Self { chunks: self.chunks.clone() }
    }
}

impl<T: Ord> PartialEq for SharedSet<T> {
    fn eq(&self, other: &Self) -> bool {
        self.change_to(other).items().next().is_none()
    }
}

impl<T: Ord> Eq for SharedSet<T> {}

impl<T: Ord> Ord for SharedSet<T> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.iter().cmp(other.iter())
    }
}

impl<T: Ord> PartialOrd for SharedSet<T> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<T: std::fmt::Debug> std::fmt::Debug for SharedSet<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

impl<T: Ord> Extend<T> for SharedSet<T> {
    fn extend<I: IntoIterator<Item = T>>(&mut self, items: I) {
        items.into_iter().for_each(|item| _ = self.insert(item));
    }
}

impl<T: Ord> FromIterator<T> for SharedSet<T> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        let mut set = Self::new();
        set.extend(items);
        set
    }
}

impl<T: Serialize> Serialize for SharedSet<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Vec::from_iter(self.iter()).serialize(serializer)
    }
}

impl<'de, T: Ord + Deserialize<'de>> Deserialize<'de> for SharedSet<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Vec::deserialize(deserializer).map(Self::from_iter)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn all_versions_agree_with_a_plain_set(steps in prop::collection::vec((any::<bool>(), 0..40u8), 0..120)) {
            let (mut set, mut plain, mut versions) = (SharedSet::new(), BTreeSet::new(), Vec::new());
            for (adds, item) in steps {
                versions.push((set.clone(), plain.clone()));
                match adds {
                    true => prop_assert_eq!(set.insert(item), plain.insert(item)),
                    false => prop_assert_eq!(set.remove(&item), plain.remove(&item)),
                }
                let tens = item / 10;
                prop_assert!(set.range(|it| (it / 10).cmp(&tens)).eq(plain.range(tens * 10..tens * 10 + 10)));
            }
            prop_assert_eq!(&set, &SharedSet::from_iter(plain.clone()));
            for (former, former_plain) in &versions {
                prop_assert!(former.iter().eq(former_plain));
                let change = former.change_to(&set);
                prop_assert_eq!(change.removed, Vec::from_iter(former_plain.difference(&plain)));
                prop_assert_eq!(change.added, Vec::from_iter(plain.difference(former_plain)));
            }
        }
    }
}
