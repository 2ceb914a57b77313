//! Consumers and consumer groups.

use schema::types::{ForeignKey, Id, Tags, UtfName};
use schema::{Check, Entity, Field};
use serde::Deserialize;
use troop_http::percent;

use crate::reserved_tags::{SUSPENDED, SUSPENSION_MESSAGE};

/// A user or an application that uses the services.
#[derive(Clone, Debug, Deserialize, Entity)]
#[entity(name = "consumers", endpoint_key = "username")]
#[record(check(Check::at_least_one_of(&["custom_id", "username"])))]
#[repr(C)] // in this order, the fields that requests read share cache lines
#[record(important(&["username", "custom_id"]))]
pub struct Consumer {
    #[field(auto)]
    pub id: Id,
    #[field(auto, timestamp)]
    pub created_at: i64,
    #[field(auto, timestamp)]
    pub updated_at: i64,
    /// The unique username of the Consumer.
    #[field(unique)]
    pub username: Option<String>,
    /// The id by which another system knows the Consumer.
    #[field(unique)]
    pub custom_id: Option<String>,
    pub tags: Option<Tags>,
}

impl Consumer {
    /// What a suspended consumer is told.
    pub fn suspension(&self) -> Option<String> {
        let tags = Some(self.tags.as_ref()?).filter(|tags| SUSPENDED.is_in(Some(tags)))?;
        let message = SUSPENSION_MESSAGE.values(Some(tags)).next();
        let message = percent::decode(message.unwrap_or("Your account is suspended").as_bytes());
        Some(String::from_utf8_lossy(&message).into_owned())
    }
}

/// Consumers who share plugin configurations.
#[derive(Clone, Debug, Deserialize, Entity)]
#[entity(name = "consumer_groups", endpoint_key = "name")]
#[entity(noun = "group")]
pub struct ConsumerGroup {
    #[field(auto)]
    pub id: Id,
    #[field(auto, timestamp)]
    pub created_at: i64,
    #[field(auto, timestamp)]
    pub updated_at: i64,
    /// The unique name of the group.
    #[field(unique, any_printable_text)]
    pub name: UtfName,
    pub tags: Option<Tags>,
}

trait GroupNameField {
    /// Replaces the rules of a name. In Kong Enterprise, a group can be called `Partner Banks`.
    fn any_printable_text(self) -> Self;
}

impl GroupNameField for Field {
    fn any_printable_text(mut self) -> Self {
        self.rules.clear();
        // names are sent in headers
        self.match_none(&[("%c", "must not have control characters")])
    }
}

/// That a consumer belongs to a group.
#[derive(Clone, Debug, Deserialize, Entity)]
#[entity(name = "consumer_group_consumers", cache_key = &["consumer_group", "consumer"],
    no_admin_api)]
#[entity(noun = "group member")]
pub struct ConsumerGroupConsumer {
    #[field(auto)]
    pub id: Id,
    #[field(auto, timestamp)]
    pub created_at: i64,
    #[field(auto, timestamp)]
    pub updated_at: i64,
    #[field(parent("consumer_groups"), cascade)]
    pub consumer_group: ForeignKey,
    #[field(parent("consumers"), cascade)]
    pub consumer: ForeignKey,
    pub tags: Option<Tags>,
}
