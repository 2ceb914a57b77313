//! Finds references to vaults that wouldn't be resolved. Their text isn't secret, so it must never
//! take the place of a secret.

use serde_json::Value;

use crate::Object;
use crate::complete::EffectiveSchema;
use crate::field::{Field, FieldKind};
use crate::record::{EntitySchema, RecordSchema};
use crate::rules::is_reference;
use crate::violations::Violations;

const UNSUPPORTED: &str = "this field doesn't support vault references; use the value itself";
const PARTIAL: &str = "a vault reference must be the whole value; store all of it in the vault";

/// Whether a text is or contains a reference. Such a text is never a valid credential.
#[inline]
pub fn contains_reference(text: &str) -> bool {
    text.as_bytes().contains(&b'{') && text.contains("{vault://")
}

/// The same for configurations, in which Lua code can resolve references itself.
pub fn needs_resolving(text: &str) -> bool {
    is_reference(text) || contains_reference(text) && !text.contains("kong.vault")
}

/// Whether the rows of an entity identify consumers.
pub fn is_credential(schema: &EntitySchema) -> bool {
    let mut parents = schema.record.foreign_keys();
    schema.selector.is_none()
        && parents.any(|(_, parent)| matches!(parent, "consumers" | "oauth2_credentials"))
}

/// Checks the `written` fields of a row: all of a credential, and otherwise those that are secret
/// or referenceable.
pub(crate) fn check_row(
    schema: &EntitySchema,
    shape: EffectiveSchema,
    row: &Object,
    written: &dyn Fn(&str) -> bool,
) -> Result<(), Violations> {
    let search = ReferenceSearch {
        config: shape.subschema.and_then(|subschema| subschema.config),
        is_checked: is_credential(schema),
        ..ReferenceSearch::default()
    };
    search.fields(shape.fields().filter(|field| written(field.name)), row)
}

/// Checks the secrets of a stored configuration, which an earlier version may have accepted.
pub fn check_secrets(record: &RecordSchema, config: &Object) -> Result<(), Violations> {
    let search = ReferenceSearch {
        only_secrets: true,
        ..ReferenceSearch::default()
    };
    search.fields(record.fields.iter(), config)
}

/// What a value inherits from the fields that contain it.
#[derive(Clone, Copy, Default)]
struct ReferenceSearch<'a> {
    /// The record of a plugin's or vault's `config`.
    config: Option<&'a RecordSchema>,
    only_secrets: bool,
    is_checked: bool,
    is_resolved: bool,
}

impl ReferenceSearch<'_> {
    fn fields<'f>(
        mut self,
        fields: impl Iterator<Item = &'f Field>,
        row: &Object,
    ) -> Result<(), Violations> {
        self.is_resolved = false;
        let mut errors = Violations::default();
        for field in fields {
            if let Some(error) = row
                .get(field.name)
                .and_then(|value| self.error(field, value))
            {
                errors.0.insert(field.name.to_owned(), error);
            }
        }
        if errors.is_empty() {
            Ok(())
        } else {
            Err(errors)
        }
    }

    fn error(mut self, field: &Field, value: &Value) -> Option<Value> {
        self.is_resolved |= field.referenceable;
        self.is_checked |= field.encrypted || field.sensitive || field.weak_if_short;
        self.is_checked |= field.referenceable && !self.only_secrets;
        match (&field.kind, value) {
            (_, Value::String(text)) if self.is_checked && needs_resolving(text) => {
                match self.is_resolved {
                    true => (!is_reference(text)).then(|| PARTIAL.into()),
                    false => Some(UNSUPPORTED.into()),
                }
            }
            (FieldKind::Array(of) | FieldKind::Set(of), Value::Array(items)) => {
                items.iter().find_map(|item| self.error(of, item))
            }
            // maps are headers for other servers, so a stored one lets nobody in
            (FieldKind::Map { values, .. }, Value::Object(items)) if !self.only_secrets => {
                items.values().find_map(|item| self.error(values, item))
            }
            (FieldKind::Record(record), Value::Object(row)) => {
                self.fields(record.fields.iter(), row).err().map(Into::into)
            }
            (FieldKind::Subschema, Value::Object(row)) => self
                .fields(self.config?.fields.iter(), row)
                .err()
                .map(Into::into),
            _ => None,
        }
    }
}
