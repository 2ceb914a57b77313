//! Compiles as long as all public Rust paths of the releases exist. `record/rust_paths.py` has
//! written the included files, which have a `use` declaration for each path.
//!
//! If one of them fails to compile, don't edit it. Restore the path as `docs/formats.md` describes.

#![allow(unused_imports, reason = "naming them is the test")]

use super::RELEASES;

mod release_008ec616 {
    include!("fixtures/008ec616/paths.txt");
}

mod release_741415d9 {
    include!("fixtures/741415d9/paths.txt");
}

#[test]
fn the_paths_of_each_release_are_compiled() {
    for version in RELEASES {
        let line = format!("include!(\"fixtures/{version}/paths.txt\");");
        assert!(include_str!("rust_paths.rs").contains(&line), "add {line}");
    }
}
