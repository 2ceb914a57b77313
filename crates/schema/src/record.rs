//! Records: fields in order, with rules for several fields. Entities: records with a name, keys and
//! paths.

use serde_json::{Map, Value};

use crate::check::Check;
use crate::field::{Field, FieldKind};
use crate::validate::ValidationContext;
use crate::violations::Violations;

/// Fields in the order of their declaration, rules for several fields, and shorthands.
#[derive(Clone, Debug, Default)]
pub struct RecordSchema {
    pub fields: Vec<Field>,
    pub checks: Vec<Check>,
    pub shorthands: Vec<Shorthand>,
}

/// Another way to set one or more fields.
#[derive(Clone, Debug)]
pub struct Shorthand {
    /// The accepted name, with type and rules.
    pub field: Field,
    pub meaning: ShorthandMeaning,
}

#[derive(Clone, Debug)]
pub enum ShorthandMeaning {
    /// A deprecated name of the field at this path. Responses contain both.
    Alias(&'static [&'static str]),
    /// A deprecated field whose value is now in other fields, or in another format. Responses
    /// contain both.
    Replaced(Replacement),
    /// Converts the value to other fields, such as `url` of a service. Never stored.
    Expand(fn(&Value) -> Map<String, Value>),
    /// Like [`ShorthandMeaning::Expand`], for a function that is only known at run time.
    Dynamic(&'static dyn Expansion),
}

/// The function of a shorthand in the schema of a custom plugin.
pub trait Expansion: std::fmt::Debug + Send + Sync {
    /// Sets the fields of the record that the shorthand's value stands for.
    fn expand(&self, value: &Value, record: &mut Map<String, Value>) -> Result<(), String>;
}

/// The fields that replace a deprecated one in the same record.
#[derive(Clone, Copy, Debug)]
pub struct Replacement {
    pub fields: &'static [&'static str],
    /// Converts the deprecated field's value to that of each new field.
    pub to_new: fn(&Value) -> Value,
    /// Converts the first new field's value back.
    pub to_old: fn(&Value) -> Value,
}

/// A field of a struct with `#[derive(Record)]`. A table of these compiles to much less code than
/// the same calls in a row.
pub struct DeclaredField {
    pub name: &'static str,
    pub doc: &'static str,
    pub of_type: fn() -> Field,
    /// Applies `#[field(...)]`.
    pub options: fn(Field) -> Field,
}

impl RecordSchema {
    pub fn new() -> Self {
        Self::default()
    }

    #[inline(never)]
    pub fn declared(fields: &[DeclaredField]) -> Self {
        let fields = fields.iter().map(|declared| {
            let field = (declared.of_type)().named(declared.name).doc(declared.doc);
            (declared.options)(field)
        });
        Self {
            fields: fields.collect(),
            ..Self::default()
        }
    }

    /// A record with everything that these have. Deserialize each with `#[serde(flatten)]`.
    pub fn merged(records: &[&Self]) -> Self {
        let mut merged = Self::new();
        for record in records {
            merged.fields.extend(record.fields.iter().cloned());
            merged.checks.extend(record.checks.iter().cloned());
            merged.shorthands.extend(record.shorthands.iter().cloned());
        }
        merged
    }

    pub fn field(mut self, field: Field) -> Self {
        self.fields.push(field);
        self
    }

    pub fn check(mut self, check: Check) -> Self {
        self.checks.push(check);
        self
    }

