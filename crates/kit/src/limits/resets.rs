//! The IDs under which consumers are counted. An operator's reset gives a consumer a new one: see
//! [`troop_plugin::quotas`].

use troop_plugin::quotas::reset_row_id;
use troop_plugin::{ConfigView, Exchange};
use uuid::Uuid;

use super::Identifier;
use crate::stored_session::StoredSession;

/// The ID that a consumer has got with its last reset, if it has had one.
pub fn id_since_reset(configuration: &(dyn ConfigView + 'static), consumer: Uuid) -> Option<Uuid> {
    let reset = configuration.get::<StoredSession>(reset_row_id(consumer))?;
    Uuid::try_parse(reset.data.as_deref()?).ok()
}

/// The ID in the keys of a consumer's counters.
pub fn counted_id(configuration: &(dyn ConfigView + 'static), consumer: Uuid) -> Uuid {
    id_since_reset(configuration, consumer).unwrap_or(consumer)
}

/// Like [`consumer`](super::consumer), for the keys of counters.
pub fn counted_client(x: &Exchange) -> Identifier<'_> {
    match &x.authenticated.consumer {
        Some(consumer) => Identifier::Id(counted_id(&*x.configuration, consumer.id)),
        None => super::consumer(x),
    }
}
