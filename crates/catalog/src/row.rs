//! A row of an entity.

use std::borrow::Cow;
use std::num::NonZero;
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use schema::{EntitySchema, EntityType, FieldKind, Object, TypedRow, Value};
use serde_json::value::RawValue;
use troop_base::clock;
use troop_plugin::entities::{adjust_custom_plugin, is_custom_plugin, set_release_start};
use uuid::Uuid;

use super::table::parents;
use super::text::some_fields;

/// Fields that can name an entity, in order of preference. None of them is secret.
/// The `name` of a vault is its kind, so `prefix` comes first.
pub const NAMES: &[&str] = &[
    "prefix",
    "name",
    "username",
    "custom_id",
    "target",
    "group",
    "kid",
];

/// A row. The body is stored as JSON text, which is small, can be sent without conversion, and is
/// shared with the cluster's record. The typed struct is created on demand.
///
/// The first fields are those needed by a lookup by ID, so that they share cache lines with
/// the counts of the surrounding `Arc`.
#[repr(C)]
pub struct Row {
    typed: OnceLock<TypedRow>,
    pub id: Uuid,
    /// When the row expires, in milliseconds since the Unix epoch. Only for entities with `ttl`.
    end: Option<NonZero<u64>>,
    /// Starts with the body, which has `length` bytes.
    text: Arc<str>,
    length: u32,
    /// See [`Row::with_automatic`].
    automatic: u32,
    pub schema: &'static EntitySchema,
    extras: OnceLock<Box<RowExtras>>,
}

/// What most rows never have.
#[derive(Default)]
struct RowExtras {
    logged: OnceLock<Box<RawValue>>,
    /// See [`Row::with_generated_secrets`].
    generated_secrets: Vec<String>,
    declared_expiry: Option<DeclaredExpiry>,
}

/// How a document says when a row expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeclaredExpiry {
    /// With `ttl`, here in milliseconds.
    Ttl(u64),
    /// With `expires_at`.
    Time,
}

impl Row {
    pub fn new(schema: &'static EntitySchema, id: Uuid, body: &Object) -> Self {
        Self::from_text(
            schema,
            id,
            serde_json::to_string(body)
                .expect("JSON values have a text")
                .into(),
        )
    }

    /// A row that was read from disk.
    pub fn from_text(schema: &'static EntitySchema, id: Uuid, text: Arc<str>) -> Self {
        let length = text.len();
        Self::from_prefix(schema, id, text, length)
    }

    /// A row whose body is the first `length` bytes of a text.
    ///
    /// # Panics
    /// If the body does not end between two characters, or has 2 GiB or more.
    pub fn from_prefix(
        schema: &'static EntitySchema,
        id: Uuid,
        text: Arc<str>,
        length: usize,
    ) -> Self {
        assert!(
            text.is_char_boundary(length),
            "a body ends between two characters"
        );
        // indexes have 31 bits for a position in the body
        assert!(length < 1 << 31, "a row has less than 2 GiB");
        Self {
            schema,
            id,
            end: None,
            text,
            length: length as u32,
            automatic: 0,
            typed: OnceLock::new(),
            extras: OnceLock::new(),
        }
    }

    /// Sets when the row expires, in milliseconds since the Unix epoch.
    pub fn expiring(mut self, at: Option<u64>) -> Self {
        self.end = at.map(|at| NonZero::new(at).unwrap_or(NonZero::<u64>::MIN));
        self
    }

    /// Marks fields that got an automatic value, because the document that contains the row has
    /// none: bits in the order of the entity's fields.
    pub fn with_automatic(mut self, fields: u32) -> Self {
        self.automatic = fields;
        self
    }

    /// Whether a field is one of those in [`Row::with_automatic`].
    pub fn is_automatic(&self, name: &str) -> bool {
        let mut fields = self.schema.record.fields.iter();
        let place = fields.position(|field| field.name == name);
        place.is_some_and(|place| self.automatic & bit(place) != 0)
    }

