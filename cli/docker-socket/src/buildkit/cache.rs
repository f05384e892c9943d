//! `--cache-from` and `--cache-to` of a client, in the words of orch's builder.

use orch_notice as notice;

use super::grpc::Status;
use super::message::{Cache, Caches, Texts};
use super::request::{Wanted, ignored, invalid, truth};

/// Adds the client's caches to a build. Those that cannot be used are warnings: the image is the same without them.
pub(super) fn add_caches(wanted: &mut Wanted, caches: &Caches) -> Result<(), Status> {
    let in_registry = |image: &String, mut attributes: Texts| {
        attributes.insert("ref".to_owned(), image.clone());
        Cache { kind: "registry".into(), attributes }
    };
    let imports = caches.import_images.iter().map(|image| in_registry(image, Texts::new()));
    for cache in imports.chain(caches.imports.iter().cloned()) {
        wanted.request.cache_from.extend(location(&cache, "--cache-from", &mut wanted.warnings)?);
    }
    let export = Some(&caches.export_image).filter(|image| !image.is_empty());
    let export = export.map(|image| in_registry(image, caches.export_attributes.clone()));
    for cache in export.iter().chain(&caches.exports) {
        wanted.request.cache_to.extend(location(cache, "--cache-to", &mut wanted.warnings)?);
    }
    Ok(())
}

fn location(cache: &Cache, option: &str, warnings: &mut Vec<String>) -> Result<Option<String>, Status> {
    let kind = &cache.kind;
    if !matches!(kind.as_str(), "registry" | "inline") {
        // A folder is on the client's host, where the builder would take it for one of its own.
        let instead = if kind == "local" { "type=registry, or `orch image build`" } else { "type=registry" };
        warnings.push(notice::cache_type_without_effect(&option, &kind, &instead).into());
        return Ok(None);
    }
    let mut location = format!("type={kind}");
    for (name, value) in &cache.attributes {
        match name.as_str() {
            "ref" | "mode" if value.contains(',') => return Err(invalid(name, value)),
            "ref" | "mode" => location.push_str(&format!(",{name}={value}")),
            "ignore-error" => location.push_str(&format!(",{name}={}", truth(name, value)?)),
            // The form that orch's caches have.
            "image-manifest" | "oci-mediatypes" if truth(name, value)? => {}
            "compression" if value == "zstd" => {}
            _ => warnings.push(ignored(&format!("{name} of {option}"))),
        }
    }
    Ok(Some(location))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::super::request::wanted;
    use super::*;

    fn cache(kind: &str, pairs: &[(&str, &str)]) -> Cache {
        let attributes = pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        Cache { kind: kind.into(), attributes }
    }

    #[test]
    fn caches_in_registries_are_used_and_the_others_are_warned_of() {
        let mut wanted = wanted(&Texts::new(), &Default::default()).unwrap();
        let export = cache("registry", &[("ref", "r.test/c"), ("mode", "max"), ("ignore-error", "1"), ("other", "")]);
        let caches = Caches {
            import_images: vec!["old".into()],
            imports: vec![cache("registry", &[("ref", "r.test/c")]), cache("local", &[("src", "/etc")])],
            exports: vec![export, cache("inline", &[]), cache("gha", &[("token", "hidden")])],
            ..Caches::default()
        };
        add_caches(&mut wanted, &caches).unwrap();
        assert_eq!(wanted.request.cache_from, ["type=registry,ref=old", "type=registry,ref=r.test/c"]);
        assert_eq!(wanted.request.cache_to, ["type=registry,ignore-error=true,mode=max,ref=r.test/c", "type=inline"]);
        assert_eq!(wanted.warnings.len(), 3);
        assert!(!wanted.warnings.concat().contains("hidden"));
        let exports = vec![cache("registry", &[("ref", "a,type=local,dest=/a")])];
        assert!(add_caches(&mut wanted, &Caches { exports, ..Caches::default() }).is_err());
    }
}
