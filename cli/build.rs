//! Orders the functions of the profile `dist`. The kernel maps 64 KiB or more around each page that a process uses, so scattered functions
//! would make most of the program resident.

use std::env::var;

/// Each line names an object file of the C library, or how the names of Rust functions begin. `[name]` begins a group.
const HOT_CODE: &str = include_str!("hot_code.txt");

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=hot_code.txt");
    // Cargo does not name custom profiles. Others may be linked by gold or mold, which refuse this script.
    if var("OPT_LEVEL")? == "z" {
        let sections: String = HOT_CODE.lines().filter(|line| !line.starts_with('#')).map(sections).collect();
        let script = format!("{}/hot_code.ld", var("OUT_DIR")?);
        std::fs::write(&script, format!("SECTIONS {{ .text.hot : {{\n{sections}}} }} INSERT BEFORE .text;\n"))?;
        println!("cargo:rustc-link-arg-bins=-T{script}");
        // Merges identical functions. Only for this target does Rust link with lld.
        if var("TARGET")? == "x86_64-unknown-linux-gnu" {
            println!("cargo:rustc-link-arg-bins=-Wl,--icf=all");
        }
    }
    Ok(())
}

fn sections(name: &str) -> String {
    // The linker merges functions only within a section, so it cannot move one into another group.
    if let Some(group) = name.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        return format!("}} .text.hot.{group} : {{\n");
    }
    match name.starts_with("_ZN") || name.starts_with("_R") {
        // The read-only data of a function are its jump tables.
        true => format!("*(.text.{name}* .text.unlikely.{name}* .rodata.{name}*)\n"),
        false => format!("*libc.a:{name}(.text .text.*)\n"),
    }
}
