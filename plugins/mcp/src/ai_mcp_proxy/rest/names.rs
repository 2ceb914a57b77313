//! Names of tools and arguments that the APIs of models accept.
//!
//! MCP allows more, but such an API rejects the whole conversation if one name doesn't fit.

use std::collections::HashSet;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::ai_mcp_proxy::config::plain_name;

const MAX_LENGTH: usize = 64;
/// Length of the suffix that tells names apart: `_` and six hexadecimal digits.
const SUFFIX_LENGTH: usize = 7;

pub fn is_accepted(name: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    (1..=MAX_LENGTH).contains(&name.len()) && name.bytes().all(is_plain)
}

/// The names that are in use among the tools of an API, or among the arguments of a tool.
#[derive(Default)]
pub struct ModelNames(HashSet<String>);

impl ModelNames {
    pub fn reserving<'a>(names: impl Iterator<Item = &'a str>) -> Self {
        Self(names.map(str::to_owned).collect())
    }

    /// An accepted and unused name that resembles `wanted`.
    ///
    /// A name that is too long or taken gets a hash of `identity`. Unlike a number, that doesn't
    /// shift when others are added.
    pub fn assign(&mut self, wanted: &str, identity: &str) -> String {
        // Filters such as `date<` and `date>` only differ in these characters.
        let plain = plain_name(&wanted.replace('<', " lt ").replace('>', " gt "));
        let start = &plain[..plain.len().min(MAX_LENGTH - SUFFIX_LENGTH)];

        let (mut name, mut seed) = (plain.clone(), 0);
        while !is_accepted(&name) || !self.0.insert(name.clone()) {
            let hash = xxh3_64_with_seed(identity.as_bytes(), seed) & 0xff_ffff;
            name = format!("{start}_{hash:06x}");
            // Counting from the number of names keeps many equal ones from taking quadratic time.
            seed = seed.max(self.0.len() as u64) + 1;
        }
        name
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn names_stay_readable() {
        for (wanted, expected) in [
            ("query_include[]", "query_include"),
            ("query_page[size]", "query_page_size"),
            ("query_projects.any", "query_projects_any"),
            ("query_DateSent<", "query_DateSent_lt"),
            ("query_DateSent>", "query_DateSent_gt"),
            ("repos/list-for-org", "repos_list-for-org"),
        ] {
            assert_eq!(ModelNames::default().assign(wanted, wanted), expected);
        }
    }

    #[test]
    fn any_texts_get_accepted_and_different_names() {
        let long = "n".repeat(30);
        let parts = ["a", "[]", ".", "<", "ü", " ", "_", long.as_str()];
        let mut random = SmallRng::seed_from_u64(1);
        let (mut names, mut seen) = (ModelNames::default(), HashSet::new());

        for _ in 0..5_000 {
            let wanted: String = (0..random.random_range(0..6))
                .map(|_| parts[random.random_range(0..parts.len())])
                .collect();
            let name = names.assign(&wanted, &wanted);
            assert!(is_accepted(&name), "{wanted}: {name}");
            assert!(seen.insert(name), "{wanted}");
        }
    }
}
