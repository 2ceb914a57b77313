//! The types of settings and how they are parsed.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use ipnet::IpNet;
use serde_json::Value as Json;
use troop_routing::router::RouterFlavor;
use troop_routing::router::ambiguous_paths::AmbiguousPaths;
use uuid::Uuid;

/// The type of a setting in documentation and JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettingKind {
    String,
    Number,
    Boolean,
    /// Separated by commas.
    Array,
    /// One of these words.
    Enum(&'static [&'static str]),
}

impl SettingKind {
    /// As described in documentation.
    pub fn describe(self) -> String {
        match self {
            Self::String => "string".into(),
            Self::Number => "number".into(),
            Self::Boolean => "boolean".into(),
            Self::Array => "array".into(),
            Self::Enum(words) => format!("one of {}", words.join(", ")),
        }
    }

    /// Converts a value to JSON.
    pub fn json(self, text: &str) -> Json {
        match self {
            Self::String | Self::Enum(_) => text.into(),
            Self::Number => text
                .parse::<i64>()
                .map(Json::from)
                .or_else(|_| text.parse::<f64>().map(Json::from))
                .unwrap_or(Json::Null),
            Self::Boolean => boolean(text).into(),
            Self::Array => list(text).map(Json::from).collect(),
        }
    }

    /// The JSON value of an unset setting, if it has one.
    pub fn unset(self) -> Option<Json> {
        (self == Self::Array).then(|| Json::Array(Vec::new()))
    }
}

/// A type of setting.
pub trait SettingValue: Sized {
    const KIND: SettingKind;

    /// Parses a value; an empty one means that the setting is unset. The error is the complete
    /// message.
    fn read(name: &str, text: &str) -> Result<Self, String>;
}

/// `on` and `true` are true, everything else is false.
pub fn boolean(text: &str) -> bool {
    matches!(text, "on" | "true")
}

/// Removes the quotes around a value. nginx does this for the settings that Kong passes on to it,
/// and `- KONG_X="1m"` in a Compose file leaves them in the variable.
fn unquoted(text: &str) -> &str {
    let mut quotes = ['"', '\''].into_iter();
    let inner = quotes.find_map(|quote| text.strip_prefix(quote)?.strip_suffix(quote));
    inner.unwrap_or(text)
}

/// The elements of a list.
pub fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',')
        .map(str::trim)
        .filter(|entry| !entry.is_empty())
}

impl SettingValue for bool {
    const KIND: SettingKind = SettingKind::Boolean;

    fn read(name: &str, text: &str) -> Result<Self, String> {
        if boolean(text) {
            return Ok(true);
        }

        // Kong treats everything else as off. That is only accepted where it is what the text
        // says: `pg_ssl_verify = yes` must not disable the verification.
        match unquoted(text).to_ascii_lowercase().as_str() {
            "" | "off" | "false" | "no" | "0" => Ok(false),
            _ => Err(format!("{name} must be on or off: '{text}'")),
        }
    }
}

impl SettingValue for String {
    const KIND: SettingKind = SettingKind::String;

    fn read(_: &str, text: &str) -> Result<Self, String> {
        Ok(text.to_owned())
    }
}

impl SettingValue for PathBuf {
    const KIND: SettingKind = SettingKind::String;

    fn read(_: &str, text: &str) -> Result<Self, String> {
        Ok(text.into())
    }
}

impl SettingValue for Vec<String> {
    const KIND: SettingKind = SettingKind::Array;

    fn read(_: &str, text: &str) -> Result<Self, String> {
        Ok(list(text).map(str::to_owned).collect())
    }
}

impl SettingValue for Uuid {
    const KIND: SettingKind = SettingKind::String;

    fn read(name: &str, text: &str) -> Result<Self, String> {
        Uuid::try_parse(text).map_err(|_| format!("{name} must be a valid UUID"))
    }
}

macro_rules! numbers {
    ($($ty:ty),+) => {
        $(impl SettingValue for $ty {
            const KIND: SettingKind = SettingKind::Number;

            fn read(name: &str, text: &str) -> Result<Self, String> {
                text.parse().map_err(|_| format!("{name} is not a number: '{text}'"))
            }
        })+
    };
}

