//! Validates a row of Kong, and finds the fields that Kong has changed since it was taken over.

use std::sync::Arc;

use schema::{EntitySchema, Object, Value, Violations, validate};
use sha2::{Digest, Sha256};
use troop_catalog::row::automatic_fields;
use troop_catalog::{Row, Schemas, WriteError};
use troop_declarative::missing_plugins::plugin_name;
use troop_declarative::{convert_paths, derive_options, input};
use troop_plugin::enterprise::remove_enterprise_fields;
use troop_plugin::entities::adjust_custom_plugin;
use troop_plugin::registry::{UnavailablePlugin, unavailable};
use troop_store::postgres::kong::{KongFields, KongRow, KongSnapshot};
use troop_store::postgres::takeover::RowRecord;
use uuid::Uuid;

use super::findings::{Finding, loss, row_loss};

/// The length of a field's digest, in bytes.
const DIGEST: usize = 8;

/// A row of Kong, as Troop would store it.
pub struct IncomingRow {
    /// Unless it is valid, this has Kong's fields as they are, and must not be stored.
    pub row: Arc<Row>,
    pub is_valid: bool,
    /// Why it isn't valid, and which of its columns Troop doesn't have.
    pub findings: Vec<Finding>,
    /// What to record once it is taken over.
    pub record: RowRecord,
    /// The digests of the version that was last taken over.
    pub recorded: Option<Vec<u8>>,
}

/// Converts the rows of one database.
pub struct RowConverter<'a> {
    schemas: &'a Schemas,
    /// Whether regular expressions in paths lack their `~`, as before Kong 3.0.
    has_old_paths: bool,
}

impl<'a> RowConverter<'a> {
    pub fn new(kong: &KongSnapshot<'_>, schemas: &'a Schemas) -> Self {
        Self {
            schemas,
            has_old_paths: kong.format_version() != "3.0",
        }
    }

    /// The fields of a row, with its ID and with paths as they are written today.
    pub fn fields(&self, entity: &EntitySchema, id: Uuid, mut fields: Object) -> Object {
        fields.insert("id".to_owned(), id.to_string().into());
        if self.has_old_paths && entity.name == "routes" {
            convert_paths(&mut fields);
        }
        fields
    }

    pub fn convert(&self, entity: &'static EntitySchema, kong: KongRow) -> IncomingRow {
        let KongFields {
            fields,
            mut unknown_columns,
            expires,
        } = kong.content;
        let (id, table) = (kong.id, entity.name);
        let fields = self.fields(entity, id, fields);
        let record = RowRecord {
            entity: entity.name,
            id,
            version: kong.version,
            digests: digests(entity, &fields, expires, &unknown_columns),
            expires,
        };

        // Some columns of Kong Enterprise are harmless, and others make the row invalid.
        let (_, of_enterprise) = remove_enterprise_fields(entity, &mut unknown_columns);
        let mut findings = Vec::from_iter(unknown_columns.keys().map(|column| {
            let description =
                format!("Kong's {table} have values in the column {column}, which Troop lacks");
            Finding::from(loss("column", &format!("{table}.{column}"), description))
        }));

        let validated = match of_enterprise.is_empty() {
            true => valid_row(entity, id, &fields, expires, self.schemas),
            false => Err(of_enterprise),
        };
        let (row, is_valid) = match validated {
            Ok(row) if !kong.is_encrypted => (row, true),
            rejected => {
                let row = Arc::new(Row::new(entity, id, &fields));
                findings.push(match rejected {
                    Err(violations) if !kong.is_encrypted => self.explain(&row, violations),
                    _ => keyring_loss(table),
                });
                (row, false)
            }
        };
        IncomingRow {
            row,
            is_valid,
            findings,
            record,
            recorded: kong.recorded,
        }
    }

