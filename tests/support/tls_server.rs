//! A TLS server whose connections the test closes.

use std::io::{Read, Result, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};

use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};

use super::PATIENCE;

type TlsConnection = StreamOwned<ServerConnection, TcpStream>;

/// Reads one message from each connection, and responds to it.
pub struct TlsTestServer {
    pub port: u16,
    served: Receiver<(String, TlsConnection)>,
}

impl TlsTestServer {
    pub fn start(response: &'static str) -> Self {
        let names = vec!["localhost".to_owned()];
        let pair = rcgen::generate_simple_self_signed(names).expect("a certificate");
        let key = PrivateKeyDer::try_from(pair.signing_key.serialize_der()).expect("a key");
        let config = ServerConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()
            .expect("TLS versions")
            .with_no_client_auth()
            .with_single_cert(vec![pair.cert.der().clone()], key);
        let config = Arc::new(config.expect("a usable configuration"));
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let port = listener.local_addr().expect("a bound socket").port();
        let (sender, served) = mpsc::channel();
        std::thread::spawn(move || -> Result<()> {
            for tcp in listener.incoming() {
                let session = ServerConnection::new(Arc::clone(&config)).expect("a session");
                let mut tls = StreamOwned::new(session, tcp?);
                let mut message = vec![0; 16 << 10];
                let length = tls.read(&mut message)?;
                tls.write_all(response.as_bytes())?;
                tls.flush()?;
                let message = String::from_utf8_lossy(&message[..length]).into_owned();
                let _ = sender.send((message, tls));
            }
            Ok(())
        });
        Self { port, served }
    }

    /// Waits for the next connection, closes it with `close_notify`, and returns its message.
    pub fn close_next(&self) -> String {
        let (message, mut tls) = self.served.recv_timeout(PATIENCE).expect("a connection");
        tls.conn.send_close_notify();
        tls.flush().expect("an open connection");
        message
    }
}
