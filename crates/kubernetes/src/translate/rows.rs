//! Collects the rows of a translation: validates them, and keeps their unique values apart.

use std::collections::hash_map::Entry;
use std::sync::Arc;

use ahash::{AHashMap, AHashSet, RandomState};
use schema::references::is_credential;
use schema::{Value, Violations, located, validate};
use troop_catalog::row::automatic_fields;
use troop_catalog::vault::process_variable;
use troop_catalog::{Catalog, Row, Schemas, unique_values};
use troop_declarative::derive_options;
use troop_plugin::enterprise::remove_enterprise_fields;
use troop_plugin::entities::{ENTITIES, entity};
use troop_snapshot::references::{ReachingValue, reaching_values};
use uuid::Uuid;

use crate::owner::owner_tag;
use crate::problem::Fault;
use crate::{ObjectRef, Reason, owner_of};

/// The namespace of derived IDs. Changing it would replace all rows.
const ID_NAMESPACE: Uuid = Uuid::from_u128(0x6b38_735f_74a2_4f0e_9c41_d3b7_52e8_a906);

/// The ID of one of an object's rows. `part` tells it from the object's other rows.
pub fn row_id(owner: &ObjectRef, part: &str) -> Uuid {
    let name = [owner.kind.name(), &owner.namespace, &owner.name, part].join("/");
    Uuid::new_v5(&ID_NAMESPACE, name.as_bytes())
}

/// The results of validation in the previous translation.
#[derive(Default)]
pub struct RowCache {
    rows: AHashMap<(&'static str, Uuid), CachedRow>,
    hasher: RandomState,
    /// Counts translations, to notice the rows that are no longer needed.
    pass: u64,
    /// The unique values that their holders have given up in this translation.
    released: AHashSet<UniqueValue>,
}

impl RowCache {
    pub fn begin_translation(&mut self) {
        self.released.clear();
    }
}

struct CachedRow {
    input_hash: u64,
    used_in_pass: u64,
    result: Result<Arc<ValidRow>, Vec<InvalidField>>,
}

/// A row, with what would be costly to find out about it in each translation.
pub struct ValidRow {
    pub row: Arc<Row>,
    /// For a plugin, the values whose effect reaches beyond it.
    pub reaching: Vec<ReachingValue>,
    /// For a plugin, the options of Kong Enterprise that were given but have no effect.
    pub ignored: Vec<&'static str>,
    unique_values: Box<[UniqueValue]>,
    input_hash: u64,
}

/// Identifies a row and its input, so that a later translation can add it again without the input.
#[derive(Clone, Copy)]
pub struct RowReceipt {
    entity_name: &'static str,
    id: Uuid,
    input_hash: u64,
}

struct AddedRow {
    valid: Arc<ValidRow>,
    /// Whether an earlier entry has the same row.
    is_repeated: bool,
}

/// The entity, the field and the value.
type UniqueValue = Arc<(&'static str, &'static str, String)>;

#[derive(Clone)]
pub struct InvalidField {
    /// A path such as `paths.0`. Empty for the whole row.
    field: String,
    message: String,
}

/// Why a row was not added.
pub enum Rejection {
    Invalid(Vec<InvalidField>),
    /// Another row has the same value in a unique field.
    Taken {
        field: &'static str,
        holder: Arc<Row>,
    },
}

impl Rejection {
    /// The faults of the object. `locate` finds the object's field for one of the row.
    pub fn faults(self, locate: impl Fn(&str) -> String) -> Vec<Fault> {
        match self {
            Self::Invalid(fields) => fields
                .into_iter()
                .map(|invalid| Fault::invalid(locate(&invalid.field), invalid.message))
                .collect(),
            Self::Taken { field, holder } => {
                let what = if field == "cache_key" { "value" } else { field };
                let message = format!("{} has the same {what}", describe_owner(&holder));
                Fault::new(locate(field), Reason::Conflict, message).into()
            }
        }
    }
}

/// Names the object behind a row.
pub fn describe_owner(row: &Row) -> String {
    match owner_of(row) {
        Some(owner) => owner.to_string(),
        None => format!("the entity /{}/{}", row.schema.name, row.id),
    }
}

/// The rows of a translation so far.
pub struct Rows<'a> {
    schemas: &'a Schemas,
    pub present: &'a Catalog,
    cache: &'a mut RowCache,
    added: Vec<AddedRow>,
    by_id: AHashMap<(&'static str, Uuid), Arc<ValidRow>>,
    claims: AHashMap<UniqueValue, Arc<Row>>,
    /// The values that were denied to a row, because another object has them at present.
    withheld: Vec<UniqueValue>,
    /// Whether adding a row again with the same input shares it, instead of being a conflict.
    pub allows_repeats: bool,
    /// Counts the rows that were rejected because of other rows.
    pub conflicts: usize,
}

impl<'a> Rows<'a> {
    pub fn new(schemas: &'a Schemas, present: &'a Catalog, cache: &'a mut RowCache) -> Self {
        cache.pass += 1;
        let expected = cache.rows.len();
        Self {
            schemas,
            present,
            cache,
            added: Vec::with_capacity(expected),
            by_id: AHashMap::with_capacity(expected),
            claims: AHashMap::with_capacity(expected),
            withheld: Vec::new(),
            allows_repeats: false,
            conflicts: 0,
        }
    }

