//! Reads a ClientHello without responding, as its server name decides who does.

use std::io;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::server::{Accepted, Acceptor};
use tokio::io::{AsyncRead, AsyncReadExt};

/// Maximum number of bytes per read.
const READ_SIZE: usize = 4096;

pub struct ReceivedHello {
    /// To continue the handshake.
    pub accepted: Accepted,
    /// All that was read, to pass it on instead.
    pub bytes: Vec<u8>,
}

#[derive(Debug, thiserror::Error)]
pub enum HelloError {
    #[error("the connection was closed")]
    Closed,
    #[error("larger than {0} bytes (nginx_stream_preread_buffer_size)")]
    TooLarge(usize),
    #[error(transparent)]
    Invalid(rustls::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl ReceivedHello {
    /// Reads at most `limit` bytes.
    pub async fn read(
        stream: &mut (impl AsyncRead + Unpin),
        limit: usize,
    ) -> Result<Self, HelloError> {
        let (mut acceptor, mut bytes) = (Acceptor::default(), Vec::new());
        while bytes.len() < limit {
            let start = bytes.len();
            bytes.resize(limit.min(start + READ_SIZE), 0);
            match stream.read(&mut bytes[start..]).await {
                Ok(0) | Err(_) => return Err(HelloError::Closed),
                Ok(length) => bytes.truncate(start + length),
            }
            let mut unread = &bytes[start..];
            while !unread.is_empty() {
                if acceptor.read_tls(&mut unread)? == 0 {
                    return Err(HelloError::Closed);
                }
            }
            let accepted = acceptor.accept();
            if let Some(accepted) = accepted.map_err(|(error, _)| HelloError::Invalid(error))? {
                return Ok(Self { accepted, bytes });
            }
        }
        Err(HelloError::TooLarge(limit))
    }

    /// In lower case, and without a final dot.
    pub fn server_name(&self) -> Option<String> {
        let hello = self.accepted.client_hello();
        let name = hello.server_name()?;
        Some(name.trim_end_matches('.').to_ascii_lowercase())
    }
}

/// Agrees to HTTP/2 if the client can't fall back to HTTP/1.1. gRPC clients are like that, and give
/// up without ALPN. Others get no protocol, as Troop doesn't know which ones the upstream speaks.
pub(super) fn with_alpn_for(hello: &Accepted, config: Arc<ServerConfig>) -> Arc<ServerConfig> {
    let hello = hello.client_hello();
    let offers = |name: &[u8]| hello.alpn().is_some_and(|mut all| all.any(|id| id == name));
    if !offers(b"h2") || offers(b"http/1.1") {
        return config;
    }

    tracing::debug!("the client of a TLS route only offers HTTP/2; agreeing to it");
    let mut config = ServerConfig::clone(&config);
    config.alpn_protocols = vec![b"h2".to_vec()];
    Arc::new(config)
}
