//! Reads the modules, items and imports of all library crates in a workspace.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, ensure};
use proc_macro2::{Delimiter, Group, TokenStream, TokenTree};
use syn::{Item, ItemImpl, ItemMacro, ItemMod, UseTree, Visibility};

use crate::attributes::{derive_macro, is_conditional, is_for_tests};
use crate::macros;
use crate::names::{Binding, Namespace, Target};

/// Macros of other projects that declare nothing public, unless their input has a plain `pub`.
const FOREIGN_MACROS: &[&str] = &[
    "collect",
    "scoped_thread_local",
    "submit",
    "task_local",
    "thread_local",
];

/// An index into [`Workspace::modules`].
pub type ModuleId = usize;
/// An index into [`Workspace::definitions`].
pub type DefinitionId = usize;

/// The declarations in one version of the source, without those that only some builds have.
#[derive(Default)]
pub struct Workspace {
    pub(crate) crates: BTreeMap<String, ModuleId>,
    pub(crate) modules: Vec<Module>,
    pub(crate) definitions: Vec<Definition>,
    pub(crate) impls: Vec<(ModuleId, ItemImpl)>,
    /// The rules of the macros that were read so far.
    macros: BTreeMap<String, TokenStream>,
}

pub struct Module {
    /// Where the module is declared, starting with the name of its crate.
    pub path: String,
    pub parent: Option<ModuleId>,
    pub crate_root: ModuleId,
    pub declared: BTreeMap<(String, Namespace), Binding>,
    pub imports: Vec<Import>,
}

/// One path of a `use` declaration.
pub struct Import {
    pub path: Vec<String>,
    /// The name that it introduces. A glob has none.
    pub name: Option<String>,
    pub is_public: bool,
}

/// A type, trait, function, constant, static or derive macro.
pub struct Definition {
    pub module: ModuleId,
    /// The keyword that declares it, or `derive`.
    pub kind: &'static str,
    pub name: String,
    pub item: Item,
}

impl Workspace {
    /// Reads the crate `troop` in this folder, the crates whose paths its manifest has, and the
    /// crates with their derive macros.
    pub fn read(folder: &Path) -> Result<Self> {
        let manifest = read_text(&folder.join("Cargo.toml"))?;
        let mut crates = BTreeMap::from([("troop".to_owned(), folder.to_owned())]);
        for (name, path) in manifest.lines().filter_map(local_dependency) {
            if !path.starts_with("tests/") {
                crates.extend(macro_crates(&folder.join(path))?);
                crates.insert(name, folder.join(path));
            }
        }

        let mut workspace = Self::default();
        for (name, path) in crates {
            let sources = path.join("src");
            let root = workspace.add_module(name.clone(), None);
            workspace.crates.insert(name, root);
            workspace.add_items(root, &sources, read_items(&sources.join("lib.rs"))?)?;
        }
        Ok(workspace)
    }

    fn add_module(&mut self, path: String, parent: Option<ModuleId>) -> ModuleId {
        let id = self.modules.len();
        self.modules.push(Module {
            path,
            parent,
            crate_root: parent.map_or(id, |parent| self.modules[parent].crate_root),
            declared: BTreeMap::new(),
            imports: Vec::new(),
        });
        id
    }

    /// Adds items to a module, whose submodules have their files in `folder`.
    fn add_items(&mut self, module: ModuleId, folder: &Path, items: Vec<Item>) -> Result<()> {
        for item in items {
            match item {
                Item::Mod(item) if !is_conditional(&item.attrs) => {
                    self.add_submodule(module, folder, item)?;
                }
                Item::Macro(item) if !is_conditional(&item.attrs) => {
                    let expanded = self.expand(item);
                    let items = expanded.with_context(|| self.modules[module].path.clone())?;
                    self.add_items(module, folder, items)?;
                }
                Item::Use(item) if !is_conditional(&item.attrs) => {
                    let imports = &mut self.modules[module].imports;
                    flatten(&item.tree, Vec::new(), is_public(&item.vis), imports);
                }
                Item::ExternCrate(item) if is_public(&item.vis) && !is_conditional(&item.attrs) => {
                    let name = item.rename.as_ref().map_or(&item.ident, |(_, name)| name);
                    self.modules[module].imports.push(Import {
                        path: vec![item.ident.to_string()],
                        name: Some(name.to_string()),
                        is_public: true,
                    });
                }
                Item::Impl(item) if !is_for_tests(&item.attrs) => self.impls.push((module, item)),
                item => self.add_definition(module, item),
            }
        }
        Ok(())
    }

