//! The released paths in `troop::proxy`.

pub mod buffers {
    pub use troop_proxy::buffers::{
        MAX_COPIED, READ_BUFFER, for_reading, for_writing, release_if_empty, release_sent,
        take_bytes,
    };
}

pub mod client {
    pub use troop_proxy::client::http1::PooledConnection;
    pub use troop_proxy::client::http1::connection::UpstreamConnection;
    pub use troop_proxy::client::{
        Origin, PoolKey, PoolLimits, ProxyHop, ResendableBody, SendOptions, TlsOrigin,
        UpstreamClient, UpstreamError,
    };

    pub mod connection {
        pub use troop_proxy::client::http1::connection::UpstreamConnection;
    }

    pub mod connection_limit {
        pub use troop_proxy::client::connection_limit::{ConnectionLimit, ConnectionPermit};
    }

    pub mod http1 {
        pub use troop_proxy::client::http1::PooledConnection;

        pub mod connection {
            pub use troop_proxy::client::http1::connection::{ConnectionRef, UpstreamConnection};
        }

        pub mod pool {
            pub use troop_proxy::client::http1::pool::ConnectionPool;
        }
    }

    pub mod pool {
        pub use troop_proxy::client::PoolKey;
        pub use troop_proxy::client::http1::pool::ConnectionPool;
    }
}

pub mod deadline {
    pub use troop_proxy::deadline::Deadline;
}

pub mod engine {
    pub use troop_proxy::engine::{GzipOptions, ProxyEngine, ProxyOptions, RetryOptions};

    pub mod error_body {
        pub use troop_proxy::engine::error_body::{
            ErrorBodyTemplates, ErrorFormat, FallbackFormat, nginx_page, put_nginx_page, render,
        };
    }

    pub mod real_ip {
        pub use troop_proxy::engine::real_ip::{RealIp, RealIpSource};
    }

    pub mod rejected {
        pub use troop_proxy::engine::rejected::Rejections;
    }

    pub mod request_headers {
        pub use troop_proxy::engine::request_headers::{
            ForwardOptions, framing, preview_head, remove_named, write_head,
        };
    }

    pub mod response_headers {
        pub use troop_proxy::engine::response_headers::{
            AddedHeaders, add_debug, add_fixed, add_latencies, add_to_own, add_to_proxied,
            remove_internal,
        };
    }
}

pub mod handler {
    pub use troop_proxy::handler::{
        ClientConnection, ExchangeEnd, HeldUpByClient, RejectedRequest, RequestHandler,
    };
}

pub mod http2 {
    pub mod abuse {
        pub use troop_proxy::http2::abuse::AbuseCounters;
    }

    pub mod fields {
        pub use troop_proxy::http2::fields::{FieldSection, PseudoField};
    }

    pub mod frame {
        pub use troop_proxy::http2::frame::{
            ErrorCode, HEAD, Http2Error, Http2Frame, MAX_PAYLOAD, MAX_U31, PREFACE, PeerErrorCode,
            WRONG_LENGTH, end_stream, u31, write, write_block,
        };

        pub mod flag {
            pub use troop_proxy::http2::frame::flag::{
                ACK, END_HEADERS, END_STREAM, PADDED, PRIORITY,
            };
        }

        pub mod kind {
            pub use troop_proxy::http2::frame::kind::{
                CONTINUATION, DATA, GOAWAY, HEADERS, PING, PRIORITY, PUSH_PROMISE, RST_STREAM,
                SETTINGS, WINDOW_UPDATE,
            };
        }

        pub mod setting {
            pub use troop_proxy::http2::frame::setting::{
                ENABLE_CONNECT_PROTOCOL, ENABLE_PUSH, HEADER_TABLE_SIZE, INITIAL_WINDOW_SIZE,
                MAX_CONCURRENT_STREAMS, MAX_FRAME_SIZE, MAX_HEADER_LIST_SIZE,
            };
        }
    }

    pub mod hpack {
        pub use troop_proxy::http2::hpack::{
            FIELD_OVERHEAD, HpackDecoder, HpackEncoder, Http2Request, RequestFields,
        };
    }

    pub mod session {
        pub use troop_proxy::http2::session::{
            CloseStage, Http2Session, NewStream, StreamCapacity, StreamFailure,
        };
    }
}

pub mod listeners {
    pub use troop_proxy::listeners::ListenerSockets;
}

pub mod server {
    pub use troop_proxy::server::{
        BoundListener, ClientLimits, ConnectionCounters, ConnectionTotals, ListenerOptions,
        ShutdownStage, TlsListener, Worker,
    };

