use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use troop_plugin::forwarded::FieldWriter;

use super::*;

fn decode(decoder: &mut HpackDecoder, block: &[u8]) -> Option<String> {
    let mut text = String::new();
    let result = decoder.decode(block, |name, value| {
        text += &format!("{}={};", name.escape_ascii(), value.escape_ascii());
        Ok(())
    });
    result.is_ok().then_some(text)
}

/// RFC 7541, appendix C.4.
#[test]
fn the_requests_of_the_rfc_are_decoded() {
    let mut decoder = HpackDecoder::default();
    let cases: [(&[u8], &str); 3] = [
        (
            b"\x82\x86\x84\x41\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff",
            ":method=GET;:scheme=http;:path=/;:authority=www.example.com;",
        ),
        (
            b"\x82\x86\x84\xbe\x58\x86\xa8\xeb\x10\x64\x9c\xbf",
            ":method=GET;:scheme=http;:path=/;:authority=www.example.com;cache-control=no-cache;",
        ),
        (
            b"\x82\x87\x85\xbf\x40\x88\x25\xa8\x49\xe9\x5b\xa9\x7d\x7f\
                \x89\x25\xa8\x49\xe9\x5b\xb8\xe8\xb4\xbf",
            ":method=GET;:scheme=https;:path=/index.html;:authority=www.example.com;\
                custom-key=custom-value;",
        ),
    ];
    for (block, fields) in cases {
        assert_eq!(decode(&mut decoder, block).as_deref(), Some(fields));
    }
}

#[test]
fn invalid_blocks_are_rejected() {
    let cases: [(&str, &[u8]); 6] = [
        ("a size update after a field", b"\x82\x20\x01a\x01b"),
        ("padding with zeros", b"\x04\x81\x18"),
        ("a whole byte of padding", b"\x04\x82\x1f\xff"),
        ("the end-of-string symbol", b"\x04\x84\xff\xff\xff\xff"),
        ("a long integer", b"\x0f\x80\x80\x80\x80\x00\x00"),
        ("an entry that didn't fit", b"\x3f\x02\x40\x01a\x01b\xbe"),
    ];
    for (what, block) in cases {
        assert_eq!(decode(&mut HpackDecoder::default(), block), None, "{what}");
    }
}

#[test]
fn invalid_fields_lose_their_name_and_keep_their_place_in_the_table() {
    let cases: [(&[u8], &str); 5] = [
        (b"\x40\x01a\x01b", "a=b;"),
        (b"\x40\x03a:b\x01c\x40\x01d\x01\x01", "=c;=\\x01;"),
        (b"\xbe\xbf\xc0", "=\\x01;=c;a=b;"),
        // These take only the names of the two invalid entries.
        (b"\x0f\x2f\x01e\x0f\x30\x01f", "d=e;=f;"),
        (b"\x00\x00\x00", "=;"),
    ];
    let mut decoder = HpackDecoder::default();
    for (block, fields) in cases {
        assert_eq!(decode(&mut decoder, block).as_deref(), Some(fields));
    }
}

#[test]
fn any_bytes_survive_the_huffman_code() {
    let mut rng = SmallRng::seed_from_u64(1);
    for length in 0..300 {
        let text: Vec<u8> = (0..length).map(|_| rng.random()).collect();
        let (mut code, mut decoded) = (Vec::new(), Vec::new());
        huffman::encode(&text, &mut code);
        assert_eq!(code.len(), huffman::encoded_length(&text));
        assert_eq!(huffman::decode(&code, &mut decoded), Some(()));
        assert_eq!(decoded, text);
    }
}

#[test]
fn the_tables_stay_in_step_while_they_shrink() {
    let mut rng = SmallRng::seed_from_u64(2);
    let (mut encoder, mut decoder) = (HpackEncoder::default(), HpackDecoder::default());
    for capacity in (0..5000).rev().step_by(3) {
        encoder.limit_table(capacity / 100 * 100);
        let status = rng.random_range(200..210u16);
        let (mut block, mut sent) = (Vec::new(), format!(":status={status};"));
        encoder.begin(&mut block, Some(status));
        for _ in 0..5 {
            let name = format!("X-{}-A", rng.random_range(0..12u8));
            let value = "v".repeat(rng.random_range(0..6usize).pow(3));
            encoder.field(&mut block, name.as_bytes(), value.as_bytes());
            sent += &format!("{}={value};", name.to_lowercase());
        }
        assert_eq!(decode(&mut decoder, &block), Some(sent));
    }
}

