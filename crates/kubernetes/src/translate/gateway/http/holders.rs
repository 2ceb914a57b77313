//! Keeps a match with the namespace that has it.
//!
//! Gateway API gives equal matches to the oldest route, and so does the router. But an old route
//! can be given any host later. So only one namespace gets rows for each listener, host and match.

use std::rc::Rc;

use super::RuleSource;
use super::audiences::{Audience, host_term};
use super::matches::Conditions;
use super::routes::RoutePlace;
use crate::translate::Pass;
use crate::translate::claims::Evidence;
use crate::translate::present_routes::PresentRoute;

/// The requests of one match, for one listener and host.
#[derive(Hash)]
struct MatchClaim<'c> {
    listener: &'c str,
    /// `None` for all hosts.
    hostname: Option<&'c str>,
    /// The expression without the host.
    expression: &'c str,
    priority: u64,
}

impl MatchClaim<'_> {
    fn evidence_in(&self, route: &PresentRoute) -> Evidence {
        let expression = route.expression_on(self.listener, self.priority);
        let hosts = expression.and_then(|whole| whole.strip_suffix(self.expression));
        Evidence::exactly_if(hosts.is_some_and(|hosts| match self.hostname {
            None => hosts.is_empty(),
            Some(name) => hosts.contains(&host_term(name)),
        }))
    }
}

impl<'a> Pass<'a> {
    /// The parts of an audience for which no other namespace has this match, each with the place of
    /// its route. Usually the only part is the whole audience.
    pub(super) fn claim_match(
        &mut self,
        source: &RuleSource<'a>,
        place: RoutePlace,
        conditions: &Conditions,
    ) -> Vec<(RoutePlace, Audience<'a>)> {
        let whole = &source.audiences[place.audience];
        let expression = &conditions.expression_for_any_host(source.is_grpc());
        let priority = conditions.priority(whole, source.is_grpc());

        let mut parts: Vec<(RoutePlace, Audience)> = Vec::new();
        for listener in &whole.listeners {
            let mut hostnames = Vec::from_iter(whole.hostnames.iter().copied().map(Some));
            if hostnames.is_empty() {
                hostnames.push(None);
            }
            hostnames.retain(|&hostname| {
                let claim = MatchClaim {
                    listener,
                    hostname,
                    expression,
                    priority,
                };
                self.claim_requests(source, place, &claim)
            });
            if hostnames.is_empty() {
                continue;
            }

            // Listeners on which the same hosts are left share a route.
            let hostnames = Vec::from_iter(hostnames.into_iter().flatten());
            if let Some((_, part)) = parts
                .iter_mut()
                .find(|(_, part)| part.hostnames == hostnames)
            {
                part.listeners.push(Rc::clone(listener));
                continue;
            }

            // Further parts get numbers that no audience has, so that their names differ.
            let audience = place.audience + parts.len() * source.audiences.len();
            let part = Audience {
                listeners: vec![Rc::clone(listener)],
                hostnames,
                ..*whole
            };
            parts.push((RoutePlace { audience, ..place }, part));
        }
        parts
    }

    /// Returns whether the route's namespace gets the requests.
    fn claim_requests(
        &mut self,
        source: &RuleSource<'a>,
        place: RoutePlace,
        claim: &MatchClaim,
    ) -> bool {
        let (route, key) = (source.object, self.claims.key(claim));
        let evidence = |present: &PresentRoute| claim.evidence_in(present);
        let Some(rival) = self.claims.rival(key, &route.id, &evidence) else {
            self.claims.share(key, &route.id);
            self.claims.of_route.push(key);
            return true;
        };

        // The route must be translated again when its rival gives way.
        self.objects.note_other_input();
        let field = format!("spec.rules[{}].matches[{}]", place.rule, place.r#match);
        let message = match claim.hostname {
            None => format!("{rival} already gets these requests"),
            Some(host) => format!("{rival} already gets these requests for {host}"),
        };
        self.warn(route, &field, message);
        false
    }
}