    /// A deprecated name of the field at `path`. Responses contain both.
    pub fn alias(mut self, field: Field, path: &'static [&'static str]) -> Self {
        self.shorthands.push(Shorthand {
            field,
            meaning: ShorthandMeaning::Alias(path),
        });
        self
    }

    /// Several of [`RecordSchema::alias`].
    pub fn aliases(self, aliases: Vec<(Field, &'static [&'static str])>) -> Self {
        aliases
            .into_iter()
            .fold(self, |record, (field, path)| record.alias(field, path))
    }

    /// A deprecated field that others replace. Responses contain both.
    pub fn replaced(mut self, field: Field, replacement: Replacement) -> Self {
        self.shorthands.push(Shorthand {
            field,
            meaning: ShorthandMeaning::Replaced(replacement),
        });
        self
    }

    /// A name that stands for several fields.
    pub fn expand(mut self, field: Field, expand: fn(&Value) -> Map<String, Value>) -> Self {
        self.shorthands.push(Shorthand {
            field,
            meaning: ShorthandMeaning::Expand(expand),
        });
        self
    }

    /// The fields that people need most. Forms show them first, in this order, and fold others.
    ///
    /// # Panics
    /// If one of the fields doesn't exist.
    pub fn important(mut self, names: &[&str]) -> Self {
        for (at, name) in names.iter().enumerate() {
            self.field_mut(name).form.order = Some(at);
        }
        self
    }

    /// Fields that forms show together, with this title.
    ///
    /// # Panics
    /// If one of the fields doesn't exist.
    pub fn group(mut self, title: &'static str, names: &[&str]) -> Self {
        for name in names {
            self.field_mut(name).form.group = Some(title);
        }
        self
    }

    /// Makes all fields a group, for a record that is [merged](Self::merged) with others.
    pub fn section(mut self, title: &'static str) -> Self {
        for field in &mut self.fields {
            field.form.group = Some(title);
        }
        self
    }

    fn field_mut(&mut self, name: &str) -> &mut Field {
        let found = self.fields.iter_mut().find(|field| field.name == name);
        found.unwrap_or_else(|| panic!("the record has no field {name}"))
    }

    pub fn get(&self, name: &str) -> Option<&Field> {
        self.fields.iter().find(|f| f.name == name)
    }

    /// `(field, parent entity)` of each foreign key.
    pub fn foreign_keys(&self) -> impl Iterator<Item = (&Field, &'static str)> {
        self.fields.iter().filter_map(|f| match &f.kind {
            FieldKind::Foreign { to, .. } => Some((f, *to)),
            _ => None,
        })
    }
}

/// A type whose fields are declared by `#[derive(Record)]`.
pub trait RecordType {
    fn record() -> &'static RecordSchema;
}

/// A type declared by `#[derive(Entity)]`.
pub trait EntityType: RecordType {
    fn entity() -> &'static EntitySchema;
}

/// An entity, as used by the Admin API, the store, declarative configuration and the cluster.
#[derive(Clone, Debug)]
pub struct EntitySchema {
    /// Name of the collection, as in declarative configuration: `services`.
    pub name: &'static str,
    /// What people call a row: `API key`. Unset: the singular of `name`.
    pub noun: Option<&'static str>,
    pub doc: &'static str,
    pub record: &'static RecordSchema,
    /// Unique field that can be used instead of the ID in Admin API paths: `name`.
    pub endpoint_key: Option<&'static str>,
    /// Field that can be used instead of the ID, but only in paths below a parent:
    /// `/consumers/anna/acls/my-group`.
    pub nested_key: Option<&'static str>,
    /// Fields whose combination of values is unique. Plugins find rows by it.
    pub cache_key: &'static [&'static str],
    /// Name of the collection in Admin API paths. Unset: `name`.
    pub admin_name: Option<&'static str>,
    /// Name of the collection in paths below a parent. Unset: as in other paths.
    pub nested_name: Option<&'static str>,
    /// Whether the Admin API has endpoints for the entity.
    pub admin_api: bool,
    /// Whether exports of the configuration contain the rows.
    pub exported: bool,
    /// Whether plugins create the rows for clients, such as tokens. They aren't part of the desired
    /// configuration in files.
    pub issued: bool,
    /// Whether rows can have a `ttl`: the number of seconds until they expire.
    pub ttl: bool,
    /// If the schema depends on a field's value: for plugins, `name` determines the schema of
    /// `config`.
    pub selector: Option<SubschemaSelector>,
    /// Changes to rows before they are stored, such as hashing passwords.
    pub transforms: Vec<Transform>,
    /// See [`EntitySchema::transform_exports`].
    pub transforms_exports: bool,
    /// If [`EntitySchema::transforms`] create salted hashes, which are always different: puts the
    /// hash in a stored row in place of the same secret in an input.
    pub keep_hash: Option<fn(&mut Map<String, Value>, &Map<String, Value>)>,
    /// Parses a row's JSON text into the entity's struct.
    pub parse: fn(&str) -> Option<TypedRow>,
}

/// Selects a part of the schema by the value of a field.
#[derive(Clone, Copy, Debug)]
pub struct SubschemaSelector {
    /// The field whose value selects the part. If it is a list, its first element does.
    pub key: &'static str,
    /// Error message for a value without such a part. `%s` stands for the value.
    pub unknown: &'static str,
    /// Returns the part for a value. Unset: [`ValidationContext::find_subschema`], as plugins and
    /// vaults can be disabled.
    pub find_subschema: Option<fn(&str, &ValidationContext) -> Option<Subschema>>,
}

/// The selected part: the record of the [`FieldKind::Subschema`] field, fields that replace those
/// with the same name, and checks.
#[derive(Clone, Debug, Default)]
pub struct Subschema {
    pub config: Option<&'static RecordSchema>,
    pub fields: Vec<Field>,
    pub checks: Vec<Check>,
}

