//! The sessions of people who have signed in with the identity provider.
//!
//! Nodes don't store them. The browser has a session in encrypted form, and each node with the same
//! settings can read it. As with the console's other sessions, it also takes a key that only the
//! page has, and nodes store the sessions that have ended.
//!
//! A session holds what the provider has last confirmed, and is only valid for a few minutes. The
//! page renews it before that. Other requests never ask the provider, because the nodes would
//! otherwise use a refresh token at the same time, which providers take for theft.

use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};
use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// Starts the token that stands for a session in the header of the Admin API.
const TOKEN_PREFIX: &str = "troop-session.";

/// A session. Its times are in milliseconds since the Unix epoch.
#[derive(Clone, Deserialize, Serialize)]
pub struct ProviderSession {
    /// Identifies the person at the provider.
    pub(super) subject: String,
    /// The person's name, as logs have it.
    pub name: String,
    /// The IDs of the person's roles. Their groups aren't kept, as hundreds don't fit in a cookie.
    pub(super) roles: Vec<Uuid>,
    pub(super) refresh_token: Option<String>,
    /// When the session has started, or was last renewed.
    pub(super) renewed_at: u64,
    /// Until when it permits requests.
    pub valid_until: u64,
    /// From when it can't be renewed.
    pub ends_at: u64,
}

impl ProviderSession {
    /// When the page should renew the session. That leaves time for further attempts.
    pub fn renewal_time(&self) -> u64 {
        if self.valid_until >= self.ends_at {
            // Renewing wouldn't extend it.
            return self.ends_at;
        }
        self.renewed_at + self.valid_until.saturating_sub(self.renewed_at) * 2 / 3
    }
}

/// Both parts of a session, as the browser has sent them.
#[derive(Clone, Copy)]
pub struct SessionParts<'a> {
    /// From the page.
    pub key: &'a str,
    /// From the cookie.
    pub sealed: &'a str,
}

impl<'a> SessionParts<'a> {
    /// Both parts as one token for the Admin API.
    pub fn token(self) -> String {
        format!("{TOKEN_PREFIX}{}.{}", self.key, self.sealed)
    }

    /// `None` if the token isn't one of [`SessionParts::token`].
    pub(super) fn of_token(token: &'a str) -> Option<Self> {
        let (key, sealed) = token.strip_prefix(TOKEN_PREFIX)?.rsplit_once('.')?;
        Some(Self { key, sealed })
    }

    /// The ID of the row that says that the session has ended. It only depends on the key, as the
    /// cookie changes with each renewal, and clients could change all other parts.
    pub fn row_id(self) -> Uuid {
        Uuid::new_v5(&Uuid::NAMESPACE_OID, self.key.as_bytes())
    }
}

/// Encrypts sessions, and logins that haven't ended yet.
pub(super) struct SessionCipher(RandomizedNonceKey);

impl SessionCipher {
    /// Nodes with another `scope` can't read the results, even if they have the same secret.
    pub(super) fn new(secret: &str, scope: &str) -> Self {
        let secret = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
        let key = hmac::sign(&secret, format!("troop console {scope}").as_bytes());
        let key = RandomizedNonceKey::new(&AES_256_GCM_SIV, key.as_ref());
        Self(key.expect("the key has 32 bytes"))
    }

    /// The result can only be opened for the same `purpose`.
    pub(super) fn seal(&self, purpose: &str, value: &impl Serialize) -> String {
        let mut text = serde_json::to_vec(value).expect("the value only has texts and numbers");
        let purpose = Aad::from(purpose.as_bytes());
        let nonce = self.0.seal_in_place_append_tag(purpose, &mut text);
        let nonce = nonce.expect("short texts can be encrypted");
        URL_SAFE_NO_PAD.encode([&nonce.as_ref()[..], &text].concat())
    }

    /// `None` if the text was changed, or is from another secret, scope or purpose.
    pub(super) fn open<T: DeserializeOwned>(&self, purpose: &str, sealed: &str) -> Option<T> {
        let mut bytes = URL_SAFE_NO_PAD.decode(sealed).ok()?;
        let (nonce, encrypted) = bytes.split_at_mut_checked(NONCE_LEN)?;
        let nonce = Nonce::try_assume_unique_for_key(nonce).ok()?;
        let purpose = Aad::from(purpose.as_bytes());
        let text = self.0.open_in_place(nonce, purpose, encrypted).ok()?;
        serde_json::from_slice(text).ok()
    }
}
