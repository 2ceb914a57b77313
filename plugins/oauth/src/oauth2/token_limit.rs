//! Limits the tokens that a client has for itself. Otherwise it could fill the memory of all nodes.

use std::num::NonZeroUsize;
use std::sync::Arc;

use lru::LruCache;
use parking_lot::Mutex;
use troop_plugin::{ConfigView, Exchange};
use uuid::Uuid;

use super::OAuth2;
use super::entities::{OAuth2Token, delete};

/// The number of valid tokens that a client can keep for itself, not for a user.
const MAX_OWN: usize = 10_000;
/// A check reads all of a client's tokens, so a node only makes one for this many new tokens.
const CHECK_INTERVAL: usize = 100;
/// Maximum number of tokens to delete at once. It exceeds the interval, so that a surplus shrinks.
const MAX_DELETED: usize = 5 * CHECK_INTERVAL;
/// Maximum number of clients whose new tokens are counted. The next token of any other is checked.
const MAX_CLIENTS: NonZeroUsize = NonZeroUsize::new(10_000).unwrap();

/// The number of tokens that this node has issued to each client.
pub(super) struct IssuedTokens(Mutex<LruCache<Uuid, usize>>);

impl IssuedTokens {
    pub(super) fn new() -> Self {
        Self(Mutex::new(LruCache::new(MAX_CLIENTS)))
    }

    /// Counts a new token, and returns whether it is time to check its client.
    fn needs_check(&self, client: Uuid) -> bool {
        let mut counts = self.0.lock();
        let count = counts.get_or_insert_mut(client, || 0);
        let is_due = *count == 0;
        *count = (*count + 1) % CHECK_INTERVAL;
        is_due
    }
}

impl OAuth2 {
    /// Deletes the oldest tokens of a client that has too many for itself. Clients that get a token
    /// for each request don't notice.
    pub(super) async fn make_room(&self, x: &Exchange, client: Uuid) {
        if !self.issued.needs_check(client) {
            return;
        }

        // The client can also have very many tokens for users.
        let configuration = Arc::clone(&x.configuration);
        let old =
            tokio::task::spawn_blocking(move || surplus_tokens(&configuration, client, MAX_OWN));
        let old = old.await.unwrap_or_default();
        if old.is_empty() {
            return;
        }

        let changes = old.into_iter().map(delete::<OAuth2Token>).collect();
        let deleted = self.services.entities.change(changes, Some(x.client.ip));
        if let Err(error) = deleted.await {
            // Another node has deleted them.
            tracing::debug!(%error, plugin = %self.id, "cannot delete old OAuth 2.0 tokens");
        }
    }
}

/// The oldest tokens that a client has for itself, if it would have more than `max` with another
/// one.
fn surplus_tokens(configuration: &Arc<dyn ConfigView>, client: Uuid, max: usize) -> Vec<Uuid> {
    let mut tokens = configuration.children::<OAuth2Token>("credential", client);
    tokens.retain(|token| token.authenticated_userid.is_none());
    let surplus = (tokens.len() + 1).saturating_sub(max);
    if surplus == 0 {
        return Vec::new();
    }
    tokens.sort_unstable_by_key(|token| token.created_at);
    let oldest = tokens.iter().take(surplus.min(MAX_DELETED));
    oldest.map(|token| token.id).collect()
}

#[cfg(test)]
mod tests {
    use schema::json;
    use troop_plugin::testing::TestConfig;

    use super::*;

    #[test]
    fn each_client_is_checked_for_its_first_token_and_then_at_intervals() {
        let (issued, clients) = (IssuedTokens::new(), [1, 2].map(Uuid::from_u128));
        for number in 0..=2 * CHECK_INTERVAL {
            let is_due = [0, CHECK_INTERVAL, 2 * CHECK_INTERVAL].contains(&number);
            assert_eq!(clients.map(|it| issued.needs_check(it)), [is_due; 2]);
        }
    }

    #[test]
    fn the_oldest_tokens_without_a_user_make_room() {
        let client = Uuid::new_v4();
        for (count, surplus) in [(4, 0), (5, 1), (8, 4)] {
            let mut configuration = TestConfig::default();
            for n in 1..=count + 3 {
                let user = (n > count).then_some("anna");
                configuration = configuration.with::<OAuth2Token>(json!({
                    "credential": {"id": client}, "expires_in": 7200,
                    "authenticated_userid": user, "created_at": n,
                }));
            }
            let configuration = configuration.configuration();
            let found = surplus_tokens(&configuration, client, 5);
            let ages = found.iter().map(|id| {
                let token: Arc<OAuth2Token> = configuration.get(*id).expect("a token");
                token.created_at
            });
            let expected: Vec<i64> = (1..=surplus).collect();
            assert_eq!(ages.collect::<Vec<_>>(), expected, "{count}");
        }
    }
}
