//! The ingress controller: serves Ingresses, Gateway API and Kong's kinds of Kubernetes objects.
//!
//! A [`Translator`] turns [`Objects`] into rows and problems. It does no I/O, so it works the same
//! for a cluster and for files. The [`IngressController`] feeds it from the API server.

mod check;
mod controller;
mod interner;
mod objects;
mod owner;
mod problem;
mod translate;

#[cfg(test)]
use troop_bundled as _;

pub use check::{CheckOptions, CheckReport, check, check_text};
pub use controller::{ControllerNode, IngressController};
pub use objects::{Kind, Object, ObjectRef, Objects};
pub use owner::{ENDPOINTS_TAG, OWNER_TAG, owner_of};
pub use problem::{Problem, Reason};
pub use translate::nginx::table::nginx_annotation_lists;
pub use translate::{Options, Translation, Translator};
