//! The columns of the table: a service and a client for each kind of traffic.

use std::cell::RefCell;
use std::io::{BufRead, ErrorKind, Write};
use std::net::SocketAddr;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Duration;

use serde_json::{Value, json};
use support::http2::{ACK, DATA, END_STREAM, PREFACE, RST_STREAM, SETTINGS, frame, post};
use support::{Connection, HTTP2, Node, free_ports, wait_for};

use super::target::{self, Behavior, MESSAGE, read_frame};

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Kind {
    Request,
    Download,
    Upload,
    Events,
    WebSocket,
    Grpc,
    Tcp,
}

const KINDS: [Kind; 7] = [
    Kind::Request,
    Kind::Download,
    Kind::Upload,
    Kind::Events,
    Kind::WebSocket,
    Kind::Grpc,
    Kind::Tcp,
];

/// Runs a test for each kind of traffic, apart from the `exceptions`, which have their reasons.
/// The kinds share a node. Each has a thread with its name.
pub fn for_each_kind(exceptions: &[(Kind, &str)], test: impl Fn(&Traffic<'_>) + Sync) {
    let [stream_port] = free_ports();
    let node = Node::start(&[HTTP2, ("stream_listen", &stream_port.to_string())]);

    let (node, test) = (&node, &test);
    std::thread::scope(|scope| {
        for kind in KINDS {
            if exceptions.iter().any(|(excepted, _)| *excepted == kind) {
                continue;
            }
            let thread = std::thread::Builder::new().name(format!("{kind:?}"));
            let run = move || test(&Traffic::new(node, kind, stream_port));
            thread.spawn_scoped(scope, run).expect("a thread");
        }
    });
}

/// An upstream, a service and a route for one kind of traffic. All three have the same name.
pub struct Traffic<'a> {
    pub node: &'a Node,
    pub kind: Kind,
    pub name: String,
    /// The value of the header `Cookie` in further requests.
    pub cookie: RefCell<String>,
    stream_port: SocketAddr,
    arrivals: (Sender<SocketAddr>, Receiver<SocketAddr>),
}

/// The client's end of an exchange.
pub struct ClientEnd {
    /// `None` if the gateway has rejected it.
    pub target: Option<SocketAddr>,
    kind: Kind,
    connection: Connection,
}

impl<'a> Traffic<'a> {
    fn new(node: &'a Node, kind: Kind, stream_port: SocketAddr) -> Self {
        let name = format!("{kind:?}").to_lowercase();
        let paths = [format!("/{name}/")];
        let (protocol, mut route) = match kind {
            Kind::Tcp => {
                let destinations = json!([{"port": stream_port.port()}]);
                let route = json!({"protocols": ["tcp"], "destinations": destinations});
                ("tcp", route)
            }
            Kind::Grpc => {
                let route = json!({"protocols": ["grpc"], "paths": paths, "strip_path": false});
                ("grpc", route)
            }
            _ => ("http", json!({"paths": paths, "request_buffering": false})),
        };
        route["name"] = json!(name);

        node.admin.add("/upstreams", json!({"name": name}));
        let service = json!({"name": name, "protocol": protocol, "host": name, "retries": 0});
        node.admin.add("/services", service);
        node.admin.add(&format!("/services/{name}/routes"), route);
        Self {
            node,
            kind,
            name,
            cookie: RefCell::new("a=b".to_owned()),
            stream_port,
            arrivals: mpsc::channel(),
        }
    }

    /// Changes this traffic's entity in a collection such as `services`.
    pub fn set(&self, collection: &str, fields: Value) {
        let path = format!("/{collection}/{}", self.name);
        self.node.admin.patch(&path, fields).expect(200);
    }

    pub fn add_plugin(&self, name: &str, config: Value) -> Value {
        let path = format!("/routes/{}/plugins", self.name);
        (self.node.admin).add(&path, json!({"name": name, "config": config}))
    }

    /// The sum of a metric's series that have this label and value.
    pub fn metric(&self, metric: &str, label: &str, value: &str) -> f64 {
        let (start, label) = (format!("{metric}{{"), format!("{label}=\"{value}\""));
        let text = self.node.status.get("/metrics").text();
        let series = text.lines();
        let series = series.filter(|line| line.starts_with(&start) && line.contains(&label));
        series
            .filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
            .sum()
    }

    /// Adds a target at which nothing listens.
    pub fn add_closed_target(&self) {
        self.add_target_at(free_ports::<1>()[0]);
    }

    pub fn add_target_at(&self, address: SocketAddr) {
        let path = format!("/upstreams/{}/targets", self.name);
        (self.node.admin).add(&path, json!({"target": address.to_string()}));
    }

    pub fn add_target(&self, behavior: Behavior) -> SocketAddr {
        // For TCP, the gateway only knows whether a target accepts connections.
        let address = if self.kind == Kind::Tcp && behavior != Behavior::Serves {
            free_ports::<1>()[0]
        } else {
            target::start(behavior, self.arrivals.0.clone())
        };
        self.add_target_at(address);
        address
    }

    /// Ignores the requests that targets have got from other clients than these.
    pub fn forget_arrivals(&self) {
        self.arrivals.1.try_iter().for_each(drop);
    }

