//! Signing in with an identity provider: `admin_gui_auth`, `admin_gui_auth_conf` and
//! `admin_gui_session_conf`.
//!
//! In Kong, the last two are configurations of plugins. Here, the options about sessions and roles
//! are read first, and the provider's client gets the rest. An option that neither uses is an
//! error, because its author may rely on it to keep people out.

use std::collections::BTreeMap;

use schema::url::Url;
use schema::{Object, Value};
use serde::de::DeserializeOwned;
use troop_plugin::identity_provider::IdentityProviderKind;

use crate::Settings;
use crate::losses::loss_name;
use crate::value::RbacEnforcement;

pub(crate) const AUTH_CONF: &str = "admin_gui_auth_conf";
pub(crate) const SESSION_CONF: &str = "admin_gui_session_conf";
/// Why these two have no effect without an identity provider.
pub(crate) const NO_PROVIDER: &str = "only used with admin_gui_auth = openid-connect";

/// Whoever knows the secret of sessions can give themselves any role.
const MIN_SECRET_LENGTH: usize = 32;
/// The maximum for the timeouts of sessions, in seconds. An ended session is stored for as long.
const MAX_TIMEOUT: u64 = 30 * 24 * 60 * 60;

/// Everything about signing in with an identity provider.
pub struct SignInSettings {
    pub kind: &'static IdentityProviderKind,
    /// The options for the provider's client.
    pub provider: Object,
    /// The address of the console at which people sign in.
    pub console_url: String,
    /// The names of the roles of each group. `None` if groups are named after their roles.
    pub group_roles: Option<BTreeMap<String, Vec<String>>>,
    pub sessions: SessionSettings,
}

/// The sessions of people who have signed in with the provider. Times are in seconds.
pub struct SessionSettings {
    /// Encrypts sessions. It is the same on all nodes.
    pub secret: String,
    /// A session ends if it hasn't been renewed for this long.
    pub idle_timeout: u64,
    /// A session ends this long after the login.
    pub absolute_timeout: u64,
    /// The start of the names of cookies.
    pub cookie_name: String,
    /// `Strict` or `Lax`.
    pub cookie_same_site: String,
    /// Whether browsers only send the cookie over HTTPS.
    pub is_cookie_secure: bool,
}

impl Settings {
    /// The kind of identity provider with which people sign in, if any. An installation that has
    /// accepted the loss of `admin_gui_auth` goes on without it.
    pub fn identity_provider(&self) -> Option<&'static IdentityProviderKind> {
        let loss = loss_name("setting", "admin_gui_auth");
        if self.accept_losses.contains(&loss) {
            return None;
        }
        IdentityProviderKind::find(&self.admin_gui_auth)
    }

    /// How people sign in. `None` without an identity provider. The error lists everything that is
    /// wrong, and quotes no values.
    pub fn sign_in(&self) -> Result<Option<SignInSettings>, Vec<String>> {
        let Some(kind) = self.identity_provider() else {
            return Ok(None);
        };

        let auth = read_object(AUTH_CONF, self.admin_gui_auth_conf.as_deref());
        let session = read_object(SESSION_CONF, self.admin_gui_session_conf.as_deref());
        let mut options = match (auth, session) {
            (Ok(auth), Ok(session)) => UnreadOptions {
                auth,
                session,
                errors: Vec::new(),
            },
            (auth, session) => return Err(auth.err().into_iter().chain(session.err()).collect()),
        };

        let console_url = options.console_url();
        let group_roles = options.take("group_roles", "lists of roles by the names of groups");
        let sessions = options.sessions(&console_url);
        options.check_accounts();

        let (provider, mut errors) = (options.auth, options.errors);
        for name in options.session.keys() {
            errors.push(format!("{SESSION_CONF}: {name}: not supported; remove it"));
        }
        for error in (kind.check)(&provider) {
            errors.push(format!("{AUTH_CONF}: {error}"));
        }
        if self.enforce_rbac == Some(RbacEnforcement::Off) {
            errors.push(format!(
                "enforce_rbac = off lets everybody in without signing in; remove it, or remove \
                 admin_gui_auth = {}",
                kind.name
            ));
        }

        if !errors.is_empty() {
            return Err(errors);
        }
        Ok(Some(SignInSettings {
            kind,
            provider,
            console_url,
            group_roles,
            sessions,
        }))
    }
}

