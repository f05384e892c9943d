//! Reads a service through one function that is not generic. The derived reader is large, and the program would have a copy of it for each
//! crate and each source of JSON.

use orch_lean::json::Objects;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

use super::ServiceSpec;

// `Self::serialize` and `Self::deserialize` are the inherent functions that `#[serde(remote = "Self")]` derives.
impl Serialize for ServiceSpec {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        Self::serialize(self, to)
    }
}

impl<'de> Deserialize<'de> for ServiceSpec {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        match from.is_human_readable() {
            true => from_json(&Value::deserialize(from)?).map_err(D::Error::custom),
            false => Self::deserialize(from),
        }
    }
}

#[inline(never)]
fn from_json(value: &Value) -> Result<ServiceSpec, String> {
    ServiceSpec::deserialize(Objects(value)).map_err(|error| {
        let is_wrong = |(name, field): &(&String, &Value)| {
            ServiceSpec::deserialize(Objects(&Value::from_iter([(name.as_str(), (*field).clone())]))).is_err()
        };
        match value.as_object().into_iter().flatten().find(is_wrong) {
            Some((name, _)) => format!("{name}: {error}"),
            None => error.to_string(),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_names_the_field() {
        let error = serde_json::from_str::<ServiceSpec>(r#"{"image": "a", "platform": 1}"#).unwrap_err().to_string();
        assert!(error.starts_with("platform: invalid type: integer `1`, expected a string"), "{error}");
    }
}