numbers!(f64, u64, u32, u16);

impl<T: SettingValue> SettingValue for Option<T> {
    const KIND: SettingKind = T::KIND;

    fn read(name: &str, text: &str) -> Result<Self, String> {
        if text.is_empty() {
            Ok(None)
        } else {
            T::read(name, text).map(Some)
        }
    }
}

/// Declares an enum whose variants are the values of a setting.
macro_rules! words {
    ($(#[$meta:meta])* $name:ident {
        $($(#[$variant_meta:meta])* $variant:ident = $word:literal),+ $(,)?
    }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name { $($(#[$variant_meta])* $variant),+ }

        impl $name {
            pub fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $word),+ }
            }
        }

        read_words!($name { $($variant = $word),+ });
    };
}

/// Reads the variants of an enum from the values of a setting.
macro_rules! read_words {
    ($name:ident { $($variant:ident = $word:literal),+ }) => {
        impl SettingValue for $name {
            const KIND: SettingKind = SettingKind::Enum(&[$($word),+]);

            fn read(name: &str, text: &str) -> Result<Self, String> {
                match text {
                    $($word => Ok(Self::$variant),)+
                    _ => Err(format!("{name} has an invalid value: '{text}' ({})",
                        [$($word),+].join(", "))),
                }
            }
        }
    };
}

words! {
    /// The least severe messages that are logged.
    LogLevel { Debug = "debug", Info = "info", Notice = "notice", Warn = "warn", Error = "error",
        Crit = "crit", Alert = "alert", Emerg = "emerg" }
}

words! {
    /// Where configuration is kept.
    Database {
        /// In a file in the prefix.
        Embedded = "embedded",
        /// Only in memory, from a declarative file.
        Off = "off",
        /// In a PostgreSQL database that nodes share.
        Postgres = "postgres",
    }
}

read_words!(RouterFlavor { Traditional = "traditional",
    TraditionalCompatible = "traditional_compatible", Expressions = "expressions" });
read_words!(AmbiguousPaths { Allow = "allow", RejectTraversal = "reject_traversal",
    RejectSeparators = "reject_separators" });

words! {
    /// What Lua code in configurations may do.
    UntrustedLua {
        /// Everything.
        On = "on",
        /// Nothing: there may be none.
        Off = "off",
        /// Only what requests need.
        Sandbox = "sandbox",
    }
}

words! {
    /// Whether the Admin API requires a token.
    RbacEnforcement { On = "on", Both = "both", Off = "off" }
}

words! {
    /// Whether clients need a certificate.
    ClientVerification { On = "on", Optional = "optional", Off = "off" }
}

words! {
    /// The HTTP server that the proxy's workers run.
    ProxyWorkers { Builtin = "builtin", ActixWeb = "actix-web" }
}

words! {
    /// The node's role in hybrid mode.
    Role { Traditional = "traditional", ControlPlane = "control_plane", DataPlane = "data_plane" }
}

words! {
    /// How the nodes of Kong's hybrid mode verify each other. The last way is only known so that it
    /// can be rejected in the roles in which it matters.
    ClusterMtls { Shared = "shared", Pki = "pki", PkiCheckCn = "pki_check_cn" }
}

words! {
    /// Sets of TLS versions and ciphers.
    CipherSuite { Modern = "modern", Intermediate = "intermediate", Old = "old", Fips = "fips",
        Custom = "custom" }
}

words! {
    /// Content type of errors if the client doesn't request one.
    ErrorType { Json = "application/json", Xml = "application/xml", Html = "text/html",
        Plain = "text/plain" }
}

/// A number of bytes, such as `8k`, `10m`, `1g` or a plain number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Size(pub u64);

impl SettingValue for Size {
    const KIND: SettingKind = SettingKind::String;

    fn read(name: &str, text: &str) -> Result<Self, String> {
        let text = unquoted(text);
        let (digits, unit) = match text.strip_suffix(|c: char| c.is_ascii_alphabetic()) {
            Some(digits) => (digits, &text[digits.len()..]),
            None => (text, ""),
        };
        let factor = match unit {
            "" => Some(1),
            "k" | "K" => Some(1 << 10),
            "m" | "M" => Some(1 << 20),
            "g" | "G" => Some(1 << 30),
            _ => None,
        };
        let number = digits.parse::<u64>().ok();
        number
            .zip(factor)
            .and_then(|(n, f)| n.checked_mul(f))
            .map(Size)
            .ok_or_else(|| {
                let meant = amount(
                    text,
                    &[
                        ("k", &["kb", "kib"]),
                        ("m", &["mb", "mib"]),
                        ("g", &["gb", "gib"]),
                        ("", &["b", "bytes"]),
                    ],
                );
                format!(
                    "{name} is not a size: '{text}'; {}",
                    meant.unwrap_or("write it as 8k, 128m or 1g".into())
                )
            })
    }
}

/// The correct spelling of a number with a misspelled unit.
fn amount(text: &str, units: &[(&str, &[&str])]) -> Option<String> {
    let number = text.trim_end_matches(|c: char| c.is_ascii_alphabetic() || c == ' ');
    let unit = text[number.len()..].trim().to_ascii_lowercase();
    let (known, _) = units
        .iter()
        .find(|(known, others)| unit == *known || others.contains(&unit.as_str()))?;
    number
        .parse::<u64>()
        .ok()
        .map(|number| format!("did you mean '{number}{known}'?"))
}

/// A duration, such as `500ms`, `60s`, `1m`, `1h`, `1d`, `1m30s`, or a plain number of seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeSpan(pub Duration);

impl TimeSpan {
    /// Adds up numbers with units, as nginx does. The last number needs no unit for seconds.
    fn milliseconds(text: &str) -> Option<u64> {
        let (mut total, mut rest) = (0_u64, text);
        loop {
            let digits = rest.bytes().take_while(u8::is_ascii_digit).count();
            let (number, after_number) = rest.split_at(digits);
            let letters = after_number.bytes().take_while(u8::is_ascii_alphabetic);
            let (unit, after_unit) = after_number.split_at(letters.count());

            let factor = match unit {
                "ms" => 1,
                "" if after_unit.is_empty() => 1000,
                "s" => 1000,
                "m" => 60_000,
                "h" => 3_600_000,
                "d" => 86_400_000,
                "w" => 7 * 86_400_000,
                _ => return None,
            };
            total = total.checked_add(number.parse::<u64>().ok()?.checked_mul(factor)?)?;

            if after_unit.is_empty() {
                return Some(total);
            }
            rest = after_unit;
        }
    }
}

impl SettingValue for TimeSpan {
    const KIND: SettingKind = SettingKind::String;

    fn read(name: &str, text: &str) -> Result<Self, String> {
        Self::milliseconds(unquoted(text))
            .map(|n| TimeSpan(Duration::from_millis(n)))
            .ok_or_else(|| {
                let units: [(&str, &[&str]); 5] = [
                    ("ms", &["msec", "millis", "milliseconds"]),
                    ("s", &["sec", "secs", "second", "seconds"]),
                    ("m", &["min", "mins", "minute", "minutes"]),
                    ("h", &["hr", "hrs", "hour", "hours"]),
                    ("d", &["day", "days"]),
                ];
                format!(
                    "{name} is not a time: '{text}'; {}",
                    amount(text, &units).unwrap_or("write it as 500ms, 60s, 5m or 1h".into())
                )
            })
    }
}

/// Number of threads that serve requests, or `auto` for one per core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WorkerCount(pub Option<usize>);

impl WorkerCount {
    pub fn count(self) -> usize {
        self.0
            .unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from))
    }
}

