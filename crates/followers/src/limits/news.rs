//! Tells all followers how much clients have used, so that they know it when they lose their
//! members. Only long windows are announced, as short ones end before that matters much.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use troop_runtime::services::Services;

use super::messages::{
    self, MAX_QUOTAS, NamedWindow, QUOTAS_TOPIC, QuotaPage, QuotaPageRequest, UsedQuota,
};
use super::now;
use super::share::LocalShare;
use super::used::{MAX_WINDOWS, UsedQuotas};
use crate::{CallError, ConnectedMember, Followers, MemberLink};

/// How long before the end of a connection a follower may have missed notices, in milliseconds.
const MISSED_BEFORE_END: u64 = 60_000;
const PAGE_TIMEOUT: Duration = Duration::from_secs(30);

/// On a member: the counts in its responses to followers, and in those of other members.
#[derive(Default)]
pub struct QuotaNews {
    used: Mutex<UsedQuotas>,
    /// The windows to announce, and for each whether other members need it too.
    unsent: Mutex<HashMap<u128, bool>>,
}

impl QuotaNews {
    /// That of this node.
    pub fn of(services: &Services) -> Arc<Self> {
        services.shared.get(Self::default)
    }

    /// Responds to followers that ask for what they have missed.
    pub(super) fn serve(self: Arc<Self>, followers: &Followers) {
        followers.on_call(QUOTAS_TOPIC, move |_, body| {
            let page = messages::decode(&body).map(|request| self.used.lock().page(request));
            let response = page.map(|page| messages::encode(&page));
            std::future::ready(response.ok_or_else(|| "the request is invalid".to_owned()))
        });
    }

    /// Notes what was left after a decision.
    pub(super) fn note(&self, window: NamedWindow, left: i64) {
        if window.is_long() && self.used.lock().note(UsedQuota::new(window, left)) {
            self.queue(window.name, true);
        }
    }

    /// Notes a cost. `left` may be outdated, so it is only used for a window that isn't known.
    pub(super) fn add(&self, window: NamedWindow, cost: i64, left: i64) {
        if window.is_long() && self.used.lock().add(cost, UsedQuota::new(window, left)) {
            self.queue(window.name, true);
        }
    }

    /// Notes what another member has announced.
    pub fn merge(&self, quotas: Vec<UsedQuota>) {
        for quota in quotas {
            if self.used.lock().note(quota) {
                self.queue(quota.window.name, false);
            }
        }
    }

    fn queue(&self, name: u128, is_for_members: bool) {
        let mut unsent = self.unsent.lock();
        if unsent.len() < MAX_WINDOWS {
            *unsent.entry(name).or_default() |= is_for_members;
        }
    }

    /// Sends one notice with news to this member's followers. Returns what the other members need
    /// of it, or `None` if there is no news.
    pub fn announce(&self, followers: &Followers) -> Option<Vec<UsedQuota>> {
        let mut unsent = self.unsent.lock();
        let taken: Vec<_> = unsent.extract_if(|_, _| true).take(MAX_QUOTAS).collect();
        drop(unsent);
        if taken.is_empty() {
            return None;
        }

        let (mut all, mut for_members) = (Vec::new(), Vec::new());
        for (name, is_for_members) in taken {
            let quota = self.used.lock().get(name);
            all.extend(quota);
            for_members.extend(quota.filter(|_| is_for_members));
        }
        followers.notify_all(QUOTAS_TOPIC, &messages::encode(&all));
        Some(for_members)
    }
}

/// On a follower: keeps its share informed through whichever member it is connected to.
pub(super) fn follow(link: &MemberLink, share: Arc<LocalShare>) {
    let notified = Arc::clone(&share);
    link.on_notice(QUOTAS_TOPIC, move |body| {
        note_all(&notified, messages::decode(&body).unwrap_or_default());
    });

    let mut connections = link.connections();
    tokio::spawn(async move {
        let mut since = 0;
        loop {
            let member = connections.borrow_and_update().clone();
            let mut is_complete = false;
            if let Some(member) = member {
                match fetch_missed(&member, &share, since).await {
                    Ok(()) => is_complete = true,
                    Err(error) => tracing::debug!(%error, "cannot get the quotas that are used"),
                }
            }

            if connections.changed().await.is_err() {
                return;
            }
            if is_complete {
                since = now().0.saturating_sub(MISSED_BEFORE_END);
            }
        }
    });
}

async fn fetch_missed(
    member: &ConnectedMember,
    share: &LocalShare,
    since: u64,
) -> Result<(), CallError> {
    let mut next = Some(0);
    while let Some(first) = next {
        let request = messages::encode(&QuotaPageRequest { since, first });
        let response = member.call(QUOTAS_TOPIC, request, PAGE_TIMEOUT).await?;

        let page: QuotaPage = messages::decode(&response).unwrap_or_default();
        note_all(share, page.quotas);
        next = page.next;
    }
    Ok(())
}

fn note_all(share: &LocalShare, quotas: Vec<UsedQuota>) {
    let mut used = share.used.lock();
    for quota in quotas {
        used.note(quota);
    }
}
