//! What the annotations of ingress-nginx mean. They are only followed with the setting
//! `ingress_nginx_annotations`.

pub mod effects;
pub mod hosts;
mod snippet;
pub mod table;

use super::annotations;
use crate::objects::Body;
use crate::problem::Fault;
use crate::{Object, Reason};
use table::{Concern, Handling};

pub const PREFIX: &str = "nginx.ingress.kubernetes.io/";
const HOW_TO_FOLLOW: &str =
    "is only followed with the setting ingress_nginx_annotations, or with --nginx-annotations";

/// The protections that ingress-nginx has by default, and what replaces each of them.
pub const LOST_DEFAULTS: [&str; 2] = [
    "Bodies aren't limited to 1 MiB by default; use proxy-body-size or request-size-limiting",
    "Responses get no Strict-Transport-Security; use a global response-transformer",
];

/// The annotations of an Ingress that are meant for ingress-nginx, by their names without the
/// prefix. As there, an empty one counts as missing.
#[derive(Clone, Copy)]
pub struct NginxAnnotations<'a>(pub &'a Object);

impl<'a> NginxAnnotations<'a> {
    pub fn all(self) -> impl Iterator<Item = (&'a str, &'a str)> {
        let all = self.0.annotations.iter();
        all.filter_map(|(name, value)| Some((name.strip_prefix(PREFIX)?, value.trim())))
            .filter(|(_, value)| !value.is_empty())
    }

    pub fn text(self, name: &str) -> Option<&'a str> {
        self.all()
            .find_map(|(found, value)| (found == name).then_some(value))
    }

    /// Whether the Ingress has this annotation, even if it is empty.
    fn is_written(self, name: &str) -> bool {
        self.0.annotations.contains_key(&format!("{PREFIX}{name}"))
    }

    /// The values between commas.
    fn list(self, name: &str) -> Vec<&'a str> {
        annotations::list(self.0, &format!("{PREFIX}{name}"))
    }

    /// Accepts the spellings that ingress-nginx does.
    fn flag(self, name: &str) -> Result<Option<bool>, Fault> {
        match self.text(name) {
            None => Ok(None),
            Some("1" | "t" | "T" | "true" | "True" | "TRUE") => Ok(Some(true)),
            Some("0" | "f" | "F" | "false" | "False" | "FALSE") => Ok(Some(false)),
            Some(_) => Err(Fault::invalid(field(name), "expected true or false")),
        }
    }

    fn number(self, name: &str) -> Result<Option<u32>, Fault> {
        let number = self.text(name).map(str::parse).transpose();
        number.map_err(|_| Fault::invalid(field(name), "expected a whole number"))
    }

    pub fn is_canary(self) -> bool {
        self.flag("canary") == Ok(Some(true))
    }

    pub fn has_guard(self) -> bool {
        self.all()
            .any(|(name, value)| concern_of(name, value).is_guard())
    }

    /// What a path of the Ingress is rewritten to. A target that equals the path has no effect, so
    /// `/` leaves all requests of the path `/` as they are.
    pub fn rewrite_of(self, path: &str) -> Option<&'a str> {
        let path = if path.is_empty() { "/" } else { path };
        self.text("rewrite-target").filter(|target| *target != path)
    }

    /// Whether the annotations make a path of the Ingress a regular expression.
    pub fn makes_pattern_of(self, path: &str) -> bool {
        self.rewrite_of(path).is_some() || self.flag("use-regex") == Ok(Some(true))
    }
}

/// The field of an Ingress that holds an annotation.
pub fn field(name: &str) -> String {
    annotations::field(&format!("{PREFIX}{name}"))
}

/// What would be lost without an annotation. A name that resembles a guard's counts as that guard.
pub fn concern_of(name: &str, value: &str) -> Concern {
    match table::find(name) {
        _ if table::changes_nothing(name, value) => Concern::Other,
        Some(declared) => declared.concern,
        None if table::similar_guard(name).is_some() => Concern::Guard,
        None => Concern::Other,
    }
}

/// The problem with an annotation's name, if the setting is on.
pub fn judge(name: &str, value: &str) -> Option<(Reason, String)> {
    if table::changes_nothing(name, value) {
        return None;
    }

    Some(match table::find(name).map(|declared| &declared.handling) {
        Some(Handling::Followed { .. } | Handling::Needless) => return None,
        Some(Handling::Refused(advice)) => {
            (Reason::Unsupported, format!("is not supported. {advice}"))
        }
        Some(Handling::Omitted(advice)) => {
            (Reason::Ignored, format!("has no effect in Troop. {advice}"))
        }
        Some(Handling::LeftOut) => (Reason::Ignored, "has no effect in Troop".to_owned()),
        None => match table::similar_guard(name) {
            Some(similar) => {
                let message = format!("unknown annotation; did you mean '{PREFIX}{similar}'?");
                (Reason::Invalid, message)
            }
            None => {
                let message = "has no effect, as ingress-nginx has no such annotation either";
                (Reason::Ignored, message.to_owned())
            }
        },
    })
}

/// How to make Troop follow an annotation, if the setting is off and would help.
pub fn advice_on_setting(name: &str) -> Option<&'static str> {
    matches!(table::find(name)?.handling, Handling::Followed { .. }).then_some(HOW_TO_FOLLOW)
}

/// What `check` reports about an Ingress if the setting is off. The controller serves such an
/// Ingress, but its requests get another path or protocol than they did with ingress-nginx.
pub fn losses_without_setting(ingress: &Object, class: &str) -> Vec<Fault> {
    let Body::Ingress(spec) = &ingress.body else {
        return Vec::new();
    };
    let nginx = NginxAnnotations(ingress);
    let mut paths = spec
        .rules
        .iter()
        .flat_map(|rule| &rule.http.paths)
        .peekable();
    let rewrites = paths.peek().is_none() || paths.any(|it| nginx.rewrite_of(&it.path).is_some());

    let mut faults = Vec::new();
    for (name, value) in nginx.all() {
        let has_effect = match name {
            "rewrite-target" => rewrites,
            "ssl-redirect" => !spec.tls.is_empty(),
            _ => true,
        };
        if has_effect && concern_of(name, value) == Concern::Routing {
            let advice = advice_on_setting(name).unwrap_or("is not supported");
            let message = format!("changes where or how requests are sent, but {advice}");
            faults.push(Fault::new(field(name), Reason::Unsupported, message));
        }
    }

    let is_for_nginx = class.contains("nginx") || nginx.all().next().is_some();
    if is_for_nginx && !spec.tls.is_empty() && nginx.text("ssl-redirect").is_none() {
        let message = format!("ingress-nginx's redirect to HTTPS {HOW_TO_FOLLOW}");
        faults.push(Fault::new("spec.tls", Reason::Ignored, message));
    }
    faults
}
