//! Header fields in one buffer, with their original order and spelling.

use std::borrow::Cow;
use std::ops::Range;

use crate::HopByHop;
use crate::syntax::{is_token, is_value, same, same_variable};

/// Header fields of a message.
///
/// All fields are in one buffer, as on the wire. Reading, forwarding and changing them does not
/// allocate once the buffer has grown, and a field is sent with a single copy. Names are
/// case-insensitive.
///
/// Fields cannot be used to inject others: fields with invalid names are ignored, and control
/// characters in values become spaces. A plugin's template may have taken a value from the client's
/// request.
#[derive(Clone, Debug, Default)]
pub struct Headers {
    bytes: Vec<u8>,
    fields: Vec<FieldSpan>,
    /// The [`mark`]s of all names that are or were present. Names whose mark is missing need not be
    /// searched for.
    marks: u64,
}

/// One of 64 bits for a name, ignoring case.
#[inline]
const fn mark(name: &[u8]) -> u64 {
    let [first, .., last] = name else { return 1 };
    // First and last letter, ignoring case. The weights are chosen so that names that are often
    // looked up do not share a bit with names that are often present.
    let (first, last) = ((*first | 0x20) as usize, (*last | 0x20) as usize);
    1 << ((name.len() + 6 * first + 11 * last) % 64)
}

/// `name: value` and the line break, beginning at `start`.
#[derive(Clone, Copy, Debug)]
struct FieldSpan {
    start: u32,
    name: u32,
    value: u32,
}

impl FieldSpan {
    #[inline]
    fn name(self, bytes: &[u8]) -> &[u8] {
        let start = self.start as usize;
        &bytes[start..start + self.name as usize]
    }

    #[inline]
    fn value(self, bytes: &[u8]) -> &[u8] {
        let start = self.start as usize + self.name as usize + 2;
        &bytes[start..start + self.value as usize]
    }

    /// The range of the line in the buffer.
    #[inline]
    fn place(self) -> Range<usize> {
        let start = self.start as usize;
        start..start + self.name as usize + self.value as usize + 4
    }

    #[inline]
    fn is(self, name: &[u8], bytes: &[u8]) -> bool {
        self.name as usize == name.len() && self.has_name(name, bytes)
    }

    /// Not inlined, so that a search is only a short loop over lengths.
    #[inline(never)]
    fn has_name(self, name: &[u8], bytes: &[u8]) -> bool {
        same(self.name(bytes), name)
    }
}

impl Headers {
    pub fn new() -> Self {
        Self::default()
    }

