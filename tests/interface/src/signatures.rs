//! Writes types and signatures in a form that doesn't depend on where and how they are written.
//!
//! Each type gets its full name, and generic parameters get numbers. The names of a function's
//! parameters are left out.

use std::collections::{BTreeMap, BTreeSet};

use proc_macro2::{Delimiter, Spacing, TokenStream, TokenTree};
use quote::ToTokens;
use syn::{FnArg, GenericParam, Generics, Item, Signature, WherePredicate};

use crate::names::{Namespace, Target};
use crate::source::{ModuleId, Workspace};

/// A place in the source, which decides what names mean.
#[derive(Clone)]
pub struct Scope<'a> {
    workspace: &'a Workspace,
    /// The name that the recording gives each of the workspace's definitions.
    names: &'a [String],
    module: ModuleId,
    /// What to write for `Self` and for generic parameters.
    replacements: BTreeMap<String, String>,
}

impl<'a> Scope<'a> {
    pub fn new(workspace: &'a Workspace, names: &'a [String], module: ModuleId) -> Self {
        Self {
            workspace,
            names,
            module,
            replacements: BTreeMap::new(),
        }
    }

    /// Adds generic parameters, which are then written as `letter` and their number.
    pub fn with_generics(&self, generics: &Generics, letter: char) -> Self {
        let mut scope = self.clone();
        for (number, parameter) in generics.lifetimes().enumerate() {
            let replacement = format!("'{letter}{number}");
            scope
                .replacements
                .insert(parameter.lifetime.to_string(), replacement);
        }

        let types = generics.type_params().map(|parameter| &parameter.ident);
        let constants = generics.const_params().map(|parameter| &parameter.ident);
        for (number, name) in types.chain(constants).enumerate() {
            scope
                .replacements
                .insert(name.to_string(), format!("{letter}{number}"));
        }
        scope
    }

    pub fn with_self(mut self, name: &str) -> Self {
        self.replacements.insert("Self".to_owned(), name.to_owned());
        self
    }

    /// Writes a function's signature without its name.
    pub fn signature(&self, signature: &Signature) -> String {
        let scope = self.with_generics(&signature.generics, 'F');
        let mut inputs = Vec::new();
        for input in &signature.inputs {
            inputs.push(match input {
                FnArg::Typed(parameter) => scope.write(&parameter.ty),
                FnArg::Receiver(receiver) => {
                    format!(
                        "self: {}",
                        scope.clone().with_self("Self").write(&receiver.ty)
                    )
                }
            });
        }

        format!(
            "{}{}fn{}({}){}{}",
            signature.asyncness.map_or("", |_| "async "),
            signature.unsafety.map_or("", |_| "unsafe "),
            scope.parameters(&signature.generics),
            inputs.join(", "),
            scope.write(&signature.output),
            scope.bounds(&signature.generics),
        )
    }

    /// Writes generic parameters with their defaults, but without their bounds.
    pub fn parameters(&self, generics: &Generics) -> String {
        let mut parameters = generics.clone();
        for parameter in &mut parameters.params {
            match parameter {
                GenericParam::Lifetime(lifetime) => lifetime.bounds.clear(),
                GenericParam::Type(parameter) => parameter.bounds.clear(),
                GenericParam::Const(_) => {}
            }
        }
        self.write(&parameters)
    }

    /// Writes all bounds of generic parameters as one sorted `where` clause.
    pub fn bounds(&self, generics: &Generics) -> String {
        let mut bounds = BTreeSet::new();
        let mut add = |subject: &dyn ToTokens, bound: &dyn ToTokens| {
            bounds.insert(format!("{}: {}", self.write(subject), self.write(bound)));
        };

        for parameter in generics.lifetimes() {
            parameter
                .bounds
                .iter()
                .for_each(|bound| add(&parameter.lifetime, bound));
        }
        for parameter in generics.type_params() {
            parameter
                .bounds
                .iter()
                .for_each(|bound| add(&parameter.ident, bound));
        }
        for predicate in generics
            .where_clause
            .iter()
            .flat_map(|clause| &clause.predicates)
        {
            if let WherePredicate::Type(predicate) = predicate {
                predicate
                    .bounds
                    .iter()
                    .for_each(|bound| add(&predicate.bounded_ty, bound));
            } else if let WherePredicate::Lifetime(predicate) = predicate {
                predicate
                    .bounds
                    .iter()
                    .for_each(|bound| add(&predicate.lifetime, bound));
            }
        }

        if bounds.is_empty() {
            return String::new();
        }
        format!(" where {}", Vec::from_iter(bounds).join(", "))
    }

