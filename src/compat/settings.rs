//! The released paths in `troop::settings`.

pub use troop_routing::router::ambiguous_paths::AmbiguousPaths;
pub use troop_settings::{
    Database, Dns, EnabledHeaders, IGNORED, IgnoredSetting, Listen, Listeners, NOT_CLUSTERED,
    NOT_DECLARED, NOT_POSTGRES, Overrides, ReloadedSettings, Setting, SettingKind, Settings,
    SettingsError, Size, Sources, TABLE, TimeSpan, TrustedIps, UNKNOWN, UNUSED, UpstreamHeaders,
    WorkerCount, secret_settings, similar_setting,
};

pub mod enterprise {
    #[expect(deprecated, reason = "released programs may use it")]
    pub use troop_settings::enterprise::check;
    pub use troop_settings::enterprise::{ENTERPRISE, has};
}

pub mod files {
    pub use troop_settings::files::{
        ErrorTemplates, SettingCertificate, TlsVersions, create_directory, default_prefix, pem,
    };
}

pub mod headers {
    pub use troop_settings::headers::{EnabledHeaders, UpstreamHeaders};
}

pub mod ignored {
    pub use troop_settings::ignored::{IGNORED, NGINX};
}

pub mod listen {
    pub use troop_model::listen::Listen;
    pub use troop_settings::listen::Listeners;
}

pub mod source {
    pub use troop_settings::source::{
        InvalidLine, Overrides, ParsedFile, RawSettings, Sources, directive, is_directive,
        parse_file,
    };
}

pub mod table {
    pub use troop_settings::table::{Settings, TABLE};
}

pub mod value {
    pub use troop_routing::router::ambiguous_paths::AmbiguousPaths;
    pub use troop_settings::value::{
        CipherSuite, ClientVerification, Database, ErrorType, HeadBuffers, LogLevel, LogTarget,
        NameServers, PortMaps, RbacEnforcement, Role, SettingKind, SettingValue, Size, TimeSpan,
        TrustedIps, UntrustedLua, WorkerCount, boolean, list,
    };
}

pub mod vaults {
    pub use troop_settings::vaults::FetchSecrets;
}