/// Reads the JSON object in a setting. Options that are `null` count as unset.
fn read_object(setting: &str, text: Option<&str>) -> Result<Object, String> {
    let Some(text) = text else {
        return Ok(Object::new());
    };
    if text.contains("{vault://") {
        return Err(format!(
            "{setting}: a single option can't refer to a vault; store the whole JSON object in the \
             vault, and refer to that"
        ));
    }

    match serde_json::from_str(text) {
        Ok(Value::Object(mut options)) => {
            options.retain(|_, value| !value.is_null());
            Ok(options)
        }
        Ok(_) => Err(format!("{setting}: expected a JSON object")),
        Err(error) => Err(format!("{setting}: invalid JSON: {error}")),
    }
}

/// The options of both settings that haven't been read yet, and the errors so far.
struct UnreadOptions {
    auth: Object,
    session: Object,
    errors: Vec<String>,
}

impl UnreadOptions {
    /// Removes an option from `admin_gui_auth_conf`. `expected` describes its type.
    fn take<T: DeserializeOwned>(&mut self, name: &str, expected: &str) -> Option<T> {
        let value = serde_json::from_value(self.auth.remove(name)?).ok();
        if value.is_none() {
            let error = format!("{AUTH_CONF}: {name}: expected {expected}");
            self.errors.push(error);
        }
        value
    }

    /// Removes an option of sessions. Since version 3.6, Kong has these in `admin_gui_auth_conf`,
    /// with the prefix `session_`. `names` also lists those of Kong before 3.2.
    fn take_session_option<T: DeserializeOwned>(
        &mut self,
        names: &[&str],
        expected: &str,
        is_valid: impl Fn(&T) -> bool,
    ) -> Option<T> {
        let mut given = Vec::new();
        for name in names {
            if let Some(value) = self.session.remove(*name) {
                given.push((format!("{SESSION_CONF}: {name}"), value));
            }
            if let Some(value) = self.auth.remove(&format!("session_{name}")) {
                given.push((format!("{AUTH_CONF}: session_{name}"), value));
            }
        }

        let (place, value) = given.pop()?;
        if let Some((other_place, _)) = given.iter().find(|(_, other)| *other != value) {
            let error = format!("{place}: differs from {other_place}; remove one of them");
            self.errors.push(error);
        }

        let value = serde_json::from_value(value).ok().filter(is_valid);
        if value.is_none() {
            self.errors.push(format!("{place}: expected {expected}"));
        }
        value
    }

