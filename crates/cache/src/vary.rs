//! `Vary` (RFC 9111, section 4.1): a cached response is only used for requests with the same values
//! of the headers that it names.
//!
//! The first response is stored under the request's key. Responses for other values are stored
//! under keys derived from it. These can outlive the first, so a signpost, which is an entry
//! without a response, also has the names of the headers until the last of them expires.

use aws_lc_rs::digest::{SHA256, digest};
use smallvec::SmallVec;
use troop_http::Headers;
use troop_http::syntax::same_variable;

use crate::CacheKey;

/// The headers named by a response, in lower case, without duplicates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VaryHeaders(Vec<Vec<u8>>);

/// `Vary: *`, or a header that the gateway sets for each request. Such a response cannot be used
/// for other requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VaryEverything;

impl VaryHeaders {
    pub fn of(response: &Headers) -> Result<Self, VaryEverything> {
        // services often forget to declare these
        let implied = [
            ("content-encoding", "accept-encoding"),
            ("content-language", "accept-language"),
        ];
        let implied = implied
            .into_iter()
            .filter(|(chosen, _)| response.contains(chosen))
            .map(|(_, by)| by.as_bytes());
        let listed = response
            .get_all("vary")
            .flat_map(|value| value.split(|b| *b == b','))
            .map(<[u8]>::trim_ascii);
        let mut names: Vec<_> = listed
            .chain(implied)
            .filter(|name| !name.is_empty())
            .map(<[u8]>::to_ascii_lowercase)
            .collect();
        if names
            .iter()
            .any(|name| name == b"*" || name == b"x-real-ip" || name.starts_with(b"x-forwarded-"))
        {
            return Err(VaryEverything);
        }
        names.sort_unstable();
        names.dedup();
        Ok(Self(names))
    }

    /// Names from [`Vary::parts`].
    pub fn named(names: Vec<Vec<u8>>) -> Self {
        Self(names)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The request's values of these headers, as an unambiguous text.
    fn values(&self, request: &Headers) -> SmallVec<[u8; 256]> {
        let mut text = SmallVec::new();
        for name in &self.0 {
            // a service may take `X_Lang` for `X-Lang`
            for (_, value) in request
                .iter()
                .filter(|(found, _)| same_variable(found, name))
            {
                text.push(b' ');
                text.extend_from_slice(value);
            }
            text.push(b'\n');
        }
        text
    }
}

/// The request headers that a cached response depends on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Vary {
    pub names: VaryHeaders,
    /// The values of the request whose response this is.
    values: Box<[u8]>,
}

impl Vary {
    pub fn new(names: VaryHeaders, request: &Headers) -> Self {
        let values = names.values(request).into_boxed_slice();
        Self { names, values }
    }

    /// The names, and the values of the request, for [`Vary::of`].
    pub fn parts(&self) -> (&[Vec<u8>], &[u8]) {
        (&self.names.0, &self.values)
    }

    pub fn of(names: VaryHeaders, values: Vec<u8>) -> Self {
        let values = values.into_boxed_slice();
        Self { names, values }
    }

    /// If the entry is not valid for this request, the key of the variant that is. `first` is the
    /// key of the entry.
    pub fn other(&self, first: &CacheKey, request: &Headers) -> Option<CacheKey> {
        let values = self.names.values(request);
        if *values == *self.values {
            return None;
        }
        let mut text = first.0.to_vec();
        text.extend_from_slice(&self.names.0.join(&b','));
        text.push(b'\n');
        text.extend_from_slice(&values);
        Some(CacheKey(
            digest(&SHA256, &text)
                .as_ref()
                .try_into()
                .expect("SHA-256 has 32 bytes"),
        ))
    }

    /// Used memory, in bytes.
    pub fn size(&self) -> usize {
        self.values.len()
            + self
                .names
                .0
                .iter()
                .map(|name| name.capacity() + size_of::<Vec<u8>>())
                .sum::<usize>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(fields: &[(&str, &str)]) -> Headers {
        let mut headers = Headers::new();
        fields
            .iter()
            .for_each(|(name, value)| headers.append(name, value));
        headers
    }

    fn names(values: &[&str]) -> Result<VaryHeaders, VaryEverything> {
        VaryHeaders::of(&headers(
            &values
                .iter()
                .map(|value| ("Vary", *value))
                .collect::<Vec<_>>(),
        ))
    }

    #[test]
    fn names_are_read() {
        assert_eq!(names(&[]), Ok(VaryHeaders::default()));
        assert_eq!(names(&["", " , "]), Ok(VaryHeaders::default()));
        let chosen = headers(&[
            ("Content-Encoding", "gzip"),
            ("Content-Language", "de"),
            ("Vary", "Accept-Encoding"),
        ]);
        assert_eq!(
            VaryHeaders::of(&chosen),
            Ok(VaryHeaders(vec![
                b"accept-encoding".to_vec(),
                b"accept-language".to_vec()
            ]))
        );
        assert_eq!(
            names(&["Origin, accept", "ACCEPT"]),
            Ok(VaryHeaders(vec![b"accept".to_vec(), b"origin".to_vec()]))
        );
        for all in [
            &["*"][..],
            &["Origin", "Accept , *"],
            &["X-Forwarded-Proto"],
            &["Accept, X-Real-IP"],
        ] {
            assert_eq!(names(all), Err(VaryEverything), "{all:?}");
        }
    }

    #[test]
    fn requests_with_other_values_have_keys_of_their_own() {
        let first = CacheKey([7; 32]);
        let vary = Vary::new(
            names(&["A, B"]).unwrap(),
            &headers(&[("a", "1"), ("C", "x")]),
        );
        assert_eq!(
            vary.other(&first, &headers(&[("A", "1"), ("C", "y")])),
            None
        );
        let others = [
            &[("A", "2")][..],
            &[],
            &[("B", "1")],
            &[("A", "1"), ("A", "1")],
            &[("A", "1"), ("B", "")],
            &[("A", "1"), ("B", "1")],
        ];
        let mut keys: Vec<_> = others
            .iter()
            .map(|fields| {
                vary.other(&first, &headers(fields))
                    .expect("another response")
            })
            .collect();
        keys.push(first);
        keys.sort_unstable();
        keys.dedup();
        assert_eq!(keys.len(), others.len() + 1);
    }
}
