//! Compresses the OpenAPI document, which the executable contains.

use std::fs::File;
use std::io;
use std::path::Path;

fn main() -> io::Result<()> {
    println!("cargo:rerun-if-changed=openapi.json");
    let folder = std::env::var_os("OUT_DIR").ok_or(io::ErrorKind::NotFound)?;
    let mut compressed = flate2::read::GzEncoder::new(File::open("openapi.json")?, flate2::Compression::best());
    io::copy(&mut compressed, &mut File::create(Path::new(&folder).join("openapi.json.gz"))?).map(drop)
}