impl SettingValue for WorkerCount {
    const KIND: SettingKind = SettingKind::String;

    fn read(name: &str, text: &str) -> Result<Self, String> {
        match unquoted(text) {
            "auto" | "" => Ok(Self(None)),
            text => match text.parse() {
                Ok(n @ 1..=1024) => Ok(Self(Some(n))),
                _ => Err(format!(
                    "{name} must be 'auto' or a number between 1 and 1024: '{text}'"
                )),
            },
        }
    }
}

/// Trusted proxies, which may send the client's address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrustedIps {
    pub nets: Vec<IpNet>,
    /// `unix:`: connections over a Unix socket.
    pub unix: bool,
}

impl TrustedIps {
    pub fn contains(&self, ip: IpAddr) -> bool {
        let ip = ip.to_canonical();
        self.nets.iter().any(|net| net.contains(&ip))
    }
}

impl SettingValue for TrustedIps {
    const KIND: SettingKind = SettingKind::Array;

    fn read(name: &str, text: &str) -> Result<Self, String> {
        let mut trusted = Self::default();
        for entry in list(text) {
            if entry == "unix:" {
                trusted.unix = true;
            } else if let Ok(net) = entry.parse::<IpNet>() {
                trusted.nets.push(net.trunc());
            } else if let Ok(ip) = entry.parse::<IpAddr>() {
                trusted.nets.push(ip.into());
            } else {
                return Err(format!(
                    "{name} must be a comma separated list in the form of IPv4 or IPv6 address or \
                        CIDR block or 'unix:', got '{entry}'"
                ));
            }
        }
        Ok(trusted)
    }
}