    fn add_submodule(&mut self, parent: ModuleId, folder: &Path, item: ItemMod) -> Result<()> {
        let name = item.ident.to_string();
        let folder = folder.join(&name);
        let items = match item.content {
            Some((_, items)) => items,
            None if folder.join("mod.rs").exists() => read_items(&folder.join("mod.rs"))?,
            None => read_items(&folder.with_extension("rs"))?,
        };

        let path = format!("{}::{name}", self.modules[parent].path);
        let module = self.add_module(path, Some(parent));
        let binding = Binding {
            target: Target::Module(module),
            is_public: is_public(&item.vis),
        };
        let declared = &mut self.modules[parent].declared;
        declared.insert((name, Namespace::Types), binding);

        self.add_items(module, &folder, items)
    }

    fn add_definition(&mut self, module: ModuleId, item: Item) {
        let (kind, attributes, visibility, name) = match &item {
            Item::Const(item) => ("const", &item.attrs, &item.vis, &item.ident),
            Item::Enum(item) => ("enum", &item.attrs, &item.vis, &item.ident),
            Item::Fn(item) => ("fn", &item.attrs, &item.vis, &item.sig.ident),
            Item::Static(item) => ("static", &item.attrs, &item.vis, &item.ident),
            Item::Struct(item) => ("struct", &item.attrs, &item.vis, &item.ident),
            Item::Trait(item) => ("trait", &item.attrs, &item.vis, &item.ident),
            Item::Type(item) => ("type", &item.attrs, &item.vis, &item.ident),
            _ => return,
        };
        if is_conditional(attributes) {
            return;
        }

        let (kind, name) = match derive_macro(attributes) {
            Some(derive) => ("derive", derive.name),
            None => (kind, name.to_string()),
        };
        let binding = Binding {
            target: Target::Definition(self.definitions.len()),
            is_public: is_public(visibility),
        };
        let declared = &mut self.modules[module].declared;
        declared.insert((name.clone(), Namespace::of(kind)), binding);
        self.definitions.push(Definition {
            module,
            kind,
            name,
            item,
        });
    }

    /// Remembers the definition of a macro, or returns the items that a call of one declares.
    fn expand(&mut self, item: ItemMacro) -> Result<Vec<Item>> {
        let tokens = item.mac.tokens;
        if let Some(name) = item.ident {
            self.macros.insert(name.to_string(), tokens);
            return Ok(Vec::new());
        }

        let name = last_name(&item.mac.path);
        if let Some(rules) = self.macros.get(&name) {
            let items = macros::expand(rules, &tokens).and_then(parse_items);
            return items.with_context(|| format!("cannot expand `{name}!`"));
        }

        ensure!(
            FOREIGN_MACROS.contains(&name.as_str()) && !has_plain_pub(tokens),
            "cannot see what `{name}!` declares. Write public items without it. If it declares \
             none, add it to FOREIGN_MACROS in tests/interface/src/source.rs."
        );
        Ok(Vec::new())
    }
}

/// Whether there is a `pub` without a restriction such as `(crate)`.
fn has_plain_pub(tokens: TokenStream) -> bool {
    let tokens = Vec::from_iter(tokens);
    tokens
        .windows(2)
        .any(|pair| is_word(&pair[0], "pub") && !matches!(pair[1], TokenTree::Group(_)))
}

