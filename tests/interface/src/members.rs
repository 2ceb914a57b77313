//! Lists what a program can use of a declaration or an `impl` block.
//!
//! What may change in one direction is a member of its own, and no part of a signature: a function
//! may become `const`, and a required method of a trait may get a default.
//!
//! A member that only some builds have counts as absent. It still keeps programs from listing all
//! members, unless only tests have it.

use syn::punctuated::Punctuated;
use syn::{
    Attribute, Fields, Generics, ImplItem, Item, ItemEnum, ItemImpl, ItemStruct, ItemTrait, LitStr,
    MetaNameValue, Signature, Token, TraitItem,
};

use crate::attributes::{async_prefix, derive_macro, is_conditional, is_for_tests};
use crate::interface::{DROP, EXHAUSTIVE, Member};
use crate::names::{Namespace, Target};
use crate::signatures::Scope;
use crate::source::{is_public, last_name};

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
        Item::Fn(item) => return of_function_or_macro(&scope, item),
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

fn of_function_or_macro(scope: &Scope, item: &syn::ItemFn) -> Vec<Member> {
    let Some(derive) = derive_macro(&item.attrs) else {
        return of_function("signature", &item.sig, scope.signature(&item.sig));
    };

    derive
        .helpers
        .iter()
        .map(|helper| Member::new(format!("attribute {helper}"), ""))
        .collect()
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
        if is_public(&field.vis) && !is_conditional(&field.attrs) {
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
    let mut is_exhaustive = !has_attribute(&item.attrs, "non_exhaustive");

    for variant in &item.variants {
        if !is_conditional(&variant.attrs) {
            members.extend(of_variant(scope, variant));
            members.extend(derived_conversion(scope, &variant.fields));
        } else if !is_for_tests(&variant.attrs) {
            is_exhaustive = false;
        }
    }

    if is_exhaustive {
        members.push(Member::new(EXHAUSTIVE, ""));
    }
    members
}

fn of_variant(scope: &Scope, variant: &syn::Variant) -> Vec<Member> {
    let label = format!("variant {}", variant.ident);
    let mut is_exhaustive = !has_attribute(&variant.attrs, "non_exhaustive");

    let mut fields = Vec::new();
    for (position, field) in variant.fields.iter().enumerate() {
        if !is_conditional(&field.attrs) {
            fields.push((field_name(position, field), scope.write(&field.ty)));
        } else if !is_for_tests(&field.attrs) {
            is_exhaustive = false;
        }
    }
    fields.sort();

    if is_exhaustive {
        let fields = fields
            .iter()
            .map(|(name, shape)| format!("{name}: {shape}"));
        return vec![Member::new(label, Vec::from_iter(fields).join(", "))];
    }

    // This variant can gain fields, so each of them is a member of its own.
    let mut members = vec![Member::new(&label, "..")];
    for (name, shape) in fields {
        members.push(Member::new(format!("value {name} of {label}"), shape));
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
    let prefix = async_prefix(&item.attrs);

    for member in &item.items {
        let (attributes, label, shape, has_default) = match member {
            TraitItem::Const(item) => (
                &item.attrs,
                format!("const {}", item.ident),
                constant(scope, &item.ty),
                item.default.is_some(),
            ),
            TraitItem::Fn(item) => (
                &item.attrs,
                format!("fn {}", item.sig.ident),
                item.sig.asyncness.map_or("", |_| prefix).to_owned() + &scope.signature(&item.sig),
                item.default.is_some(),
            ),
            TraitItem::Type(item) => (
                &item.attrs,
                format!("type {}", item.ident),
                scope.write(&item.bounds),
                false,
            ),
            _ => continue,
        };

        if !has_default && !is_for_tests(attributes) {
            members.push(Member::new(format!("required {label}"), ""));
        }
        if !is_conditional(attributes) {
            members.push(Member::new(label, shape));
        }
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

    let shape = format!("{implemented}{condition}{}", associated_types.concat());
    let member = Member::new(format!("impl {}", last_name(path)), shape);

    // `Drop` restricts programs, so it counts even if only some builds have it.
    let counts = member.label == DROP || !is_conditional(&block.attrs);
    ImplBlock {
        header: format!("{own_type} {implemented}"),
        members: Vec::from_iter(counts.then_some(member)),
    }
}

fn of_inherent_impl(scope: &Scope, block: &ItemImpl, condition: &str) -> Vec<Member> {
    if is_conditional(&block.attrs) {
        return Vec::new();
    }

    let mut members = Vec::new();
    for member in &block.items {
        match member {
            ImplItem::Fn(item) if is_public(&item.vis) && !is_conditional(&item.attrs) => {
                let shape = scope.signature(&item.sig) + condition;
                members.extend(of_function(
                    &format!("fn {}", item.sig.ident),
                    &item.sig,
                    shape,
                ));
            }
            ImplItem::Const(item) if is_public(&item.vis) && !is_conditional(&item.attrs) => {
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
