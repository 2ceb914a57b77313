//! The released paths in `troop::metrics`.

pub use troop_runtime::metrics::{MemoryTable, Metrics, Note, QueueDepth, WantsHealth};

pub mod family {
    pub use troop_runtime::metrics::family::{
        counter, counter_sample, family, gauge, gauge_sample, histogram_sample, means,
    };
}

pub mod health {
    pub use troop_runtime::metrics::health::{HealthSource, HealthTotals, TargetAddress};
}

pub mod targets {
    pub use troop_runtime::metrics::targets::Targets;
}