    /// Marks options of a plugin that got a random value, because the document that contains the
    /// row has none: JSON pointers into `config`.
    pub fn with_generated_secrets(mut self, pointers: Vec<String>) -> Self {
        if !pointers.is_empty() {
            self.extras = OnceLock::from(Box::new(RowExtras {
                generated_secrets: pointers,
                declared_expiry: self.declared_expiry(),
                ..RowExtras::default()
            }));
        }
        self
    }

    /// See [`Row::with_generated_secrets`].
    pub fn generated_secrets(&self) -> &[String] {
        match self.extras.get() {
            Some(extras) => &extras.generated_secrets,
            None => &[],
        }
    }

    /// Notes how the document that contains the row has given its expiry.
    pub fn with_declared_expiry(mut self, expiry: DeclaredExpiry) -> Self {
        let mut extras = self.extras.take().unwrap_or_default();
        extras.declared_expiry = Some(expiry);
        self.extras = OnceLock::from(extras);
        self
    }

    /// `None` if the row doesn't expire, or isn't from a document.
    pub fn declared_expiry(&self) -> Option<DeclaredExpiry> {
        self.extras.get()?.declared_expiry
    }

    /// A copy of a document's row that expires at another time.
    pub fn with_expiry(&self, at: u64) -> Self {
        Self::from_text(self.schema, self.id, self.text().into())
            .expiring(Some(at))
            .with_automatic(self.automatic)
    }

    /// This row in place of the one that has its ID now. Keeps automatic values, such as
    /// `created_at`, and the whole row if nothing else differs.
    pub fn in_place_of(self: Arc<Self>, present: &Arc<Self>) -> Arc<Self> {
        if self.automatic == 0 {
            return self;
        }
        let (mut body, before) = (self.object(), present.object());
        let updated_at = body.get("updated_at").cloned();
        for (place, field) in self.schema.record.fields.iter().enumerate() {
            if self.automatic & bit(place) != 0
                && let Some(value) = before.get(field.name)
            {
                body.insert(field.name.to_owned(), value.clone());
            }
        }
        if body.get("name") == before.get("name")
            && let (Some(config), Some(before)) = (body.get_mut("config"), before.get("config"))
        {
            for pointer in self.generated_secrets() {
                if let Some(secret) = config.pointer_mut(pointer)
                    && let Some(kept @ Value::String(_)) = before.pointer(pointer)
                {
                    *secret = kept.clone();
                }
            }
        }
        if body == before && self.end == present.end {
            return Arc::clone(present);
        }
        if let Some(updated_at) = updated_at {
            body.insert("updated_at".to_owned(), updated_at);
        }
        if self.schema.name == "plugins" && self.is_automatic("created_at") {
            set_release_start(&mut body, &before);
        }
        Arc::new(Self::new(self.schema, self.id, &body).expiring(self.expires()))
    }

    /// When the row expires, in milliseconds since the Unix epoch.
    pub fn expires(&self) -> Option<u64> {
        self.end.map(NonZero::get)
    }

    /// Whether the row has expired.
    pub fn expired(&self) -> bool {
        self.expires().is_some_and(|at| at <= now())
    }

    /// Remaining time in seconds, rounded up; `None` if the row does not expire.
    pub fn ttl(&self) -> Option<u64> {
        self.expires()
            .map(|at| at.saturating_sub(now()).div_ceil(1000))
    }

    /// The `ttl` with which the row can be created again. Never 0, which means that it doesn't
    /// expire.
    pub fn input_ttl(&self) -> Option<u64> {
        self.ttl().map(|ttl| ttl.max(1))
    }

    /// The body as JSON text, with all fields.
    pub fn text(&self) -> &str {
        &self.text[..self.length as usize]
    }

    /// The text that starts with the body.
    pub fn shared_text(&self) -> &Arc<str> {
        &self.text
    }

    /// The parsed body.
    pub fn object(&self) -> Object {
        serde_json::from_str(self.text()).expect("a row's body was written by this program")
    }

