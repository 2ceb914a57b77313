//! The response to `GET /schemas/{entity}` for each entity is in a file. `UPDATE_GOLDEN=1` updates
//! the files.

use std::path::Path;

use schema::{ValidationContext, describe};
use troop::model;
use troop_plugin::entities;

#[test]
fn entity_schemas_are_up_to_date() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/schemas");
    let update = std::env::var_os("UPDATE_GOLDEN").is_some();
    let mut differing = Vec::new();
    for features in [&[][..], &[model::EXPRESSIONS][..]] {
        let context = ValidationContext {
            features,
            ..ValidationContext::bare()
        };
        for entity in entities::ENTITIES.iter() {
            if !features.is_empty() && entity.name != "routes" {
                continue;
            }
            let suffix = if features.is_empty() {
                ""
            } else {
                ".expressions"
            };
            let path = folder.join(format!("{}{suffix}.json", entity.name));
            let described = serde_json::to_string_pretty(&describe::entity(
                entity,
                &context,
                describe::SchemaFormat::Kong,
            ))
            .unwrap()
                + "\n";
            if update {
                std::fs::create_dir_all(&folder).unwrap();
                std::fs::write(&path, described).unwrap();
            } else if std::fs::read_to_string(&path).unwrap_or_default() != described {
                differing.push(path);
            }
        }
    }
    assert!(
        differing.is_empty(),
        "schemas differ from their files: {differing:?}"
    );
}
