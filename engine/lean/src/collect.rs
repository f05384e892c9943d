//! Collects into B-trees. `collect` sorts first, with 5 kB of code for each use.

use std::collections::{BTreeMap, BTreeSet};

/// Alternatives to [`Iterator::collect`].
pub trait Collect: Iterator + Sized {
    /// The pairs as a map. The last value of a key stays.
    fn collect_map<K: Ord, V>(self) -> BTreeMap<K, V>
    where
        Self: Iterator<Item = (K, V)>,
    {
        let mut map = BTreeMap::new();
        map.extend(self);
        map
    }

    /// The pairs as a map, or the first error.
    fn try_collect_map<K: Ord, V, E>(self) -> Result<BTreeMap<K, V>, E>
    where
        Self: Iterator<Item = Result<(K, V), E>>,
    {
        let mut map = BTreeMap::new();
        for pair in self {
            let (key, value) = pair?;
            map.insert(key, value);
        }
        Ok(map)
    }

    /// The items as a set. All uses of `collect` for one type of item share their code, so this is for rare types.
    fn collect_set(self) -> BTreeSet<Self::Item>
    where
        Self::Item: Ord,
    {
        let mut set = BTreeSet::new();
        set.extend(self);
        set
    }
}

impl<I: Iterator> Collect for I {}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn results_equal_those_of_collect(pairs: Vec<(u8, u8)>) {
            let all = || pairs.iter().copied();
            assert_eq!(all().collect_map(), all().collect());
            assert_eq!(all().collect_set(), all().collect());
        let check = |pair: (u8, u8)| if pair.1 < 4 { Err(pair) } else { Ok(pair) };
            assert_eq!(all().map(check).try_collect_map(), all().map(check).collect());
        }
    }
}
