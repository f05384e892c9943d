//! `x-egress` as a label, so that a container which is created from `inspect` of another keeps the list.

use orch_spec::egress::KEY;
use orch_spec::model::{Data, ServiceSpec};

/// Its value is the entries, separated by spaces.
pub(super) const LABEL: &str = "orch.egress";

pub(super) fn label(spec: &ServiceSpec) -> Option<String> {
    let Data::List(entries) = spec.extensions.get(KEY)? else { return None };
    let texts = entries.iter().filter_map(|it| if let Data::Text(text) = it { Some(text.as_str()) } else { None });
    Some(texts.collect::<Vec<_>>().join(" "))
}

pub(super) fn take_label(spec: &mut ServiceSpec) {
    if let Some(text) = spec.labels.remove(LABEL) {
        let entries = text.split_whitespace().map(|entry| Data::Text(entry.to_owned()));
        spec.extensions.insert(KEY.to_owned(), Data::List(entries.collect()));
    }
}