    /// The body, with the configuration of a custom plugin adjusted to its schema on this node. The
    /// stored text doesn't change, as it must be the same on all nodes.
    pub fn adjusted_object(&self) -> Object {
        let mut body = self.object();
        if self.is_custom_plugin() {
            adjust_custom_plugin(&mut body);
        }
        body
    }

    /// [`Row::adjusted_object`] as a row, for exports.
    pub fn adjusted(self: &Arc<Self>) -> Arc<Self> {
        match self.is_custom_plugin() {
            true => Arc::new(Self::new(self.schema, self.id, &self.adjusted_object())),
            false => Arc::clone(self),
        }
    }

    fn is_custom_plugin(&self) -> bool {
        self.schema.name == "plugins" && self.name().is_some_and(|name| is_custom_plugin(&name))
    }

    /// Whether the row carries a command to all nodes, such as a purge. These rows travel with the
    /// configuration, but aren't part of it.
    pub fn is_command(&self) -> bool {
        self.id.as_u64_pair().0 == COMMAND_PREFIX && self.schema.name == COMMAND_ENTITY
    }

    /// Whether the row has `enabled: false`. Also works if its other fields are invalid.
    pub fn is_disabled(&self) -> bool {
        let fields = some_fields(self.text(), |name| name == "enabled");
        let fields = fields.expect("a row's body was written by this program");
        fields.get("enabled") == Some(&Value::Bool(false))
    }

    /// The body, with the remaining time for entities with `ttl`. As in Kong, the current second
    /// doesn't count. But it is never 0, which would mean "forever" if a client sent it back.
    pub fn shown(&self) -> Object {
        let mut body = self.adjusted_object();
        if self.schema.ttl {
            let ttl = self.ttl().map(|ttl| ttl.saturating_sub(1).max(1));
            body.insert("ttl".to_owned(), ttl.into());
        }
        body
    }

