//! What a user may not do, so that the page can say so before they try.

use serde_json::{Map, Value, json};

use crate::admin::access::permissions::AdminAction;
use crate::admin::access::{AdminUser, roles};
use crate::admin::usage;
use crate::catalog::Catalog;
use crate::entities::ENTITIES;

const WRITES: [AdminAction; 3] = [
    AdminAction::Create,
    AdminAction::Update,
    AdminAction::Delete,
];

/// By collection and action, the built-in roles that may do what this user never may.
pub fn of(user: &AdminUser, catalog: &Catalog) -> Value {
    let own = roles::permissions(catalog, roles::roles_of(catalog, user.id));
    let built_in = roles::BuiltInRole::all().iter();
    let built_in: Vec<_> = built_in
        .map(|role| {
            (
                role.name,
                roles::permissions(catalog, [role.id].into_iter()),
            )
        })
        .collect();
    let entities = ENTITIES.iter().filter(|entity| entity.admin_api);
    let paths = entities.map(|entity| entity.path());
    let mut restricted = Value::Object(Map::new());
    for path in paths.chain(["changes"]) {
        for action in WRITES {
            if !own.may_permit(action, path) {
                let others = built_in.iter();
                let others = others.filter(|(_, role)| role.may_permit(action, path));
                let names: Vec<&str> = others.map(|(name, _)| *name).collect();
                restricted[path][action.as_str()] = json!(names);
            }
        }
    }
    restricted
}

/// The entities that the user can't see at all, and `credentials` if some kinds of them are among
/// these. The page must not say that there are none.
pub fn hidden(user: &AdminUser, catalog: &Catalog) -> Value {
    let mut hidden = roles::permissions(catalog, roles::roles_of(catalog, user.id)).hidden();
    if usage::credentials().any(|entity| hidden.contains(entity.name)) {
        hidden.insert("credentials");
    }
    let mut names = Vec::from_iter(hidden);
    names.sort_unstable();
    names.into()
}
