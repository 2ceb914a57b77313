//! Fields whose effect reaches beyond their entity. The Admin API requires more of a user who sets
//! them than the permission to change the entity.

use serde_json::Value;

use crate::field::Field;

/// What a value affects or uses besides its own entity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// The node's files or its own credentials.
    Node,
    /// Any service, as Lua code does.
    AllServices,
    /// Any consumer or consumer group: whoever configures the plugin can choose one without its
    /// credentials. The text says how to avoid that.
    AnyConsumer(&'static str),
    /// The plugins of the same kind that have the same value.
    SharedName,
    /// The upstream with this host name, if there is one.
    Upstream,
    /// The row of this entity that has the value as its ID or endpoint key.
    Entity(&'static str),
}

/// Which values of a field reach beyond their entity.
#[derive(Clone, Copy, Debug)]
pub enum ReachRule {
    Never,
    /// All except null, `false` and empty ones.
    IfSet(Reach),
    IfUnset(Reach),
    ByValue(fn(&Value) -> Option<Reach>),
}

impl ReachRule {
    pub fn of(self, value: &Value) -> Option<Reach> {
        match self {
            Self::Never => None,
            Self::IfSet(reach) => is_set(value).then_some(reach),
            Self::IfUnset(reach) => (!is_set(value)).then_some(reach),
            Self::ByValue(reach) => reach(value),
        }
    }
}

fn is_set(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(flag) => *flag,
        Value::Number(_) => true,
        Value::String(text) => !text.is_empty(),
        Value::Array(list) => !list.is_empty(),
        Value::Object(fields) => !fields.is_empty(),
    }
}

impl Field {
    fn with_reach(mut self, reach: ReachRule) -> Self {
        self.reach = reach;
        self
    }

    /// See [`Reach::Node`].
    pub fn reaches_node(self) -> Self {
        self.with_reach(ReachRule::IfSet(Reach::Node))
    }

    /// See [`Reach::AllServices`].
    pub fn reaches_all_services(self) -> Self {
        self.with_reach(ReachRule::IfSet(Reach::AllServices))
    }

    /// Without a value, the entity applies to all services, or uses what they share.
    pub fn unset_reaches_all_services(self) -> Self {
        self.with_reach(ReachRule::IfUnset(Reach::AllServices))
    }

    /// See [`Reach::AnyConsumer`].
    pub fn reaches_any_consumer(self) -> Self {
        self.with_reach(ReachRule::IfSet(Reach::AnyConsumer("turn it off")))
    }

    /// For flags that stop a plugin from looking for a consumer.
    pub fn unset_reaches_any_consumer(self) -> Self {
        self.with_reach(ReachRule::IfUnset(Reach::AnyConsumer("set it to true")))
    }

    /// See [`Reach::SharedName`].
    pub fn shared_name(self) -> Self {
        self.with_reach(ReachRule::IfSet(Reach::SharedName))
    }

    /// See [`Reach::Upstream`].
    pub fn names_upstream(self) -> Self {
        self.with_reach(ReachRule::IfSet(Reach::Upstream))
    }

    /// See [`Reach::Entity`].
    pub fn names_entity(self, entity: &'static str) -> Self {
        self.with_reach(ReachRule::IfSet(Reach::Entity(entity)))
    }

    /// For fields whose reach depends on the value.
    pub fn reach_by_value(self, reach: fn(&Value) -> Option<Reach>) -> Self {
        self.with_reach(ReachRule::ByValue(reach))
    }
}
