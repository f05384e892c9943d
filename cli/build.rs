//! Orders the functions of the profile `dist`. The kernel maps 64 KiB or more around each page that a process uses, so scattered functions
//! would make most of the program resident.

use std::env::{VarError, var};

fn main() -> Result<(), VarError> {
    println!("cargo:rerun-if-changed=hot_code.ld");
    // Cargo does not name custom profiles. Others may be linked by gold or mold, which refuse this script.
    if var("OPT_LEVEL")? == "z" {
        println!("cargo:rustc-link-arg-bins=-T{}/hot_code.ld", var("CARGO_MANIFEST_DIR")?);
    }
    Ok(())
}
