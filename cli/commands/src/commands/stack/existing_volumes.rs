//! The volumes of a stack file that the host has already: those of an earlier `up`, of an import, and of Docker's API.

use orch_api::client::Client;
use orch_api::routes;
use orch_spec::model::StackSpec;
use std::collections::BTreeMap;

use crate::exit::{Exit, Failure};

/// Returns their names.
///
/// # Errors
/// When the file gives one of them other `driver_opts`, so that its containers would not find the data. The control plane refuses that
/// only for volumes that it has a record of.
pub(crate) async fn check<'a>(client: &Client, spec: &'a StackSpec) -> Result<Vec<&'a str>, Failure> {
    let text = |options: &BTreeMap<String, String>| {
        let set = options.iter().filter(|(_, value)| !value.is_empty());
        let pairs: Vec<String> = set.map(|(key, value)| format!("{key}: {value}")).collect();
        format!("{{{}}}", pairs.join(", "))
    };
    let mut existing = Vec::new();
    for volume in spec.volumes.values().filter(|volume| !volume.external) {
        let name = volume.name.as_str();
        let Ok(present) = client.call(&routes::NODE_VOLUME, [name], &()).await else { continue };
        let (has, wants) = (text(&present.options), text(&volume.driver_opts));
        if has != wants && client.call(&routes::VOLUME, [name], &()).await.is_err() {
            let why = format!("volume {name} exists with the `driver_opts` {has}, and the stack file has {wants}");
            return Err(Failure::new(Exit::Failed, why).hint(
                "write the volume's options into the file to keep its data, or give the file's volume another `name`",
            ));
        }
        existing.push(name);
    }
    Ok(existing)
}
