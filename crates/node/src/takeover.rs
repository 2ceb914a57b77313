//! Takes over the PostgreSQL database of a Kong installation.
//!
//! Troop copies Kong's rows into its own tables, and never writes Kong's. It keeps a record of each
//! row that it has copied, so that later comparisons only apply what Kong has changed since. The
//! first comparison stores everything or nothing. A later one can't refuse, so it stores what it
//! can, and blocks the requests that the rest is about.

mod blockers;
mod counts;
mod differences;
mod findings;
pub(crate) mod follow;
pub mod going_back;
mod incoming;
mod merge;

use std::sync::Arc;
use std::time::Duration;

use troop_catalog::{Catalog, Schemas, StoredChange};
use troop_model::WORKSPACE;
use troop_settings::Settings;
use troop_settings::losses::Loss;
use troop_settings::value::Database;
use troop_store::postgres::kong::{KongSnapshot, RowSelection};
use troop_store::postgres::takeover::{
    ConfigurationVersion, TakeoverConnection, TakeoverMarker, TakeoverState, TakeoverWrites,
};
use troop_store::postgres::{PostgresError, PostgresStore};
use troop_store::{StoreError, load};

use self::differences::KongDifferences;
use self::findings::{Findings, count_of_rows};
pub use self::findings::{loss, workspace_loss};
use crate::{database, enabled_plugins, schemas};

/// How long a node that starts waits for another one that is taking over the database.
const START_PATIENCE: Duration = Duration::from_secs(600);
/// The origin of the first copy. It keeps the copy out of the history, where `troop undo` would
/// offer to delete the whole configuration.
const FIRST_COPY: &str = r#"{"source":"copy"}"#;

/// Receives lines about the progress of a takeover.
pub type Progress<'a> = &'a dyn Fn(&str);

