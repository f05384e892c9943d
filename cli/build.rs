//! Links orch statically when cargo has not read `.cargo/config.toml`, as in `cargo install --git`. orch must be static, because it runs
//! inside containers as their init process.
//!
//! A build script cannot set rustc's `crt-static`, so rustc still asks the linker for the shared C libraries. The linker first searches
//! a folder made here, in which each of those names is a linker script that leads to the static library.

use std::env::var;
use std::error::Error;
use std::path::Path;
use std::process::Command;

/// The libraries that Rust's standard library names, and the archives that replace them.
const LIBRARIES: &[(&str, &[&str])] = &[
    ("gcc_s", &["libgcc_eh.a", "libgcc.a"]),
    ("c", &["libc.a", "libgcc_eh.a", "libgcc.a"]),
    ("m", &["libm.a"]),
    ("dl", &["libdl.a"]),
    ("pthread", &["libpthread.a"]),
    ("rt", &["librt.a"]),
    ("util", &["libutil.a"]),
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=build.rs");
    let is_static = var("CARGO_CFG_TARGET_FEATURE")?.split(',').any(|feature| feature == "crt-static");
    if is_static || var("CARGO_CFG_TARGET_ENV")? != "gnu" {
        return Ok(());
    }
    let folder = var("OUT_DIR")?;
    for (name, archives) in LIBRARIES {
        let paths: Vec<String> = archives.iter().map(|archive| find(archive)).collect::<Result<_, _>>()?;
        std::fs::write(format!("{folder}/lib{name}.a"), format!("GROUP(\"{}\")\n", paths.join("\" \"")))?;
    }
    println!("cargo:rustc-link-search=native={folder}");
    println!("cargo:rustc-link-arg-bins=-static");
    println!("cargo:rustc-link-arg-bins=-no-pie");
    Ok(())
}

/// The path of a static library, as the C compiler knows it.
fn find(archive: &str) -> Result<String, Box<dyn Error>> {
    let compiler = var("RUSTC_LINKER").unwrap_or_else(|_| "cc".to_owned());
    let found = Command::new(compiler).arg(format!("-print-file-name={archive}")).output()?;
    let path = String::from_utf8(found.stdout)?.trim().to_owned();
    if !Path::new(&path).is_absolute() {
        return Err(format!("{archive} is missing: install the static C library (libc6-dev or glibc-static)").into());
    }
    Ok(path)
}
