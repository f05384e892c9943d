//! `image load`: the documents of an archive, and layers on top of each other.

use std::io::Write;

use orch_engine::image::{ImageStore, UnpackLimits};
use orch_oci::{Digest, Platform};
use serde_json::json;

use crate::input::{SEPARATOR, parts};
use crate::scratch::{Scratch, names};
use crate::tar_seeds::{self, entry, link, with_checksums};

/// Limit of one layer: the default would let a compressed input fill the memory behind the scratch folder.
const MAX_LAYER_BYTES: u64 = 1 << 20;

fn store(scratch: &Scratch) -> ImageStore {
    let limits = UnpackLimits { bytes: MAX_LAYER_BYTES, ..UnpackLimits::default() };
    ImageStore::open_with(scratch.inside(), limits).expect("the folder is empty")
}

/// Nothing is written outside the store, and a refused archive leaves nothing in it. With `saves`, what `save` writes is loaded again.
fn load(archive: &[u8], saves: bool) -> bool {
    let scratch = Scratch::new();
    let first = store(&scratch);
    let result = first.load(archive);
    scratch.assert_nothing_escaped();
    let Ok(loaded) = result else {
        for folder in ["blobs/sha256", "layers", "ingest"] {
            let left = names(&scratch.inside().join(folder));
            assert!(left.is_empty(), "a refused archive has left {left:?} in {folder}");
        }
        return false;
    };
    for image in &loaded {
        first.resolve(&image.id.to_string()).expect("a loaded image can be used");
    }
    if saves && let Some(image) = loaded.last() {
        let mut saved = Vec::new();
        first.save(&[&image.id.to_string()], &mut saved).expect("a loaded image can be saved");
        let other = Scratch::new();
        let again = store(&other).load(saved.as_slice()).expect("a saved image can be loaded");
        assert_eq!(again.iter().map(|image| image.id).collect::<Vec<_>>(), [image.id]);
    }
    true
}

/// Each part of the input is a layer of one image.
pub(crate) fn layers(input: &[u8]) -> bool {
    let layers: Vec<_> = parts(input).into_iter().map(with_checksums).collect();
    let names: Vec<_> = (0..layers.len()).map(|number| number.to_string()).collect();
    let diff_ids: Vec<_> = layers.iter().map(|layer| Digest::of(layer)).collect();
    let config = json!({"os": "linux", "architecture": orch_oci::Platform::host().architecture, "rootfs": {"type": "layers", "diff_ids": diff_ids}});
    let mut members: Vec<_> = names.iter().zip(&layers).map(|(name, layer)| entry(b'0', name, layer)).collect();
    members.push(entry(b'0', "config", config.to_string()));
    members.push(entry(b'0', "manifest.json", json!([{"Config": "config", "Layers": names}]).to_string()));
    load(&members.concat(), false)
}

pub(crate) fn layer_seeds() -> Vec<Vec<u8>> {
    let mut seeds = tar_seeds::all();
    let lower = seeds[0].clone();
    let uppers = [
        seeds[seeds.len() - 1].clone(),
        [entry(b'0', "d/through", "text"), link(b'1', "e", "d/through")].concat(),
        [entry(b'0', "a", "text"), entry(b'5', "c", ""), entry(b'0', ".wh..wh..opq", "")].concat(),
    ];
    seeds.extend(uppers.map(|upper| [lower.clone(), upper].join(SEPARATOR)));
    seeds
}

/// An input without a separator is an archive. Otherwise each part is a member: a line with its name, and its content, or `NAME>TARGET`
/// for a link. `@N` and `#N` stand for the digest and the size of an earlier member, so that documents stay linked when they are mutated.
pub(crate) fn archive(input: &[u8]) -> bool {
    match parts(input).as_slice() {
        [whole] => load(&with_checksums(whole), true),
        members => load(&assembled(members), true),
    }
}

fn assembled(members: &[&[u8]]) -> Vec<u8> {
    let mut earlier: Vec<(Digest, usize)> = Vec::new();
    let mut archive = Vec::new();
    for member in members {
        let mut text = member.to_vec();
        if let Ok(plain) = str::from_utf8(member) {
            let fill = |text: String, (number, (digest, size)): (usize, &(Digest, usize))| {
                text.replace(&format!("@{number}"), &digest.hex()).replace(&format!("#{number}"), &size.to_string())
            };
            text = earlier.iter().take(10).enumerate().fold(plain.to_owned(), fill).into_bytes();
        }
        let mut lines = text.splitn(2, |byte| *byte == b'\n');
        let (name, content) = (lines.next().unwrap_or_default(), with_checksums(lines.next().unwrap_or_default()));
        archive.extend(match name.iter().position(|byte| *byte == b'>') {
            Some(at) => link(b'2', &name[..at], &name[at + 1..]),
            None => entry(b'0', name, &content),
        });
        earlier.push((Digest::of(&content), content.len()));
    }
    archive
}

pub(crate) fn archive_seeds() -> Vec<Vec<u8>> {
    let platform = json!({"os": "linux", "architecture": Platform::host().architecture}).to_string();
    let layer = format!("l/layer.tar\n{}", String::from_utf8_lossy(&entry(b'0', "file", "")));
    let config = format!(
        r#"config
{},"created":"2026-01-02T03:04:05Z","rootfs":{{"type":"layers","diff_ids":["sha256:@0"]}},
"config":{{"Env":["A=b"],"Cmd":["sh"],"Healthcheck":{{"Test":["NONE"],"Interval":1}}}},"history":[{{"created_by":"a"}}]}}"#,
        platform.trim_end_matches('}')
    );
    let descriptor = |kind: &str, member: u8| {
        format!(r#""mediaType":"application/vnd.oci.image.{kind}","digest":"sha256:@{member}","size":#{member}"#)
    };
    let manifest = format!(
        "manifest\n{{\"schemaVersion\":2,\"config\":{{{}}},\"layers\":[{{{}}}]}}",
        descriptor("config.v1+json", 1),
        descriptor("layer.v1.tar", 0)
    );
    let index = |name: &str, entry: String| format!("{name}\n{{\"schemaVersion\":2,\"manifests\":[{{{entry}}}]}}");
    let image = format!("{},\"platform\":{platform}", descriptor("manifest.v1+json", 2));
    let named = descriptor("index.v1+json", 3) + r#","annotations":{"io.containerd.image.name":"example.test/a:1"}"#;
    let (flat, inner, outer) = (index("index.json", image.clone()), index("inner", image), index("index.json", named));
    let docker = r#"manifest.json
[{"Config":"@1.json","RepoTags":["a:1","example.test:5000/b/c:2"],"Layers":["m/layer.tar"]}]"#;
    let links = ["@1.json>config", "m/layer.tar>../l/layer.tar"];
    let archives: [&[&str]; 3] = [
        &[&layer, &config, links[0], links[1], docker],
        &[&layer, &config, &manifest, &flat, links[0], links[1], docker],
        &[&layer, &config, &manifest, &inner, &outer],
    ];
    let archives = archives.map(|members| members.iter().map(|member| member.as_bytes()).collect::<Vec<_>>());
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(&assembled(&archives[0])).expect("writing to memory cannot fail");
    let mut seeds = vec![assembled(&archives[0]), gzip.finish().expect("writing to memory cannot fail")];
    seeds.extend(archives.map(|members| members.join(SEPARATOR)));
    seeds
}
