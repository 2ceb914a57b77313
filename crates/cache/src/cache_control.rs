//! `Cache-Control` (RFC 9111, section 5.2, and RFC 5861).

use std::time::SystemTime;

use troop_http::Headers;

/// The supported directives. If one is repeated, the last one is used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Directives {
    pub no_store: bool,
    pub no_cache: bool,
    pub private: bool,
    pub only_if_cached: bool,
    /// In seconds. Invalid values are treated as 0, so that the response is stale immediately (RFC
    /// 9111).
    pub max_age: Option<u64>,
    pub s_maxage: Option<u64>,
    /// In seconds. Without a value, the client accepts any stale response.
    pub max_stale: Option<u64>,
    pub min_fresh: Option<u64>,
    /// Also set by `proxy-revalidate`, which means the same to a shared cache.
    pub must_revalidate: bool,
    /// In seconds after the response has become stale.
    pub stale_while_revalidate: Option<u64>,
    pub stale_if_error: Option<u64>,
}

impl Directives {
    pub fn of(headers: &Headers) -> Self {
        let mut all = Self::default();
        for value in headers.get_all("cache-control") {
            for directive in Split(value) {
                let equals = directive
                    .iter()
                    .position(|b| *b == b'=')
                    .unwrap_or(directive.len());
                let (name, value) = directive.split_at(equals);
                all.add(name.trim_ascii(), value.get(1..));
            }
        }
        all
    }

    fn add(&mut self, name: &[u8], value: Option<&[u8]>) {
        let seconds = value.map(seconds);
        // This is the longest name.
        let mut lower = [0; "stale-while-revalidate".len()];
        let Some(lower) = lower.get_mut(..name.len()) else {
            return;
        };
        lower.copy_from_slice(name);
        lower.make_ascii_lowercase();
        match &*lower {
            b"private" => self.private = true,
            b"max-age" => self.max_age = Some(seconds.unwrap_or(0)),
            b"no-store" => self.no_store = true,
            b"no-cache" => self.no_cache = true,
            b"s-maxage" => self.s_maxage = Some(seconds.unwrap_or(0)),
            b"max-stale" => self.max_stale = Some(seconds.unwrap_or(u64::MAX)),
            b"min-fresh" => self.min_fresh = Some(seconds.unwrap_or(0)),
            b"only-if-cached" => self.only_if_cached = true,
            b"must-revalidate" | b"proxy-revalidate" => self.must_revalidate = true,
            b"stale-while-revalidate" => self.stale_while_revalidate = Some(seconds.unwrap_or(0)),
            b"stale-if-error" => self.stale_if_error = Some(seconds.unwrap_or(0)),
            _ => {}
        }
    }

    /// Whether a shared cache must never serve the response stale (RFC 9111, section 4.2.4).
    pub fn forbids_stale(&self) -> bool {
        self.must_revalidate || self.no_cache || self.s_maxage.is_some()
    }

    /// For how many seconds the response is of use after it has become stale.
    pub fn stale_lifetime(&self) -> u64 {
        let longest = self.stale_while_revalidate.max(self.stale_if_error);
        longest.filter(|_| !self.forbids_stale()).unwrap_or(0)
    }

    /// How long a response is fresh, in seconds, from `s-maxage`, `max-age` or `Expires`, in this
    /// order; 0 if there is none. `Age` counts against the first two (RFC 9111, section 4.2).
    pub fn lifetime(&self, headers: &Headers, now: SystemTime) -> u64 {
        let age = headers.get("age").map_or(0, seconds);
        self.s_maxage
            .or(self.max_age)
            .map(|lifetime| lifetime.saturating_sub(age))
            .or_else(|| until_expires(headers, now))
            .unwrap_or(0)
    }
}

/// Seconds until the time in `Expires`.
fn until_expires(headers: &Headers, now: SystemTime) -> Option<u64> {
    let expires = headers.get_all("expires").last()?;
    let expires = httpdate::parse_http_date(std::str::from_utf8(expires).ok()?.trim()).ok()?;
    Some(expires.duration_since(now).unwrap_or_default().as_secs())
}