    /// Validates a row and adds it, with the owner's tag in addition to those in `input`.
    pub fn add(
        &mut self,
        owner: &ObjectRef,
        entity_name: &'static str,
        id: Uuid,
        input: Value,
    ) -> Result<Arc<ValidRow>, Rejection> {
        let receipt = RowReceipt {
            entity_name,
            id,
            input_hash: self.cache.hasher.hash_one((owner, &input)),
        };
        if self.allows_repeats
            && let Some(valid) = self.already_added(receipt).cloned()
        {
            self.added.push(AddedRow {
                valid: Arc::clone(&valid),
                is_repeated: true,
            });
            return Ok(valid);
        }

        let valid = match self.cached(receipt) {
            Some(result) => result?,
            None => self.validate(owner, receipt, input)?,
        };
        self.claim(&valid).inspect_err(|_| self.conflicts += 1)?;
        Ok(valid)
    }

    /// The receipts of the rows that were added or shared after a checkpoint.
    pub fn receipts_since(&self, checkpoint: usize) -> Box<[RowReceipt]> {
        let added = self.added[checkpoint..].iter();
        let receipts = added.map(|AddedRow { valid, .. }| RowReceipt {
            entity_name: valid.row.schema.name,
            id: valid.row.id,
            input_hash: valid.input_hash,
        });
        receipts.collect()
    }

    /// Adds rows of the previous translation again. Returns false, and adds none, if one of them
    /// has to be validated anew or is in conflict.
    pub fn add_again(&mut self, receipts: &[RowReceipt]) -> bool {
        let checkpoint = self.checkpoint();
        for &receipt in receipts {
            if self.already_added(receipt).is_some() {
                continue;
            }
            let valid = self.cached(receipt).and_then(Result::ok);
            if valid.is_none_or(|valid| self.claim(&valid).is_err()) {
                self.roll_back(checkpoint);
                return false;
            }
        }
        true
    }

    fn already_added(&self, receipt: RowReceipt) -> Option<&Arc<ValidRow>> {
        let valid = self.by_id.get(&(receipt.entity_name, receipt.id));
        valid.filter(|valid| valid.input_hash == receipt.input_hash)
    }

    /// Adds a row of the present configuration as it is.
    pub fn keep(&mut self, row: &Arc<Row>) -> Result<(), Rejection> {
        self.claim(&Arc::new(ValidRow::of(Arc::clone(row), Vec::new(), 0)))
    }

    pub fn get(&self, entity_name: &'static str, id: Uuid) -> Option<&Arc<Row>> {
        self.by_id.get(&(entity_name, id)).map(|valid| &valid.row)
    }

    pub fn of_entity(&self, entity_name: &str) -> impl Iterator<Item = &Arc<Row>> {
        self.all().filter(move |row| row.schema.name == entity_name)
    }

    fn all(&self) -> impl Iterator<Item = &Arc<Row>> {
        let distinct = self.added.iter().filter(|added| !added.is_repeated);
        distinct.map(|added| &added.valid.row)
    }

    /// Whether a row other than `id` has this name, and would win a conflict over it.
    pub fn is_name_taken(&self, entity_name: &'static str, name: &str, id: Uuid) -> bool {
        let present = self.present.find(entity_name, "name", name);
        let claim = (entity_name, "name", name.to_owned());
        self.claims.contains_key(&claim)
            || present.is_some_and(|row| row.id != id && owner_of(row).is_none())
    }

    /// The place to return to with [`Self::roll_back`].
    pub fn checkpoint(&self) -> usize {
        self.added.len()
    }

