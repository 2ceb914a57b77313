//! The sockets of a node and their TLS configuration.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use arc_swap::ArcSwap;
use nix::errno::Errno;
use socket2::{Domain, Socket, Type};
use troop_admin::server::AdminListener;
use troop_model::listen::Listen;
use troop_plugin::Services;
use troop_proxy::server::listener::inherited::take_or_open;
use troop_proxy::server::tls::CertificateSelector;
use troop_proxy::server::{BoundListener, TlsListener};
use troop_proxy::streams::{SessionLimit, StreamOptions};
use troop_proxy::workers::TlsListeners;
use troop_settings::Settings;
use troop_snapshot::Snapshot;

use crate::certificates::{self, ReplaceableCertificate};
use crate::{StartError, options};

/// The listeners of a setting that this host can have.
fn usable(listens: &[Listen]) -> impl Iterator<Item = &Listen> {
    listens.iter().filter(|listen| {
        let is_skipped = is_left_out(listen, listens.iter());
        if is_skipped {
            tracing::info!(address = %listen.address, "listener skipped: the kernel has no IPv6");
        }
        !is_skipped
    })
}

/// On a kernel without IPv6, `[::]` is left out if its setting also has `0.0.0.0` with that port,
/// so that one configuration fits all hosts.
pub(super) fn is_left_out<'a>(
    listen: &Listen,
    mut of_setting: impl Iterator<Item = &'a Listen>,
) -> bool {
    let twin = SocketAddr::from((Ipv4Addr::UNSPECIFIED, listen.address.port()));
    listen.address.ip() == Ipv6Addr::UNSPECIFIED
        && of_setting.any(|other| other.address == twin && other.udp == listen.udp)
        && lacks_ipv6()
}

fn lacks_ipv6() -> bool {
    let socket = Socket::new(Domain::IPV6, Type::STREAM, None);
    socket.is_err_and(|error| error.raw_os_error() == Some(Errno::EAFNOSUPPORT as i32))
}

/// Opens the proxy's listeners. Sockets in `bound` whose addresses are still configured are reused
/// with the new options.
pub fn proxy(
    settings: &Settings,
    bound: &mut Vec<BoundListener>,
) -> Result<Vec<BoundListener>, StartError> {
    let workers = settings.workers();
    let mut sockets = Vec::new();
    let http = usable(&settings.proxy_listen).map(|listen| ("proxy_listen", listen));
    let streams = usable(&settings.stream_listen).map(|listen| ("stream_listen", listen));
    for (setting, listen) in http.chain(streams) {
        let kept = bound
            .iter()
            .position(|bound| {
                bound.listen.address == listen.address && bound.listen.udp == listen.udp
            })
            .map(|at| bound.swap_remove(at));
        let opened = match kept {
            Some(kept) if listen.address.is_ipv6() && listen.ipv6only != kept.listen.ipv6only => {
                let address = listen.address;
                return Err(StartError::Settings(format!(
                    "{setting}: {address} needs a restart, because ipv6only has changed"
                )));
            }
            Some(mut kept) => kept.adopt(listen).map(|()| kept),
            None => BoundListener::new(listen, workers),
        };
        let resized = opened.and_then(|mut bound| bound.resize(workers).map(|()| bound));
        let mut socket = resized.map_err(|error| StartError::Listen {
            setting,
            address: listen.address,
            error,
        })?;
        socket.is_stream = setting == "stream_listen";
        sockets.push(socket);
    }
    Ok(sockets)
}

/// The TLS configuration of the proxy's listeners.
pub fn proxy_tls(
    settings: &Settings,
    snapshot: &Arc<ArcSwap<Snapshot>>,
) -> Result<Option<TlsListeners>, StartError> {
    let has_tls = settings.proxy_listen.iter().any(|listen| listen.ssl);
    if !has_tls && settings.listener_ports.is_none() {
        return Ok(None);
    }
    let own = certificates::load_or_create(settings, certificates::ListenerKind::Proxy)?;
    let certificates = Arc::new(CertificateSelector {
        snapshot: Arc::clone(snapshot),
        own,
    });

    let verifier = certificates::proxy_client_verifier(settings)?;
    let listener = |http2| {
        let listener = TlsListener::new(options::tls(settings), Arc::clone(&certificates), http2)?;
        match &verifier {
            Some(verifier) => listener.verifying_clients(Arc::clone(verifier)),
            None => Ok(listener),
        }
    };
    Ok(Some(TlsListeners {
        http1: Arc::new(listener(false).map_err(unusable)?),
        http2: Arc::new(listener(true).map_err(unusable)?),
    }))
}

