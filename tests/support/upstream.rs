//! The upstream of all tests.

use std::io::{ErrorKind, Result, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::mpsc::{self, Receiver};
use std::sync::{Arc, Mutex, PoisonError};

use super::{Connection, Request, Response};

/// An HTTP/1.1 server that responds as a test says and records the requests that it receives. Each
/// connection has a thread, until the process ends.
pub struct Upstream {
    pub address: SocketAddr,
    requests: Arc<Mutex<Vec<Request>>>,
}

impl Upstream {
    /// Responds to all requests with 200 and this text.
    pub fn start(text: &'static str) -> Self {
        Self::respond(move |_| Response::ok(text))
    }

    /// Responds with 200 at an address where nothing listens.
    pub fn start_at(address: SocketAddr) -> Self {
        let listener = TcpListener::bind(address).expect("a free port");
        Self::serve_at(listener, |request, connection| {
            connection.write_all(&Response::ok("").to_bytes(&request.method))
        })
    }

    /// Responds to each request with what `respond` returns.
    pub fn respond(respond: impl Fn(&Request) -> Response + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        Self::respond_at(listener, respond)
    }

    /// Like [`Self::respond`], on this socket.
    pub fn respond_at(
        listener: TcpListener,
        respond: impl Fn(&Request) -> Response + Send + Sync + 'static,
    ) -> Self {
        Self::serve_at(listener, move |request, connection| {
            connection.write_all(&respond(request).to_bytes(&request.method))
        })
    }

    /// Calls `serve` for each request, which writes the bytes of the response. An error closes the
    /// connection.
    pub fn serve(
        serve: impl Fn(&Request, &mut Connection) -> Result<()> + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        Self::serve_at(listener, serve)
    }

    fn serve_at(
        listener: TcpListener,
        serve: impl Fn(&Request, &mut Connection) -> Result<()> + Send + Sync + 'static,
    ) -> Self {
        let address = listener
            .local_addr()
            .expect("a bound socket has an address");
        let requests = Arc::<Mutex<Vec<Request>>>::default();
        let (record, serve) = (Arc::clone(&requests), Arc::new(serve));
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let (record, serve) = (Arc::clone(&record), Arc::clone(&serve));
                std::thread::spawn(move || -> Result<()> {
                    let mut connection = Connection::of(stream)?;
                    connection.stream().set_read_timeout(None)?;
                    while let Some(mut request) = Request::read(&mut connection.0, 0)? {
                        let mut all = record.lock().unwrap_or_else(PoisonError::into_inner);
                        request.number = all.len() + 1;
                        all.push(request.clone());
                        drop(all);
                        serve(&request, &mut connection)?;
                        if request.header("Connection") == Some("close") {
                            return Ok(());
                        }
                    }
                    Ok(())
                });
            }
        });
        Self { address, requests }
    }

    /// Sends no responses. The receiver gets each connection after its first request, so that the
    /// test can respond.
    pub fn manual() -> (Self, Receiver<Connection>) {
        let (sender, connections) = mpsc::channel();
        let upstream = Self::serve(move |_, connection| {
            let connection = Connection::of(connection.stream().try_clone()?)?;
            let _ = sender.send(connection);
            // From here on, the connection is the test's alone.
            Err(ErrorKind::Other.into())
        });
        (upstream, connections)
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// The complete requests so far.
    pub fn requests(&self) -> Vec<Request> {
        self.lock().clone()
    }

    /// The number of complete requests so far.
    pub fn count(&self) -> usize {
        self.lock().len()
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Vec<Request>> {
        self.requests.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