    /// Removes the rows that were added after a checkpoint. The keys of credentials stay taken, so
    /// that the clients of a refused consumer don't turn into those of a newer one.
    pub fn roll_back(&mut self, checkpoint: usize) {
        for AddedRow { valid, is_repeated } in self.added.drain(checkpoint..) {
            if is_repeated {
                continue;
            }
            self.by_id.remove(&(valid.row.schema.name, valid.row.id));
            if !is_credential(valid.row.schema) {
                for value in &valid.unique_values {
                    self.claims.remove(value);
                }
            }
        }
    }

    /// Fails if the node couldn't use a global plugin, and would reject the change that adds it.
    pub fn check_usable(&self, plugin: &Row) -> Result<(), Rejection> {
        if self.present.needs_remote_secret(plugin, &process_variable) {
            return Ok(());
        }
        (self.schemas.check_plugin)(plugin, self.present)
            .map_err(|violations| Rejection::Invalid(invalid_fields(&violations)))
    }

    /// Releases the withheld values that their holders no longer want. Returns false if there are
    /// any, as the pass must then be repeated.
    pub fn settle(&mut self) -> bool {
        let mut is_settled = true;
        for value in self.withheld.drain(..) {
            if !self.claims.contains_key(&value) {
                tracing::debug!(
                    entity = value.0,
                    field = value.1,
                    "a value changes its holder"
                );
                self.cache.released.insert(value);
                is_settled = false;
            }
        }
        is_settled
    }

    /// All rows, parents before children.
    pub fn finish(self) -> Vec<Arc<Row>> {
        let pass = self.cache.pass;
        self.cache.rows.retain(|_, row| row.used_in_pass == pass);

        let mut rows = Vec::from_iter(self.all().cloned());
        rows.sort_by_cached_key(|row| {
            let mut entities = ENTITIES.iter();
            entities.position(|entity| entity.name == row.schema.name)
        });
        rows
    }

    /// The result of validating the same input before, unless it no longer holds.
    fn cached(&mut self, receipt: RowReceipt) -> Option<Result<Arc<ValidRow>, Rejection>> {
        let cached = self.cache.rows.get_mut(&(receipt.entity_name, receipt.id));
        let cached = cached.filter(|cached| cached.input_hash == receipt.input_hash)?;
        cached.used_in_pass = self.cache.pass;
        let valid = match &mut cached.result {
            Ok(valid) => valid,
            Err(fields) => return Some(Err(Rejection::Invalid(fields.clone()))),
        };

        match self.present.get(receipt.entity_name, &receipt.id) {
            None => {}
            Some(before) if Arc::ptr_eq(before, &valid.row) => {}
            // The row was written and read back. Sharing it keeps one copy in memory.
            Some(before) if before.same_content(&valid.row) => {
                if let Some(unshared) = Arc::get_mut(valid) {
                    unshared.row = Arc::clone(before);
                }
            }
            // Automatic values, such as generated secrets, must be taken from the present row.
            Some(_) => return None,
        }
        Some(Ok(Arc::clone(valid)))
    }

    fn validate(
        &mut self,
        owner: &ObjectRef,
        receipt: RowReceipt,
        input: Value,
    ) -> Result<Arc<ValidRow>, Rejection> {
        let before = self.present.get(receipt.entity_name, &receipt.id);
        let result = validate_row(self.schemas, owner, receipt, input, before)
            .map(Arc::new)
            .map_err(|violations| invalid_fields(&violations));

        let cached = CachedRow {
            input_hash: receipt.input_hash,
            used_in_pass: self.cache.pass,
            result: result.clone(),
        };
        self.cache
            .rows
            .insert((receipt.entity_name, receipt.id), cached);
        result.map_err(Rejection::Invalid)
    }

