//! Warnings about the tags that start with `troop:`.

use serde_json::Value;
use troop_model::reserved_tags::{TagMistake, mistakes};

use super::{EntityWarning, MAX_PER_LIST};

pub fn of(entity: &str, row: &Value) -> Vec<EntityWarning> {
    let found = mistakes(entity, row);
    found.iter().take(MAX_PER_LIST).map(warning).collect()
}

fn warning(mistake: &TagMistake) -> EntityWarning {
    let (problem, effect, fix) = (mistake.problem(), mistake.effect(), mistake.fix());
    let message = format!("This tag {problem}: {effect}. To fix this, {fix}.");
    let mut warning = EntityWarning::new(TagMistake::RULE, "tags", message);
    warning.value = Some(mistake.tag().to_owned());

    match mistake.correction() {
        Some(correct) => warning.with_fix("Correct it", correct),
        None => warning,
    }
}
