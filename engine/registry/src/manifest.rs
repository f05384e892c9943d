//! Parses the manifests and indexes of a registry. Refuses other artifacts, and names their type.

use orch_oci::{Descriptor, Manifest, media};
use serde::Deserialize;

/// The `Accept` header for images. Registries convert or refuse other types; the last entry lets an error name the actual type.
pub(crate) const ACCEPT: &str = "application/vnd.oci.image.index.v1+json, application/vnd.oci.image.manifest.v1+json, \
     application/vnd.docker.distribution.manifest.list.v2+json, application/vnd.docker.distribution.manifest.v2+json, */*";

/// Docker's type of configurations.
const DOCKER_CONFIG: &str = "application/vnd.docker.container.image.v1+json";

/// The document that a tag or digest names.
#[derive(Debug)]
pub(crate) enum Document {
    Index(Vec<Descriptor>),
    Image(Manifest),
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct View {
    #[serde(default)]
    schema_version: u32,
    #[serde(default)]
    media_type: String,
    config: Option<Descriptor>,
    layers: Option<Vec<Descriptor>>,
    manifests: Option<Vec<Descriptor>>,
}

/// Parses a document; the error names its actual type.
pub(crate) fn read(content_type: Option<&str>, body: &[u8]) -> Result<Document, String> {
    let content_type =
        content_type.map(|value| value.split(';').next().unwrap_or_default().trim().to_ascii_lowercase());
    // Servers of plain files know no better type.
    let said = content_type.filter(|kind| kind.starts_with("application/vnd.")).unwrap_or_default();
    if said.contains("manifest.v1+") && said.contains("docker") {
        return Err(OLD.to_owned());
    }
    let view: View = serde_json::from_slice(body).map_err(|error| format!("is damaged: {error}"))?;
    if view.schema_version == 1 {
        return Err(OLD.to_owned());
    }
    if !said.is_empty() && !view.media_type.is_empty() && said != view.media_type {
        let inside = crate::answer::printable(&view.media_type);
        return Err(format!("contradicts itself: it was sent as {said}, but says that it is {inside}"));
    }
    let kind = if view.media_type.is_empty() { said } else { view.media_type };
    // BuildKit writes `null` for an image without layers.
    let layers = view.layers.or_else(|| view.config.as_ref().map(|_| Vec::new()));
    match (view.manifests, layers, view.config) {
        // Readers that look at the one or the other would see two different images (CVE-2021-41190).
        (Some(_), Some(_), _) | (Some(_), _, Some(_)) => {
            Err("contradicts itself: it is a manifest and an index at once".to_owned())
        }
        (Some(_), ..) if !matches!(kind.as_str(), "" | media::INDEX | media::DOCKER_LIST) => Err(unknown(&kind)),
        (Some(manifests), None, None) => Ok(Document::Index(manifests)),
        (None, Some(_), Some(_)) if !matches!(kind.as_str(), "" | media::MANIFEST | media::DOCKER_MANIFEST) => {
            Err(unknown(&kind))
        }
        (None, Some(layers), Some(config)) => {
            check_config(&config.media_type)?;
            layers.iter().try_for_each(|layer| check_layer(&layer.media_type))?;
            Ok(Document::Image(Manifest { schema_version: 2, media_type: kind, config, layers }))
        }
        _ if kind.is_empty() => Err("is neither a manifest nor an index".to_owned()),
        _ => Err(unknown(&kind)),
    }
}

const OLD: &str =
    "has the format that registries used before 2016, which is not supported; ask its author to push it again";

fn unknown(kind: &str) -> String {
    format!("is no image, but {}", crate::answer::printable(kind))
}

fn check_config(kind: &str) -> Result<(), String> {
    match kind {
        "" | media::CONFIG | DOCKER_CONFIG | "application/octet-stream" => Ok(()),
        kind if kind.contains("helm") => Err("is no image, but a Helm chart".to_owned()),
        kind if kind.contains("vnd.docker.ai") => Err("is no image, but a model of Docker Model Runner".to_owned()),
        kind => Err(unknown(kind)),
    }
}

/// Refuses media types that are no file system layers. Compression is detected from the bytes, not from the type.
fn check_layer(kind: &str) -> Result<(), String> {
    let refuse = |what: &str| Err(format!("has a layer that {what} ({})", crate::answer::printable(kind)));
    match kind {
        kind if kind.contains("encrypted") => refuse("is encrypted, which is not supported"),
        kind if kind.contains("erofs") => refuse("is a file system image, which is not supported"),
        kind if kind.is_empty() || kind.contains("tar") || kind == "application/octet-stream" => Ok(()),
        _ => refuse("holds no files for containers"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEX: &str = "sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

    fn image(own: &str, config: &str, layer: &str) -> String {
        format!(
            r#"{{"schemaVersion":2,"mediaType":"{own}","config":{{"mediaType":"{config}","digest":"{HEX}","size":1}},
               "layers":[{{"mediaType":"{layer}","digest":"{HEX}","size":1}}]}}"#
        )
    }

    #[test]
    fn images_of_both_families_are_read() {
        for (kind, config, layer) in [
            (media::MANIFEST, media::CONFIG, media::LAYER_GZIP),
            (media::MANIFEST, media::CONFIG, media::LAYER_ZSTD),
            (media::DOCKER_MANIFEST, DOCKER_CONFIG, "application/vnd.docker.image.rootfs.diff.tar.gzip"),
            (media::DOCKER_MANIFEST, DOCKER_CONFIG, "application/vnd.docker.image.rootfs.foreign.diff.tar.gzip"),
            ("", "", ""),
        ] {
            let body = image(kind, config, layer);
            for content_type in
                [None, Some("application/json; charset=utf-8"), Some(&*format!("{kind}; charset=utf-8"))]
            {
                assert!(
                    matches!(read(content_type, body.as_bytes()), Ok(Document::Image(_))),
                    "{kind} {content_type:?}"
                );
            }
        }
        let index = br#"{"schemaVersion":2,"manifests":[]}"#;
        assert!(matches!(read(Some(media::INDEX), index), Ok(Document::Index(_))));
    }

    #[test]
    fn artifacts_that_are_no_images_are_refused_by_type() {
        let good = image(media::MANIFEST, media::CONFIG, media::LAYER_GZIP);
        for (content_type, body, reason) in [
            (Some("application/vnd.docker.distribution.manifest.v1+prettyjws"), "{}".to_owned(), "push it again"),
            (None, r#"{"schemaVersion":1,"fsLayers":[]}"#.to_owned(), "push it again"),
            (Some(media::DOCKER_MANIFEST), good.clone(), "contradicts itself"),
            (None, good.replace(r#""layers""#, r#""manifests":[],"layers""#), "at once"),
            (None, image(media::MANIFEST, "application/vnd.cncf.helm.config.v1+json", ""), "Helm chart"),
            (None, image(media::MANIFEST, "application/vnd.oci.empty.v1+json", ""), "vnd.oci.empty"),
            (
                None,
                image(media::MANIFEST, media::CONFIG, "application/vnd.oci.image.layer.v1.tar+gzip+encrypted"),
                "encrypted",
            ),
            (None, image(media::MANIFEST, media::CONFIG, "application/vnd.in-toto+json"), "in-toto"),
            (None, image(media::INDEX, media::CONFIG, ""), "image.index"),
            (None, "{}".to_owned(), "neither"),
            (None, "<html>".to_owned(), "damaged"),
            (None, good.replace("sha256:", "sha256:../"), "damaged"),
            (None, format!("{}1{}", r#"{"a":"#.repeat(5000), "}".repeat(5000)), "neither"),
        ] {
            let error = read(content_type, body.as_bytes()).unwrap_err();
            assert!(error.contains(reason), "{reason}: {error}");
        }
    }
}
