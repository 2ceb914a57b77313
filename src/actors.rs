//! The actors, at the paths that a release gave them.

pub use troop_actors::*;
pub use troop_redis as redis;
pub use troop_supervise as supervise;

pub mod authority {
    pub use cluster::WriteReceipt;
    pub use troop_authority::{
        AUDIT, Authority, ChangeGuard, ChangeOrigin, ChangeSource, ChangeTool, Dbless,
        WriteConcern, validate, validate_limited,
    };
}

pub mod entity_writer {
    pub use troop_authority::entity_writer::PluginChanges;
}

pub mod replication {
    pub use troop_authority::replication::{
        Commands, LimitStats, MeasuredChange, NodeLoad, Replication, SharedLimits, first, in_time,
        is_command,
    };
}
