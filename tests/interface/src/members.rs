//! Lists what a program can use of a declaration or an `impl` block.
//!
//! What may change in one direction is a member of its own, and no part of a signature: a function
//! may become `const`, and a required method of a trait may get a default.

use syn::punctuated::Punctuated;
use syn::{
    Attribute, Fields, Generics, ImplItem, Item, ItemEnum, ItemImpl, ItemStruct, ItemTrait, LitStr,
    MetaNameValue, Signature, Token, TraitItem,
};

use crate::interface::{EXHAUSTIVE, Member};
use crate::names::{Namespace, Target};
use crate::signatures::Scope;
use crate::source::{is_for_tests, is_public, last_name};

/// The members that an `impl` block adds.
pub struct ImplBlock {
    /// The type, followed by the trait if the block implements one.
    pub header: String,
    pub members: Vec<Member>,
}

/// Lists the members in the declaration of the item that the recording calls `name`.
pub fn of_item(scope: &Scope, item: &Item, name: &str) -> Vec<Member> {
    let no_generics = Generics::default();
    let generics = match item {
        Item::Enum(item) => &item.generics,
        Item::Struct(item) => &item.generics,
        Item::Trait(item) => &item.generics,
        Item::Type(item) => &item.generics,
        _ => &no_generics,
    };
    let scope = scope.with_generics(generics, 'T');
    let parameters = scope.parameters(generics);
    let declared_generics = format!("{parameters}{}", scope.bounds(generics));
    let own_type = format!("{name}{parameters}");

    let mut members = match item {
        Item::Const(item) => return vec![Member::new("type", constant(&scope, &item.ty))],
        Item::Static(item) => return vec![Member::new("type", constant(&scope, &item.ty))],
        Item::Fn(item) => return of_function("signature", &item.sig, scope.signature(&item.sig)),
        Item::Enum(item) => of_enum(&scope.with_self(&own_type), item),
        Item::Struct(item) => of_struct(&scope.with_self(&own_type), item),
        Item::Trait(item) => of_trait(&scope, item),
        Item::Type(item) => vec![Member::new("target", scope.write(&item.ty))],
        _ => Vec::new(),
    };
    members.push(Member::new("generics", declared_generics));
    members
}

/// Writes the type of a constant, where `&` and `&'static` mean the same.
fn constant(scope: &Scope, declared: &syn::Type) -> String {
    let written = scope.write(declared);
    if written.contains("fn(") {
        return written;
    }
    written.replace("&'static ", "&").replace("&'static", "&")
}

fn of_function(label: &str, signature: &Signature, shape: String) -> Vec<Member> {
    let mut members = vec![Member::new(label, shape)];
    if signature.constness.is_some() {
        members.push(Member::new(format!("constness of {label}"), ""));
    }
    members
}

fn of_struct(scope: &Scope, item: &ItemStruct) -> Vec<Member> {
    let mut members = derived_traits(scope, &item.attrs);
    let mut is_exhaustive = !has_attribute(&item.attrs, "non_exhaustive");

    for (position, field) in item.fields.iter().enumerate() {
        if is_for_tests(&field.attrs) {
            continue;
        }
        if is_public(&field.vis) {
            let label = format!("field {}", field_name(position, field));
            members.push(Member::new(label, scope.write(&field.ty)));
        } else {
            is_exhaustive = false;
        }
    }

    if is_exhaustive {
        let is_unit = matches!(item.fields, Fields::Unit);
        members.push(Member::new(EXHAUSTIVE, if is_unit { "unit" } else { "" }));
    }
    members.extend(derived_conversion(scope, &item.fields));
    members
}

fn of_enum(scope: &Scope, item: &ItemEnum) -> Vec<Member> {
    let mut members = derived_traits(scope, &item.attrs);
    if !has_attribute(&item.attrs, "non_exhaustive") {
        members.push(Member::new(EXHAUSTIVE, ""));
    }

    for variant in item
        .variants
        .iter()
        .filter(|variant| !is_for_tests(&variant.attrs))
    {
        let mut fields = Vec::new();
        for (position, field) in variant.fields.iter().enumerate() {
            fields.push(format!(
                "{}: {}",
                field_name(position, field),
                scope.write(&field.ty)
            ));
        }
        fields.sort();
        if has_attribute(&variant.attrs, "non_exhaustive") {
            fields.push("..".to_owned());
        }

        members.push(Member::new(
            format!("variant {}", variant.ident),
            fields.join(", "),
        ));
        members.extend(derived_conversion(scope, &variant.fields));
    }
    members
}

fn field_name(position: usize, field: &syn::Field) -> String {
    match &field.ident {
        Some(name) => name.to_string(),
        None => position.to_string(),
    }
}

fn of_trait(scope: &Scope, item: &ItemTrait) -> Vec<Member> {
    let mut members = vec![
        Member::new(EXHAUSTIVE, ""),
        Member::new("supertraits", scope.write(&item.supertraits)),
    ];

    for member in &item.items {
        let (label, shape, has_default) = match member {
            TraitItem::Const(item) if !is_for_tests(&item.attrs) => (
                format!("const {}", item.ident),
                constant(scope, &item.ty),
                item.default.is_some(),
            ),
            TraitItem::Fn(item) if !is_for_tests(&item.attrs) => (
                format!("fn {}", item.sig.ident),
                scope.signature(&item.sig),
                item.default.is_some(),
            ),
            TraitItem::Type(item) => (
                format!("type {}", item.ident),
                scope.write(&item.bounds),
                false,
            ),
            _ => continue,
        };

        if !has_default {
            members.push(Member::new(format!("required {label}"), ""));
        }
        members.push(Member::new(label, shape));
    }
    members
}

