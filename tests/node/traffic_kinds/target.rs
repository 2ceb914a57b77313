//! A server for all kinds of traffic. The last segment of a request's path says how it responds.

use std::io::{self, BufRead, Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::mpsc::Sender;

use support::Connection;
use support::http2::{
    ACK, DATA, END_HEADERS, END_STREAM, Frame, HEADERS, PING, PREFACE, SETTINGS, block, frame,
};

/// The last bytes that a target sends of a response, whether that is complete or stays open.
pub const MESSAGE: &str = "data: hello\n\n";

#[derive(Clone, Copy, PartialEq)]
pub enum Behavior {
    Serves,
    /// It reads requests, and never responds.
    Hangs,
    /// It responds with 503, or with `UNAVAILABLE`.
    Fails,
}

/// Starts a target. It sends its address to `arrivals` for each request that it gets.
pub fn start(behavior: Behavior, arrivals: Sender<SocketAddr>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("its address");

    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let arrivals = arrivals.clone();
            std::thread::spawn(move || {
                // The test may have ended.
                let arrive = || _ = arrivals.send(address);
                serve(Connection::of(stream)?, behavior, &arrive)
            });
        }
    });
    address
}

fn serve(mut connection: Connection, behavior: Behavior, arrive: &dyn Fn()) -> io::Result<()> {
    connection.stream().set_read_timeout(None)?;
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if connection.0.read_line(&mut head)? == 0 {
            return Ok(());
        }
    }
    if PREFACE.starts_with(head.as_bytes()) {
        let mut rest_of_preface = vec![0; PREFACE.len() - head.len()];
        connection.0.read_exact(&mut rest_of_preface)?;
        return serve_grpc(connection, behavior, arrive);
    }

    arrive();
    if head.starts_with("POST") {
        connection.0.read_exact(&mut [0; 2])?;
    }
    let path = head.split(' ').nth(1).unwrap_or_default();
    let length = MESSAGE.len();
    let start = match (behavior, path.rsplit('/').next().unwrap_or_default()) {
        (Behavior::Hangs, _) | (Behavior::Serves, "wait") => None,
        (Behavior::Fails, _) => Some(format!(
            "503 Failed\r\nConnection: close\r\nContent-Length: {length}"
        )),
        (_, "download") => Some("200 OK\r\nContent-Length: 1000000".to_owned()),
        (_, "events") => Some("200 OK\r\nContent-Type: text/event-stream".to_owned()),
        (_, "websocket") => {
            Some("101 Switching\r\nConnection: upgrade\r\nUpgrade: websocket".to_owned())
        }
        _ => Some(format!(
            "200 OK\r\nConnection: close\r\nContent-Length: {length}"
        )),
    };
    if let Some(start) = start {
        connection.write_all(format!("HTTP/1.1 {start}\r\n\r\n{MESSAGE}").as_bytes())?;
    }

    io::copy(&mut connection.0, &mut io::sink()).map(drop)
}

fn serve_grpc(mut connection: Connection, behavior: Behavior, arrive: &dyn Fn()) -> io::Result<()> {
    let start = [(":status", "200"), ("content-type", "application/grpc")];
    connection.write_all(&frame(SETTINGS, 0, 0, ""))?;
    loop {
        let received = read_frame(&mut connection)?;
        let stream = received.stream;
        let response = match (received.kind, received.flags) {
            (SETTINGS, 0) => frame(SETTINGS, ACK, 0, ""),
            (PING, 0) => frame(PING, ACK, 0, received.payload),
            (HEADERS, _) => {
                arrive();
                match behavior {
                    Behavior::Hangs => continue,
                    Behavior::Fails => {
                        let status = [block(&start), block(&[("grpc-status", "14")])].concat();
                        frame(HEADERS, END_HEADERS | END_STREAM, stream, status)
                    }
                    Behavior::Serves => {
                        let headers = frame(HEADERS, END_HEADERS, stream, block(&start));
                        [headers, frame(DATA, 0, stream, [0; 5])].concat()
                    }
                }
            }
            _ => continue,
        };
        connection.write_all(&response)?;
    }
}

pub fn read_frame(connection: &mut Connection) -> io::Result<Frame> {
    let mut head = [0; 9];
    connection.0.read_exact(&mut head)?;
    let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
    connection.0.read_exact(&mut payload)?;

    Ok(Frame {
        kind: head[3],
        flags: head[4],
        stream: u32::from_be_bytes([head[5], head[6], head[7], head[8]]),
        payload,
    })
}
