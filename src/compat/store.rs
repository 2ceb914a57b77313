//! The released paths in `troop::store`.

pub use troop_store::{
    EmbeddedStore, EmbeddedStore as Embedded, Encryption, EncryptionError, HistoryLimits,
    MemoryStore, RecordHistory, RecordName, Store, StoreError, StoreHealth, StoredRecord,
    StoredRows, load,
};

pub mod embedded {
    pub use troop_store::EmbeddedStore as Embedded;
    pub use troop_store::embedded::{EmbeddedStore, FORMAT, InspectedStore, recorded_at};

    pub mod position {
        pub use troop_store::embedded::position::{Position, SharedHistory};
    }

    pub mod records {
        pub use troop_store::embedded::records::{RecordHistory, RecordName, StoredRecord};
    }
}

pub mod postgres {
    pub use troop_store::postgres::{
        CommandTable, DatabaseCheck, KongDatabase, MigrationState, NewChanges, PostgresError,
        PostgresHealth, PostgresOptions, PostgresStore, PostgresTls, SharedWindow,
    };
}
