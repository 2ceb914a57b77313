//! Collects the items that have a public path, and the types that programs can get from them.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use anyhow::{Context, Result};

use crate::interface::{Interface, Member, PublicItem, words};
use crate::members;
use crate::names::{Namespace, Target};
use crate::signatures::Scope;
use crate::source::{DefinitionId, ModuleId, Workspace};

/// The public paths that lead to each target.
type Paths = BTreeMap<Target, Vec<String>>;

/// Records what a program can use if it depends on these crates.
pub fn record(workspace: &Workspace, crates: &[&str]) -> Result<Interface> {
    let mut paths = Paths::new();
    for name in crates {
        let root = workspace.crates.get(*name);
        let root = root.with_context(|| format!("the workspace has no crate {name}"))?;
        collect_paths(workspace, name, &[*root], &mut paths);
    }
    for aliases in paths.values_mut() {
        aliases.sort_by_key(|path| (path.matches("::").count(), path.clone()));
    }

    let names = definition_names(workspace, &paths);
    let mut items = Vec::new();
    for (id, members) in Recorder::new(workspace, &names).reachable_from(&paths) {
        items.push(PublicItem {
            name: names[id].clone(),
            kind: workspace.definitions[id].kind.to_owned(),
            paths: paths.remove(&Target::Definition(id)).unwrap_or_default(),
            members,
        });
    }

    // What remains are modules, and items of other projects.
    for (target, paths) in paths {
        let (kind, member) = match target {
            Target::Foreign(path) => ("use", Some(Member::new("target", path))),
            _ => ("mod", None),
        };
        items.push(PublicItem {
            name: paths[0].clone(),
            kind: kind.to_owned(),
            paths,
            members: member.into_iter().collect(),
        });
    }

    items.sort();
    Ok(Interface { items })
}

/// Lists the paths in `src/compat/` that none of the releases had. The modules in that folder
/// mirror the public ones, so `compat::kit::aws` stands for `troop::kit::aws`.
pub fn unreleased_compat_paths(
    workspace: &Workspace,
    releases: &[Interface],
) -> Result<BTreeSet<String>> {
    let compat = workspace
        .modules
        .iter()
        .position(|module| module.path == "troop::compat")
        .context("the crate troop has no module compat")?;
    let mut paths = Paths::new();
    collect_paths(workspace, "troop", &[compat], &mut paths);

    let mut unreleased: BTreeSet<String> = paths.into_values().flatten().collect();
    let released_items = releases.iter().flat_map(|release| &release.items);
    for path in released_items.flat_map(|item| &item.paths) {
        unreleased.remove(path);
    }
    Ok(unreleased)
}

/// Adds the paths below `prefix`, which leads through the modules in `ancestors`.
fn collect_paths(workspace: &Workspace, prefix: &str, ancestors: &[ModuleId], paths: &mut Paths) {
    for (name, target) in workspace.exports(ancestors[ancestors.len() - 1]) {
        let path = format!("{prefix}::{name}");
        if let Target::Module(module) = target
            && !ancestors.contains(&module)
        {
            collect_paths(workspace, &path, &[ancestors, &[module]].concat(), paths);
        }
        paths.entry(target).or_default().push(path);
    }
}

/// Returns the [`PublicItem::name`] of each definition.
fn definition_names(workspace: &Workspace, paths: &Paths) -> Vec<String> {
    let mut names = Vec::new();
    for (id, definition) in workspace.definitions.iter().enumerate() {
        names.push(match paths.get(&Target::Definition(id)) {
            Some(aliases) => aliases[0].clone(),
            None => format!(
                "{}::{}",
                workspace.modules[definition.module].path, definition.name
            ),
        });
    }
    names
}

struct Recorder<'a> {
    workspace: &'a Workspace,
    names: &'a [String],
    types_by_name: HashMap<&'a str, DefinitionId>,
    /// The definitions that a program can name: by a path, or by a type alias that has one.
    nameable: BTreeSet<DefinitionId>,
    reached: BTreeMap<DefinitionId, BTreeSet<Member>>,
}

impl<'a> Recorder<'a> {
    fn new(workspace: &'a Workspace, names: &'a [String]) -> Self {
        let mut types_by_name = HashMap::new();
        for (id, definition) in workspace.definitions.iter().enumerate() {
            if Namespace::of(definition.kind) == Namespace::Types {
                types_by_name.insert(names[id].as_str(), id);
            }
        }
        Self {
            workspace,
            names,
            types_by_name,
            nameable: BTreeSet::new(),
            reached: BTreeMap::new(),
        }
    }

    fn reachable_from(mut self, paths: &Paths) -> BTreeMap<DefinitionId, BTreeSet<Member>> {
        for target in paths.keys() {
            if let Target::Definition(id) = target {
                self.mark_as_nameable(*id);
            }
        }
        for id in self.nameable.clone() {
            self.reach(id);
        }

        let mut waiting = Vec::new();
        for (module, block) in &self.workspace.impls {
            let block = members::of_impl(&self.scope(*module), block);
            waiting.push((self.types_in(&block.header), block.members));
        }

        // An `impl` counts once programs can reach all types in its header. That leaves out an
        // actor's handlers of private messages. Its methods can then lead to further types.
        loop {
            let ready: Vec<_> = waiting
                .extract_if(.., |(types, _)| {
                    types.iter().all(|id| self.reached.contains_key(id))
                })
                .collect();
            if ready.is_empty() {
                return self.reached;
            }

            for (types, members) in ready {
                if let Some(owner) = types.first() {
                    self.add_members(*owner, members);
                }
            }
        }
    }

    fn mark_as_nameable(&mut self, id: DefinitionId) {
        let definition = &self.workspace.definitions[id];
        if self.nameable.insert(id)
            && let syn::Item::Type(alias) = &definition.item
        {
            let target = self.scope(definition.module).write(&alias.ty);
            if let Some(aliased) = self.types_by_name.get(words(&target)[0]).copied() {
                self.mark_as_nameable(aliased);
            }
        }
    }

    fn reach(&mut self, id: DefinitionId) {
        if self.reached.contains_key(&id) {
            return;
        }
        self.reached.insert(id, BTreeSet::new());

        let definition = &self.workspace.definitions[id];
        let scope = self.scope(definition.module);
        self.add_members(
            id,
            members::of_item(&scope, &definition.item, &self.names[id]),
        );
    }

    fn add_members(&mut self, owner: DefinitionId, members: Vec<Member>) {
        for member in members {
            if self.nameable.contains(&owner) || is_usable_through_a_value(&member) {
                for mentioned in self.types_in(&member.shape) {
                    self.reach(mentioned);
                }
                self.reached.entry(owner).or_default().insert(member);
            }
        }
    }

    fn types_in(&self, shape: &str) -> Vec<DefinitionId> {
        let words = words(shape).into_iter();
        words
            .filter_map(|word| self.types_by_name.get(word).copied())
            .collect()
    }

    fn scope(&self, module: ModuleId) -> Scope<'a> {
        Scope::new(self.workspace, self.names, module)
    }
}

/// Without the name of a type, a program can't write its literals, variants or constructors. It can
/// still read the fields of a value, and call its methods.
fn is_usable_through_a_value(member: &Member) -> bool {
    match member.label.split(' ').next() {
        Some("field" | "impl" | "supertraits" | "target") => true,
        Some("fn") => member.shape.contains("(self: "),
        _ => false,
    }
}