    /// Begins an exchange that a healthy target keeps open. Waits until it is as far as it gets.
    pub fn hold(&self) -> ClientEnd {
        let mut client = self.begin("wait");
        if client.target.is_some() && !matches!(self.kind, Kind::Request | Kind::Upload) {
            assert!(client.is_served());
        }
        client
    }

    /// Waits for the start of a response, and disconnects. Returns the target, and whether it
    /// has sent a success.
    pub fn attempt(&self) -> (Option<SocketAddr>, bool) {
        let mut client = self.begin("short");
        client.finish_upload();
        (client.target, client.is_served())
    }

    /// Sends a whole request, and disconnects after this time.
    pub fn give_up_after(&self, patience: Duration) {
        let mut client = self.begin("short");
        client.finish_upload();
        std::thread::sleep(patience);
    }

    /// `ending` tells the target whether it responds to a request or an upload.
    fn begin(&self, ending: &str) -> ClientEnd {
        let cookie = self.cookie.borrow();
        let head = |method: &str, ending: &str, headers: &str| {
            let path = format!("/{}/{ending}", self.name);
            let headers = format!("Cookie: {cookie}\r\n{headers}");
            format!("{method} {path} HTTP/1.1\r\nHost: a.test\r\n{headers}\r\n").into_bytes()
        };
        let request = match self.kind {
            Kind::Request => head("GET", ending, "Connection: close\r\n"),
            Kind::Download => head("GET", "download", "Connection: close\r\n"),
            Kind::Upload => {
                let headers = "Connection: close\r\nContent-Length: 2\r\n";
                [head("POST", ending, headers), b"1".to_vec()].concat()
            }
            Kind::Events | Kind::Tcp => head("GET", "events", "Connection: close\r\n"),
            Kind::WebSocket => {
                let headers = "Connection: upgrade\r\nUpgrade: websocket\r\n";
                head("GET", "websocket", headers)
            }
            Kind::Grpc => {
                let headers = [
                    ("content-type", "application/grpc"),
                    ("te", "trailers"),
                    ("cookie", cookie.as_str()),
                ];
                let call = post(1, "/grpc/Watch", &headers);
                [PREFACE, &frame(SETTINGS, 0, 0, ""), &call].concat()
            }
        };

        let mut connection = match self.kind {
            Kind::Tcp => Connection::open(self.stream_port).expect("an open port"),
            _ => self.node.proxy.connect(),
        };
        connection.send(request);
        let mut client = ClientEnd {
            target: None,
            kind: self.kind,
            connection,
        };

        wait_for("a target or the gateway reacts", || {
            // A target reports a request before it responds.
            let has_response = client.has_response();
            client.target = self.arrivals.1.try_recv().ok();
            has_response || client.target.is_some()
        });
        client
    }
}

impl ClientEnd {
    pub fn finish_upload(&mut self) {
        let rest = match self.kind {
            Kind::Upload => b"2".to_vec(),
            Kind::Grpc => frame(DATA, END_STREAM, 1, [0; 5]),
            _ => return,
        };
        // The gateway may already have ended the exchange.
        if self.target.is_some() {
            let _ = self.connection.write_all(&rest);
        }
    }

    /// Waits until the gateway ends the exchange.
    pub fn wait_for_end(mut self) {
        if self.kind != Kind::Grpc {
            self.connection.rest();
            return;
        }
        loop {
            let frame = read_frame(&mut self.connection).expect("the end of the call");
            if frame.ends_stream() || frame.kind == RST_STREAM {
                return;
            }
        }
    }

    /// Whether something of the response or the end of the connection has arrived. Doesn't wait.
    fn has_response(&mut self) -> bool {
        loop {
            let connection = &mut self.connection;
            connection.stream().set_nonblocking(true).expect("a socket");
            let arrived = connection.0.fill_buf().map(<[u8]>::to_vec);
            connection
                .stream()
                .set_nonblocking(false)
                .expect("a socket");

            match arrived {
                Err(error) => return error.kind() != ErrorKind::WouldBlock,
                // The frames of the connection itself aren't part of a response.
                Ok(bytes) if self.kind == Kind::Grpc && bytes.get(5..9) == Some(&[0; 4][..]) => {
                    let received = read_frame(connection).expect("a frame");
                    if (received.kind, received.flags) == (SETTINGS, 0) {
                        connection.send(frame(SETTINGS, ACK, 0, ""));
                    }
                }
                Ok(_) => return true,
            }
        }
    }

    /// Waits for the response. Returns whether a target has sent a success.
    fn is_served(&mut self) -> bool {
        if self.kind == Kind::Grpc {
            loop {
                let frame = read_frame(&mut self.connection).expect("a response");
                if frame.ends_stream() || [DATA, RST_STREAM].contains(&frame.kind) {
                    return frame.kind == DATA && !frame.ends_stream();
                }
            }
        }

        // The gateway closes a TCP connection for which it has no target.
        let mut line = String::new();
        let _ = self.connection.0.read_line(&mut line);
        let is_served = line.starts_with("HTTP/1.1 200") || line.starts_with("HTTP/1.1 101");
        if is_served {
            self.connection.read_until(MESSAGE);
        }
        is_served
    }
}
