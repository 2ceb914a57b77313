//! The HTTP client of all tests.

use std::fmt::{self, Display, Formatter};
use std::io::{self, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};

use serde_json::Value;

use super::{PATIENCE, Response};

/// Sends HTTP/1.1 requests to a server, each on a connection of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Client {
    pub address: SocketAddr,
}

impl Client {
    pub fn to(address: SocketAddr) -> Self {
        Self { address }
    }

    #[track_caller]
    pub fn get(&self, path: &str) -> Response {
        self.send("GET", path, &[], "")
    }

    /// The response to a GET request; `None` if the server doesn't respond.
    pub fn try_get(&self, path: &str) -> Option<Response> {
        self.try_send("GET", path, &[], "")
    }

    /// Whether the server responds to a GET request with 200.
    pub fn is_ok(&self, path: &str) -> bool {
        self.responds_with(200, path)
    }

    /// Whether the server responds to a GET request with this status.
    pub fn responds_with(&self, status: u16, path: &str) -> bool {
        self.try_get(path)
            .is_some_and(|response| response.status == status)
    }

    /// Creates an entity with the Admin API and returns it.
    #[track_caller]
    pub fn add(&self, path: &str, entity: Value) -> Value {
        self.post(path, entity).expect(201)
    }

    #[track_caller]
    pub fn post(&self, path: &str, body: Value) -> Response {
        self.json("POST", path, body)
    }

    #[track_caller]
    pub fn put(&self, path: &str, body: Value) -> Response {
        self.json("PUT", path, body)
    }

    #[track_caller]
    pub fn patch(&self, path: &str, body: Value) -> Response {
        self.json("PATCH", path, body)
    }

    #[track_caller]
    pub fn delete(&self, path: &str) -> Response {
        self.send("DELETE", path, &[], "")
    }

    /// A request with a JSON body, or without a body if it is null.
    #[track_caller]
    pub fn json(&self, method: &str, path: &str, body: Value) -> Response {
        let text = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        self.send(method, path, JSON, text)
    }

    /// A request with the body of an HTML form.
    #[track_caller]
    pub fn form(&self, method: &str, path: &str, body: &str) -> Response {
        let headers = [("Content-Type", "application/x-www-form-urlencoded")];
        self.send(method, path, &headers, body)
    }

    #[track_caller]
    pub fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: impl AsRef<[u8]>,
    ) -> Response {
        self.try_send(method, path, headers, body)
            .unwrap_or_else(|| panic!("no response to {method} {path}"))
    }

    /// The response; `None` if the server doesn't send a complete one.
    pub fn try_send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: impl AsRef<[u8]>,
    ) -> Option<Response> {
        let mut connection = Connection::open(self.address).ok()?;
        let request = self.request(method, path, headers, body.as_ref());
        // A server that rejects a request may close the connection before it has read the body.
        let _ = connection.write_all(&request);
        let response = connection.response_to(method).ok()?;

        // If it was asked to, the gateway closes the connection when it has logged the request.
        let stays_open = headers.iter().any(|(name, value)| {
            name.eq_ignore_ascii_case("Connection") && !value.contains("close")
        });
        if !stays_open {
            let _ = connection.0.read_to_end(&mut Vec::new());
        }
        Some(response)
    }

    /// The bytes of a request. `Host`, `Connection` and `Content-Length` are added where `headers`
    /// doesn't have them.
    pub fn request(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Vec<u8> {
        let mut head = format!("{method} {path} HTTP/1.1\r\n");
        if !has(headers, "Host") {
            head.push_str(&format!("Host: {self}\r\n"));
        }
        if !has(headers, "Connection") {
            head.push_str("Connection: close\r\n");
        }
        let has_length = has(headers, "Content-Length") || has(headers, "Transfer-Encoding");
        if !has_length && (method == "POST" || !body.is_empty()) {
            head.push_str(&format!("Content-Length: {}\r\n", body.len()));
        }
        for (name, value) in headers {
            head.push_str(&format!("{name}: {value}\r\n"));
        }
        [head.as_bytes(), b"\r\n", body].concat()
    }

    /// A connection for several requests, or for bytes that are not a request.
    pub fn connect(&self) -> Connection {
        Connection::open(self.address).expect("the server accepts connections")
    }

    /// Whether the server accepts connections.
    pub fn accepts(&self) -> bool {
        TcpStream::connect(self.address).is_ok()
    }
}

impl Display for Client {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        self.address.fmt(f)
    }
}

fn has(headers: &[(&str, &str)], name: &str) -> bool {
    headers
        .iter()
        .any(|(given, _)| given.eq_ignore_ascii_case(name))
}

/// The headers of a request with a JSON body.
pub const JSON: &[(&str, &str)] = &[("Content-Type", "application/json")];

/// One end of a connection. Reads fail after [`PATIENCE`].
pub struct Connection(pub BufReader<TcpStream>);

impl Connection {
    pub fn open(address: SocketAddr) -> io::Result<Self> {
        Self::of(TcpStream::connect(address)?)
    }

    pub fn of(stream: TcpStream) -> io::Result<Self> {
        stream.set_read_timeout(Some(PATIENCE))?;
        Ok(Self(BufReader::new(stream)))
    }

    pub fn stream(&self) -> &TcpStream {
        self.0.get_ref()
    }

    #[track_caller]
    pub fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.write_all(bytes.as_ref())
            .expect("the connection is open");
    }

    /// The response to a request that was sent.
    #[track_caller]
    pub fn response(&mut self) -> Response {
        self.response_to("GET").expect("a response")
    }

    pub fn response_to(&mut self, method: &str) -> io::Result<Response> {
        Response::read(&mut self.0, method)
    }

    /// Everything up to and including `end`.
    #[track_caller]
    pub fn read_until(&mut self, end: &str) -> String {
        let (mut bytes, mut byte) = (Vec::new(), [0]);
        while !bytes.ends_with(end.as_bytes()) {
            if let Err(error) = self.0.read_exact(&mut byte) {
                panic!("{error} after {:?}", String::from_utf8_lossy(&bytes));
            }
            bytes.push(byte[0]);
        }
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Checks that these bytes come next.
    #[track_caller]
    pub fn expect(&mut self, bytes: impl AsRef<[u8]>) {
        let mut read = vec![0; bytes.as_ref().len()];
        self.0.read_exact(&mut read).expect("more bytes");
        assert_eq!(read, bytes.as_ref());
    }

    /// Everything until the other end closes the connection, and whether it did so without a reset.
    #[track_caller]
    pub fn rest(&mut self) -> (Vec<u8>, bool) {
        let mut bytes = Vec::new();
        let end = self.0.read_to_end(&mut bytes);
        if let Err(error) = &end {
            assert_ne!(
                error.kind(),
                io::ErrorKind::WouldBlock,
                "the connection stays open"
            );
        }
        (bytes, end.is_ok())
    }

    /// Closes the connection in both directions.
    pub fn close(&self) {
        let _ = self.stream().shutdown(Shutdown::Both);
    }
}

impl Write for Connection {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.get_mut().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