    /// The loss of a row that isn't valid.
    fn explain(&self, row: &Row, violations: Violations) -> Finding {
        let is_missing = |name: &String| (self.schemas.find_subschema)("plugins", name).is_none();
        if let Some(name) = plugin_name(row).filter(is_missing) {
            let can_be_added = !matches!(
                unavailable(&name),
                Some(UnavailablePlugin::NotInThisRelease)
            );
            let why = match can_be_added {
                true => "isn't installed, or isn't in the setting plugins",
                false => "is not part of this release",
            };
            let description = format!(
                "Kong uses the plugin '{name}', which {why}; without it, requests that it would \
                 reject are proxied"
            );
            return Finding {
                loss: loss("plugin", &name, description),
                depends_on_node: can_be_added,
            };
        }

        let hints = violations.1.iter().map(|(_, hint)| format!("; {hint}"));
        let hints = String::from_iter(hints);
        let message = WriteError::schema_violation(violations).message;
        Finding {
            loss: row_loss(row, &format!("isn't valid in Troop: {message}{hints}")),
            // Settings such as router_flavor change the schemas of these entities.
            depends_on_node: matches!(row.schema.name, "routes" | "plugins"),
        }
    }
}

fn keyring_loss(table: &str) -> Finding {
    let description = format!(
        "the keyring of Kong Enterprise has encrypted some of Kong's {table}; export them with \
         `deck gateway dump`"
    );
    loss("keyring", table, description).into()
}

/// Completes and validates the fields of an entity.
pub fn valid_row(
    entity: &'static EntitySchema,
    id: Uuid,
    fields: &Object,
    expires: Option<u64>,
    schemas: &Schemas,
) -> Result<Arc<Row>, Violations> {
    let mut input = fields.clone();
    if entity.name == "plugins" {
        // Like Kong, this ignores stored options that a custom plugin no longer declares.
        adjust_custom_plugin(&mut input);
    }
    let (_, unsupported) = remove_enterprise_fields(entity, &mut input);
    if !unsupported.is_empty() {
        return Err(unsupported);
    }

    let context = schemas.context();
    let automatic = automatic_fields(entity, &input);
    let mut body = validate::insert(entity, input, &context)?;
    let secrets = derive_options(entity, id, fields, &mut body, &context);
    body.retain(|name, _| entity.record.get(name).is_none_or(|field| !field.transient));

    let row = Row::new(entity, id, &body).expiring(expires);
    let row = row.with_automatic(automatic);
    Ok(Arc::new(row.with_generated_secrets(secrets)))
}

impl IncomingRow {
    /// Whether only the row's version differs from its record, as after a restore.
    pub fn has_recorded_content(&self) -> bool {
        self.recorded.as_ref() == Some(&self.record.digests)
    }

    /// Troop's row, with the fields that Kong has changed. So if Kong edits the tags of a key, a
    /// secret that was replaced in Troop doesn't come back. This row must be valid.
    pub fn applied_to(&self, present: &Arc<Row>, schemas: &Schemas) -> Arc<Row> {
        let whole = Arc::clone(&self.row).in_place_of(present);
        let Some(recorded) = &self.recorded else {
            return whole;
        };

        // The digests include the names of the fields, so their order may differ between versions.
        let mut digests = self.record.digests.chunks(DIGEST);
        let mut next_has_changed = || {
            let digest = digests.next();
            !recorded.chunks(DIGEST).any(|old| Some(old) == digest)
        };

        let entity = present.schema;
        let (theirs, own) = (whole.object(), present.object());
        let mut merged = theirs.clone();
        for field in &entity.record.fields {
            if !next_has_changed()
                && !field.timestamp
                && let Some(value) = own.get(field.name)
            {
                merged.insert(field.name.to_owned(), value.clone());
            }
        }
        let expires = match next_has_changed() {
            true => whole.expires(),
            false => present.expires(),
        };
        if merged == theirs && expires == whole.expires() {
            return whole;
        }

        // Changes of different fields can contradict each other. Kong's are the later ones.
        let merged = input(&Row::new(entity, present.id, &merged));
        valid_row(entity, present.id, &merged, expires, schemas).unwrap_or(whole)
    }
}

/// A digest of each field in the order of the schema, then of the time of expiry, and then of the
/// columns that Troop doesn't have.
fn digests(
    entity: &EntitySchema,
    fields: &Object,
    expires: Option<u64>,
    unknown_columns: &Object,
) -> Vec<u8> {
    let mut digests = Vec::with_capacity((entity.record.fields.len() + 2) * DIGEST);
    let mut add = |name: &str, value: &Value| {
        let digest = Sha256::digest(format!("{name}={value}"));
        digests.extend_from_slice(&digest[..DIGEST]);
    };

    for field in &entity.record.fields {
        add(field.name, fields.get(field.name).unwrap_or(&Value::Null));
    }
    add("ttl", &Value::from(expires));
    add("", &Value::Object(unknown_columns.clone()));
    digests
}