    /// [`Row::shown`] as JSON text. Most rows are returned as they are stored.
    pub fn shown_text(&self) -> Cow<'_, str> {
        if self.schema.ttl || self.is_custom_plugin() {
            Value::Object(self.shown()).to_string().into()
        } else {
            self.text().into()
        }
    }

    /// The indexed fields and the ID.
    pub fn indexed(&self) -> Object {
        let (record, key) = (self.schema.record, self.schema.cache_key);
        let fields = some_fields(self.text(), |name| {
            matches!(name, "id" | "tags")
                || key.contains(&name)
                || record.get(name).is_some_and(|field| {
                    field.unique || matches!(field.kind, FieldKind::Foreign { .. })
                })
        });
        fields.expect("a row's body was written by this program")
    }

    /// What users call the entity.
    pub fn name(&self) -> Option<String> {
        let fields = some_fields(self.text(), |name| NAMES.contains(&name));
        let fields = fields.expect("a row's body was written by this program");
        NAMES
            .iter()
            .find_map(|name| Some(fields.get(*name)?.as_str()?.to_owned()))
    }

    /// The first host and path, if this is a route that has either.
    pub fn route_address(&self) -> Option<String> {
        let fields = (self.schema.name == "routes").then(|| self.object())?;
        let first = |field: &str| fields.get(field)?.get(0)?.as_str();
        let address = String::from_iter(["hosts", "paths"].into_iter().filter_map(first));
        (!address.is_empty()).then_some(address)
    }

    /// The name. For an unnamed route, its methods and address.
    pub fn display_name(&self) -> Option<String> {
        self.name().or_else(|| {
            let (address, route) = (self.route_address()?, Value::Object(self.object()));
            let methods = route["methods"].as_array().into_iter().flatten();
            let methods = Vec::from_iter(methods.filter_map(Value::as_str)).join(",");
            Some(format!("{methods} {address}").trim_start().to_owned())
        })
    }

    /// Whether rows of this entity can reference others.
    pub fn has_parents(&self) -> bool {
        self.schema.record.foreign_keys().next().is_some()
    }

    /// The rows referenced by foreign keys: entity and ID.
    pub fn parents(&self) -> Vec<(&'static str, Uuid)> {
        if self.has_parents() {
            parents(self.schema, &self.indexed())
        } else {
            Vec::new()
        }
    }

    /// Whether a foreign key refers to the row with this ID.
    pub fn belongs_to(&self, parent: Uuid) -> bool {
        self.parents().iter().any(|(_, id)| *id == parent)
    }

    /// Whether another row has the same content.
    pub fn same_content(&self, other: &Self) -> bool {
        self.text() == other.text() && self.end == other.end
    }

    /// Whether the body can be converted to the entity's struct. Does not keep the struct, as this
    /// is called for many rows.
    pub fn is_valid(&self) -> bool {
        self.typed.get().is_some() || (self.schema.parse)(self.text()).is_some()
    }

    /// The row as the entity's struct; `None` if it does not match, which validation prevents.
    pub fn typed<T: EntityType + Send + Sync + 'static>(&self) -> Option<Arc<T>> {
        self.typed_any()?.downcast().ok()
    }

    /// Like [`Row::typed`], but the row doesn't keep a struct that it didn't have.
    pub fn typed_once<T: EntityType + Send + Sync + 'static>(&self) -> Option<Arc<T>> {
        let kept = self.typed.get().cloned();
        let typed = kept.or_else(|| (self.schema.parse)(self.text()))?;
        typed.downcast().ok()
    }

    /// The row as its entity's struct, whose type is unknown here.
    pub fn typed_any(&self) -> Option<TypedRow> {
        if let Some(typed) = self.typed.get() {
            return Some(Arc::clone(typed));
        }
        let typed = (self.schema.parse)(self.text())?;
        Some(Arc::clone(self.typed.get_or_init(|| typed)))
    }

    /// The row for log records: without null values, and with the workspace's ID except for
    /// consumers.
    pub fn logged(&self) -> &RawValue {
        let extras = self.extras.get_or_init(Box::default);
        extras
            .logged
            .get_or_init(|| troop_model::logged(self.schema, self.object()))
    }
}

/// The fields of an entity that get an automatic value, for [`Row::with_automatic`]. `updated_at`
/// always does.
pub fn automatic_fields(schema: &EntitySchema, input: &Object) -> u32 {
    let fields = schema.record.fields.iter().enumerate();
    let automatic = fields.filter(|(_, field)| {
        let is_missing = input.get(field.name).is_none_or(Value::is_null);
        field.auto && field.name != "id" && (is_missing || field.name == "updated_at")
    });
    automatic.fold(0, |bits, (place, _)| bits | bit(place))
}

/// 0 for the 33rd field and later ones, none of which is automatic.
fn bit(place: usize) -> u32 {
    u32::try_from(place)
        .ok()
        .and_then(|place| 1_u32.checked_shl(place))
        .unwrap_or(0)
}

/// Only equal to itself: a changed row is another one.
impl PartialEq for Row {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl std::fmt::Debug for Row {
    /// Identifies the row without its body, which may contain secrets.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.schema.name, self.id)
    }
}

/// The entity whose rows carry commands. Nodes of 0.4.0 and read-only followers accept its rows.
pub const COMMAND_ENTITY: &str = "sessions";
/// The first half of a command's ID.
const COMMAND_PREFIX: u64 = 0x636f_6d6d_616e_4d00;

/// The ID of the command with this name.
pub fn command_id(name: &str) -> Uuid {
    let (_, hash) = Uuid::new_v5(&Uuid::NAMESPACE_OID, name.as_bytes()).as_u64_pair();
    Uuid::from_u64_pair(COMMAND_PREFIX, hash)
}

/// The time used for expiry, in milliseconds since the Unix epoch.
pub fn now() -> u64 {
    clock::unix_millis(SystemTime::now())
}