    pub mod connection {
        pub use troop_proxy::server::connection::{ListenerOptions, serve};
    }

    pub mod counters {
        pub use troop_proxy::server::counters::{
            CloseRequests, ConnectionCounters, ConnectionPhase, ConnectionTotals, NONE_IDLE,
            WorkerStats,
        };
    }

    pub mod http1 {
        pub use troop_proxy::server::http1::{reject, serve};

        pub mod frames {
            pub use troop_proxy::server::http1::frames::WebSocketFrames;
        }

        pub mod io {
            pub use troop_proxy::server::http1::io::{Http1Io, RequestBody};
        }

        pub mod output {
            pub use troop_proxy::server::http1::output::OutputQueue;
        }

        pub mod response_head {
            pub use troop_proxy::server::http1::response_head::{
                ResponseContext, ResponseFraming, write,
            };
        }

        pub mod tunnel {
            pub use troop_proxy::server::http1::tunnel::run;
        }
    }

    pub mod http2 {
        pub use troop_proxy::server::http2::{INVALID_PREFACE, serve};

        pub mod abuse {
            pub use troop_proxy::server::http2::abuse::AbuseCounters;
        }

        pub mod fields {
            pub use troop_proxy::server::http2::fields::{FieldSection, PseudoField};
        }

        pub mod frame {
            pub use troop_proxy::server::http2::frame::{
                ErrorCode, HEAD, Http2Error, Http2Frame, MAX_PAYLOAD, MAX_U31, PREFACE,
                PeerErrorCode, WRONG_LENGTH, end_stream, u31, write, write_block,
            };

            pub mod flag {
                pub use troop_proxy::server::http2::frame::flag::{
                    ACK, END_HEADERS, END_STREAM, PADDED, PRIORITY,
                };
            }

            pub mod kind {
                pub use troop_proxy::server::http2::frame::kind::{
                    CONTINUATION, DATA, GOAWAY, HEADERS, PING, PRIORITY, PUSH_PROMISE, RST_STREAM,
                    SETTINGS, WINDOW_UPDATE,
                };
            }

            pub mod setting {
                pub use troop_proxy::server::http2::frame::setting::{
                    ENABLE_CONNECT_PROTOCOL, ENABLE_PUSH, HEADER_TABLE_SIZE, INITIAL_WINDOW_SIZE,
                    MAX_CONCURRENT_STREAMS, MAX_FRAME_SIZE, MAX_HEADER_LIST_SIZE,
                };
            }
        }

        pub mod hpack {
            pub use troop_proxy::server::http2::hpack::{
                FIELD_OVERHEAD, HpackDecoder, HpackEncoder, Http2Request, RequestFields,
            };
        }

        pub mod io {
            pub use troop_proxy::server::http2::io::Http2Io;
        }

        pub mod request {
            pub use troop_proxy::server::http2::request::read_head;
        }

        pub mod response {
            pub use troop_proxy::server::http2::response::{ResponseSender, has_body};
        }

        pub mod session {
            pub use troop_proxy::server::http2::session::{
                CloseStage, Http2Session, NewStream, StreamCapacity, StreamFailure,
            };
        }

        pub mod stream {
            pub use troop_proxy::server::http2::stream::{OpenStream, SharedSession};
        }

        pub mod stream_stats {
            pub use troop_proxy::server::http2::stream::OpenStream;
        }
    }

    pub mod listener {
        pub use troop_proxy::server::listener::BoundListener;
    }

    pub mod proxy_protocol {
        pub use troop_proxy::server::proxy_protocol::read;
    }

    pub mod tls {
        pub use troop_proxy::server::tls::{CertificateSelector, TlsOptions, facts, failure};
    }

    pub mod tls_listener {
        pub use troop_proxy::server::tls_listener::TlsListener;
    }

    pub mod worker {
        pub use troop_proxy::buffers::READ_BUFFER;
        pub use troop_proxy::server::worker::{
            ConnectionMonitor, Direction, ListenGuard, ShutdownStage, Worker, WorkerState,
        };
    }
}

pub mod socket {
    pub use troop_proxy::socket::{RewoundStream, Stream};
}

pub mod spool {
    pub use troop_proxy::spool::{SpoolOptions, used_space};
}

pub mod stream {
    pub use troop_proxy::socket::{RewoundStream, Stream};
}

pub mod streams {
    pub use troop_proxy::streams::{SessionLimit, StreamOptions};
}

pub mod workers {
    pub use troop_proxy::workers::{MayServe, Threads, TlsListeners, WorkerParts, Workers};
}
