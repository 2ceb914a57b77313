//! Sends the Admin API's commands through PostgreSQL.

use std::sync::Arc;

use async_trait::async_trait;

use crate::admin::database_commands::CommandChannel;
use crate::store::postgres::CommandTable;

#[async_trait]
impl CommandChannel for CommandTable {
    async fn broadcast(self: Arc<Self>, command: String) -> Result<(), String> {
        self.send(command).await.map_err(|error| error.to_string())
    }
}
