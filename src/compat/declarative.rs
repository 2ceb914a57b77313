//! The released paths in `troop::declarative`.

pub use troop_declarative::{
    DeclarativeError, Document, EMPTY_HASH, IdSalt, derive_options, escape_variables, export, hash,
    input, load, load_onto, load_part, load_sent, located, parse, parse_import, parse_limited,
    read_value, yaml,
};

pub mod deck {
    pub use troop_declarative::deck::{DeckDocument, FileTemplate, VARIABLE_START, find_variable};
}

pub mod diff {
    pub use troop_declarative::diff::{
        FieldDifference, Ownership, RowDifference, differences, not_owned_afterwards,
        still_referenced, taken_along, taken_over,
    };
}

pub mod dump {
    pub use troop_declarative::dump::{DumpOptions, dump, remove_defaults};
}

pub mod error {
    pub use troop_declarative::error::{DeclarativeError, MAX_ERRORS, hide_duplicates};
}

pub mod import {
    pub use troop_declarative::import::{
        change, moved_passwords, must_not_merge_consumers, must_not_take_plugins,
    };
}

pub mod limits {
    pub use troop_declarative::limits::{MAX_OBJECTS, MAX_VALUES, exceeded, has_more_values};
}

pub mod match_existing {
    pub use troop_declarative::match_existing::{label, label_in_file, load_onto, load_part};
}

pub mod missing_plugins {
    pub use troop_declarative::missing_plugins::{
        accepting, advice, is_missing, load_without, plugin_name,
    };
}

pub mod present {
    pub use troop_declarative::match_existing::{label, label_in_file};
    pub use troop_declarative::{load_onto, load_part};
}

pub mod problem {
    pub use troop_declarative::problem::{DECK_ENTITY_FIELDS, DECK_HINT, DocumentError, label};
}

pub mod shell_variables {
    pub use troop_declarative::shell_variables::warnings;
}