/// The options of streams, unless no port can have any.
pub fn streams(
    settings: &Settings,
    snapshot: &Arc<ArcSwap<Snapshot>>,
    services: &Services,
) -> Result<Option<Arc<StreamOptions>>, StartError> {
    if settings.stream_listen.is_empty() && settings.listener_ports.is_none() {
        return Ok(None);
    }
    let mut tls = None;
    if settings.stream_listen.iter().any(|listen| listen.ssl) {
        let certificates = Arc::new(CertificateSelector {
            snapshot: Arc::clone(snapshot),
            own: certificates::load_or_create(settings, certificates::ListenerKind::Proxy)?,
        });
        let mut config = options::tls(settings)
            .server(certificates, false)
            .map_err(unusable)?;
        // clients would be rejected for offering other protocols than HTTP
        config.alpn_protocols.clear();
        tls = Some(Arc::new(config));
    }
    let (metrics, log) = (&services.metrics, &settings.proxy_stream_access_log);
    Ok(Some(Arc::new(StreamOptions {
        tls,
        preread_timeout: settings.nginx_stream_preread_timeout.0,
        preread_size: settings.nginx_stream_preread_buffer_size.0 as usize,
        sends_proxy_header: settings.nginx_stream_proxy_protocol,
        connections: SessionLimit::new(metrics, "tcp", settings.stream_connection_limit),
        udp_sessions: SessionLimit::new(metrics, "udp", settings.stream_udp_session_limit),
        access_log: options::access_log(settings, "proxy_stream_access_log", log, services)?,
        log_format: settings.log_format("proxy_stream_access_log"),
        redactor: Arc::clone(&services.redactor),
    })))
}

/// The listeners of the Admin API, the console or the status API, and their certificate if one of
/// them uses TLS.
pub struct ApiListeners {
    pub listeners: Vec<AdminListener>,
    /// The same sockets again, which an upgrade passes on.
    pub sockets: Vec<BoundListener>,
    pub certificate: Option<Arc<ReplaceableCertificate>>,
}

/// Opens the listeners of the Admin API, the console or the status API. Takes their sockets out of
/// `inherited` if they are there.
pub fn api(
    settings: &Settings,
    of: certificates::ListenerKind,
    inherited: &mut Vec<BoundListener>,
) -> Result<ApiListeners, StartError> {
    let (setting, listens) = match of {
        certificates::ListenerKind::Status => ("status_listen", &settings.status_listen[..]),
        certificates::ListenerKind::Console => ("admin_gui_listen", settings.console_listen()),
        _ => ("admin_listen", &settings.admin_listen[..]),
    };
    let is_optional = of == certificates::ListenerKind::Console && !settings.requires_console();
    let certificate = match listens.iter().any(|listen| listen.ssl) {
        true => Some(Arc::new(ReplaceableCertificate(ArcSwap::from(
            certificates::load_or_create(settings, of)?,
        )))),
        false => None,
    };
    let clients = match of {
        certificates::ListenerKind::Status => None,
        _ => certificates::client_verifier(settings)?,
    };
    let (mut listeners, mut sockets) = (Vec::new(), Vec::new());
    for listen in usable(listens) {
        if listen.http2 {
            tracing::info!(setting, address = %listen.address, "the http2 flag has no effect: this \
                listener only supports HTTP/1.1");
        }
        let socket = take_or_open(inherited, listen, 1).and_then(|mut bound| {
            bound.resize(1)?;
            let socket = bound.socket(0)?;
            sockets.push(bound);
            Ok(socket)
        });
        let socket = match socket {
            Ok(socket) => socket,
            Err(error) if is_optional => {
                tracing::warn!(setting, address = %listen.address, %error, "the console is not \
                    available at this address");
                continue;
            }
            Err(error) => {
                return Err(StartError::Listen {
                    setting,
                    address: listen.address,
                    error,
                });
            }
        };
        if of == certificates::ListenerKind::Console {
            tracing::info!(setting, address = %listen.address, ssl = listen.ssl, "listening");
        }
        let tls = match &certificate {
            Some(certificate) if listen.ssl => {
                let (options, own) = (options::tls(settings), Arc::clone(certificate) as Arc<_>);
                // only HTTP/1.1, even if the address has the `http2` flag
                let config = match &clients {
                    Some(clients) => options.without_sessions(own, false, Arc::clone(clients)),
                    None => options.server(own, false),
                };
                Some(config.map_err(unusable)?)
            }
            _ => None,
        };
        listeners.push(AdminListener { socket, tls });
    }
    Ok(ApiListeners {
        listeners,
        sockets,
        certificate,
    })
}

fn unusable(error: rustls::Error) -> StartError {
    StartError::Settings(format!("cannot set up TLS: {error}"))
}
