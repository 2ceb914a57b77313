//! Every export can be imported: to the store that it came from, to an empty one, and to one that
//! has changed since.

use serde_json::{Value, json};
use support::{Folder, Node, troop, yaml_documents};
use troop_catalog::is_access_control;
use troop_plugin::entities::ENTITIES;

use super::rows_and_schemas::{collection, samples};

type Entities = Vec<(&'static str, Value)>;

/// One entity of each type, with two plugins.
fn entities() -> Entities {
    let mut entities = samples();
    entities.retain(|(entity, sample)| {
        *entity != "plugins" || sample["name"] == "cors" || sample["name"] == "mtls-auth"
    });
    entities
}

/// The same entities with other IDs.
fn again(entities: &Entities) -> Entities {
    let entities = entities.iter().map(|(entity, sample)| {
        let text = sample.to_string().replace("00000000-0000", "11111111-1111");
        (*entity, serde_json::from_str(&text).expect("JSON"))
    });
    entities.collect()
}

fn add(node: &Node, entities: &Entities) {
    for (entity, sample) in entities {
        node.admin.add(&collection(entity, sample), sample.clone());
    }
    let member = json!({"consumer": "bob"});
    node.admin.add("/consumer_groups/gold/consumers", member);
}

fn delete(node: &Node, entities: &Entities) {
    for (entity, sample) in entities.iter().rev() {
        let id = sample["id"].as_str().expect("an ID");
        let path = format!("{}/{id}", collection(entity, sample));
        assert_eq!(node.admin.delete(&path).status, 204, "{path}");
    }
}

/// Runs `troop config` with a file for a node that doesn't run.
fn run(command: &str, file: &str, prefix: &str) {
    let done = troop(&["config", command, file], &[("prefix", prefix)]);
    assert!(done.success, "{command}: {}", done.stderr);
}

/// The entities in a file, without what every import changes. Members of groups have no ID in the
/// Admin API.
fn content(folder: &Folder, file: &str) -> Value {
    let mut document = yaml_documents(&folder.read(file)).remove(0);
    for (entity, rows) in document.as_object_mut().expect("an object") {
        for row in rows.as_array_mut().into_iter().flatten() {
            let fields = row.as_object_mut().expect("an object");
            fields.retain(|name, _| {
                !["created_at", "updated_at", "expires_at"].contains(&name.as_str())
            });
            if entity == "consumer_group_consumers" {
                fields.remove("id");
            }
        }
    }
    document
}

#[test]
#[ignore = "needs python"]
fn every_export_can_be_imported() {
    let folder = Folder::create();
    let (backup, prefix) = (folder.path("backup.yml"), folder.path("prefix"));
    let mut node = Node::start_in((&prefix).into(), &[], &[]);
    let entities = entities();
    add(&node, &entities);
    let exported = node.run(&["config", "db_export", &backup]);
    assert!(exported.success, "{}", exported.stderr);
    let expected = content(&folder, "backup.yml");
    for entity in ENTITIES
        .iter()
        .filter(|entity| entity.exported && !is_access_control(entity))
    {
        assert!(
            expected.get(entity.name).is_some(),
            "{} isn't in the export",
            entity.name
        );
    }
    node.kill();

    run("db_import", &backup, &prefix);
    run("db_export", &folder.path("same.yml"), &prefix);
    assert_eq!(content(&folder, "same.yml"), expected);

    let empty = folder.path("empty");
    std::fs::create_dir(&empty).expect("a folder");
    run("db_import", &backup, &empty);
    run("db_export", &folder.path("empty.yml"), &empty);
    assert_eq!(content(&folder, "empty.yml"), expected);

    let mut node = node.restart();
    delete(&node, &entities);
    add(&node, &again(&entities));
    node.kill();
    run("db_import", &backup, &prefix);
    run("db_export", &folder.path("changed.yml"), &prefix);
    let changed = content(&folder, "changed.yml");
    // entities without a unique name are there twice
    for (entity, rows) in expected.as_object().expect("an object") {
        for row in rows.as_array().into_iter().flatten() {
            let present = changed[entity].as_array().expect("a list");
            assert!(present.contains(row), "{entity} {} is missing", row["id"]);
        }
    }
    for entity in ["consumers", "consumer_groups", "plugins", "upstreams"] {
        assert_eq!(changed[entity], expected[entity]);
    }
}

#[test]
fn files_that_end_in_json_contain_json() {
    let (node, folder) = (Node::start(&[]), Folder::create());
    node.admin.add("/consumers", json!({"username": "007"}));
    for command in [&["config", "db_export"][..], &["config", "dump", "-o"]] {
        let file = folder.path(&format!("{}.json", command[1]));
        assert!(node.run(&[command, &[file.as_str()]].concat()).success);
        let text = std::fs::read_to_string(&file).expect("a file");
        let document: Value = serde_json::from_str(&text).expect("JSON");
        assert_eq!(document["consumers"][0]["username"], "007");
        assert!(node.run(&["config", "db_import", &file]).success);
    }
}