    /// Removes all fields and keeps the allocated memory.
    #[inline]
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.fields.clear();
        self.marks = 0;
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.fields.len()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.fields.is_empty()
    }

    /// An upper bound of the size of all fields on the wire, in bytes.
    #[inline]
    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    /// Copies other fields into the memory of this value.
    pub fn copy_from(&mut self, other: &Self) {
        self.clear();
        self.bytes.extend_from_slice(&other.bytes);
        self.fields.extend_from_slice(&other.fields);
        self.marks = other.marks;
    }

    /// Frees unused memory, for fields that are stored for long.
    pub fn shrink_to_fit(&mut self) {
        self.bytes.shrink_to_fit();
        self.fields.shrink_to_fit();
    }

    /// Allocated memory, in bytes.
    pub fn memory(&self) -> usize {
        self.bytes.capacity() + self.fields.capacity() * size_of::<FieldSpan>()
    }

    /// All fields in order.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.fields
            .iter()
            .map(|f| (f.name(&self.bytes), f.value(&self.bytes)))
    }

    /// All fields in order, each with whether it was set after [`Headers::size`] returned `size`.
    #[inline]
    pub fn iter_since(&self, size: usize) -> impl Iterator<Item = (&[u8], &[u8], bool)> {
        let is_new = self.fields.iter().map(move |f| f.place().start >= size);
        let fields = self.iter().zip(is_new);
        fields.map(|((name, value), is_new)| (name, value, is_new))
    }

    /// Writes the fields for which `keep(name, value)` is true. Adjacent fields are written with
    /// one copy.
    pub fn write<'a>(
        &'a self,
        out: &mut Vec<u8>,
        mut keep: impl FnMut(&'a [u8], &'a [u8]) -> bool,
    ) {
        let (mut start, mut end) = (0, 0);
        for field in &self.fields {
            if !keep(field.name(&self.bytes), field.value(&self.bytes)) {
                continue;
            }
            let line = field.place();
            if line.start != end {
                out.extend_from_slice(&self.bytes[start..end]);
                start = line.start;
            }
            end = line.end;
        }
        out.extend_from_slice(&self.bytes[start..end]);
    }

    /// All fields, or none if the name is certainly missing.
    #[inline]
    fn candidates(&self, name: &str) -> &[FieldSpan] {
        if self.marks & mark(name.as_bytes()) == 0 {
            &[]
        } else {
            &self.fields
        }
    }

    /// The first value with this name.
    #[inline(always)]
    pub fn get(&self, name: &str) -> Option<&[u8]> {
        // the compiler computes the mark of a constant name
        if self.marks & mark(name.as_bytes()) == 0 {
            return None;
        }
        self.search(name.as_bytes())
    }

    #[inline(never)]
    fn search(&self, name: &[u8]) -> Option<&[u8]> {
        let field = self.fields.iter().find(|f| f.is(name, &self.bytes))?;
        Some(field.value(&self.bytes))
    }

    /// The first value with this name, if it is valid UTF-8.
    #[inline]
    pub fn get_str(&self, name: &str) -> Option<&str> {
        self.get(name).and_then(|v| std::str::from_utf8(v).ok())
    }

    /// All values with this name, in order.
    #[inline]
    pub fn get_all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a [u8]> {
        self.candidates(name)
            .iter()
            .filter(|f| f.is(name.as_bytes(), &self.bytes))
            .map(|f| f.value(&self.bytes))
    }

    #[inline(always)]
    pub fn contains(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// Whether a name of at least `min_length` bytes meets a condition. Shorter ones aren't read.
    #[inline]
    pub fn has_long_name(&self, min_length: usize, condition: impl Fn(&[u8]) -> bool) -> bool {
        self.fields
            .iter()
            .any(|f| f.name as usize >= min_length && condition(f.name(&self.bytes)))
    }

    /// Whether a field with this name was set after [`Headers::size`] returned `size`.
    pub fn was_set_since(&self, name: &str, size: usize) -> bool {
        self.candidates(name)
            .iter()
            .any(|f| f.place().start >= size && f.is(name.as_bytes(), &self.bytes))
    }

    /// False if there is certainly no hop-by-hop header.
    #[inline]
    pub fn may_have_hop_by_hop(&self) -> bool {
        const MARKS: u64 = {
            let (mut marks, mut at) = (0, 0);
            while at < HopByHop::NAMES.len() {
                marks |= mark(HopByHop::NAMES[at].as_bytes());
                at += 1;
            }
            marks
        };
        self.marks & MARKS != 0
    }

    /// Adds a field, even if there is already one with this name.
    pub fn append(&mut self, name: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        if is_token(name.as_ref()) {
            self.append_checked(name.as_ref(), &clean(value.as_ref()));
        }
    }

    /// Like `append`, for a valid name and a value without control characters.
    #[inline]
    pub fn append_checked(&mut self, name: &[u8], value: &[u8]) {
        self.push(name, value);
    }

    /// Like `append`, for a complete line: `name: value` and CRLF. The first `name` bytes are the
    /// name.
    #[inline]
    pub fn append_line(&mut self, line: &[u8], name: usize) {
        let start = self.bytes.len() as u32;
        self.bytes.extend_from_slice(line);
        self.marks |= mark(&line[..name]);
        self.fields.push(FieldSpan {
            start,
            name: name as u32,
            value: (line.len() - name - 4) as u32,
        });
    }

    /// Sets a field. Replaces the first one with this name and removes the others.
    pub fn set(&mut self, name: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        if is_token(name.as_ref()) {
            self.set_cleaned(name.as_ref(), value.as_ref());
        }
    }

    /// Not generic, so that the callers of `set` share its code.
    fn set_cleaned(&mut self, name: &[u8], value: &[u8]) {
        self.set_checked(name, &clean(value));
    }

    /// Like `set`, for a valid name and a value without control characters.
    #[inline(always)]
    pub fn set_checked(&mut self, name: &[u8], value: &[u8]) {
        let known = self.marks;
        self.push(name, value);
        if known == self.marks {
            self.replace_with_last();
        }
    }

    /// Appends to the value of the first field with this name if `when(value)` is true, and removes
    /// other fields with this name. `more` must not contain control characters.
    pub fn extend_checked(&mut self, name: &str, more: &[u8], when: impl FnOnce(&[u8]) -> bool) {
        let Some(at) = self
            .candidates(name)
            .iter()
            .position(|f| f.is(name.as_bytes(), &self.bytes))
        else {
            return;
        };
        let before = self.fields[at];
        if !when(before.value(&self.bytes)) {
            return;
        }
        let start = self.bytes.len() as u32;
        let line = before.place();
        self.bytes.extend_from_within(line.start..line.end - 2);
        self.bytes.extend_from_slice(more);
        self.bytes.extend_from_slice(b"\r\n");
        self.replace(
            at,
            FieldSpan {
                start,
                name: before.name,
                value: before.value + more.len() as u32,
            },
        );
    }

    /// Removes all fields with this name and returns whether there were any.
    pub fn remove(&mut self, name: &str) -> bool {
        if self.candidates(name).is_empty() {
            return false;
        }
        let before = self.fields.len();
        let bytes = &self.bytes;
        self.fields.retain(|f| !f.is(name.as_bytes(), bytes));
        self.fields.len() != before
    }

    /// Keeps the fields for which `keep(name, value)` is true.
    pub fn retain(&mut self, mut keep: impl FnMut(&[u8], &[u8]) -> bool) {
        let bytes = &self.bytes;
        self.fields.retain(|f| keep(f.name(bytes), f.value(bytes)));
    }

    /// Like `retain`, but only asks about the names of fields that were there when
    /// [`Headers::size`] returned `size`.
    pub fn retain_older(&mut self, size: usize, mut keep: impl FnMut(&[u8]) -> bool) {
        let bytes = &self.bytes;
        self.fields
            .retain(|f| f.place().start >= size || keep(f.name(bytes)));
    }

    /// Like `retain`, but only asks about the fields that are [`same_variable`] as this name.
    pub fn retain_alike(&mut self, name: &[u8], mut keep: impl FnMut(&[u8], &[u8]) -> bool) {
        // such names only differ in punctuation, so they have the same mark unless it is at an end
        let mut ends = name.first().into_iter().chain(name.last());
        if self.marks & mark(name) == 0 && ends.all(u8::is_ascii_alphanumeric) {
            return;
        }
        self.retain(|found, value| !same_variable(found, name) || keep(found, value));
    }

    /// Moves the last field to the place of the first with its name, and removes the others.
    #[inline(never)]
    fn replace_with_last(&mut self) {
        let Some(field) = self.fields.pop() else {
            return;
        };
        let bytes = &self.bytes;
        let name = field.name(bytes);
        match self.fields.iter().position(|f| f.is(name, bytes)) {
            Some(first) => self.replace(first, field),
            None => self.fields.push(field),
        }
    }

    /// Replaces the first field with this name, whose index is known, and removes the others.
    #[inline(always)]
    fn replace(&mut self, first: usize, field: FieldSpan) {
        let bytes = &self.bytes;
        let name = field.name(bytes);
        self.fields[first] = field;
        if self.fields[first + 1..].iter().any(|f| f.is(name, bytes)) {
            let mut at = 0;
            self.fields.retain(|f| {
                at += 1;
                at - 1 <= first || !f.is(name, bytes)
            });
        }
    }

    /// Inlined, so that a constant name is copied without a call.
    #[inline(always)]
    fn push(&mut self, name: &[u8], value: &[u8]) {
        let start = self.bytes.len() as u32;
        self.bytes.reserve(name.len() + value.len() + 4);
        self.bytes.extend_from_slice(name);
        self.bytes.extend_from_slice(b": ");
        self.bytes.extend_from_slice(value);
        self.bytes.extend_from_slice(b"\r\n");
        self.marks |= mark(name);
        self.fields.push(FieldSpan {
            start,
            name: name.len() as u32,
            value: value.len() as u32,
        });
    }
}

