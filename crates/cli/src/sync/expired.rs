//! Leaves the API keys out of a file that have expired on the node.

use serde_json::Value;
use troop_catalog::Row;
use troop_catalog::expired::has_expiring_keys;
use troop_catalog::row::DeclaredExpiry;
use troop_declarative::expired::ExpiredKey;

use super::ConfiguredNode;
use super::files::StateFile;
use crate::output::label;

pub fn ignore(file: &mut StateFile, node: &ConfiguredNode) -> anyhow::Result<()> {
    let may_have_expired = |row: &Row| {
        matches!(row.declared_expiry(), Some(DeclaredExpiry::Ttl(_)))
            && has_expiring_keys(row.schema)
            && node.catalog.get(row.schema.name, &row.id).is_none()
    };
    if !node.has_batch || !file.rows.iter().any(|row| may_have_expired(row)) {
        return Ok(());
    }

    let response = node.connection.call("GET", "/expired-keys", "")?;
    if matches!(response.status, 403 | 404) {
        let warning = "cannot read /expired-keys, so API keys that have expired are created again";
        file.warnings.push(warning.to_owned());
        return Ok(());
    }
    let mut body: Value = response.json("GET /expired-keys")?;
    let expired: Vec<ExpiredKey> = serde_json::from_value(body["data"].take())?;

    file.rows.retain(|row| {
        let has_expired =
            may_have_expired(row) && expired.iter().any(|key| key.is_declared_by(row));
        if has_expired {
            file.warnings.push(format!(
                "{} has expired, and isn't created again; replace the key, or raise its ttl",
                label(row, &node.catalog)
            ));
        }
        !has_expired
    });
    Ok(())
}
