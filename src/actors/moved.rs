//! Modules that have moved to the crate `authority`, at the paths that a release gave them.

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
