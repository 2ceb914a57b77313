//! Resolves paths as the compiler does, through imports, re-exports and globs.

use std::collections::BTreeSet;

use crate::source::{DefinitionId, ModuleId, Workspace};

/// A function can have the same name as a module, because they are in different namespaces.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Namespace {
    Types,
    Values,
}

impl Namespace {
    /// The namespace of what this keyword declares. Derive macros count as values, which keeps them
    /// apart from the traits and types of the same name.
    pub fn of(kind: &str) -> Self {
        match kind {
            "const" | "derive" | "fn" | "static" => Self::Values,
            _ => Self::Types,
        }
    }
}

/// What a path leads to.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    Module(ModuleId),
    Definition(DefinitionId),
    /// The full path of something outside the workspace. It always counts as a type.
    Foreign(String),
}

#[derive(Clone)]
pub struct Binding {
    pub target: Target,
    pub is_public: bool,
}

/// The look-ups that are in progress. Imports can form cycles.
type Pending = Vec<(ModuleId, String, Namespace)>;

impl Workspace {
    /// Returns what a path means in a module.
    pub(crate) fn resolve(
        &self,
        module: ModuleId,
        path: &[String],
        namespace: Namespace,
    ) -> Option<Target> {
        Some(
            self.follow(module, path, namespace, &mut Pending::new())?
                .target,
        )
    }

    /// Returns what other crates can import from a module, with its names.
    pub(crate) fn exports(&self, module: ModuleId) -> Vec<(&str, Target)> {
        let mut exports = Vec::new();
        for name in self.names(module) {
            for namespace in [Namespace::Types, Namespace::Values] {
                if let Some(binding) = self.look_up(module, name, namespace, &mut Pending::new())
                    && binding.is_public
                {
                    exports.push((name, binding.target));
                }
            }
        }
        exports
    }

    /// Lists the exports of `troop` by which new items of other crates would become public:
    /// globs, and whole modules or crates.
    pub fn wholesale_exports(&self) -> Vec<String> {
        let is_in_troop =
            |module: ModuleId| self.modules[module].crate_root == self.crates["troop"];

        let mut found = Vec::new();
        for id in (0..self.modules.len()).filter(|id| is_in_troop(*id)) {
            let module = &self.modules[id];
            for import in module.imports.iter().filter(|import| import.is_public) {
                let binding = self.follow(id, &import.path, Namespace::Types, &mut Pending::new());
                let is_whole_module = binding.is_some_and(|binding| match binding.target {
                    Target::Module(exported) => binding.is_public && !is_in_troop(exported),
                    Target::Foreign(path) => !path.contains("::"),
                    Target::Definition(_) => false,
                });
                if is_whole_module || import.name.is_none() {
                    found.push(format!(
                        "{} exports all of {}",
                        module.path,
                        import.path.join("::")
                    ));
                }
            }
        }
        found
    }

    /// Returns all names that may be public in a module.
    fn names(&self, module: ModuleId) -> BTreeSet<&str> {
        let mut names = BTreeSet::new();
        let (mut visited, mut next) = (BTreeSet::from([module]), vec![module]);

        while let Some(id) = next.pop() {
            let module = &self.modules[id];
            names.extend(module.declared.keys().map(|(name, _)| name.as_str()));
            for import in module.imports.iter().filter(|import| import.is_public) {
                if let Some(name) = &import.name {
                    names.insert(name.as_str());
                } else if let Some(Target::Module(globbed)) =
                    self.resolve(id, &import.path, Namespace::Types)
                    && visited.insert(globbed)
                {
                    next.push(globbed);
                }
            }
        }
        names
    }

    fn follow(
        &self,
        start: ModuleId,
        path: &[String],
        namespace: Namespace,
        pending: &mut Pending,
    ) -> Option<Binding> {
        let (name, before) = path.split_last()?;
        let owner = match before {
            [] => Target::Module(start),
            _ => {
                self.follow(start, before, Namespace::Types, pending)?
                    .target
            }
        };

        let target = match (owner, name.as_str()) {
            (owner, "self") => owner,
            (Target::Definition(_), _) => return None,
            (Target::Foreign(owner), _) => Target::Foreign(format!("{owner}::{name}")),
            (Target::Module(module), "crate") => Target::Module(self.modules[module].crate_root),
            (Target::Module(module), "super") => Target::Module(self.modules[module].parent?),
            (Target::Module(module), _) => {
                let found = self.look_up(module, name, namespace, pending);
                if found.is_some() || !before.is_empty() {
                    return found;
                }

                // A path can also start with a crate, a primitive type or a name of the prelude.
                match self.crates.get(name) {
                    Some(root) => Target::Module(*root),
                    None => Target::Foreign(name.clone()),
                }
            }
        };
        (namespace == Namespace::Types).then_some(Binding {
            target,
            is_public: true,
        })
    }

    fn look_up(
        &self,
        module: ModuleId,
        name: &str,
        namespace: Namespace,
        pending: &mut Pending,
    ) -> Option<Binding> {
        if let Some(binding) = self.modules[module]
            .declared
            .get(&(name.to_owned(), namespace))
        {
            return Some(binding.clone());
        }

        let look_up = (module, name.to_owned(), namespace);
        if pending.contains(&look_up) {
            return None;
        }

        // A named import hides what a glob brings, even if it is private.
        pending.push(look_up);
        let found = self
            .imported_by_name(module, name, namespace, pending)
            .or_else(|| self.imported_by_glob(module, name, namespace, pending));
        pending.pop();
        found
    }

    fn imported_by_name(
        &self,
        module: ModuleId,
        name: &str,
        namespace: Namespace,
        pending: &mut Pending,
    ) -> Option<Binding> {
        let mut found = Vec::new();
        for import in &self.modules[module].imports {
            if import.name.as_deref() == Some(name)
                && let Some(mut binding) = self.follow(module, &import.path, namespace, pending)
            {
                binding.is_public &= import.is_public;
                found.push(binding);
            }
        }

        // If two imports have the name, the foreign one is a macro or a function, such as `json!`.
        found
            .into_iter()
            .min_by_key(|binding| matches!(binding.target, Target::Foreign(_)))
    }

    fn imported_by_glob(
        &self,
        module: ModuleId,
        name: &str,
        namespace: Namespace,
        pending: &mut Pending,
    ) -> Option<Binding> {
        let importer = &self.modules[module];
        for glob in importer
            .imports
            .iter()
            .filter(|import| import.name.is_none())
        {
            if let Some(source) = self.follow(module, &glob.path, Namespace::Types, pending)
                && let Target::Module(source) = source.target
                && let Some(mut binding) = self.look_up(source, name, namespace, pending)
                && (binding.is_public || self.modules[source].crate_root == importer.crate_root)
            {
                binding.is_public &= glob.is_public;
                return Some(binding);
            }
        }
        None
    }
}
