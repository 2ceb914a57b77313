//! Keeps URLs that are too long for `state` in cookies during a login.

use super::OpenIdConnect;
use super::login::PendingLogin;
use crate::kit::session::{CookieSettings, MAX_LENGTH};
use crate::plugin::Exchange;

/// Maximum length of a URL in `state`. Providers limit the length of `state`.
const MAX_URL: usize = 1000;
/// The ends of the cookies' names, and the maximum lengths of their values. With a new name for
/// each login, many tabs could make the `Cookie` header too large for any request.
const URL_COOKIES: [(&str, usize); 3] = [("_url_a", 3000), ("_url_b", 1500), ("_url_c", 1500)];

impl OpenIdConnect {
    /// Moves a long URL to a cookie. The login keeps the path or `/`, in case the cookie is lost.
    pub(super) fn store_long_url(&self, x: &mut Exchange, login: &mut PendingLogin) {
        if login.url.len() <= MAX_URL {
            return;
        }
        let path = Some(x.request.raw_path()).filter(|path| path.len() <= MAX_URL);
        let url = std::mem::replace(&mut login.url, path.unwrap_or("/").to_owned());
        // scripts can't log in, and would replace the cookies of tabs
        let mode = x.request.headers.get_str("sec-fetch-mode");
        if mode.is_some_and(|mode| mode != "navigate") {
            return;
        }
        let value = self.login_key.seal_compressed(&purpose(login), &url);
        match self.set_url_cookie(x, &value) {
            Some(lines) => self.change_response(x).cookies.extend(lines),
            None if self.may_log(x) => {
                let length = url.len();
                tracing::warn!(length, "URL is too long to return to after the login");
            }
            None => {}
        }
    }

    /// Moves the URL back from its cookie, if the login has one.
    pub(super) fn restore_long_url(&self, x: &mut Exchange, login: &mut PendingLogin) {
        let purpose = purpose(login);
        for (suffix, _) in URL_COOKIES {
            let cookie = self.url_cookie(x, suffix);
            let value = cookie.joined(x).unwrap_or_default();
            if let Some(url) = self.login_key.open_compressed::<String>(&purpose, &value) {
                login.url = url;
                let deletions = cookie.clear_parts(x);
                self.change_response(x).cookies.extend(deletions);
                return;
            }
        }
    }

    /// `Set-Cookie` headers for the value, or `None` if there is no room. Prefers unused cookies.
    /// The choice is random, as tabs that open at once don't see each other's cookies.
    fn set_url_cookie(&self, x: &Exchange, value: &str) -> Option<Vec<String>> {
        let sent = x.request.headers.get("cookie").map_or(0, <[u8]>::len);
        let candidates = URL_COOKIES.into_iter().filter_map(|(suffix, max)| {
            let cookie = self.url_cookie(x, suffix);
            let replaced = cookie.values(x).next().map_or(0, str::len);
            let fits = value.len() <= max && sent + value.len() <= MAX_LENGTH + replaced;
            fits.then_some(((replaced > 0, rand::random::<u32>()), cookie))
        });
        let (_, cookie) = candidates.min_by_key(|(rank, _)| *rank)?;
        cookie.split(value)
    }

    fn url_cookie(&self, x: &Exchange, suffix: &str) -> CookieSettings {
        let mut cookie = self.browser_cookie(x);
        cookie.name.push_str(suffix);
        cookie
    }
}

/// What a URL is encrypted for: only its own login can read it.
fn purpose(login: &PendingLogin) -> String {
    format!("openid-connect URL {}", login.nonce)
}
