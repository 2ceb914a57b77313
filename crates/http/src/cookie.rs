//! The cookies of a request (RFC 6265, section 5.4). They are bytes: one cookie that isn't text
//! must not hide the others, because services still read them.

use crate::Headers;

/// All cookies as they were sent: `name=value`.
pub fn all(headers: &Headers) -> impl Iterator<Item = &[u8]> {
    let lines = headers.get_all("cookie");
    lines
        .flat_map(|line| line.split(|byte| *byte == b';'))
        .map(<[u8]>::trim_ascii)
}

/// The name and value of a cookie. The value is `None` if there is no `=`.
pub fn split(cookie: &[u8]) -> (&[u8], Option<&[u8]>) {
    let mut parts = cookie.splitn(2, |byte| *byte == b'=');
    let name = parts.next().unwrap_or_default();
    (name.trim_ascii(), parts.next().map(<[u8]>::trim_ascii))
}

/// The values of the cookies with this name.
pub fn values<'h>(headers: &'h Headers, name: &str) -> impl Iterator<Item = &'h [u8]> {
    let cookies = all(headers).map(split);
    cookies.filter_map(move |(found, value)| value.filter(|_| found == name.as_bytes()))
}

/// Those of [`values`] that are text.
pub fn texts<'h>(headers: &'h Headers, name: &str) -> impl Iterator<Item = &'h str> {
    values(headers, name).filter_map(|value| std::str::from_utf8(value).ok())
}

/// Whether a service may take this for a cookie with this name. Some ignore Unicode spaces around
/// names.
pub fn may_name(cookie: &[u8], name: &str) -> bool {
    let visible = split(cookie).0.iter().filter(|b| b.is_ascii_graphic());
    visible.eq(name.as_bytes().iter().filter(|b| b.is_ascii_graphic()))
}

/// Whether a service may find another value than this one under this name.
pub fn has_other_value(headers: &Headers, name: &str, value: &str) -> bool {
    let named = all(headers).filter(|cookie| may_name(cookie, name));
    named
        .filter_map(|cookie| split(cookie).1)
        .any(|found| !found.is_empty() && found != value.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_that_are_not_text_hide_no_cookie() {
        let mut headers = Headers::new();
        headers.append("Cookie", b"a=1; x=\xff;a = 2 ; a; aa=3");
        headers.append("Cookie", b"a=\xff; \xc2\xa0a=4; a=5=6");
        assert_eq!(texts(&headers, "a").collect::<Vec<_>>(), ["1", "2", "5=6"]);
        assert_eq!(values(&headers, "a").count(), 4);
        assert_eq!(all(&headers).filter(|c| may_name(c, "a")).count(), 6);
    }
}
