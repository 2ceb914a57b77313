//! The origins of web pages (RFC 6454).

use std::fmt;

use url::Url;

/// A scheme, a host and a port, normalized as browsers do.
#[derive(Clone, Debug, PartialEq)]
pub struct Origin {
    pub scheme: String,
    /// In lower case. An IPv6 address is in brackets.
    pub host: String,
    /// `None` for the scheme's default port.
    pub port: Option<u16>,
}

impl Origin {
    /// The origin of a URL. `None` if the URL is invalid, has no host, or has credentials.
    pub fn of_url(url: &str) -> Option<Self> {
        let url = Url::parse(url).ok()?;
        if !url.username().is_empty() || url.password().is_some() {
            return None;
        }

        Some(Self {
            scheme: url.scheme().to_owned(),
            host: url.host_str()?.to_ascii_lowercase(),
            port: url.port(),
        })
    }

    /// Reads an origin as browsers send it, but in any case and with or without its default port.
    pub fn parse(text: &str) -> Option<Self> {
        let origin = Self::of_url(text)?;
        let text = text.to_ascii_lowercase();
        let rest = text.strip_prefix(&origin.to_string())?;
        matches!(rest, "" | ":80" | ":443").then_some(origin)
    }

    /// Whether the scheme is `http` or `https`.
    pub fn is_http(&self) -> bool {
        matches!(self.scheme.as_str(), "http" | "https")
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", self.scheme, self.host)?;
        self.port.map_or(Ok(()), |port| write!(f, ":{port}"))
    }
}

#[cfg(test)]
mod tests {
    use super::Origin;

    #[test]
    fn urls_have_an_origin_but_only_origins_are_parsed() {
        for (text, expected, is_origin) in [
            ("https://a.test", Some("https://a.test"), true),
            ("HTTPS://A.test:443", Some("https://a.test"), true),
            ("https://a.test:80", Some("https://a.test:80"), true),
            ("http://[::1]:8002", Some("http://[::1]:8002"), true),
            ("https://*.a.test", Some("https://*.a.test"), true),
            ("capacitor://App", Some("capacitor://app"), true),
            ("https://a.test/", Some("https://a.test"), false),
            ("https://a.test:", Some("https://a.test"), false),
            ("https://a.test?@b.test", Some("https://a.test"), false),
            (r"https://a.test\.b.test", Some("https://a.test"), false),
            ("http://127.1", Some("http://127.0.0.1"), false),
            ("https://b.test@a.test", None, false),
            ("https://a.test:99999", None, false),
            ("a.test:80", None, false),
            ("null", None, false),
        ] {
            let origin = Origin::of_url(text).map(|origin| origin.to_string());
            assert_eq!(origin.as_deref(), expected, "{text}");
            assert_eq!(Origin::parse(text).is_some(), is_origin, "{text}");
        }
    }
}
