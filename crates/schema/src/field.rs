//! One field of a record.

use serde_json::Value;

use crate::form::FormOptions;
use crate::reach::ReachRule;
use crate::record::RecordSchema;

/// A field: its kind, default and rules. Created by `#[field(...)]`, with a method call per item.
#[derive(Clone, Debug)]
pub struct Field {
    /// Name in JSON. Empty for elements of lists, and for keys and values of maps.
    pub name: &'static str,
    /// The description, from the doc comment.
    pub doc: &'static str,
    pub kind: FieldKind,
    /// Null is rejected. A missing value is too, unless there is a default.
    pub required: bool,
    pub default: Option<Value>,
    /// The default on nodes with the feature [`CLUSTER`](crate::validate::CLUSTER), if it differs.
    pub cluster_default: Option<Value>,
    pub rules: Vec<Rule>,
    /// Set by the gateway if it is missing.
    pub auto: bool,
    /// The automatic value is no secret, so declarative files derive it from the entity's ID.
    pub derived: bool,
    /// Two rows of the entity can't have the same value.
    pub unique: bool,
    /// A Unix timestamp in seconds. With `auto`, the gateway sets it.
    pub timestamp: bool,
    /// Can be a `{vault://...}` reference.
    pub referenceable: bool,
    /// Contains a secret, which is never logged. Kong Gateway Enterprise can encrypt it.
    pub encrypted: bool,
    /// May contain a secret, although Kong doesn't encrypt it. Hidden like those that it does.
    pub sensitive: bool,
    /// What the field has, if it isn't a secret itself but is a usual place for one.
    pub private: Option<PrivateContent>,
    /// A plugin's secret that signs or encrypts. Short ones are valid, but `lint` warns about them.
    pub weak_if_short: bool,
    /// Accepted for compatibility with Kong, but ignored. Values other than the default are logged.
    pub without_effect: bool,
    /// What the value affects besides its own entity.
    pub reach: ReachRule,
    /// Can't be changed after the row was created.
    pub immutable: bool,
    /// Validated but not stored in the row, such as `snis` of a certificate: the caller uses it.
    pub transient: bool,
    /// Null is accepted and replaced by the default, as the Rust type isn't an `Option`.
    pub null_is_default: bool,
    /// Not part of Kong's open-source edition.
    pub extension: bool,
    /// The field only exists on nodes with this feature (see
    /// [`ValidationContext::features`](crate::ValidationContext::features)).
    pub feature: Option<&'static str>,
    /// Replaces the error messages of the rules.
    pub error: Option<&'static str>,
    /// For lists in forms, such as `a,b`: whether the text after a comma is another element.
    /// Without this, a comma only separates elements if they can't contain one.
    pub next_element: Option<fn(&str) -> bool>,
    /// For records: what a text stands for that is given instead of one.
    pub text_shorthand: Option<fn(&str) -> Value>,
    pub form: FormOptions,
}

/// A usual place for secrets that no name gives away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PrivateContent {
    /// Headers, parameters or fields that a plugin adds for the upstream: texts of the form
    /// `name:value`, a map, or records with a `name` and a `value`. Only the names are shown.
    AddedValues,
    /// Lua code.
    Code,
}

/// The type of a field's value.
#[derive(Clone, Debug)]
pub enum FieldKind {
    String,
    Integer,
    Number,
    Boolean,
    /// Any JSON value.
    Any,
    Array(Box<Field>),
    /// An array without duplicates.
    Set(Box<Field>),
    Map {
        keys: Box<Field>,
        values: Box<Field>,
    },
    Record(&'static RecordSchema),
    /// `{"id": uuid}` of another entity.
    Foreign {
        to: &'static str,
        on_delete: OnDelete,
    },
    /// The record selected by the field `name`: `config` of a plugin or vault.
    Subschema,
}

/// What happens to a row when its parent is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnDelete {
    /// The parent cannot be deleted while the row references it.
    Restrict,
    /// The row is deleted as well.
    Cascade,
}

/// A check that is only known at run time, such as a function of a custom plugin.
pub trait ValueCheck: std::fmt::Debug + Send + Sync {
    fn check(&self, value: &Value) -> Result<(), String>;
}