/// Why Kong's rows weren't taken over.
#[derive(Debug, thiserror::Error)]
pub enum TakeoverError {
    #[error("{}", refusal(.losses))]
    Refused {
        /// The losses that aren't accepted.
        losses: Vec<Loss>,
        /// Whether all of them may be due to the plugins and settings of this process.
        depends_on_node: bool,
    },
    #[error("another node is taking over Kong's database or running migrations; try again later")]
    Busy,
    #[error("this database was not taken over from Kong, or no longer has Kong's tables")]
    NotTakenOver,
    #[error(
        "Kong's tables now belong to another installation than the one that was taken over; to \
         end the comparison, rename or drop its table schema_meta"
    )]
    OtherInstallation,
    /// The node can't do the work at the moment, for this reason.
    #[error("{0}")]
    Unavailable(String),
    #[error(transparent)]
    Postgres(#[from] PostgresError),
    #[error(transparent)]
    Store(#[from] StoreError),
}

fn refusal(losses: &[Loss]) -> String {
    let lines = Vec::from_iter(losses.iter().map(Loss::to_string)).join("\n");
    format!("Kong's database was not taken over, as Troop can't carry over all of it:\n{lines}")
}

/// Whether a database is taken over. `None` if that can't be found out: whatever uses the database
/// next gets the same error, and knows what to do about it.
pub fn state(store: &Arc<PostgresStore>) -> Option<TakeoverState> {
    let state = TakeoverConnection::open(store).and_then(|mut connection| connection.state());
    state
        .inspect_err(|error| tracing::debug!(%error, "cannot look for Kong's tables"))
        .ok()
}

/// Takes over Kong's rows if that is [due](TakeoverState::Due), and creates Troop's tables in the
/// same transaction. Waits up to `patience` for another process that does the same. Blocks.
pub fn take_over(
    store: &Arc<PostgresStore>,
    settings: &Settings,
    patience: Duration,
    progress: Progress<'_>,
) -> Result<(), TakeoverError> {
    let mut connection = TakeoverConnection::open(store)?;
    if !connection.begin(Duration::ZERO)? {
        progress("waiting for another node that is changing the database");
        if !connection.begin(patience)? {
            return Err(TakeoverError::Busy);
        }
    }
    if connection.state()? != TakeoverState::Due {
        return Ok(connection.roll_back()?);
    }

    progress("taking over the configuration in Kong's tables");
    let activity = connection.activity()?;
    let schemas = schemas_of(settings);
    let mut findings = Findings::accepting(settings.accept_losses.iter().cloned());
    let mut kong = KongSnapshot::open(store, WORKSPACE)?;
    let workspace = kong.workspace();
    let selection = RowSelection::All;
    let differences =
        KongDifferences::read(&mut kong, selection, &schemas, &mut findings, progress)?;
    let counts = counts::of(kong.counters()?);
    kong.close();

    let empty = Catalog::default();
    let merged = merge::apply(&empty, differences, &schemas, &mut findings);
    if let Err(refusal) = findings.require_accepted() {
        connection.roll_back()?;
        return Err(refusal);
    }

    // A running node or an import may have stored a configuration in the meantime.
    connection.create_tables()?;
    let version = ConfigurationVersion::default();
    let present = connection.lock_configuration(&empty, version, START_PATIENCE)?;
    if present.is_configured() {
        return Ok(connection.roll_back()?);
    }

    let edits = merge::edits(&empty, &merged.catalog);
    let count = edits.len();
    progress(&format!("storing {count} entities"));
    let change = StoredChange {
        origin: FIRST_COPY.into(),
        edits,
    };
    connection.commit(&TakeoverWrites {
        changes: Vec::from_iter((count > 0).then_some(change)),
        records: merged.records,
        forgotten: Vec::new(),
        counts,
        marker: TakeoverMarker {
            workspace,
            activity,
            accepted: findings.accepted().map(|loss| loss.name.clone()).collect(),
            losses: Vec::new(),
        },
    })?;

    for Loss { name, description } in findings.accepted() {
        progress(&format!("left out, as {name} is accepted: {description}"));
    }
    progress(&format!(
        "took over {count} entities; Kong's tables are unchanged"
    ));
    Ok(())
}

/// Takes over Kong's rows for a node that is starting, if that is due. Blocks.
pub(crate) fn before_start(
    store: &Arc<PostgresStore>,
    settings: &Settings,
) -> Result<(), TakeoverError> {
    if state(store) != Some(TakeoverState::Due) {
        return Ok(());
    }
    let log = |step: &str| tracing::info!(step, "taking over Kong's database");
    take_over(store, settings, START_PATIENCE, &log)
}

/// Takes over Kong's rows before an import, if that is due. The import would otherwise become the
/// first configuration, and Kong's plugins would never be copied. Blocks.
pub fn before_import(
    store: &Arc<PostgresStore>,
    settings: &Settings,
    progress: Progress<'_>,
) -> Result<(), TakeoverError> {
    // Unlike `state`, this fails if the state is unknown.
    if store.migrations()?.has_only_kong
        && TakeoverConnection::open(store)?.state()? == TakeoverState::Due
    {
        take_over(store, settings, START_PATIENCE, progress)?;
    }
    Ok(())
}

/// A warning if the database has entities of Kong that Troop has never taken over, and never will.
pub fn unused_tables(settings: &Settings) -> Option<String> {
    if settings.database != Database::Postgres {
        return None;
    }
    let store = Arc::new(database::connect(settings, None).ok()?);
    if state(&store)? != TakeoverState::OwnConfiguration {
        return None;
    }

    let mut kong = KongSnapshot::open(&store, WORKSPACE).ok()?;
    let mut rows = 0;
    for (_, table) in kong.entity_tables() {
        rows += kong.count(&table).ok()?;
    }
    kong.close();

    (rows > 0).then(|| {
        format!(
            "Kong's tables have {} that Troop doesn't use, as it had a configuration before it \
             could take them over; to replace that with Kong's, run `troop migrations bootstrap \
             --force`, or to keep it, rename Kong's table schema_meta",
            count_of_rows(rows)
        )
    })
}

/// What a node with these settings would lose of Kong's database, whether `accept_losses` names it
/// or not. Losses that were accepted earlier don't count. Changes nothing.
pub fn losses(settings: &Settings) -> Result<Vec<Loss>, TakeoverError> {
    Ok(preview(settings)?.map_or_else(Vec::new, |preview| preview.losses))
}

/// What a comparison with Kong's tables would lead to.
pub(crate) struct Preview {
    pub catalog: Catalog,
    losses: Vec<Loss>,
}

/// Compares the tables without storing anything. `None` if a node wouldn't compare them.
pub(crate) fn preview(settings: &Settings) -> Result<Option<Preview>, TakeoverError> {
    if settings.database != Database::Postgres {
        return Ok(None);
    }
    // The check of the settings reports why there can be no connection.
    let Ok(store) = database::connect(settings, None).map(Arc::new) else {
        return Ok(None);
    };
    let (selection, accepted_earlier) = match state(&store) {
        Some(TakeoverState::Due) => (RowSelection::All, Vec::new()),
        Some(TakeoverState::Done(marker)) => (RowSelection::Changed, marker.accepted),
        _ => return Ok(None),
    };

    let schemas = schemas_of(settings);
    let accepted = settings.accept_losses.iter().chain(&accepted_earlier);
    let mut findings = Findings::accepting(accepted.cloned());
    let mut kong = KongSnapshot::open(&store, WORKSPACE)?;
    let differences =
        KongDifferences::read(&mut kong, selection, &schemas, &mut findings, &|_| ())?;
    kong.close();

    let present = match selection {
        RowSelection::All => Catalog::default(),
        _ => load(&*store)?,
    };
    let catalog = merge::apply(&present, differences, &schemas, &mut findings).catalog;

    let accepted = findings.accepted().filter(|loss| settings.accepts(loss));
    let losses = findings.refused().chain(accepted).cloned().collect();
    Ok(Some(Preview { catalog, losses }))
}

fn schemas_of(settings: &Settings) -> Schemas {
    for_stored_values(schemas(settings, enabled_plugins(settings)))
}

/// Kong's passwords are hashes already, and an expired certificate is still a part of its
/// configuration.
fn for_stored_values(schemas: Schemas) -> Schemas {
    Schemas {
        transform: false,
        allows_expired: true,
        ..schemas
    }
}
