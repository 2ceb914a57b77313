//! Raises the limit of file descriptors and distributes them, so that clients cannot use those
//! needed for everything else.

use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// For the store, logs, DNS, health checks, Redis and other nodes.
const RESERVED: u64 = 64;
/// Log a warning if the limit is lower.
const RECOMMENDED: u64 = 4096;

/// The maximum number of followers of one member.
const MAX_FOLLOWERS: u64 = 4096;

/// Maximum numbers of concurrent connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionLimits {
    pub clients: u64,
    pub upstreams: u64,
    /// To the Admin API, and the same number to the console and to the status API.
    pub api: u64,
    /// From followers.
    pub followers: u64,
}

/// Raises the process's limit as far as possible, and distributes the unused descriptors.
pub fn share(accepts_followers: bool) -> ConnectionLimits {
    let limit = match getrlimit(Resource::RLIMIT_NOFILE) {
        Ok((soft, hard))
            if soft < hard && setrlimit(Resource::RLIMIT_NOFILE, hard, hard).is_ok() =>
        {
            hard
        }
        Ok((soft, _)) => soft,
        Err(_) => RECOMMENDED,
    };
    let open = std::fs::read_dir("/proc/self/fd").map_or(RESERVED, |open| open.count() as u64);
    let followers = match accepts_followers {
        true => MAX_FOLLOWERS.min(limit / 4),
        false => 0,
    };
    let shares = ConnectionLimits {
        followers,
        ..shares(limit - followers, open)
    };
    let ConnectionLimits {
        clients,
        upstreams,
        api,
        ..
    } = shares;
    if limit < RECOMMENDED {
        tracing::warn!(
            limit,
            clients,
            upstreams,
            api,
            "file descriptor limit is low; raise the hard limit (ulimit -Hn, LimitNOFILE) to allow \
                more connections"
        );
    } else {
        tracing::info!(limit, clients, upstreams, api, "file descriptors");
    }
    shares
}

/// A client's request may need a connection to an upstream. Upstreams get a few more, because each
/// listener of a worker can accept one client too many.
fn shares(limit: u64, open: u64) -> ConnectionLimits {
    let api = (limit / 16).clamp(16, 1024);
    // a reload opens its listeners while the old ones are still open
    let kept = 2 * open + RESERVED + 3 * api;
    let half = (limit.saturating_sub(kept) / 2).max(8);
    let spare = half / 16;
    ConnectionLimits {
        clients: half - spare,
        upstreams: half + spare,
        api,
        followers: 0,
    }
}

#[cfg(test)]
mod tests {
    use super::{ConnectionLimits, shares};

    #[test]
    fn something_is_left_for_everything_else() {
        assert_eq!(
            shares(1024, 50),
            ConnectionLimits {
                clients: 314,
                upstreams: 354,
                api: 64,
                followers: 0
            }
        );
        assert_eq!(
            shares(1_048_576, 100),
            ConnectionLimits {
                clients: 489_957,
                upstreams: 555_283,
                api: 1024,
                followers: 0
            }
        );
        assert_eq!(
            shares(100, 50),
            ConnectionLimits {
                clients: 8,
                upstreams: 8,
                api: 16,
                followers: 0
            }
        );
    }
}
