//! The commit that Troop was built from.
//!
//! Every commit compiles this crate again, with all that depends on it. So only the program uses
//! it, and passes the value to other crates while it runs.

#[cfg(test)]
mod checkout;

/// The first digits of the commit's hash, or `None` if the build couldn't tell. Changes that
/// weren't committed don't show in it.
pub fn commit() -> Option<&'static str> {
    Some(env!("SHORT_COMMIT")).filter(|commit| !commit.is_empty())
}