    /// Writes a type, a bound, or another part of a declaration.
    pub fn write(&self, syntax: &dyn ToTokens) -> String {
        let mut words = Vec::new();
        split_into_words(syntax.to_token_stream(), &mut words);

        let mut text = String::new();
        for (index, word) in words.iter().enumerate() {
            let next = words.get(index + 1).map_or("", String::as_str);
            match word.as_str() {
                "," if [")", ">", ""].contains(&next) => {}
                "," | ";" | ":" => text.extend([word.as_str(), " "]),
                "->" | "=" | "+" => text.extend([" ", word.as_str(), " "]),
                _ if is_name(word) => {
                    if text.ends_with(|last: char| last.is_alphanumeric() || "_>".contains(last)) {
                        text.push(' ');
                    }

                    // An associated type, as in `Iterator<Item = T>` or `<T as Trait>::Item`, has
                    // nothing to do with a type of that name in the module.
                    let is_associated = next == "=" || text.ends_with("::");
                    if is_associated && !self.replacements.contains_key(word) {
                        text.push_str(word);
                    } else {
                        text.push_str(&self.full_name(word));
                    }
                }
                _ => text.push_str(word),
            }
        }
        text
    }

    /// Returns what a path such as `fmt::Debug` means here.
    pub fn resolve(&self, path: &str, namespace: Namespace) -> Option<Target> {
        let segments: Vec<String> = path.split("::").map(str::to_owned).collect();
        self.workspace.resolve(self.module, &segments, namespace)
    }

    /// Whether a written type is one of the workspace, without any arguments.
    pub fn is_own_type(&self, written: &str) -> bool {
        self.names.iter().any(|name| name == written)
    }

    pub fn full_name(&self, path: &str) -> String {
        if let Some(replacement) = self.replacements.get(path) {
            return replacement.clone();
        }
        if let Some((first, rest)) = path.split_once("::")
            && let Some(replacement) = self.replacements.get(first)
        {
            return format!("<{replacement}>::{rest}");
        }

        // A constant in a type is the length of an array, so only its value matters.
        if let Some(Target::Definition(id)) = self.resolve(path, Namespace::Values)
            && let definition = &self.workspace.definitions[id]
            && let Item::Const(constant) = &definition.item
        {
            return Self::new(self.workspace, self.names, definition.module).write(&constant.expr);
        }

        match self.resolve(path, Namespace::Types) {
            Some(Target::Definition(id)) => self.names[id].clone(),
            Some(Target::Foreign(full_path)) => full_path,
            Some(Target::Module(_)) | None => path.to_owned(),
        }
    }
}

/// Whether a word is a path, a keyword or a lifetime.
fn is_name(word: &str) -> bool {
    word.starts_with(|first: char| first.is_alphabetic() || "_'".contains(first))
}

/// Flattens tokens. A whole path is one word, and so are a lifetime and `->`.
fn split_into_words(tokens: TokenStream, words: &mut Vec<String>) {
    let mut tokens = tokens.into_iter();
    while let Some(token) = tokens.next() {
        match token {
            TokenTree::Group(group) => {
                let (open, close) = match group.delimiter() {
                    Delimiter::Parenthesis | Delimiter::None => ("(", ")"),
                    Delimiter::Bracket => ("[", "]"),
                    Delimiter::Brace => ("{", "}"),
                };
                words.push(open.to_owned());
                split_into_words(group.stream(), words);
                words.push(close.to_owned());
            }
            TokenTree::Punct(mark) if mark.spacing() == Spacing::Joint => {
                let second = tokens.next().into_token_stream();
                words.push(format!("{mark}{second}"));
            }
            TokenTree::Punct(mark) if mark.as_char() == ':' && ends_with_parameter(words) => {
                words.pop();
            }
            token => match words.as_mut_slice() {
                [.., path, separator] if separator.as_str() == "::" && is_name(path) => {
                    *path = format!("{path}::{token}");
                    words.pop();
                }
                _ => words.push(token.to_string()),
            },
        }
    }
}

/// Whether the word before a colon names a parameter, in a type such as `fn(name: &str)`.
fn ends_with_parameter(words: &[String]) -> bool {
    matches!(words, [.., before, _] if before == "(" || before == ",")
}
