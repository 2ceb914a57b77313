//! The released paths in `troop::router`.

pub use troop_routing::router::upstream_path::upstream_path;
pub use troop_routing::router::{
    PathHandling, RouteMatch, Router, RouterBuilder, RouterFlavor, RouterInput, with_slash_after,
};

pub mod ambiguous_paths {
    pub use troop_routing::router::ambiguous_paths::AmbiguousPaths;
}

pub mod comparison {
    pub use troop_routing::router::comparison::{Mismatch, RouteComparison};
}

pub mod expressions {
    pub use troop_routing::router::expressions::{Expressions, ExpressionsBuilder, compile};
}

pub mod overlap {
    pub use troop_routing::router::overlap::{has_host, takes_requests};
}

pub mod pattern {
    pub use troop_routing::router::pattern::{
        HeaderPattern, HostPattern, RouteHost, literal_prefix,
    };
}

pub mod upstream_path {
    pub use troop_routing::router::upstream_path::{PathHandling, upstream_path, with_slash_after};
}