/// A rule for a value. Kong's messages are in [`crate::validate`].
#[derive(Clone, Debug)]
pub enum Rule {
    Between(f64, f64),
    GreaterThan(f64),
    OneOf(Vec<Value>),
    NotOneOf(Vec<Value>),
    LenMin(usize),
    LenMax(usize),
    LenEq(usize),
    StartsWith(&'static str),
    Contains(Value),
    Equals(Value),
    NotEquals(Value),
    Uuid,
    /// A Lua pattern.
    Matches(&'static str),
    /// Lua patterns that must not match, each with its message.
    MatchNone(&'static [(&'static str, &'static str)]),
    /// Lua patterns that must all match, each with its message.
    MatchAll(&'static [(&'static str, &'static str)]),
    /// Lua patterns of which at least one must match, and the message if none does.
    MatchAny(&'static [&'static str], &'static str),
    /// Sets of values that cannot be combined in this list.
    MutuallyExclusiveSubsets(Vec<Vec<&'static str>>),
    /// Limits the total cost of a list's or map's elements. Checked before the single elements.
    Cost(fn(&Value) -> Result<(), String>),
    /// A custom check. Its name is shown by `GET /schemas/...`.
    Custom {
        name: &'static str,
        check: fn(&Value) -> Result<(), String>,
    },
    Dynamic(&'static dyn ValueCheck),
}

impl Field {
    pub fn new(kind: FieldKind) -> Self {
        Self {
            name: "",
            doc: "",
            kind,
            required: false,
            default: None,
            cluster_default: None,
            rules: Vec::new(),
            auto: false,
            derived: false,
            unique: false,
            timestamp: false,
            referenceable: false,
            encrypted: false,
            sensitive: false,
            private: None,
            weak_if_short: false,
            without_effect: false,
            reach: ReachRule::Never,
            immutable: false,
            transient: false,
            null_is_default: false,
            extension: false,
            feature: None,
            error: None,
            next_element: None,
            text_shorthand: None,
            form: FormOptions::default(),
        }
    }

    pub fn record(record: &'static RecordSchema) -> Self {
        Self::new(FieldKind::Record(record)).required()
    }

    pub fn foreign(to: &'static str) -> Self {
        Self::new(FieldKind::Foreign {
            to,
            on_delete: OnDelete::Restrict,
        })
    }

    pub fn named(mut self, name: &'static str) -> Self {
        self.name = name;
        self
    }

    /// The field's description. By default, that of its type.
    pub fn doc(mut self, doc: &'static str) -> Self {
        if !doc.is_empty() {
            self.doc = doc;
        }
        self
    }

    /// The label in forms, if the name doesn't make a good one.
    pub fn title(mut self, title: &'static str) -> Self {
        self.form.title = Some(title);
        self
    }

    /// Texts usually have several lines, such as code or certificates.
    pub fn multiline(mut self) -> Self {
        self.form.multiline = true;
        self
    }

    pub fn required(mut self) -> Self {
        self.required = true;
        self
    }

    /// Allows null, like `Option<T>`.
    pub fn nullable(mut self) -> Self {
        self.required = false;
        self
    }

    /// Accepts null and uses the default instead, for a Rust type that is not nullable.
    pub fn optional(mut self) -> Self {
        self.required = false;
        self.null_is_default = true;
        self
    }

    /// Accepted and validated, but not stored.
    pub fn transient(mut self) -> Self {
        self.transient = true;
        self
    }

    /// Not part of Kong's open-source edition. Ignored when IDs are derived from names.
    pub fn extension(mut self) -> Self {
        self.extension = true;
        self
    }

    /// Only part of the schema on nodes with this feature.
    pub fn feature(mut self, feature: &'static str) -> Self {
        self.feature = Some(feature);
        self
    }

    pub fn default(mut self, value: Value) -> Self {
        self.default = Some(value);
        self
    }

    /// Another default for the members of a cluster, and for nodes that have followers.
    pub fn cluster_default(mut self, value: impl Into<Value>) -> Self {
        self.cluster_default = Some(value.into());
        self
    }

    /// The default on a node that is in a cluster, or isn't.
    pub fn default_for(&self, is_cluster: bool) -> Option<&Value> {
        let of_cluster = self.cluster_default.as_ref().filter(|_| is_cluster);
        of_cluster.or(self.default.as_ref())
    }

    /// Set automatically if it is missing.
    pub fn auto(mut self) -> Self {
        self.auto = true;
        self.required = false;
        if self.is_uuid() {
            return self.doc("A string representing a UUID (universally unique identifier).");
        }
        self
    }

    /// Like [`Field::auto`], for texts in a plugin's configuration that aren't secret. All nodes
    /// that load the same file get the same value.
    pub fn derived(mut self) -> Self {
        self.derived = true;
        self.auto()
    }

    pub fn unique(mut self) -> Self {
        self.unique = true;
        self
    }

    pub fn timestamp(mut self) -> Self {
        self.timestamp = true;
        match self.kind {
            FieldKind::Integer => {
                self.doc("An integer representing an automatic Unix timestamp in seconds.")
            }
            _ => self.doc("A number representing an automatic Unix timestamp in milliseconds."),
        }
    }

    pub fn referenceable(mut self) -> Self {
        self.referenceable = true;
        self
    }

    pub fn encrypted(mut self) -> Self {
        self.encrypted = true;
        self
    }

    pub fn sensitive(mut self) -> Self {
        self.sensitive = true;
        self
    }

    /// See [`PrivateContent::AddedValues`].
    pub fn adds_values(mut self) -> Self {
        self.private = Some(PrivateContent::AddedValues);
        self
    }

    /// See [`PrivateContent::Code`].
    pub fn lua_code(mut self) -> Self {
        self.private = Some(PrivateContent::Code);
        self
    }

    pub fn weak_if_short(mut self) -> Self {
        self.weak_if_short = true;
        self
    }

    pub fn without_effect(mut self) -> Self {
        self.without_effect = true;
        self
    }

    pub fn immutable(mut self) -> Self {
        self.immutable = true;
        self
    }

    /// The entity that this foreign key references.
    pub fn parent(mut self, entity: &'static str) -> Self {
        if let FieldKind::Foreign { to, .. } = &mut self.kind {
            *to = entity;
        }
        self
    }

    /// The record selected by the field `name`.
    pub fn subschema(mut self) -> Self {
        self.kind = FieldKind::Subschema;
        self
    }

    /// The row is deleted with the parent that this foreign key references.
    pub fn cascade(mut self) -> Self {
        if let FieldKind::Foreign { on_delete, .. } = &mut self.kind {
            *on_delete = OnDelete::Cascade;
        }
        self
    }

    /// Replaces the rules' messages.
    pub fn error(mut self, text: &'static str) -> Self {
        self.error = Some(text);
        self
    }

    /// Elements of this list never contain commas, so that `a,b` in a form is two elements.
    pub fn comma_separated(self) -> Self {
        self.separated_before(|_| true)
    }

    /// Elements of this list can contain commas. `next` returns whether the text after a comma is
    /// another element.
    pub fn separated_before(mut self, next: fn(&str) -> bool) -> Self {
        self.next_element = Some(next);
        self
    }

    /// Accepts a text instead of this record. `expand` returns what it stands for.
    pub fn text_shorthand(mut self, expand: fn(&str) -> Value) -> Self {
        self.text_shorthand = Some(expand);
        self
    }

    pub fn rule(mut self, rule: Rule) -> Self {
        self.rules.push(rule);
        self
    }

    /// Changes the field for the elements of this list.
    pub fn elements(mut self, change: impl FnOnce(Field) -> Field) -> Self {
        if let FieldKind::Array(of) | FieldKind::Set(of) = &mut self.kind {
            **of = Self {
                required: of.required,
                ..change((**of).clone())
            };
        }
        self
    }

    /// Changes the field for the keys of this map.
    pub fn keys(mut self, change: impl FnOnce(Field) -> Field) -> Self {
        if let FieldKind::Map { keys, .. } = &mut self.kind {
            **keys = Self {
                required: keys.required,
                ..change((**keys).clone())
            };
        }
        self
    }

    /// Changes the field for the values of this map.
    pub fn values(mut self, change: impl FnOnce(Field) -> Field) -> Self {
        if let FieldKind::Map { values, .. } = &mut self.kind {
            **values = Self {
                required: values.required,
                ..change((**values).clone())
            };
        }
        self
    }

    /// Minimum and maximum.
    pub fn between(self, low: i64, high: i64) -> Self {
        self.between_numbers(low as f64, high as f64)
    }

    pub fn between_numbers(self, low: f64, high: f64) -> Self {
        self.rule(Rule::Between(low, high))
    }

    pub fn gt(self, low: f64) -> Self {
        self.rule(Rule::GreaterThan(low))
    }

    pub fn one_of<T: Into<Value> + Clone>(self, values: &[T]) -> Self {
        self.rule(Rule::OneOf(
            values.iter().cloned().map(Into::into).collect(),
        ))
    }

    pub fn not_one_of<T: Into<Value> + Clone>(self, values: &[T]) -> Self {
        self.rule(Rule::NotOneOf(
            values.iter().cloned().map(Into::into).collect(),
        ))
    }

    pub fn len_min(self, n: usize) -> Self {
        self.rule(Rule::LenMin(n))
    }

    pub fn len_max(self, n: usize) -> Self {
        self.rule(Rule::LenMax(n))
    }

    pub fn starts_with(self, prefix: &'static str) -> Self {
        self.rule(Rule::StartsWith(prefix))
    }

    pub fn len_eq(self, n: usize) -> Self {
        self.rule(Rule::LenEq(n))
    }

    pub fn contains(self, value: impl Into<Value>) -> Self {
        self.rule(Rule::Contains(value.into()))
    }

    /// The only valid value. Null means that the field cannot be set.
    pub fn equals(self, value: impl Into<Value>) -> Self {
        self.rule(Rule::Equals(value.into()))
    }

    pub fn not_equals(self, value: impl Into<Value>) -> Self {
        self.rule(Rule::NotEquals(value.into()))
    }

    /// A Lua pattern that must match.
    pub fn matches(self, pattern: &'static str) -> Self {
        self.rule(Rule::Matches(pattern))
    }

    /// Lua patterns that must not match, each with its message.
    pub fn match_none(self, patterns: &'static [(&'static str, &'static str)]) -> Self {
        self.rule(Rule::MatchNone(patterns))
    }

    /// Lua patterns that must all match, each with its message.
    pub fn match_all(self, patterns: &'static [(&'static str, &'static str)]) -> Self {
        self.rule(Rule::MatchAll(patterns))
    }

    /// Lua patterns of which at least one must match, and the message if none does.
    pub fn match_any(self, patterns: &'static [&'static str], error: &'static str) -> Self {
        self.rule(Rule::MatchAny(patterns, error))
    }

    /// The status of a response that the gateway sends.
    pub fn final_status(self) -> Self {
        self.check("final_status", |status| match status.as_f64() {
            Some(status) if (200.0..=599.0).contains(&status) && status.fract() == 0.0 => Ok(()),
            _ => Err("expected an HTTP status from 200 to 599".to_owned()),
        })
    }

    pub fn uuid(self) -> Self {
        self.rule(Rule::Uuid)
    }

    pub(crate) fn is_uuid(&self) -> bool {
        self.rules.iter().any(|rule| matches!(rule, Rule::Uuid))
    }

    pub fn exclusive(self, sets: &[&[&'static str]]) -> Self {
        self.rule(Rule::MutuallyExclusiveSubsets(
            sets.iter().map(|s| s.to_vec()).collect(),
        ))
    }

    /// Limits the total cost of this list's or map's elements. Checked before the single elements.
    pub fn cost(self, check: fn(&Value) -> Result<(), String>) -> Self {
        self.rule(Rule::Cost(check))
    }

    /// A custom check, which returns the message.
    pub fn check(self, name: &'static str, check: fn(&Value) -> Result<(), String>) -> Self {
        self.rule(Rule::Custom { name, check })
    }
}