pub fn of_impl(scope: &Scope, block: &ItemImpl) -> ImplBlock {
    // `impl Reader<'_>` means the same as `impl<'a> Reader<'a>`.
    let scope = scope.with_generics(&block.generics, 'T');
    let own_type = scope.write(&block.self_ty).replace("<'_", "<'T0");
    let scope = scope.with_self(&own_type);

    // A block can apply to only some forms of a generic type, or to a type of another project.
    let condition = if scope.is_own_type(own_type.trim_end_matches("<'T0>")) {
        scope.bounds(&block.generics)
    } else {
        format!(" for {own_type}{}", scope.bounds(&block.generics))
    };

    let Some((_, path, _)) = &block.trait_ else {
        return ImplBlock {
            members: of_inherent_impl(&scope, block, &condition),
            header: own_type,
        };
    };

    let implemented = trait_name(&scope, path);
    let mut associated_types = Vec::new();
    for member in &block.items {
        if let ImplItem::Type(item) = member {
            associated_types.push(format!("; {} = {}", item.ident, scope.write(&item.ty)));
        }
    }
    associated_types.sort();

    // Programs can't call `Drop::drop`, so they don't depend on it.
    let shape = format!("{implemented}{condition}{}", associated_types.concat());
    let member = Member::new(format!("impl {}", last_name(path)), shape);
    ImplBlock {
        header: format!("{own_type} {implemented}"),
        members: Vec::from_iter((implemented != "Drop").then_some(member)),
    }
}

fn of_inherent_impl(scope: &Scope, block: &ItemImpl, condition: &str) -> Vec<Member> {
    let mut members = Vec::new();
    for member in &block.items {
        match member {
            ImplItem::Fn(item) if is_public(&item.vis) && !is_for_tests(&item.attrs) => {
                let shape = scope.signature(&item.sig) + condition;
                members.extend(of_function(
                    &format!("fn {}", item.sig.ident),
                    &item.sig,
                    shape,
                ));
            }
            ImplItem::Const(item) if is_public(&item.vis) && !is_for_tests(&item.attrs) => {
                let shape = constant(scope, &item.ty) + condition;
                members.push(Member::new(format!("const {}", item.ident), shape));
            }
            _ => {}
        }
    }
    members
}

/// Writes a trait with its arguments. Traits of other projects are written as in `derive`, so that
/// a derived implementation equals a written one.
fn trait_name(scope: &Scope, path: &syn::Path) -> String {
    let segments = Vec::from_iter(
        path.segments
            .iter()
            .map(|segment| segment.ident.to_string()),
    );
    if let Some(Target::Definition(_)) = scope.resolve(&segments.join("::"), Namespace::Types) {
        return scope.write(path);
    }

    let arguments = scope.write(&path.segments.last().map(|segment| &segment.arguments));
    last_name(path) + arguments.trim_start_matches("<'T0>")
}

fn derived_traits(scope: &Scope, attributes: &[Attribute]) -> Vec<Member> {
    let lists = attributes
        .iter()
        .filter(|attribute| attribute.path().is_ident("derive"));
    let macros = lists.flat_map(|list| {
        list.parse_args_with(Punctuated::<syn::Path, Token![,]>::parse_terminated)
            .expect("the compiler only accepts paths in `derive`")
    });

    let mut members = Vec::new();
    for name in macros.map(|path| last_name(&path)) {
        let traits = match name.as_str() {
            "Entity" => vec!["EntityType", "FieldType", "RecordType"],
            "Record" => vec!["FieldType", "RecordType"],
            "Error" => vec!["Display", "Error"],
            other => vec![other],
        };
        for implemented in traits {
            let shape = match (name.as_str(), message_result(attributes)) {
                ("Entity" | "Record", _) => scope.full_name(&format!("schema::{implemented}")),
                ("Message", Some(result)) => format!("Message; Result = {}", scope.write(&result)),
                _ => implemented.to_owned(),
            };
            members.push(Member::new(format!("impl {implemented}"), shape));
        }
    }
    members
}

/// Reads the type in actix's `#[rtype(result = "...")]`.
fn message_result(attributes: &[Attribute]) -> Option<syn::Type> {
    let attribute = attributes
        .iter()
        .find(|attribute| attribute.path().is_ident("rtype"))?;
    let value = attribute.parse_args::<MetaNameValue>().ok()?.value;
    syn::parse2::<LitStr>(quote::quote!(#value))
        .ok()?
        .parse()
        .ok()
}

/// Returns the implementation that thiserror derives from `#[from]`.
fn derived_conversion(scope: &Scope, fields: &Fields) -> Option<Member> {
    let source = fields
        .iter()
        .find(|field| has_attribute(&field.attrs, "from"))?;
    Some(Member::new(
        "impl From",
        format!("From<{}>", scope.write(&source.ty)),
    ))
}

fn has_attribute(attributes: &[Attribute], name: &str) -> bool {
    attributes
        .iter()
        .any(|attribute| attribute.path().is_ident(name))
}
