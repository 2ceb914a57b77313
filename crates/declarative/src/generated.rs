//! Options of plugins that the gateway generates if a document has no value.

use schema::{EntitySchema, FieldKind, Object, RecordSchema, ValidationContext, Value, validate};
use troop_model::derived_option;
use uuid::Uuid;

/// Replaces the random values in a valid row that aren't secret with those for its ID, so that they
/// are the same on each node and after each restart. Returns the others, as JSON pointers into
/// `config`. `written` is the entity in the document.
pub fn derive_options(
    entity: &EntitySchema,
    id: Uuid,
    written: &Object,
    body: &mut Object,
    context: &ValidationContext,
) -> Vec<String> {
    let mut options = GeneratedOptions {
        id,
        secrets: Vec::new(),
    };
    if let Ok(Some(subschema)) = validate::find_subschema(entity, body, context)
        && let (Some(record), Some(config)) = (subschema.config, body.get_mut("config"))
    {
        let written = written.get("config").unwrap_or(&Value::Null);
        options.visit(record, "", written, config);
    }
    options.secrets
}

struct GeneratedOptions {
    id: Uuid,
    secrets: Vec<String>,
}

impl GeneratedOptions {
    fn visit(&mut self, record: &RecordSchema, within: &str, written: &Value, config: &mut Value) {
        for field in &record.fields {
            let Some(value) = config.get_mut(field.name) else {
                continue;
            };
            let (name, written) = (field.name, &written[field.name]);
            if let FieldKind::Record(inside) = field.kind {
                self.visit(inside, &format!("{within}/{name}"), written, value);
            } else if field.auto && written.is_null() && value.is_string() {
                let pointer = format!("{within}/{name}");
                if field.derived {
                    *value = derived_option(self.id, &pointer).into();
                } else {
                    self.secrets.push(pointer);
                }
            }
        }
    }
}
