//! Calls the Admin API of the node that runs in a prefix, through its control socket.

use std::io::{self, Read, Write};
use std::sync::LazyLock;
use std::time::Duration;

use troop_admin::transport::WARNING_HEADER;
use troop_admin_core::changes::groups::COMMAND_HEADER;
use troop_admin_core::response::ETAG;
use troop_settings::Settings;
use uuid::Uuid;

use super::{fail, print_error};
use troop_node::control;

/// Maximum time without receiving data. A reload may first read a large document.
const READ_TIMEOUT: Duration = Duration::from_secs(600);
/// Maximum size of a response, in bytes.
const LIMIT: u64 = 256 << 20;

/// Identifies this command, so that its changes can be reverted together.
static COMMAND: LazyLock<Uuid> = LazyLock::new(Uuid::new_v4);

pub struct ApiResponse {
    pub status: u16,
    pub body: String,
    pub etag: Option<String>,
}

/// Sends a request with a JSON body on a new connection.
pub fn call(
    settings: &Settings,
    method: &str,
    path: &str,
    body: &str,
) -> anyhow::Result<ApiResponse> {
    call_within(settings, method, path, body, READ_TIMEOUT)
}

/// The same with lines of additional headers.
pub fn call_with(
    settings: &Settings,
    method: &str,
    path: &str,
    headers: &str,
    body: &str,
) -> anyhow::Result<ApiResponse> {
    let sent = send(settings, method, path, headers, body, READ_TIMEOUT);
    explained(sent, settings)
}

/// The same as [`call`] with another timeout.
pub fn call_within(
    settings: &Settings,
    method: &str,
    path: &str,
    body: &str,
    timeout: Duration,
) -> anyhow::Result<ApiResponse> {
    explained(send(settings, method, path, "", body, timeout), settings)
}

fn explained(sent: io::Result<ApiResponse>, settings: &Settings) -> anyhow::Result<ApiResponse> {
    match sent {
        Ok(response) => Ok(response),
        Err(error) => {
            let (prefix, socket) = (settings.prefix.display(), settings.control_socket());
            fail(format!(
                "the node in {prefix} does not respond at {}: {error}; check its log",
                socket.display()
            ))
        }
    }
}

fn send(
    settings: &Settings,
    method: &str,
    path: &str,
    headers: &str,
    body: &str,
    timeout: Duration,
) -> io::Result<ApiResponse> {
    let stream = control::connect(settings)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    let head = format!("{method} {path} HTTP/1.0\r\nHost: localhost\r\n{headers}");
    transfer(stream, &head, body)
}

/// Sends a request with a JSON body, and reads the response until the connection is closed. Prints
/// the server's warning, if there is one. `head` are the first lines of the request. They must ask
/// for HTTP/1.0, so that the response isn't chunked.
pub fn transfer(mut stream: impl Read + Write, head: &str, body: &str) -> io::Result<ApiResponse> {
    let (length, command) = (body.len(), *COMMAND);
    // one write, as a second one can fail before a TLS alert is read
    let request = format!(
        "{head}{COMMAND_HEADER}: {command}\r\nConnection: close\r\nContent-Type: \
            application/json\r\nContent-Length: {length}\r\n\r\n{body}"
    );
    let sent = stream.write_all(request.as_bytes());
    let sent = sent.and_then(|()| stream.flush());
    // a server can reject a large body before it has read all of it
    let response = read_response(&mut stream, !head.starts_with("HEAD "));
    if let Err(error) = sent
        && response.as_ref().map_or(true, Vec::is_empty)
    {
        return Err(error);
    }
    let response = response?;
    if response.is_empty() && !head.starts_with("GET ") {
        let reason = "connection closed without a response, so the change may have been made";
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }
    let response = String::from_utf8_lossy(&response);
    let head = response.split("\r\n\r\n").next().unwrap_or_default();
    if let Some(warning) = header(head, WARNING_HEADER) {
        print_error(&format!("warning: {warning}"));
    }
    parse(&response)
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "not an HTTP response"))
}

/// Reads until the response is complete, or else until the server closes the connection.
fn read_response(stream: &mut impl Read, has_body: bool) -> io::Result<Vec<u8>> {
    let (mut response, mut length) = (Vec::new(), None);
    let mut chunk = vec![0; 64 << 10];
    while length.is_none_or(|length| response.len() < length) {
        let read = match stream.read(&mut chunk) {
            Ok(0) => break,
            Ok(read) => read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            // servers often close TLS connections without saying so
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => break,
            Err(error) => return Err(error),
        };
        response.extend_from_slice(&chunk[..read]);
        if response.len() as u64 > LIMIT {
            return Err(io::Error::other("the response is too large"));
        }
        length = length.or_else(|| whole_length(&response, has_body));
    }
    match length {
        Some(length) if response.len() < length => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(response),
    }
}

/// The length of a response with its headers, if they say it.
fn whole_length(response: &[u8], has_body: bool) -> Option<usize> {
    let end = response.windows(4).position(|part| part == b"\r\n\r\n")?;
    if !has_body {
        return Some(end + 4);
    }
    let head = String::from_utf8_lossy(&response[..end]);
    let length = header(&head, "Content-Length")?;
    Some(end + 4 + length.parse::<usize>().ok()?)
}

fn header<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    let mut headers = head.lines().filter_map(|line| line.split_once(':'));
    let (_, value) = headers.find(|(known, _)| known.trim().eq_ignore_ascii_case(name))?;
    Some(value.trim())
}

fn parse(text: &str) -> Option<ApiResponse> {
    let (head, body) = text.split_once("\r\n\r\n")?;
    let status = head.split(' ').nth(1)?.get(..3)?.parse().ok()?;
    Some(ApiResponse {
        status,
        body: body.to_owned(),
        etag: header(head, ETAG).map(str::to_owned),
    })
}