#[test]
fn repeated_fields_take_one_byte_unless_they_are_secret_or_invalid() {
    let mut encoder = HpackEncoder::default();
    for (name, length) in [("Server", 1), ("X-A", 1), ("Set-Cookie", 6), ("x a", 0)] {
        let mut block = Vec::new();
        encoder.field(&mut Vec::new(), name.as_bytes(), b"a=1");
        encoder.field(&mut block, name.as_bytes(), b"a=1");
        assert_eq!(block.len(), length, "{name}");
    }
}

#[test]
fn every_status_arrives_as_it_was_sent() {
    let (mut encoder, mut decoder) = (HpackEncoder::default(), HpackDecoder::default());
    for status in (100..1000).flat_map(|status| [status, status]) {
        let mut block = Vec::new();
        encoder.begin(&mut block, Some(status));
        let sent = format!(":status={status};");
        assert_eq!(decode(&mut decoder, &block), Some(sent));
    }
}

#[test]
fn requests_arrive_in_lower_case_and_trimmed_and_have_the_size_that_they_state() {
    let mut rng = SmallRng::seed_from_u64(3);
    for length in 0..400 {
        // The Huffman code shortens the first of these letters, and lengthens the second.
        let value = ["a", "~"][rng.random_range(0..2usize)].repeat(length);
        let [before, after] = [(); 2].map(|()| ["", "", " ", "\t "][rng.random_range(0..4usize)]);
        let name = format!("X-{}", "N".repeat(length));
        let mut fields = RequestFields::default();
        fields.field(name.as_bytes(), [before, &value, after].concat().as_bytes());
        fields.field(b"TE", b"trailers");

        let (method, target) = (["GET", "POST", "PUT"][length % 3], format!("/{value}"));
        let request = Http2Request {
            method,
            is_tls: length % 2 == 1,
            authority: "a.test",
            target: &target,
            fields,
        };
        let mut block = Vec::new();
        request.encode(&mut block, None);

        let (scheme, name) = (["http", "https"][length % 2], name.to_lowercase());
        let sent = format!(
            ":method={method};:scheme={scheme};:authority=a.test;:path={target};\
                {name}={value};te=trailers;"
        );
        assert_eq!(
            request.size(),
            sent.len() + 6 * (FIELD_OVERHEAD - "=;".len())
        );
        assert_eq!(decode(&mut HpackDecoder::default(), &block), Some(sent));
    }
}

fn encode_request(fields: &[(&str, &str)], table: Option<&mut RequestTable>) -> Vec<u8> {
    let mut request = Http2Request {
        method: "POST",
        is_tls: false,
        authority: "a.test",
        target: "/",
        fields: RequestFields::default(),
    };
    for (name, value) in fields {
        request.fields.field(name.as_bytes(), value.as_bytes());
    }

    let mut block = Vec::new();
    request.encode(&mut block, table);
    block
}

#[test]
fn requests_arrive_the_same_with_and_without_a_table() {
    let names = [
        "TE",
        "Via",
        "Content-Type",
        "X-Real-IP",
        "X-Forwarded-Port",
        "Other",
    ];
    let (longest, too_long) = ("a".repeat(126), "a".repeat(127));
    let values = ["", " a", "a, b", "application/grpc", &longest, &too_long];

    let mut rng = SmallRng::seed_from_u64(4);
    for _ in 0..50 {
        let (mut table, mut decoder) = (RequestTable::default(), HpackDecoder::default());
        for count in 0..30 {
            let mut any = || rng.random_range(0..names.len());
            let fields: Vec<_> = (0..count).map(|_| (names[any()], values[any()])).collect();
            let in_full = decode(&mut decoder, &encode_request(&fields, None)).unwrap();
            let indexed = decode(&mut decoder, &encode_request(&fields, Some(&mut table)));
            assert_eq!(indexed, Some(in_full));
        }
    }
}

#[test]
fn the_size_of_a_request_confirms_no_guess_about_another_user() {
    for (name, is_public) in [
        ("X-Forwarded-Port", true),
        ("X-Real-IP", false),
        ("X-Forwarded-For", false),
        ("X-Forwarded-Host", false),
        ("X-Forwarded-Path", false),
        ("X-Forwarded-Prefix", false),
        ("X-Kong-Request-Id", false),
        ("Content-Type", false),
        ("Authorization", false),
    ] {
        let mut table = RequestTable::default();
        let [_, right, wrong] = ["1234", "1234", "5678"]
            .map(|value| encode_request(&[(name, value)], Some(&mut table)).len());
        assert_eq!(right != wrong, is_public, "{name}");
    }
}