/// Addresses of name servers. The default port is 53.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NameServers(pub Vec<SocketAddr>);

impl SettingValue for NameServers {
    const KIND: SettingKind = SettingKind::Array;

    fn read(name: &str, text: &str) -> Result<Self, String> {
        let mut servers = Vec::new();
        for entry in list(text) {
            let bare = entry.trim_start_matches('[').trim_end_matches(']');
            let server = match (entry.parse(), bare.parse()) {
                (Ok(server), _) => server,
                (_, Ok(ip)) => SocketAddr::new(ip, 53),
                _ => {
                    return Err(format!(
                        "{name} must be a comma separated list in the form of IPv4/6 or \
                         IPv4/6:port, got '{entry}'"
                    ));
                }
            };
            servers.push(server);
        }
        Ok(Self(servers))
    }
}

/// Pairs of external and internal ports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PortMaps(pub Vec<(u16, u16)>);

impl SettingValue for PortMaps {
    const KIND: SettingKind = SettingKind::Array;

    fn read(name: &str, text: &str) -> Result<Self, String> {
        let mut maps = Vec::new();
        for entry in list(text) {
            let (external, internal) = entry.split_once(':').unwrap_or_default();
            match (external.parse(), internal.parse()) {
                (Ok(external @ 1..), Ok(internal @ 1..)) => maps.push((external, internal)),
                _ => return Err(format!("invalid port mapping (`{name}`): {entry}")),
            }
        }
        Ok(Self(maps))
    }
}

/// The target of an access log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogTarget {
    Off,
    /// Absolute (`/dev/stdout`) or relative to the prefix.
    File(PathBuf),
}

impl SettingValue for LogTarget {
    const KIND: SettingKind = SettingKind::String;

    fn read(_: &str, text: &str) -> Result<Self, String> {
        // `Settings::log_format` reads what follows the path.
        let path = text.split_whitespace().next().unwrap_or_default();
        Ok(if matches!(path, "off" | "") {
            Self::Off
        } else {
            Self::File(path.into())
        })
    }
}

/// Buffers for request headers in nginx's format, such as `4 8k`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeadBuffers {
    pub number: u32,
    pub size: u64,
}

impl HeadBuffers {
    fn parse(text: &str) -> Option<Self> {
        let (number, size) = text.split_once(char::is_whitespace)?;
        let number = number.parse().ok()?;
        let size = Size::read("", size.trim()).ok()?.0;
        let allowed = (1..=1024).contains(&number) && (1..=16 << 20).contains(&size);
        allowed.then_some(Self { number, size })
    }

    /// Maximum total size of the request line and headers.
    pub fn total(self) -> u64 {
        self.size.saturating_mul(u64::from(self.number))
    }
}

impl SettingValue for HeadBuffers {
    const KIND: SettingKind = SettingKind::String;

    fn read(name: &str, text: &str) -> Result<Self, String> {
        Self::parse(text)
            .ok_or_else(|| format!("{name} must be a number and a size, as in '4 8k': '{text}'"))
    }
}