/// The value with control characters replaced, which could end a field or a message.
pub fn clean(value: &[u8]) -> Cow<'_, [u8]> {
    match is_value(value) {
        true => Cow::Borrowed(value),
        false => Cow::Owned(
            value
                .iter()
                .map(|b| if is_value(&[*b]) { *b } else { b' ' })
                .collect(),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::Headers;

    #[test]
    fn names_are_compared_without_case() {
        let mut headers = Headers::new();
        headers.append("Host", "a.test");
        headers.append("X-A", "1");
        headers.append("x-a", "2");
        assert_eq!(headers.get("HOST"), Some(&b"a.test"[..]));
        assert_eq!(headers.get_all("x-A").count(), 2);
        headers.set("X-a", "3");
        assert_eq!(
            headers
                .iter()
                .map(|(n, v)| (n.to_vec(), v.to_vec()))
                .collect::<Vec<_>>(),
            [
                (b"Host".to_vec(), b"a.test".to_vec()),
                (b"X-a".to_vec(), b"3".to_vec())
            ]
        );
        assert!(headers.remove("x-a"));
        assert!(!headers.remove("x-a"));
        assert_eq!(headers.len(), 1);
    }

    #[test]
    fn names_that_services_confuse_are_found() {
        for (name, other) in [("X-Key", "x_KEY"), ("-a", "_A"), ("a.", "a~"), ("a", "A")] {
            let mut headers = Headers::new();
            headers.append(other, "1");
            headers.retain_alike(b"other", |_, _| false);
            assert_eq!(headers.len(), 1);
            headers.retain_alike(name.as_bytes(), |_, _| false);
            assert!(headers.is_empty(), "{name}");
        }
    }

    /// The written headers, without those whose names `keep` rejects.
    fn written(headers: &Headers, keep: fn(&[u8]) -> bool) -> String {
        let mut out = Vec::new();
        headers.write(&mut out, |name, _| keep(name));
        String::from_utf8(out).expect("text")
    }

    #[test]
    fn of_several_fields_one_is_left_in_the_place_of_the_first() {
        let mut headers = Headers::new();
        for (name, value) in [("A", "1"), ("B", "2"), ("a", "3"), ("C", "4"), ("A", "5")] {
            headers.append(name, value);
        }
        headers.set("a", "6");
        headers.extend_checked("B", b"; more", |value| value == b"2");
        headers.extend_checked("C", b"nothing", |value| value == b"2");
        headers.extend_checked("D", b"nothing", |_| true);
        assert_eq!(
            written(&headers, |_| true),
            "a: 6\r\nB: 2; more\r\nC: 4\r\n"
        );
        assert_eq!(written(&headers, |name| name != b"B"), "a: 6\r\nC: 4\r\n");
        assert_eq!(written(&headers, |name| name == b"B"), "B: 2; more\r\n");
        assert_eq!(written(&headers, |_| false), "");
    }

    #[test]
    fn what_would_break_a_message_stays_outside() {
        let mut headers = Headers::new();
        headers.append("X Bad", "1");
        headers.append("X-Line\r\n", "1");
        headers.set("X-Good", "a\r\nInjected:\t1\0\x0b\x7f");
        let fields: Vec<_> = headers
            .iter()
            .map(|(n, v)| {
                format!(
                    "{}={}",
                    String::from_utf8_lossy(n),
                    String::from_utf8_lossy(v)
                )
            })
            .collect();
        assert_eq!(fields, ["X-Good=a  Injected:\t1   "]);
    }

    #[test]
    fn names_that_share_a_mark_are_told_apart() {
        let mut headers = Headers::new();
        let names: Vec<String> = (0..100).map(|n| format!("X-{n:03}-Name")).collect();
        for name in names.iter().step_by(2) {
            headers.set(name, name);
        }
        for (at, name) in names.iter().enumerate() {
            assert_eq!(
                headers.get_str(&name.to_lowercase()),
                (at % 2 == 0).then_some(name.as_str())
            );
            assert_eq!(headers.contains(name), at % 2 == 0);
            headers.set(name, "new");
            assert_eq!(headers.get_all(name).collect::<Vec<_>>(), [b"new"]);
        }
        assert_eq!(headers.len(), names.len());
        assert!(names.iter().all(|name| headers.remove(name)) && headers.is_empty());
    }

    #[test]
    fn lines_are_taken_as_they_stand() {
        let mut headers = Headers::new();
        headers.append_line(b"X-A: b\r\n", 3);
        headers.append_line(b"Empty: \r\n", 5);
        assert_eq!(
            (headers.get_str("x-a"), headers.get_str("empty")),
            (Some("b"), Some(""))
        );
        let mut out = Vec::new();
        headers.write(&mut out, |_, _| true);
        assert_eq!(out, b"X-A: b\r\nEmpty: \r\n");
    }

    #[test]
    fn copies_take_the_place_of_what_was_there() {
        let (mut one, mut other) = (Headers::new(), Headers::new());
        one.append("X-Old", "1");
        other.append("X-New", "2");
        other.shrink_to_fit();
        one.copy_from(&other);
        assert_eq!((one.len(), one.get_str("x-new")), (1, Some("2")));
        assert_eq!(
            other.memory(),
            "X-New: 2\r\n".len() + size_of::<super::FieldSpan>()
        );
    }
}
