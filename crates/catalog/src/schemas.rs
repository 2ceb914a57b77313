//! What the schemas of entities depend on.

use std::collections::HashSet;
use std::sync::Arc;

use schema::validate::UnknownName;
use schema::{Subschema, ValidationContext, Violations};

use super::vault::process_variable;
use super::{Catalog, Change, Edit, Plan, Row, WriteError, row};

/// The additional schema of a plugin or vault: `(entity, name)`.
pub type FindSubschema = dyn Fn(&str, &str) -> Option<Subschema> + Send + Sync;

/// Fails if a valid plugin must not be stored, for example because the node can't use it and would
/// reject all requests.
pub type CheckPlugin = dyn Fn(&Row, &Catalog) -> Result<(), Violations> + Send + Sync;

/// What the schemas of entities depend on: the enabled plugins and the node's settings.
#[derive(Clone)]
pub struct Schemas {
    pub find_subschema: Arc<FindSubschema>,
    /// The error for an unknown plugin or vault: `(entity, name)`.
    pub unknown: fn(&str, &str) -> Option<UnknownName>,
    /// Settings that change schemas: `expressions` (router flavor), `shared_dict` (there is a
    /// custom dictionary).
    pub features: Vec<&'static str>,
    /// Whether passwords and the like are hashed. `false` for values that are hashes already.
    pub transform: bool,
    /// See [`ValidationContext::allows_expired`].
    pub allows_expired: bool,
    /// Plugins that are left out of declarative documents.
    pub without_plugins: Vec<String>,
    /// For changes of a running node.
    pub check_plugin: Arc<CheckPlugin>,
}

impl Schemas {
    /// Without plugins and features.
    pub fn bare() -> Self {
        Self {
            find_subschema: Arc::new(|_, _| None),
            unknown: |_, _| None,
            features: Vec::new(),
            transform: true,
            allows_expired: false,
            without_plugins: Vec::new(),
            check_plugin: Arc::new(|_, _| Ok(())),
        }
    }

    /// The context for validation.
    pub fn context(&self) -> ValidationContext<'_> {
        ValidationContext {
            now: row::now() as f64 / 1000.0,
            find_subschema: &*self.find_subschema,
            unknown: self.unknown,
            features: &self.features,
            transform: self.transform,
            allows_expired: self.allows_expired,
        }
    }

    /// Plans a change of a running node. Rejects it if the node could no longer use a plugin that
    /// applies to all requests, as it would reject them all, or if an edited vault no longer has a
    /// secret that is in use.
    pub fn plan(&self, catalog: &Catalog, change: Change) -> Result<Plan, WriteError> {
        let plan = catalog.plan(change, &self.context())?;
        self.check_usable(catalog, &plan, |_| true)?;
        Ok(plan)
    }

    /// Like [`Self::plan`], but assumes that remote vaults have all secrets.
    pub fn plan_offline(&self, catalog: &Catalog, change: Change) -> Result<Plan, WriteError> {
        let plan = catalog.plan(change, &self.context())?;
        let is_local = |row: &Row| !plan.next.needs_remote_secret(row, &process_variable);
        self.check_usable(catalog, &plan, is_local)?;
        Ok(plan)
    }

    fn check_usable(
        &self,
        catalog: &Catalog,
        plan: &Plan,
        is_checked: impl Fn(&Row) -> bool,
    ) -> Result<(), WriteError> {
        let mut affected = HashSet::new();
        for edit in &plan.edits {
            if let ("plugins", Edit::Put(row)) = (edit.entity().name, edit) {
                affected.insert(row.id);
            }
        }
        if plan.edits.iter().any(|edit| edit.entity().name == "vaults") {
            let plugins = plan.next.rows("plugins");
            let referring = plugins.filter(|row| row.text().contains("{vault://"));
            affected.extend(referring.map(|row| row.id));
        }
        for id in affected {
            let Some(row) = plan.next.get("plugins", &id).filter(|row| is_checked(row)) else {
                continue;
            };
            let Err(violations) = (self.check_plugin)(row, &plan.next) else {
                continue;
            };
            let before = catalog.get("plugins", &id);
            // a plugin that already can't be used doesn't prevent changes
            if before.is_none_or(|before| (self.check_plugin)(before, catalog).is_ok()) {
                return Err(WriteError::schema_violation(violations));
            }
        }
        let edits_vault =
            |edit: &Edit| matches!(edit, Edit::Put(row) if row.schema.name == "vaults");
        if plan.edits.iter().any(edits_vault)
            && let Some(lost) = plan
                .next
                .lost_secret(catalog, &process_variable, is_checked)
        {
            return Err(WriteError::schema_violation(Violations::entity(lost)));
        }
        Ok(())
    }
}
