//! TLS for connections to PostgreSQL.
//!
//! The driver only has verifiers of its own, which reject certificates that libpq accepts, and it
//! can't be given a stream. So Troop makes the TLS connection itself, and a [`Relay`] in the same
//! process connects the driver to it.

mod relay;

use std::io;
use std::sync::Arc;

use percent_encoding::percent_decode_str;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::OnceCell;
use tokio_rustls::TlsConnector;
use troop_base::tls_verifier::{SignatureCheck, server_verifier};
use troop_model::pem;
use troop_pki::authorities::Authorities;
use troop_pki::certificate::ANY_VERSION;

pub use self::relay::Relay;

/// The message `SSLRequest` of PostgreSQL's protocol: its length, and the code 80877103.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];

/// A connection to the server, with or without TLS.
trait ServerStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ServerStream for T {}

/// The parameters of libpq that the driver reads but doesn't show. Certificates and keys are paths
/// or PEM text.
pub struct TlsParameters {
    pub authorities: Option<String>,
    client_certificate: Option<String>,
    client_key: Option<String>,
    /// The IP address to connect to, instead of that of the host name.
    host_address: Option<String>,
}

impl TlsParameters {
    /// Reads them from the query of a URL, or else from libpq's environment variables.
    pub fn of(query: &str) -> Self {
        let read = |names: &[&str], variable: &str| {
            let mut pairs = query.rsplit('&').filter_map(|pair| pair.split_once('='));
            let given = pairs.find(|(name, _)| names.contains(name));
            let given = given.map(|(_, value)| {
                let value = value.replace('+', " ");
                percent_decode_str(&value).decode_utf8_lossy().into_owned()
            });
            let value = given.or_else(|| std::env::var(variable).ok());
            value.filter(|value| !value.is_empty())
        };

        Self {
            authorities: read(&["sslrootcert", "ssl-root-cert", "ssl-ca"], "PGSSLROOTCERT"),
            client_certificate: read(&["sslcert", "ssl-cert"], "PGSSLCERT"),
            client_key: read(&["sslkey", "ssl-key"], "PGSSLKEY"),
            host_address: read(&["hostaddr"], "PGHOSTADDR"),
        }
    }
}

/// Opens TLS connections to one server.
pub struct TlsClient {
    host: String,
    port: u16,
    mode: PgSslMode,
    parameters: TlsParameters,
    /// It is built for the first connection, which reports unusable files.
    config: OnceCell<Arc<ClientConfig>>,
}

impl TlsClient {
    /// `None` if the options ask for no TLS. As with libpq, a Unix socket never has it.
    pub fn new(options: &PgConnectOptions, parameters: TlsParameters) -> Option<Arc<Self>> {
        let (host, mode) = (options.get_host(), options.get_ssl_mode());
        let is_local = options.get_socket().is_some() || host.starts_with('/');
        if is_local || matches!(mode, PgSslMode::Disable | PgSslMode::Allow) {
            return None;
        }

        Some(Arc::new(Self {
            host: host.trim_matches(['[', ']']).to_owned(),
            port: options.get_port(),
            mode,
            parameters,
            config: OnceCell::new(),
        }))
    }

    async fn connect(&self) -> Result<Box<dyn ServerStream>, sqlx::Error> {
        let address = self.parameters.host_address.as_ref().unwrap_or(&self.host);
        let mut tcp = TcpStream::connect((address.as_str(), self.port)).await?;
        tcp.set_nodelay(true)?;

        // Only one byte is read, so that nothing unencrypted can pass for a part of the session.
        tcp.write_all(&SSL_REQUEST).await?;
        match tcp.read_u8().await? {
            b'S' => {}
            b'N' if matches!(self.mode, PgSslMode::Prefer) => {
                tracing::debug!(host = self.host, "PostgreSQL has no TLS, which is optional");
                return Ok(Box::new(tcp));
            }
            b'N' => return Err(sqlx::Error::Tls("server does not support TLS".into())),
            other => {
                let reason = format!("unexpected response to the request for TLS: {other:#04x}");
                return Err(sqlx::Error::Protocol(reason));
            }
        }

        let config = self
            .config
            .get_or_try_init(|| async { self.build_config() });
        let connector = TlsConnector::from(Arc::clone(config.await?));
        let name = ServerName::try_from(self.host.clone()).map_err(unusable)?;
        Ok(Box::new(connector.connect(name, tcp).await?))
    }

    fn build_config(&self) -> io::Result<Arc<ClientConfig>> {
        let parameters = &self.parameters;
        let verifier = if matches!(self.mode, PgSslMode::VerifyCa | PgSslMode::VerifyFull) {
            let authorities = match parameters.authorities.as_deref() {
                None | Some("system") => Vec::new(),
                Some(entry) => pem::certificates(&read_pem(entry)?).map_err(unusable)?,
            };
            let system = rustls_native_certs::load_native_certs().certs;
            let authorities = Authorities::new(authorities, system);
            let checks_name = matches!(self.mode, PgSslMode::VerifyFull);
            server_verifier(ANY_VERSION, move |chain, name| {
                authorities.verify_database(chain, checks_name.then_some(name))
            })
        } else {
            server_verifier(SignatureCheck::Skipped, |_, _| Ok(()))
        };

        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(unusable)?
            .dangerous()
            .with_custom_certificate_verifier(verifier);

        let config = match (&parameters.client_certificate, &parameters.client_key) {
            (None, None) => builder.with_no_client_auth(),
            (Some(certificate), Some(key)) => {
                let chain = pem::certificates(&read_pem(certificate)?).map_err(unusable)?;
                let key = pem::private_key(&read_pem(key)?).map_err(unusable)?;
                let pair = pem::certified_key(chain, &key).map_err(unusable)?;
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair)))
            }
            _ => return Err(unusable("a client certificate needs sslcert and sslkey")),
        };
        Ok(Arc::new(config))
    }
}

/// The text of an entry that is a path or PEM text.
fn read_pem(entry: &str) -> io::Result<String> {
    if entry.contains("-----BEGIN") {
        return Ok(entry.to_owned());
    }
    std::fs::read_to_string(entry)
        .map_err(|error| unusable(format!("cannot read {entry}: {error}")))
}

/// An error in the parameters, for which the server isn't to blame.
fn unusable(reason: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}
