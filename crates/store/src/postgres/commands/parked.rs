//! The usage of models that a stopping node of 0.4.0 has left in the table of commands, for one
//! other node. Such a row doesn't expire until a node has taken it.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::messages::{PARKED_ROWS, TableMessage};
use super::{CommandTable, PostgresError};

impl CommandTable {
    /// Calls `take` with the JSON of each parked row, which no other node gets. It may block. The
    /// database is only asked if rows may have been parked since the last call.
    pub async fn take_parked(
        self: &Arc<Self>,
        take: impl Fn(&str) + Clone + Send + 'static,
    ) -> Result<(), PostgresError> {
        if !self.may_have_parked.swap(false, Ordering::Relaxed) {
            return Ok(());
        }

        // The task goes on if the caller stops waiting, so that no row is taken in vain.
        let table = Arc::clone(self);
        let taking = self.runtime.spawn(async move {
            let outcome = table.take_each(take).await;
            if outcome.is_err() {
                table.may_have_parked.store(true, Ordering::Relaxed);
            }
            outcome
        });
        taking.await.unwrap_or(Err(PostgresError::Unconfirmed))
    }

    async fn take_each(
        &self,
        take: impl Fn(&str) + Clone + Send + 'static,
    ) -> Result<(), PostgresError> {
        let mut connection = self.server.connect().await?;
        let (taken_kind, taken) = TableMessage::Taken.into_row();
        loop {
            let query = sqlx::query_scalar::<_, String>(
                "UPDATE troop_commands SET node = $2::uuid, command = $3 FROM ( \
                     SELECT number, command FROM troop_commands \
                     WHERE node = $1::uuid LIMIT 1 FOR UPDATE SKIP LOCKED \
                 ) parked WHERE troop_commands.number = parked.number RETURNING parked.command",
            );
            let row = query
                .bind(PARKED_ROWS.to_string())
                .bind(taken_kind.to_string())
                .bind(taken.as_str())
                .fetch_optional(&mut connection);
            let Some(command) = self.server.within(row).await? else {
                return Ok(());
            };

            let Some(TableMessage::Parked(json)) = TableMessage::parse(&command) else {
                tracing::warn!("cannot read the counts that another node has left");
                continue;
            };

            let take = take.clone();
            let adding = self.runtime.spawn_blocking(move || take(&json));
            adding.await.map_err(|_| PostgresError::Unconfirmed)?;
        }
    }
}