    fn sessions(&mut self, console_url: &str) -> SessionSettings {
        if !self.session.contains_key("secret") && !self.auth.contains_key("session_secret") {
            self.errors.push(format!(
                "{SESSION_CONF}: secret: required, with the same value on all nodes; create one \
                 with `openssl rand -hex 32`"
            ));
        }
        let expected = format!("a random text of at least {MIN_SECRET_LENGTH} characters");
        let is_long = |secret: &String| secret.len() >= MIN_SECRET_LENGTH;
        let secret = self.take_session_option(&["secret"], &expected, is_long);

        // An open console renews its session all the time, so Kong's idling and rolling timeouts
        // both measure how long it has been closed. The defaults are Kong's, and 0 is unlimited.
        let expected = format!("a number of seconds between 0 and {MAX_TIMEOUT}");
        let mut idle_timeout = MAX_TIMEOUT;
        for (names, default) in [
            (["idling_timeout", "cookie_idletime"], 900),
            (["rolling_timeout", "cookie_lifetime"], 3600),
        ] {
            let is_valid = |seconds: &u64| *seconds <= MAX_TIMEOUT;
            let seconds = self.take_session_option(&names, &expected, is_valid);
            match seconds.unwrap_or(default) {
                0 => {}
                seconds => idle_timeout = idle_timeout.min(seconds),
            }
        }

        let expected = format!("a number of seconds between 1 and {MAX_TIMEOUT}");
        let is_valid = |seconds: &u64| (1..=MAX_TIMEOUT).contains(seconds);
        let absolute_timeout = self.take_session_option(&["absolute_timeout"], &expected, is_valid);

        let expected = "up to 64 letters, digits, hyphens and underscores";
        let cookie_name = self.take_session_option(&["cookie_name"], expected, |name: &String| {
            let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
            (1..=64).contains(&name.len()) && name.bytes().all(is_allowed)
        });
        let cookie_same_site = self.take_session_option(
            &["cookie_same_site", "cookie_samesite"],
            "Strict or Lax, as no other site needs the console's cookie",
            |value: &String| matches!(value.as_str(), "Strict" | "Lax"),
        );
        let is_cookie_secure =
            self.take_session_option(&["cookie_secure"], "true or false", |_: &bool| true);

        // These options may only say what is true anyway.
        self.take_session_option(
            &["cookie_http_only", "cookie_httponly"],
            "true, as scripts can never read the cookie",
            |is_hidden: &bool| *is_hidden,
        );
        self.take_session_option(
            &["storage"],
            "cookie; signing out ends a session on all nodes without further storage",
            |storage: &String| storage == "cookie",
        );

        SessionSettings {
            secret: secret.unwrap_or_default(),
            idle_timeout,
            absolute_timeout: absolute_timeout.unwrap_or(24 * 60 * 60),
            cookie_name: cookie_name.unwrap_or_else(|| "troop_session".to_owned()),
            cookie_same_site: cookie_same_site.unwrap_or_else(|| "Strict".to_owned()),
            is_cookie_secure: is_cookie_secure.unwrap_or(console_url.starts_with("https://")),
        }
    }

    /// The provider sends people back to the console. As in Kong, it can also send them to `/auth`
    /// of the Admin API, which passes them on to `login_redirect_uri`.
    fn console_url(&mut self) -> String {
        // The provider's client needs this option too, and reports if it is invalid.
        let returned_to = self.auth.get("redirect_uri");
        let returned_to = returned_to.and_then(|urls| urls.get(0)?.as_str());
        let returned_to = returned_to.unwrap_or_default().to_owned();

        let expected = "a list with the URL of the console, without a query";
        let Some([console_url]) = self.take::<[String; 1]>("login_redirect_uri", expected) else {
            return returned_to;
        };

        if origin(&console_url).is_none() || console_url.contains(['?', '#']) {
            let error = format!("{AUTH_CONF}: login_redirect_uri: expected {expected}");
            self.errors.push(error);
        } else if origin(&console_url) != origin(&returned_to) && !returned_to.ends_with("/auth") {
            self.errors.push(format!(
                "{AUTH_CONF}: redirect_uri: must be the console in login_redirect_uri, or /auth of \
                 the Admin API"
            ));
        }
        console_url
    }

    /// Kong stores an account for each person, and these options are about that.
    fn check_accounts(&mut self) {
        for (name, why) in [
            (
                "admin_auto_create",
                "everybody whose groups have a role can sign in",
            ),
            (
                "admin_auto_create_rbac_token_disabled",
                "people who sign in never get a token of their own",
            ),
        ] {
            if self.take::<bool>(name, "true") == Some(false) {
                let error = format!("{AUTH_CONF}: {name}: can only be true, because {why}");
                self.errors.push(error);
            }
        }
    }
}

/// The scheme, host and port of an `http` or `https` URL, as they are written.
fn origin(url: &str) -> Option<&str> {
    let parsed = Url::parse(url);
    if !matches!(parsed.scheme, Some("http" | "https")) || parsed.host.is_none() {
        return None;
    }
    let path_start = url.match_indices('/').nth(2);
    Some(path_start.map_or(url, |(at, _)| &url[..at]))
}
