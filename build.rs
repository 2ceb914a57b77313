//! Has the linker put the functions that a node runs side by side in release builds, so that the
//! node maps fewer pages of the program. See "Memory" in docs/performance.md.

use std::env;
use std::path::Path;
use std::process::Command;

const FUNCTIONS: &str = "loadtest/functions.txt";

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if variable("PROFILE") != "release" {
        return;
    }
    println!("cargo::rerun-if-changed={FUNCTIONS}");
    let list = Path::new(&variable("CARGO_MANIFEST_DIR")).join(FUNCTIONS);
    // names depend on the compiler and on dependencies, so some may not exist
    let argument = format!(
        "-Wl,--symbol-ordering-file={},--no-warn-symbol-ordering",
        list.display()
    );
    if linker_accepts(&argument) {
        println!("cargo::rustc-link-arg-bins={argument}");
    }
}

/// Links an empty program as Cargo would. lld can order functions, but GNU ld can't.
fn linker_accepts(argument: &str) -> bool {
    let folder = variable("OUT_DIR");
    let source = Path::new(&folder).join("empty.rs");
    std::fs::write(&source, "fn main() {}").expect("Cargo has created the folder");
    let flags = variable("CARGO_ENCODED_RUSTFLAGS");
    let linker = env::var("RUSTC_LINKER").map(|path| format!("-Clinker={path}"));
    Command::new(variable("RUSTC"))
        .arg(source)
        .args(["--out-dir", &folder, "--target", &variable("TARGET")])
        .args(linker)
        .args(flags.split_terminator('\x1f'))
        .arg(format!("-Clink-arg={argument}"))
        .output()
        .is_ok_and(|linked| linked.status.success())
}

fn variable(name: &str) -> String {
    env::var(name).expect("Cargo sets it for build scripts")
}