/// Lists the names and folders of a crate's local dependencies that have procedural macros.
fn macro_crates(folder: &Path) -> Result<Vec<(String, PathBuf)>> {
    let manifest = read_text(&folder.join("Cargo.toml"))?;

    let mut found = Vec::new();
    for (name, path) in manifest.lines().filter_map(local_dependency) {
        let dependency = folder.join(path);
        if read_text(&dependency.join("Cargo.toml"))?.contains("proc-macro = true") {
            found.push((name, dependency));
        }
    }
    Ok(found)
}

/// Reads the crate's name and folder from a line such as `troop-kit = { path = "crates/kit" }`.
fn local_dependency(line: &str) -> Option<(String, &str)> {
    let (name, table) = line.split_once(" = {")?;
    let (_, rest) = table.split_once("path = \"")?;
    Some((name.replace('-', "_"), rest.split_once('"')?.0))
}

fn read_text(file: &Path) -> Result<String> {
    std::fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))
}

fn read_items(file: &Path) -> Result<Vec<Item>> {
    // Clippy allows no item after the unit tests, and reading them would take a third of the time.
    let text = read_text(file)?;
    let end = text.find("\n#[cfg(test)]\nmod tests {\n");
    let tokens = text[..end.unwrap_or(text.len())].parse::<TokenStream>();

    let items = tokens
        .map_err(|error| anyhow!("{error}"))
        .and_then(parse_items);
    items.with_context(|| format!("cannot parse {}", file.display()))
}

fn parse_items(tokens: TokenStream) -> Result<Vec<Item>> {
    let file = syn::parse2::<syn::File>(without_bodies(tokens))?;
    if is_conditional(&file.attrs) {
        return Ok(Vec::new());
    }
    Ok(file.items)
}

/// Empties the bodies of functions and methods, as parsing them would take most of the time.
fn without_bodies(tokens: TokenStream) -> TokenStream {
    let mut kept: Vec<TokenTree> = Vec::new();
    let (mut is_function, mut is_impl) = (false, false);

    for mut token in tokens {
        match &token {
            TokenTree::Ident(word) => {
                is_function |= kept.last().is_some_and(|last| is_word(last, "fn"));
                is_impl |= word == "impl";
            }
            TokenTree::Punct(mark) if mark.as_char() == ';' => {
                (is_function, is_impl) = (false, false);
            }
            TokenTree::Group(block) if block.delimiter() == Delimiter::Brace => {
                if is_function {
                    token = Group::new(Delimiter::Brace, TokenStream::new()).into();
                } else if is_impl {
                    token = Group::new(Delimiter::Brace, without_bodies(block.stream())).into();
                }
                (is_function, is_impl) = (false, false);
            }
            _ => {}
        }
        kept.push(token);
    }
    kept.into_iter().collect()
}

/// Adds an import for each leaf of a tree such as `a::{self, b as c, d::*}`.
fn flatten(tree: &UseTree, mut path: Vec<String>, is_public: bool, imports: &mut Vec<Import>) {
    let name = match tree {
        UseTree::Path(branch) => {
            path.push(branch.ident.to_string());
            return flatten(&branch.tree, path, is_public, imports);
        }
        UseTree::Group(group) => {
            for branch in &group.items {
                flatten(branch, path.clone(), is_public, imports);
            }
            return;
        }
        UseTree::Name(leaf) => {
            path.push(leaf.ident.to_string());
            path.iter().rfind(|name| *name != "self").cloned()
        }
        UseTree::Rename(leaf) => {
            path.push(leaf.ident.to_string());
            Some(leaf.rename.to_string())
        }
        UseTree::Glob(_) => None,
    };
    imports.push(Import {
        path,
        name,
        is_public,
    });
}

pub fn is_public(visibility: &Visibility) -> bool {
    matches!(visibility, Visibility::Public(_))
}

pub fn last_name(path: &syn::Path) -> String {
    let last = path.segments.last().expect("a path is never empty");
    last.ident.to_string()
}

fn is_word(token: &TokenTree, word: &str) -> bool {
    matches!(token, TokenTree::Ident(found) if found == word)
}