/// Changes a valid row before it is stored. Only called if one of `fields` was set.
#[derive(Clone, Copy, Debug)]
pub struct Transform {
    pub fields: &'static [&'static str],
    pub apply: fn(&mut Map<String, Value>) -> Result<(), Violations>,
}

/// A row as its entity's struct.
pub type TypedRow = std::sync::Arc<dyn std::any::Any + Send + Sync>;

impl EntitySchema {
    /// Whether people manage the rows, unlike sessions and tokens.
    pub fn is_configuration(&self) -> bool {
        self.exported && !self.issued
    }

    pub fn new<T: serde::de::DeserializeOwned + Send + Sync + 'static>(
        record: &'static RecordSchema,
    ) -> Self {
        Self {
            parse: |text| Some(std::sync::Arc::new(serde_json::from_str::<T>(text).ok()?)),
            name: "",
            noun: None,
            doc: "",
            record,
            endpoint_key: None,
            nested_key: None,
            cache_key: &[],
            admin_name: None,
            nested_name: None,
            admin_api: true,
            exported: true,
            issued: false,
            ttl: false,
            selector: None,
            transforms: Vec::new(),
            transforms_exports: false,
            keep_hash: None,
        }
    }

    pub fn name(mut self, name: &'static str) -> Self {
        self.name = name;
        self
    }

    pub fn doc(mut self, doc: &'static str) -> Self {
        self.doc = doc;
        self
    }

    pub fn noun(mut self, noun: &'static str) -> Self {
        self.noun = Some(noun);
        self
    }

    /// What people call a row: `route`, `API key`.
    pub fn singular(&self) -> String {
        let name = self.name.strip_suffix('s').unwrap_or(self.name);
        self.noun
            .map_or_else(|| name.replace('_', " "), str::to_owned)
    }

    pub fn endpoint_key(mut self, field: &'static str) -> Self {
        self.endpoint_key = Some(field);
        self
    }

    pub fn nested_key(mut self, field: &'static str) -> Self {
        self.nested_key = Some(field);
        self
    }

    pub fn cache_key(mut self, fields: &'static [&'static str]) -> Self {
        self.cache_key = fields;
        self
    }

    pub fn admin_name(mut self, segment: &'static str) -> Self {
        self.admin_name = Some(segment);
        self
    }

    pub fn nested_name(mut self, segment: &'static str) -> Self {
        self.nested_name = Some(segment);
        self
    }

    pub fn no_admin_api(mut self) -> Self {
        self.admin_api = false;
        self
    }

    /// Exports of the configuration don't contain the rows, as they only matter for a short time.
    pub fn not_exported(mut self) -> Self {
        self.exported = false;
        self
    }

    /// Plugins create the rows for clients.
    pub fn issued(mut self) -> Self {
        self.issued = true;
        self
    }

    pub fn ttl(mut self) -> Self {
        self.ttl = true;
        self
    }

    /// The part of the schema that the field `key` selects, if it is available on this node.
    pub fn installed(mut self, key: &'static str, unknown: &'static str) -> Self {
        self.selector = Some(SubschemaSelector {
            key,
            unknown,
            find_subschema: None,
        });
        self
    }

    /// The part of the schema that the field `key` selects.
    pub fn selects_subschema(
        mut self,
        key: &'static str,
        unknown: &'static str,
        find_subschema: fn(&str, &ValidationContext) -> Option<Subschema>,
    ) -> Self {
        self.selector = Some(SubschemaSelector {
            key,
            unknown,
            find_subschema: Some(find_subschema),
        });
        self
    }

    /// Changes a valid row before it is stored, if one of these fields was set.
    pub fn transform(
        mut self,
        fields: &'static [&'static str],
        apply: fn(&mut Map<String, Value>) -> Result<(), Violations>,
    ) -> Self {
        self.transforms.push(Transform { fields, apply });
        self
    }

    /// For transforms that Kong doesn't make, so that its exports need them too. They must leave
    /// values alone that they have already changed.
    pub fn transform_exports(mut self) -> Self {
        self.transforms_exports = true;
        self
    }

    /// Puts the hash in a stored row in place of the same secret in an input.
    pub fn keep_hash(
        mut self,
        keep_hash: fn(&mut Map<String, Value>, &Map<String, Value>),
    ) -> Self {
        self.keep_hash = Some(keep_hash);
        self
    }

    /// Path of the collection in the Admin API.
    pub fn path(&self) -> &'static str {
        self.admin_name.unwrap_or(self.name)
    }

    /// Path of the collection below a parent.
    pub fn nested_path(&self) -> &'static str {
        self.nested_name.unwrap_or_else(|| self.path())
    }
}
