//! Chooses the image of an index for a platform.

use orch_oci::{Descriptor, Platform};

/// Why no image of an index was chosen: the platforms that there are.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct NoImage(pub(crate) Vec<String>);

/// Variants that run on a platform, the best first. An empty one is an image that names none.
fn variants(wanted: &Platform) -> Vec<&str> {
    match (wanted.architecture.as_str(), wanted.variant.as_str()) {
        ("arm", "" | "v7") => vec!["v7", "v6", "v5", ""],
        ("arm", "v6") => vec!["v6", "v5", ""],
        ("arm64", "" | "v8") => vec!["v8", ""],
        ("amd64", "" | "v1") if *wanted == Platform::host() => amd64_levels(),
        ("amd64", "v4") => vec!["v4", "v3", "v2", "v1", ""],
        ("amd64", "v3") => vec!["v3", "v2", "v1", ""],
        ("amd64", "v2") => vec!["v2", "v1", ""],
        ("amd64", "" | "v1") => vec!["v1", ""],
        (_, "") => vec![""],
        (_, variant) => vec![variant, ""],
    }
}

/// The levels of x86-64 that this CPU has, the lowest first: other nodes get the image from here, and their CPUs may have
/// less.
#[cfg(target_arch = "x86_64")]
fn amd64_levels() -> Vec<&'static str> {
    use std::is_x86_feature_detected as has;
    let v2 = has!("sse4.2") && has!("popcnt") && has!("ssse3");
    let v3 = v2
        && has!("avx2")
        && has!("bmi1")
        && has!("bmi2")
        && has!("fma")
        && has!("f16c")
        && has!("lzcnt")
        && has!("movbe");
    let v4 = v3 && has!("avx512f") && has!("avx512bw") && has!("avx512cd") && has!("avx512dq") && has!("avx512vl");
    let levels = [(true, "v1"), (true, ""), (v2, "v2"), (v3, "v3"), (v4, "v4")];
    levels.into_iter().filter(|(has, _)| *has).map(|(_, level)| level).collect()
}

#[cfg(not(target_arch = "x86_64"))]
fn amd64_levels() -> Vec<&'static str> {
    vec!["v1", ""]
}

/// Whether an image that says it is for `image` runs on `wanted`. One that says nothing may.
pub(crate) fn runs_on(image: &Platform, wanted: &Platform) -> bool {
    let (image, wanted) = (image.normalized(), &wanted.normalized());
    image.architecture.is_empty()
        || (image.os == wanted.os || image.os.is_empty())
            && image.architecture == wanted.architecture
            && variants(wanted).contains(&image.variant.as_str())
}

/// The entry of an index that runs best on `wanted`.
pub(crate) fn choose<'a>(entries: &'a [Descriptor], wanted: &Platform) -> Result<&'a Descriptor, NoImage> {
    // Signatures and provenance are beside the images in the same list.
    let images: Vec<&Descriptor> = entries
        .iter()
        .filter(|entry| !entry.annotations.contains_key("vnd.docker.reference.type"))
        .filter(|entry| entry.platform.as_ref().is_none_or(|platform| platform.os != "unknown"))
        .collect();
    let wanted = &wanted.normalized();
    let with = |variant: &str| {
        images.iter().copied().find(|entry| {
            entry.platform.as_ref().map(Platform::normalized).is_some_and(|platform| {
                platform.os == wanted.os && platform.architecture == wanted.architecture && platform.variant == variant
            })
        })
    };
    if let Some(found) = variants(wanted).into_iter().find_map(with) {
        return Ok(found);
    }
    // A manually created index may leave the platform to the image's configuration, which is checked next.
    if let Some(unnamed) = images.iter().find(|entry| entry.platform.is_none()) {
        return Ok(unnamed);
    }
    let mut available: Vec<String> =
        images.iter().filter_map(|entry| entry.platform.as_ref()).map(ToString::to_string).collect();
    available.dedup();
    Err(NoImage(available))
}

#[cfg(test)]
mod tests {
    use orch_oci::Digest;

    use super::*;

    fn index(platforms: &[&str]) -> Vec<Descriptor> {
        let entry = |text: &&str| Descriptor {
            media_type: String::new(),
            digest: Digest::of(text.as_bytes()),
            size: 1,
            platform: Platform::parse(text),
            annotations: Default::default(),
        };
        platforms.iter().map(entry).collect()
    }

    #[test]
    fn the_best_variant_that_runs_is_chosen() {
        for (wanted, available, chosen) in [
            ("linux/arm64", &["linux/amd64", "linux/arm64/v8"][..], "linux/arm64/v8"),
            ("linux/arm64/v8", &["linux/arm64"], "linux/arm64"),
            ("linux/arm/v7", &["linux/arm/v5", "linux/arm/v6"], "linux/arm/v6"),
            ("linux/arm/v6", &["linux/arm/v7", "linux/arm/v5"], "linux/arm/v5"),
            ("linux/amd64", &["linux/amd64/v3", "linux/amd64/v2", "linux/amd64"], "linux/amd64"),
            ("linux/amd64/v2", &["linux/amd64/v3", "linux/amd64"], "linux/amd64"),
            ("linux/s390x", &["unknown/unknown", "linux/s390x"], "linux/s390x"),
            ("windows/amd64", &["linux/amd64", "windows/amd64"], "windows/amd64"),
        ] {
            let index = index(available);
            let found = choose(&index, &Platform::parse(wanted).unwrap()).unwrap();
            assert_eq!(found.platform.as_ref().unwrap().to_string(), chosen, "{wanted}");
        }
    }

    #[test]
    fn unsupported_platforms_are_listed() {
        let index = index(&["linux/amd64", "linux/arm/v7", "unknown/unknown"]);
        let wanted = Platform::parse("linux/riscv64").unwrap();
        assert_eq!(choose(&index, &wanted), Err(NoImage(vec!["linux/amd64".into(), "linux/arm/v7".into()])));
    }
}
