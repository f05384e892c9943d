//! The tables that nodes share, merged from the rows of their sources.

use std::collections::BTreeMap;
use std::sync::Arc;

use orch_spec::assignment::{NetworkName, Row, Table, Topic};

/// Rows as they are derived: in any order, and possibly repeated.
#[derive(Debug, Default)]
pub(crate) struct Rows(BTreeMap<Topic, Vec<Row>>);

impl Rows {
    pub(crate) fn of(&mut self, topic: Topic) -> &mut Vec<Row> {
        self.0.entry(topic).or_default()
    }

    pub(crate) fn of_network(&mut self, name: &NetworkName) -> &mut Vec<Row> {
        self.of(Topic::Network(name.clone()))
    }
}

/// What rows are derived from.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Source {
    /// Nodes, networks and the ingress.
    Cluster,
    Stack(String),
}

/// A table has the rows of all sources. It stays the same allocation until one of them changes it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Tables {
    sources: BTreeMap<Source, BTreeMap<Topic, Table>>,
    merged: BTreeMap<Topic, Arc<Table>>,
}

impl Tables {
    /// `None` = it is empty.
    pub(crate) fn get(&self, topic: &Topic) -> Option<&Arc<Table>> {
        self.merged.get(topic)
    }

    /// Replaces all rows of a source.
    pub(crate) fn set(&mut self, source: Source, Rows(mut rows): Rows) {
        let mut own = self.sources.remove(&source).unwrap_or_default();
        for topic in rows.keys() {
            own.entry(topic.clone()).or_default();
        }
        own.retain(|topic, table| {
            self.update(topic, table, rows.remove(topic).unwrap_or_default());
            !table.is_empty()
        });
        if !own.is_empty() {
            self.sources.insert(source, own);
        }
    }

    /// Brings the rows of one source up to date, while `sources` has only the others.
    fn update(&mut self, topic: &Topic, own: &mut Table, present: Vec<Row>) {
        let (removed, added) = compare(own, present);
        if removed.is_empty() && added.is_empty() {
            return;
        }
        let others = Vec::from_iter(self.sources.values().filter_map(|tables| tables.get(topic)));
        let merged = Arc::make_mut(self.merged.entry(topic.clone()).or_default());
        for row in &removed {
            own.remove(row);
            if !others.iter().any(|other| other.contains(row)) {
                merged.remove(row);
            }
        }
        own.extend(added.iter().cloned());
        merged.extend(added);
        if merged.is_empty() {
            self.merged.remove(topic);
        }
    }
}

/// The rows that only the former table has, and those that only the present one has.
fn compare(former: &Table, mut present: Vec<Row>) -> (Vec<Arc<Row>>, Vec<Arc<Row>>) {
    // The stable sort makes use of the long runs that are in order already.
    present.sort();
    present.dedup();
    let (mut former, mut removed, mut added) = (former.iter().peekable(), Vec::new(), Vec::new());
    for row in present {
        removed.extend(std::iter::from_fn(|| former.next_if(|it| ***it < row)).cloned());
        if former.next_if(|it| ***it == row).is_none() {
            added.push(Arc::new(row));
        }
    }
    removed.extend(former.cloned());
    (removed, added)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(tables: &mut Tables, stack: &str, names: &[&str]) -> Option<Arc<Table>> {
        let mut rows = Rows::default();
        rows.of(Topic::Ports).extend(names.iter().map(|name| Row::Name((*name).to_owned(), None)));
        tables.set(Source::Stack(stack.to_owned()), rows);
        tables.get(&Topic::Ports).cloned()
    }

    #[test]
    fn row_stays_until_its_last_source_drops_it() {
        let mut tables = Tables::default();
        let only_shared = set(&mut tables, "a", &["shared"]);
        let both = set(&mut tables, "b", &["shared", "own"]).unwrap();
        assert_eq!(both.len(), 2);
        assert!(Arc::ptr_eq(&both, &set(&mut tables, "b", &["own", "shared", "own"]).unwrap()), "nothing has changed");
        assert_eq!(set(&mut tables, "b", &[]), only_shared);
        assert_eq!(set(&mut tables, "a", &[]), None);
    }
}
