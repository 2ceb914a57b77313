//! What is wrong with an object.

use std::fmt;

use crate::ObjectRef;

/// A problem of one object. It contains no values of Secrets.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Problem {
    pub object: ObjectRef,
    /// Such as `spec.rules[0].host`. Empty if the problem is about the whole object.
    pub field: String,
    pub reason: Reason,
    pub message: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.field.as_str() {
            "" => f.write_str(&self.message),
            field => write!(f, "{field}: {}", self.message),
        }
    }
}

/// The kind of a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Reason {
    Invalid,
    /// The field names an object that doesn't exist.
    NotFound,
    /// Another object, or an entity that no object owns, has the same unique value.
    Conflict,
    /// The value reaches beyond the object's namespace.
    NotAllowed,
    Unsupported,
    /// A warning: the field doesn't have the effect that its author may expect.
    Ignored,
}

impl Reason {
    /// The name, for Events and conditions.
    pub fn name(self) -> &'static str {
        match self {
            Self::Invalid => "Invalid",
            Self::NotFound => "NotFound",
            Self::Conflict => "Conflict",
            Self::NotAllowed => "NotAllowed",
            Self::Unsupported => "Unsupported",
            Self::Ignored => "Ignored",
        }
    }

    /// Whether the object, or a part of it, is refused.
    pub fn is_error(self) -> bool {
        self != Self::Ignored
    }
}

/// A problem of the object that is being translated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    pub field: String,
    pub reason: Reason,
    pub message: String,
}

/// A value, or all that is wrong. The list of faults is never empty.
pub(crate) type Checked<T> = Result<T, Vec<Fault>>;

impl Fault {
    pub fn new(field: impl Into<String>, reason: Reason, message: impl Into<String>) -> Self {
        Self {
            field: field.into(),
            reason,
            message: message.into(),
        }
    }

    pub fn invalid(field: impl Into<String>, message: impl Into<String>) -> Self {
        Self::new(field, Reason::Invalid, message)
    }

    pub fn not_found(field: impl Into<String>, missing: &ObjectRef) -> Self {
        Self::new(field, Reason::NotFound, format!("{missing} doesn't exist"))
    }

    /// The fault of a field that names a refused object. It repeats the first of that object's
    /// faults, so that readers needn't look them up.
    pub fn depends_on(field: impl Into<String>, refused: &ObjectRef, causes: &[Fault]) -> Self {
        match causes.first() {
            Some(cause) => {
                let message = format!("{refused} is refused: {}", cause.clone().of(refused));
                Self::new(field, cause.reason, message)
            }
            None => Self::invalid(field, format!("{refused} is refused")),
        }
    }

    pub fn of(self, object: &ObjectRef) -> Problem {
        Problem {
            object: object.clone(),
            field: self.field,
            reason: self.reason,
            message: self.message,
        }
    }
}

impl From<Fault> for Vec<Fault> {
    fn from(fault: Fault) -> Self {
        vec![fault]
    }
}

/// Fails unless the list is empty.
pub(crate) fn require_none(faults: Vec<Fault>) -> Checked<()> {
    if faults.is_empty() {
        Ok(())
    } else {
        Err(faults)
    }
}