    /// Adds a row, unless its ID or one of its unique values is taken.
    fn claim(&mut self, valid: &Arc<ValidRow>) -> Result<(), Rejection> {
        let row = &valid.row;
        let taken = |field, holder: &Arc<Row>| Rejection::Taken {
            field,
            holder: Arc::clone(holder),
        };

        for value in &valid.unique_values {
            if let Some(holder) = self.claims.get(value) {
                return Err(taken(value.1, holder));
            }
        }

        // Rows that no object owns are never changed, so they win. A row that is already in the
        // catalog can't conflict with them.
        let before = self.present.get(row.schema.name, &row.id);
        if !before.is_some_and(|before| Arc::ptr_eq(before, row)) {
            if let Some(holder) = before.filter(|before| owner_of(before).is_none()) {
                return Err(taken("id", holder));
            }
            let conflicting = self.present.all_conflicting(row);
            if let Some(holder) = conflicting.iter().find(|row| owner_of(row).is_none()) {
                let shared = valid.shared_with(holder).next();
                return Err(taken(shared.map_or("id", |value| value.1), holder));
            }

            // Another object keeps what it has, unless an earlier pass has seen it give that up.
            for holder in conflicting.iter().filter(|holder| keeps_its_values(holder)) {
                let mut shared = valid.shared_with(holder);
                if let Some(value) = shared.find(|value| !self.cache.released.contains(*value))
                    && owner_of(holder) != owner_of(row)
                {
                    self.withheld.push(Arc::clone(value));
                    return Err(taken(value.1, holder));
                }
            }
        }

        match self.by_id.entry((row.schema.name, row.id)) {
            Entry::Occupied(holder) => return Err(taken("id", &holder.get().row)),
            Entry::Vacant(place) => place.insert(Arc::clone(valid)),
        };
        for value in &valid.unique_values {
            self.claims.insert(Arc::clone(value), Arc::clone(row));
        }
        self.added.push(AddedRow {
            valid: Arc::clone(valid),
            is_repeated: false,
        });
        Ok(())
    }
}

/// Whether a row's unique values stay with its object against older objects. Routes and SNIs have
/// rules of their own, and the other names derive from that of their object.
fn keeps_its_values(row: &Row) -> bool {
    match row.schema.name {
        "consumers" | "consumer_groups" => true,
        "plugins" => row.parents().is_empty(),
        _ => is_credential(row.schema),
    }
}

impl ValidRow {
    /// The unique values that another row has too.
    fn shared_with(&self, other: &Row) -> impl Iterator<Item = &UniqueValue> {
        let held = unique_values(other.schema, &other.indexed());
        let values = self.unique_values.iter();
        values.filter(move |value| held.contains(&(value.1, value.2.clone())))
    }

    fn of(row: Arc<Row>, ignored: Vec<&'static str>, input_hash: u64) -> Self {
        let values = unique_values(row.schema, &row.indexed()).into_iter();
        let values = values.map(|(field, value)| Arc::new((row.schema.name, field, value)));
        let reaching = match row.schema.name {
            "plugins" => reaching_values(&row),
            _ => Vec::new(),
        };
        Self {
            unique_values: values.collect(),
            reaching,
            ignored,
            input_hash,
            row,
        }
    }
}

/// Completes and validates a row. It keeps the automatic values of the row that it replaces.
fn validate_row(
    schemas: &Schemas,
    owner: &ObjectRef,
    receipt: RowReceipt,
    input: Value,
    before: Option<&Arc<Row>>,
) -> Result<ValidRow, Violations> {
    let schema = entity(receipt.entity_name).expect("only bundled entities are translated");
    let id = receipt.id;
    let Value::Object(mut input) = input else {
        return Err(Violations::entity("expected an object"));
    };
    let mut tags = vec![Value::from(owner_tag(owner))];
    if let Some(Value::Array(more)) = input.remove("tags") {
        tags.extend(more);
    }
    input.insert("tags".to_owned(), tags.into());
    input.insert("id".to_owned(), id.to_string().into());

    let (ignored, unsupported) = remove_enterprise_fields(schema, &mut input);
    if !unsupported.is_empty() {
        return Err(unsupported);
    }

    // A row that was valid must stay so when time passes, or a restart would change the result.
    let mut context = schemas.context();
    context.allows_expired = true;
    let mut body = validate::insert(schema, input.clone(), &context)?;
    let secrets = derive_options(schema, id, &input, &mut body, &context);
    body.retain(|name, _| schema.record.get(name).is_none_or(|field| !field.transient));

    let row = Row::new(schema, id, &body)
        .with_automatic(automatic_fields(schema, &input))
        .with_generated_secrets(secrets);
    let row = match before {
        Some(before) => Arc::new(row).in_place_of(before),
        None => Arc::new(row),
    };
    Ok(ValidRow::of(row, ignored, receipt.input_hash))
}

fn invalid_fields(violations: &Violations) -> Vec<InvalidField> {
    let mut fields = Vec::new();
    for error in located::listed(violations) {
        let field = error.fields.into_iter().next().unwrap_or_default();
        let hint = violations.1.iter().find(|(about, _)| *about == field);
        let message = match hint {
            // Kong's message names the setting `plugins`, which doesn't help with a typo.
            Some((_, hint)) if troop_model::is_plugin_not_enabled(&error.message) => hint.clone(),
            Some((_, hint)) => format!("{}; {hint}", error.message),
            None => error.message,
        };
        fields.push(InvalidField { field, message });
    }

    if fields.is_empty() {
        fields.push(InvalidField {
            field: String::new(),
            message: violations.message(),
        });
    }
    fields
}
