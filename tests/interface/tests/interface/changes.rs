//! Which changes count as breaks, shown with small workspaces.

use troop_interface::{
    Interface, Workspace, breaks, new_exhaustive_types, record, unreleased_compat_paths,
};

/// Reads a workspace with the crates `troop` and `inner`.
fn workspace(troop: &str, inner: &str) -> anyhow::Result<Workspace> {
    read_files(&[
        ("Cargo.toml", r#"inner = { path = "inner" }"#),
        ("src/lib.rs", troop),
        ("inner/Cargo.toml", ""),
        ("inner/src/lib.rs", inner),
    ])
}

/// Reads a workspace that consists of these paths and texts.
fn read_files(files: &[(&str, &str)]) -> anyhow::Result<Workspace> {
    let folder = tempfile::tempdir()?;
    for (path, text) in files {
        let file = folder.path().join(path);
        std::fs::create_dir_all(file.parent().expect("a folder"))?;
        std::fs::write(file, text)?;
    }
    Workspace::read(folder.path())
}

/// Records a workspace, and checks that the text of the recording loses nothing.
fn interface(troop: &str, inner: &str) -> Interface {
    let workspace = workspace(troop, inner).expect("a workspace");
    let interface = record(&workspace, &["troop"]).expect("an interface");
    assert_eq!(
        interface
            .to_string()
            .parse::<Interface>()
            .expect("an interface"),
        interface
    );
    interface
}

/// Replaces a text in a crate that `troop` re-exports, and checks which breaks that causes.
#[track_caller]
fn check(code: &str, (old, new): (&str, &str), expected: &[&str]) {
    assert!(code.contains(old), "the code lacks `{old}`");
    let before = interface("pub use inner::*;", code);
    let after = interface("pub use inner::*;", &code.replace(old, new));

    let found = Vec::from_iter(breaks(&before, &after).iter().map(ToString::to_string));
    assert_eq!(found, expected);
}

#[test]
fn a_function_keeps_its_types_but_not_the_names_of_its_parameters() {
    let code = "pub const fn f<Key: Copy>(key: Key) -> Result<(), u32> {}";
    let changed = &["troop::f: signature has changed"];

    check(code, ("u32", "String"), changed);
    check(code, ("Copy", "Copy + Send"), changed);
    check(
        code,
        ("const ", ""),
        &["troop::f: constness of signature is gone"],
    );
    check(code, ("pub", "pub(crate)"), &["troop::f: the path is gone"]);
    check(
        code,
        ("pub", "#[cfg(test)] pub"),
        &["troop::f: the path is gone"],
    );
    check(code, ("key: Key", "mut other: Key,"), &[]);
    check(code, ("Key", "K"), &[]);
    check("pub type F = fn(key: u8);", ("key: ", ""), &[]);
}

#[test]
fn an_import_can_change_a_signature() {
    let code = "use std::time::Instant; pub fn f() -> Instant {}";

    check(code, ("std", "tokio"), &["troop::f: signature has changed"]);
    check(code, ("-> Instant", "-> std::time::Instant"), &[]);
}

#[test]
fn the_length_of_an_array_is_part_of_its_type() {
    let code = "const N: usize = 2; pub static ALL: [u8; N] = [0; N];";

    check(code, ("2", "3"), &["troop::ALL: type has changed"]);
    check(code, ("N", "COUNT"), &[]);
}

#[test]
fn only_structs_that_hide_something_can_grow() {
    let code = "pub struct S { pub a: u8, }";
    let closed = &["troop::S: is no longer exhaustive"];

    check(code, ("}", "pub b: u8 }"), &["troop::S: field b is new"]);
    check(code, ("}", "pub(crate) b: u8 }"), closed);
    check(code, ("pub struct", "#[non_exhaustive] pub struct"), closed);
    check(
        code,
        (code, "pub enum S {}"),
        &["troop::S: is another kind of item"],
    );
    check(code, ("S", "S<'a>"), &["troop::S: generics has changed"]);
    check("pub struct S { a: u8, }", ("}", "pub b: u8 }"), &[]);
}

#[test]
fn only_enums_that_are_not_exhaustive_can_grow() {
    let code = "pub enum E { A(u8), }";

    check(code, ("}", "B }"), &["troop::E: variant B is new"]);
    check(code, ("u8", "u8, u8"), &["troop::E: variant A has changed"]);
    check(&format!("#[non_exhaustive] {code}"), ("}", "B }"), &[]);
}

#[test]
fn a_trait_cannot_ask_more_of_its_implementations() {
    let code = "pub trait T { fn a(&self); fn b() {} }";

    check(
        code,
        (";", "; const C: u8;"),
        &["troop::T: required const C is new"],
    );
    check(code, ("{}", ";"), &["troop::T: required fn b is new"]);
    check(
        code,
        ("&self", "&mut self"),
        &["troop::T: fn a has changed"],
    );
    check(
        code,
        ("T", "T: Send"),
        &["troop::T: supertraits has changed"],
    );
    check(code, (";", "{} const C: u8 = 1;"), &[]);
}

#[test]
fn implemented_traits_stay_whether_they_are_derived_or_written() {
    let code = "#[derive(Debug)] pub struct S; struct Private; impl From<Private> for S {}";

    check(code, ("Debug", ""), &["troop::S: impl Debug is gone"]);
    check(
        code,
        ("#[derive(Debug)]", "impl std::fmt::Debug for S {}"),
        &[],
    );
    check(code, ("impl From<Private> for S {}", ""), &[]);
}

#[test]
fn an_item_can_move_to_another_crate_and_get_another_name() {
    let before = interface(
        "pub mod a { pub struct Old; impl Old { pub fn new() -> Self {} } }",
        "",
    );
    let after = interface(
        "pub use inner::New; pub mod a { pub use inner::New as Old; }",
        "pub struct New; mod b { impl super::New { pub fn new() -> crate::New {} } }",
    );

    assert_eq!(breaks(&before, &after), []);
}

#[test]
fn types_with_the_same_name_are_told_apart() {
    let code = "pub mod a { pub struct S; } pub mod b { pub struct S; } pub fn f(_: a::S) {}";
    check(code, ("a::S", "b::S"), &["troop::f: signature has changed"]);

    let code = "pub struct S; pub mod a { pub use crate::S; }";
    check(
        code,
        ("use crate::", "struct "),
        &["troop::S: is now two different types"],
    );
}

#[test]
fn a_module_does_not_stand_in_for_a_function_of_its_name() {
    let code = "pub mod run { pub fn run() {} } pub use run::run;";

    check(code, ("pub use", "use"), &["troop::run: the path is gone"]);
}

#[test]
fn a_type_without_a_path_keeps_what_its_values_offer() {
    let code = "pub fn f() -> m::First {}
        mod m {
            pub struct First;
            impl First { pub fn new() {} pub fn next(&self) -> Second {} }
            pub struct Second { pub a: u8 }
        }";

    check(
        code,
        ("u8", "u16"),
        &["inner::m::Second: field a has changed"],
    );
    check(
        code,
        ("next", "other"),
        &["inner::m::First: fn next is gone"],
    );
    check(code, ("Second", "Renamed"), &[]);
    check(code, ("u8", "u8, pub b: u8"), &[]);
    check(code, ("new", "create"), &[]);

    let with_alias = format!("{code} pub type Alias = m::First;");
    check(
        &with_alias,
        ("new", "create"),
        &["inner::m::First: fn new is gone"],
    );
}

#[test]
fn items_that_a_macro_declares_are_compared() {
    let code = "
        macro_rules! table {
            ($name:ident: $($field:ident: $ty:ty $(= $default:literal)?),+) => {
                pub struct $name { $(pub $field: $ty,)+ private: () }
            };
        }
        table!(S: a: Vec<u8>, b: u16 = 1);";

    check(code, ("u16", "u32"), &["troop::S: field b has changed"]);
    check(code, ("= 1", "= 2, c: bool"), &[]);
}

#[test]
fn a_macro_that_cannot_be_expanded_is_an_error() {
    let error = workspace("bitflags! { pub struct Flags: u8 {} }", "").err();

    assert!(format!("{error:?}").contains("cannot see what `bitflags!` declares"));
}

#[test]
fn exports_of_globs_modules_and_crates_are_found() {
    let troop = "pub use inner as all; pub use inner::{a, b::*, b::f};
        mod compat { pub mod own {} } pub use compat::own;";
    let workspace = workspace(troop, "pub mod a {} pub mod b { pub fn f() {} }");

    assert_eq!(
        workspace.expect("a workspace").wholesale_exports(),
        ["inner", "inner::a", "inner::b"].map(|path| format!("troop exports all of {path}"))
    );
}

#[test]
fn new_types_that_cannot_grow_are_found() {
    let before = interface("pub enum Old {}", "");
    let after = interface(
        "pub enum Old {} pub struct Fixed(pub u8); pub struct Opaque(u8);",
        "",
    );

    assert_eq!(new_exhaustive_types(&before, &after), ["troop::Fixed"]);
}

#[test]
fn a_type_that_programs_can_take_apart_cannot_begin_to_implement_drop() {
    let add_drop = ("/**/", "impl Drop for T {}");
    let added = &["troop::T: impl Drop is new"];

    check("pub enum T { A(String) } /**/", add_drop, added);
    check("pub struct T(pub String, u8); /**/", add_drop, added);
    check(
        "pub struct T(pub String); #[cfg(debug_assertions)] /**/ fn f() {}",
        add_drop,
        added,
    );
    check("pub struct T(String); /**/", add_drop, &[]);
    check(
        "pub struct T(pub String); impl Drop for T {}",
        ("impl Drop for T {}", ""),
        &[],
    );
}

#[test]
fn what_only_some_builds_have_counts_as_absent() {
    for (code, expected) in [
        ("/**/ pub struct T;", "the path is gone"),
        ("/**/ pub mod T {}", "the path is gone"),
        ("/**/ pub use other::T;", "the path is gone"),
        ("pub struct T { /**/ pub a: u8, b: u8 }", "field a is gone"),
        (
            "#[non_exhaustive] pub enum T { /**/ A }",
            "variant A is gone",
        ),
        ("pub enum T { A(/**/ u8) }", "variant A has changed"),
        ("pub trait T { /**/ type A; }", "type A is gone"),
        ("pub struct T; /**/ impl Eq for T {}", "impl Eq is gone"),
        (
            "pub struct T; /**/ impl T { pub fn f() {} }",
            "fn f is gone",
        ),
        (
            "pub struct T; impl T { /**/ pub fn f() {} }",
            "fn f is gone",
        ),
    ] {
        let expected = format!("troop::T: {expected}");
        for condition in [r#"feature = "x""#, "debug_assertions", "not(unix)"] {
            check(
                code,
                ("/**/", &format!("#[cfg({condition})]")),
                &[&expected],
            );
        }
        for condition in [r#"target_os="linux""#, "unix"] {
            check(code, ("/**/", &format!("#[cfg({condition})]")), &[]);
        }
    }

    check(
        "pub struct T;",
        ("pub", "#![cfg(windows)] pub"),
        &["troop::T: the path is gone"],
    );
}

#[test]
fn an_exhaustive_item_cannot_grow_in_only_some_builds() {
    for (code, member, expected) in [
        ("pub struct T {}", "pub a: u8", "is no longer exhaustive"),
        ("pub enum T {}", "A", "is no longer exhaustive"),
        ("pub trait T {}", "fn f();", "required fn f is new"),
    ] {
        let grown = |condition| format!("#[cfg({condition})] {member} }}");

        check(
            code,
            ("}", &grown("debug_assertions")),
            &[&format!("troop::T: {expected}")],
        );
        check(code, ("}", &grown("test")), &[]);
    }
}

#[test]
fn async_trait_is_part_of_the_signatures_of_async_methods() {
    let code = "#[async_trait] pub trait T { async fn a(&self); fn b(&self); }";
    let changed = &["troop::T: fn a has changed"];

    check(code, ("]", "(?Send)]"), changed);
    check(code, ("#[async_trait]", ""), changed);
    check(code, ("#[", "#[async_trait::"), &[]);
}

#[test]
fn a_derive_macro_keeps_its_helper_attributes() {
    let with_helpers = |helpers: &str| {
        let code = format!("#[proc_macro_derive(D, attributes({helpers}))] pub fn derive() {{}}");
        let workspace = read_files(&[
            ("Cargo.toml", r#"inner = { path = "inner" }"#),
            ("src/lib.rs", "pub use inner::D;"),
            ("inner/Cargo.toml", r#"macros = { path = "../macros" }"#),
            ("inner/src/lib.rs", "pub use macros::D;"),
            ("macros/Cargo.toml", "proc-macro = true"),
            ("macros/src/lib.rs", &code),
        ]);
        record(&workspace.expect("a workspace"), &["troop"]).expect("an interface")
    };
    let (one, two) = (with_helpers("a"), with_helpers("a, b"));

    let found = Vec::from_iter(breaks(&two, &one).iter().map(ToString::to_string));
    assert_eq!(found, ["troop::D: attribute b is gone"]);
    assert_eq!(breaks(&one, &two), []);
}

#[test]
fn a_variant_that_is_not_exhaustive_can_gain_fields() {
    let code = "pub enum E { #[non_exhaustive] A { a: u8 } }";

    check(code, ("u8", "u8, b: u8"), &[]);
    check(
        code,
        ("u8", "u16"),
        &["troop::E: value a of variant A has changed"],
    );
    check(
        "pub enum E { A }",
        ("A", "#[non_exhaustive] A"),
        &["troop::E: variant A has changed"],
    );
}

#[test]
fn a_public_extern_crate_exports_the_whole_crate() {
    let troop = "pub extern crate inner; pub extern crate tokio as runtime; extern crate alloc;";

    assert_eq!(
        workspace(troop, "")
            .expect("a workspace")
            .wholesale_exports(),
        ["inner", "tokio"].map(|path| format!("troop exports all of {path}"))
    );
}

#[test]
fn names_in_compat_that_no_release_had_are_found() -> anyhow::Result<()> {
    let inner = "pub struct First; pub struct Second; pub struct New;";
    let releases = [
        interface("pub mod a { pub use inner::First; }", inner),
        interface("pub mod a { pub use inner::Second; }", inner),
    ];
    let troop = "mod compat { pub mod a { pub use inner::{First, New, Second}; } }
        pub use compat::a; pub fn documented() {}";

    let found = unreleased_compat_paths(&workspace(troop, inner)?, &releases)?;
    assert_eq!(Vec::from_iter(found), ["troop::a::New"]);
    Ok(())
}

#[test]
fn a_known_macro_of_another_project_can_only_declare_private_items() {
    let code = "thread_local! { pub(crate) static A: u8 = 0; }";
    assert_eq!(interface(code, ""), interface("", ""));

    let error = workspace(&code.replace("(crate)", ""), "").err();
    assert!(format!("{error:?}").contains("cannot see what `thread_local!` declares"));
}

#[test]
fn macros_can_take_blocks_items_patterns_and_lifetimes() {
    let code = "
        macro_rules! declare {
            ($item:item $life:lifetime, $name:pat_param, $case:pat, $body:block) => {
                $item
                pub fn f($name: &$life str) { if let $case = 1 $body }
            };
        }
        declare!(pub struct S; 'static, _, 1 | 2, { run(); });";

    assert_eq!(
        interface(code, ""),
        interface("pub struct S; pub fn f(_: &'static str) {}", "")
    );
}
