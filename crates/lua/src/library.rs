//! The files in `library/` that a Lua state only loads when code needs them.
//!
//! Each gets the arguments `native, state, wait, use` of `library/init.lua`, and returns a table.

use mlua::{Function, Lua};

/// Names with their sources.
type LibraryFiles = &'static [(&'static str, &'static str)];

macro_rules! files {
    ($folder:literal: $($name:literal)*) => {
        &[$(($name, include_str!(concat!("library/", $folder, "/", $name, ".lua")))),*]
    };
}

/// For `require`, in addition to the small ones in `library/modules.lua`.
const MODULES: LibraryFiles = files!("modules":
    "debug" "ffi-zlib" "inspect" "lfs" "ltn12" "mime" "ngx.ssl" "string.buffer" "zlib"
    "kong.plugins.acl.groups"
    "kong.reports" "kong.tools.gzip" "kong.tools.queue" "kong.tools.redis.schema"
    "kong.tools.sandbox" "kong.tools.sha256" "kong.tools.timestamp"
    "resty.aes" "resty.evp" "resty.hmac" "resty.http" "resty.http_headers" "resty.ipmatcher"
    "resty.lock" "resty.redis" "resty.session"
    "resty.openssl" "resty.openssl.bn" "resty.openssl.cipher" "resty.openssl.kdf"
    "resty.openssl.pkey" "resty.openssl.rand" "resty.openssl.x509" "resty.openssl.x509.chain"
    "resty.openssl.x509.store"
    "socket" "socket.http" "socket.url" "ssl.https"
);

/// The parts of `kong` and `ngx` that reach beyond a request. The sandbox only has those that
/// `untrusted_lua_sandbox_environment` names.
const PRIVILEGED: LibraryFiles = files!("privileged":
    "kong.configuration" "kong.core_cache" "kong.worker_events"
    "ngx.shared" "ngx.socket" "ngx.timer"
);

/// Only for other files of the library.
const INTERNAL: LibraryFiles = files!("internal":
    "bundled" "der" "http_messages" "lookup" "session_cookies" "session_options" "session_storage"
    "tracing" "variables" "x509_names"
);

pub fn has_module(name: &str) -> bool {
    MODULES.iter().any(|(known, _)| *known == name)
}

pub fn privileged_names() -> impl Iterator<Item = &'static str> {
    PRIVILEGED.iter().map(|(name, _)| *name)
}

/// Compiles the file with this name.
pub fn compile(lua: &Lua, name: String) -> mlua::Result<Function> {
    let mut files = [MODULES, PRIVILEGED, INTERNAL].into_iter().flatten();
    let Some((_, source)) = files.find(|(known, _)| *known == name) else {
        return Err(mlua::Error::runtime(format!("the library has no {name}")));
    };
    lua.load(*source)
        .set_name(format!("=[{name}]"))
        .into_function()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::worker::LuaWorker;

    #[test]
    fn all_modules_load_without_a_request() {
        let worker = LuaWorker::current().expect("a state");
        for (name, _) in MODULES {
            let lacks = worker.call_library("module_lacks", &[(*name).into(), "no-field".into()]);
            assert_eq!(lacks, Ok(Some(true.into())), "{name}");
        }
    }
}
