//! The released paths in `troop::catalog`.

pub use troop_catalog::{
    AffectedRow, Catalog, Change, Edit, FindSubschema, Page, ParentScope, Plan, Row, RowKey,
    RowPage, Schemas, StoredChange, TagFilter, TaggedRow, WriteError, Written, grants_access,
    is_access_control, parents, unique_values,
};

pub mod audit {
    pub use troop_catalog::audit::{AuditKind, AuditPage, AuditRecord, AuditStorage};
}

pub mod change {
    pub use troop_catalog::change::{
        AffectedRow, Change, Edit, Plan, PlannedCatalog, Written, grants_access, is_access_control,
    };
}

pub mod condition {
    pub use troop_catalog::condition::{EntityTags, Precondition};
}

pub mod error {
    pub use troop_catalog::error::{Details, UNIQUE_VIOLATION, WriteError};
}

pub mod history {
    pub use troop_catalog::history::{
        AppliedChange, COPIED, ChangeHistory, ChangedRow, CopiedHistory, FormerRow, HistoryFilter,
        HistoryPage, HistoryPosition, LATE, MAX_FOUND, NO_TOOL, PastChange, StoredChange, combined,
        equivalent, same,
    };
}

pub mod page {
    pub use troop_catalog::page::{Page, RowPage, TagFilter, TaggedRow};
}

pub mod row {
    pub use troop_catalog::row::{NAMES, Row, automatic_fields, now};
}

pub mod search {
    pub use troop_catalog::search::{MIN_ID_PREFIX, RowSearch, SEARCHED, group_names};
}

pub mod secret {
    pub use troop_catalog::secret::{
        RemoteSecret, RemoteSecrets, SecretLifetimes, check_code, concern_vaults,
    };
}

pub mod similar {
    pub use troop_catalog::similar::corrected;
}

pub mod text {
    pub use troop_catalog::text::some_fields;
}

pub mod vault {
    pub use troop_catalog::vault::{
        Environment, VaultError, Vaults, hide_variables, is_reference, process_variable,
        remote_kind, set_env_prefix,
    };
}

pub mod versions {
    pub use troop_catalog::versions::{ADDITIVE, unknown_entity};
}