/// A number of seconds, which may be quoted; 0 if it is invalid. Large numbers are truncated, as
/// RFC 9111, section 1.2.2, allows.
fn seconds(value: &[u8]) -> u64 {
    let value = value.trim_ascii();
    let value = value
        .strip_prefix(b"\"")
        .and_then(|v| v.strip_suffix(b"\""))
        .unwrap_or(value);
    if !value.iter().all(u8::is_ascii_digit) {
        return 0;
    }
    let number = value.iter().fold(0_u64, |n, digit| {
        n.saturating_mul(10).saturating_add(u64::from(digit - b'0'))
    });
    number.min(1 << 31)
}

/// Splits a list at commas that are not quoted.
struct Split<'a>(&'a [u8]);

impl<'a> Iterator for Split<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        if self.0.is_empty() {
            return None;
        }
        let mut quoted = false;
        let end = self.0.iter().position(|b| {
            quoted ^= *b == b'"';
            *b == b',' && !quoted
        });
        let (member, rest) = match end {
            Some(end) => (&self.0[..end], &self.0[end + 1..]),
            None => (self.0, &self.0[self.0.len()..]),
        };
        self.0 = rest;
        Some(member)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn headers(fields: &[(&str, &str)]) -> Headers {
        let mut headers = Headers::new();
        for (name, value) in fields {
            headers.append(name, value);
        }
        headers
    }

    fn directives(values: &[&str]) -> Directives {
        Directives::of(&headers(
            &values
                .iter()
                .map(|v| ("Cache-Control", *v))
                .collect::<Vec<_>>(),
        ))
    }

    #[test]
    fn directives_are_read() {
        let none = Directives::default();
        assert_eq!(directives(&[]), none);
        assert_eq!(directives(&["public, no-transform,,", ""]), none);
        assert_eq!(
            directives(&[
                "No-Store , no-cache=\"set-cookie\"",
                "private=\"a, max-age=1\",only-if-cached"
            ]),
            Directives {
                no_store: true,
                no_cache: true,
                private: true,
                only_if_cached: true,
                ..none
            }
        );
        assert_eq!(
            directives(&["max-age=5, s-maxage=\"7\", min-fresh= 3 ,max-stale=2"]),
            Directives {
                max_age: Some(5),
                s_maxage: Some(7),
                min_fresh: Some(3),
                max_stale: Some(2),
                ..none
            }
        );
        assert_eq!(directives(&["max-age=5", "max-age=6"]).max_age, Some(6));
        assert_eq!(directives(&["max-stale"]).max_stale, Some(u64::MAX));
    }

    #[test]
    fn numbers_that_are_none_are_stale() {
        for (value, seconds) in [
            ("x", 0),
            ("", 0),
            ("-1", 0),
            ("1.5", 0),
            ("99999999999999999999", 1 << 31),
            ("\"9", 0),
        ] {
            assert_eq!(
                directives(&[&format!("max-age={value}")]).max_age,
                Some(seconds),
                "{value}"
            );
        }
        assert_eq!(directives(&["max-age"]).max_age, Some(0));
    }

    /// The lifetime of a response that arrives at 08:49:37.
    fn lifetime(fields: &[(&str, &str)]) -> u64 {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(784_111_777);
        let headers = headers(fields);
        Directives::of(&headers).lifetime(&headers, now)
    }

    #[test]
    fn how_long_an_answer_is_fresh() {
        let late = ("Expires", "Sun, 06 Nov 1994 08:50:07 GMT");
        assert_eq!(lifetime(&[]), 0);
        assert_eq!(lifetime(&[("Cache-Control", "public, max-age=4"), late]), 4);
        assert_eq!(lifetime(&[("Cache-Control", "max-age=4, s-maxage=9")]), 9);
        assert_eq!(lifetime(&[late]), 30);
        assert_eq!(
            lifetime(&[late, ("Expires", "Sun, 06 Nov 1994 08:49:38 GMT")]),
            1
        );
        for past in ["Sun, 06 Nov 1994 08:49:36 GMT", "0", "-1", ""] {
            assert_eq!(lifetime(&[("Expires", past)]), 0, "{past}");
        }
    }

    #[test]
    fn time_in_other_caches_shortens_the_lifetime() {
        for (age, expected) in [("50", 10), ("70", 0), ("x", 60)] {
            let fields = [("Cache-Control", "max-age=60"), ("Age", age)];
            assert_eq!(lifetime(&fields), expected, "{age}");
        }
        let expires = ("Expires", "Sun, 06 Nov 1994 08:50:07 GMT");
        assert_eq!(lifetime(&[expires, ("Age", "20")]), 30);
    }
}
