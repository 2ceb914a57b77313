//! The released paths in `troop::lua`.

pub use troop_lua::{LuaOwner, changed_files, check, check_function, configure};

pub mod body_functions {
    pub use troop_lua::body_functions::BodyFunctions;
}

pub mod callout_context {
    pub use troop_lua::callout_context::CalloutContext;
}

pub mod custom_fields {
    pub use troop_lua::custom_fields::{CustomFieldsByLua, Recorder};
}

pub mod custom_plugin {
    pub use troop_lua::custom_plugin::{
        CustomPlugin, described_schema, handler_file, handler_warnings, is_wrapped, load,
        start_worker, tried_paths, unavailable_uses,
    };

    pub mod typedefs {
        pub use troop_lua::custom_plugin::typedefs::TYPEDEFS;
    }
}

pub mod events {
    pub use troop_lua::events::{ChangedEntity, announce};
}

pub mod exit_functions {
    pub use troop_lua::exit_functions::ExitFunctions;
}

pub mod log {
    pub use troop_lua::log::{LEVEL_FIELD, TARGET};
}

pub mod phases {
    pub use troop_lua::phases::{LuaPhase, PhaseCode, PhaseSources, run_to_end};
}

pub mod request_changes {
    pub use troop_lua::request_changes::{
        RequestChangeOptions, RequestChanges, check_path, header_and_template, in_a_header,
        name_and_template, templates_in,
    };
}

pub mod scan {
    pub use troop_lua::scan::{
        CodeSearch, find_in_plugin, problem, problems, required_modules, similar_name,
        unavailable_names,
    };
}

pub mod spans {
    pub use troop_lua::spans::{LuaSpan, LuaSpanEvent, LuaTrace};
}

pub mod template {
    pub use troop_lua::template::{RenderError, Template, check_template, in_path};
}
