//! Reads the attributes that decide whether an item exists, and what it is.

use syn::punctuated::Punctuated;
use syn::{Attribute, Ident, Meta, Token};

use crate::source::last_name;

/// The conditions of `cfg` that hold in every build for Linux.
const ALWAYS_TRUE: &[&str] = &["target_os = \"linux\"", "unix"];

/// What `#[proc_macro_derive(Name, attributes(helper))]` declares.
pub struct DeriveMacro {
    pub name: String,
    pub helpers: Vec<Ident>,
}

/// Whether a build may lack the item, so that programs can't rely on it.
pub fn is_conditional(attributes: &[Attribute]) -> bool {
    conditions(attributes).any(|condition| !ALWAYS_TRUE.contains(&condition.as_str()))
}

/// Whether no program ever sees the item.
pub fn is_for_tests(attributes: &[Attribute]) -> bool {
    conditions(attributes).any(|condition| condition == "test")
}

fn conditions(attributes: &[Attribute]) -> impl Iterator<Item = String> {
    attributes
        .iter()
        .filter_map(|attribute| match &attribute.meta {
            Meta::List(list) if list.path.is_ident("cfg") => Some(list.tokens.to_string()),
            _ => None,
        })
}

/// Returns what to write before the `async` methods of a trait, as `#[async_trait]` changes their
/// real signatures.
pub fn async_prefix(attributes: &[Attribute]) -> &'static str {
    match find(attributes, "async_trait").map(|attribute| &attribute.meta) {
        Some(Meta::List(list)) if !list.tokens.is_empty() => "#[async_trait(?Send)] ",
        Some(_) => "#[async_trait] ",
        None => "",
    }
}

/// Returns the derive macro that a function with these attributes implements.
pub fn derive_macro(attributes: &[Attribute]) -> Option<DeriveMacro> {
    let arguments = find(attributes, "proc_macro_derive")?
        .parse_args_with(Punctuated::<Meta, Token![,]>::parse_terminated)
        .ok()?;

    let mut helpers = Vec::new();
    if let Some(Meta::List(list)) = arguments.get(1) {
        let names = list.parse_args_with(Punctuated::<Ident, Token![,]>::parse_terminated);
        helpers.extend(names.ok()?);
    }

    Some(DeriveMacro {
        name: last_name(arguments.first()?.path()),
        helpers,
    })
}

fn find<'a>(attributes: &'a [Attribute], name: &str) -> Option<&'a Attribute> {
    attributes
        .iter()
        .find(|attribute| last_name(attribute.path()) == name)
}
