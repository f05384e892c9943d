//! Reads a service from JSON through a `Value`: the large derived reader is compiled once, and the last of two equal keys counts.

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

fn from_json(value: &Value) -> Result<ServiceSpec, serde_path_to_error::Error<serde_json::Error>> {
    let mut track = serde_path_to_error::Track::new();
    let service = ServiceSpec::deserialize(serde_path_to_error::Deserializer::new(value, &mut track));
    service.map_err(|error| serde_path_to_error::Error::new(track.path(), error))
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
