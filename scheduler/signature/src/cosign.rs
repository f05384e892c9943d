//! The two forms of cosign's signatures.

use base64::prelude::{BASE64_STANDARD, Engine};
use orch_oci::{Descriptor, Digest};
use orch_spec::trust::Signer;
use serde_json::Value;

use crate::signer::{check_identity, is_of_key};

/// cosign 2 signs a layer, and puts the signature here.
const ANNOTATION: &str = "dev.cosignproject.cosign/signature";
/// cosign 3 signs a statement of this type. With another one, such as that of an SBOM, it approves of nothing.
const PREDICATE: &str = "https://sigstore.dev/cosign/sign/v1";
const STATEMENT: &str = "application/vnd.in-toto+json";

/// Why a layer is not accepted.
#[derive(Debug, PartialEq, Eq)]
pub enum Mismatch {
    /// It is something else, or damaged.
    NoSignature,
    /// It is a signature, for example "of another key".
    Signature(String),
}

struct Signed {
    message: Vec<u8>,
    signature: Vec<u8>,
    names_image: bool,
    /// With only the parts that were read here, so that no other reader finds another statement in it.
    bundle: Option<String>,
}

fn read(layer: &Descriptor, content: &[u8], image: Digest) -> Option<Signed> {
    let (document, decode) =
        (serde_json::from_slice::<Value>(content).ok()?, |text: &str| BASE64_STANDARD.decode(text).ok());
    if let Some(signature) = layer.annotations.get(ANNOTATION) {
        let names_image = document["critical"]["image"]["docker-manifest-digest"].as_str()? == image.to_string();
        return Some(Signed { message: content.to_vec(), signature: decode(signature)?, names_image, bundle: None });
    }
    let envelope = Some(&document["dsseEnvelope"]).filter(|it| it["payloadType"] == STATEMENT)?;
    let payload = decode(envelope["payload"].as_str()?)?;
    let statement = serde_json::from_slice::<Value>(&payload).ok().filter(|it| it["predicateType"] == PREDICATE)?;
    Some(Signed {
        message: sigstore_verify::types::pae(STATEMENT, &payload),
        signature: decode(envelope["signatures"][0]["sig"].as_str()?)?,
        names_image: statement["subject"].as_array()?.iter().any(|it| it["digest"]["sha256"] == image.hex()),
        bundle: Some(
            Value::from_iter(
                ["mediaType", "verificationMaterial", "dsseEnvelope"].map(|key| (key, document[key].clone())),
            )
            .to_string(),
        ),
    })
}

/// Checks that a layer is a signature of an image by one of these signers.
///
/// # Errors
/// What it is instead.
pub fn verify(layer: &Descriptor, content: &[u8], image: Digest, signers: &[&Signer]) -> Result<(), Mismatch> {
    let signed = read(layer, content, image).ok_or(Mismatch::NoSignature)?;
    let check = |signer: &&Signer| match signer {
        Signer::Key(pem) if is_of_key(pem, &signed.message, &signed.signature) => Ok(()),
        Signer::Key(_) => Err("of another key".to_owned()),
        Signer::Identity { identity, issuer, trusted_root } => {
            let bundle = signed.bundle.as_ref().ok_or("in the form of cosign 2, while an identity needs a bundle")?;
            check_identity(bundle, image, identity, issuer, trusted_root.as_deref())
        }
    };
    let verdict = signers.iter().filter(|_| signed.names_image).map(check).reduce(Result::or);
    verdict.unwrap_or_else(|| Err("for another digest".to_owned())).map_err(Mismatch::Signature)
}
