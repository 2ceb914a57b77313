//! Lists the plugins that are part of Troop. A program or test has them if it links this crate.

#[cfg(test)]
mod credential_tests;
#[cfg(test)]
mod enterprise_tests;
#[cfg(test)]
mod summary_tests;

use troop_lua::custom_plugin;
use troop_plugin::registry::{Bundle, LuaLoader};

inventory::submit!(Bundle {
    families: &[
        &troop_ai::PLUGINS,
        &troop_auth::PLUGINS,
        &troop_grpc::PLUGINS,
        &troop_mcp::PLUGINS,
        &troop_oauth::PLUGINS,
        &troop_observability::PLUGINS,
        &troop_security::PLUGINS,
        &troop_traffic::PLUGINS,
        &troop_transform::PLUGINS,
        &troop_validation::PLUGINS,
    ],
    lua: LuaLoader {
        configure: troop_lua::configure,
        load: custom_plugin::load,
        handler_file: custom_plugin::handler_file,
        tried_paths: custom_plugin::tried_paths,
        handler_warnings: custom_plugin::handler_warnings,
        unavailable_uses: custom_plugin::unavailable_uses,
    }
});

inventory::submit!(troop_oauth::IDENTITY_PROVIDER);

#[cfg(test)]
mod tests {
    use schema::rules::check_all;
    use schema::{Field, FieldKind, RecordSchema, infer};
    use troop_plugin::entities::ENTITIES;
    use troop_plugin::registry::{PLUGINS, SIMILAR, UnavailablePlugin, plugin, unavailable};

    /// The lists of a record, with their paths.
    fn lists(
        record: &'static RecordSchema,
        within: &str,
        found: &mut Vec<(String, &'static Field)>,
    ) {
        for field in &record.fields {
            let path = format!("{within}.{}", field.name);
            match &field.kind {
                FieldKind::Array(_) | FieldKind::Set(_) => found.push((path, field)),
                FieldKind::Record(inside) => lists(inside, &path, found),
                _ => {}
            }
        }
    }

    /// A group `banned,blocked` that nobody is in would let everybody through.
    #[test]
    fn a_comma_in_a_form_never_becomes_part_of_a_name() {
        let mut found = Vec::new();
        ENTITIES
            .iter()
            .for_each(|entity| lists(entity.record, entity.name, &mut found));
        PLUGINS
            .iter()
            .for_each(|plugin| lists((plugin.config)(), plugin.name, &mut found));
        assert!(found.len() > 50, "{}", found.len());
        for (path, field) in found {
            let (FieldKind::Array(of) | FieldKind::Set(of)) = &field.kind else {
                continue;
            };
            let is_split = infer::elements(field, of, "a,b") == ["a", "b"];
            assert!(
                is_split
                    || check_all(of, &"a,b".into()).is_err()
                    || matches!(of.kind, FieldKind::Record(_) | FieldKind::Any),
                "{path}: add comma_separated"
            );
        }
    }

    fn assert_described_as_marked(field: &Field, plugin: &str) {
        let is_described = field.doc.trim_start().starts_with("Without effect");
        assert_eq!(
            field.without_effect, is_described,
            "{plugin}: {}",
            field.name
        );
        match &field.kind {
            FieldKind::Array(of) | FieldKind::Set(of) | FieldKind::Map { values: of, .. } => {
                assert_described_as_marked(of, plugin);
            }
            FieldKind::Record(record) => {
                for inner in &record.fields {
                    assert_described_as_marked(inner, plugin);
                }
            }
            _ => {}
        }
    }

    #[test]
    fn descriptions_say_which_fields_have_no_effect() {
        for plugin in PLUGINS.iter() {
            assert_described_as_marked(&Field::record((plugin.config)()), plugin.name);
        }
    }

    #[test]
    fn similar_plugins_exist_and_replace_missing_ones() {
        for (missing, similar) in SIMILAR {
            assert_eq!(
                unavailable(missing),
                Some(UnavailablePlugin::NotInThisRelease),
                "{missing}"
            );
            assert!(plugin(similar).is_some(), "{similar}");
        }
    }
}
