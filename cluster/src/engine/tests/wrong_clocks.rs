//! No write may end up behind a horizon because a clock is wrong.

use super::*;
use crate::replica::ApplyOutcome;

const THIRD: NodeId = NodeId(3);
const HOUR: u64 = 3_600_000;
const WEEK: i64 = 7 * 24 * HOUR as i64;

/// A member of a cluster of three, with its disk and its clocks.
struct Member {
    engine: Engine,
    disk: BTreeMap<RecordKey, Record>,
    meta: Meta,
    /// The true time since the start of the test, in milliseconds.
    elapsed: u64,
    /// The value of `elapsed` at the last start, when the monotonic clock was 0.
    started_at: u64,
    /// How far the wall clock is ahead, in milliseconds.
    clock_error: i64,
}

impl Member {
    /// Starts a member that is synchronized with both peers.
    fn start() -> Self {
        let mut member = Self {
            engine: engine(|_| ()),
            disk: BTreeMap::new(),
            meta: Meta::default(),
            elapsed: 0,
            started_at: 0,
            clock_error: 0,
        };
        member.handle(Event::Tick);
        for peer in [PEER, THIRD] {
            member.handle(push_record(1, RecordKey::new(MEMBER, peer.to_string())));
        }

        member.hear_from(&[(PEER, 0), (THIRD, 0)]);
        member.wait(HOUR);
        member
    }

    fn now(&self) -> Now {
        let wall = now(self.elapsed).wall;
        Now {
            wall: wall.saturating_add_signed(self.clock_error),
            mono: self.elapsed - self.started_at,
        }
    }

    fn handle(&mut self, event: Event) {
        let actions = self.engine.handle(event, self.now());
        self.execute(actions);
    }

    fn execute(&mut self, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Commit { commit, changes } => {
                    self.meta = Meta::decode(&changes.meta.encode()).expect("metadata");
                    for record in changes.put {
                        self.disk.insert(record.key.clone(), record);
                    }
                    self.disk.retain(|key, _| !changes.removed.contains(key));
                    self.handle(Event::Committed { commit });
                }
                Action::Apply { commit, .. } => {
                    let rejected = vec![];
                    self.handle(Event::Applied { commit, rejected });
                }
                _ => (),
            }
        }
    }

    fn wait(&mut self, millis: u64) {
        self.elapsed += millis;
        self.handle(Event::Tick);
    }

    /// Reports that these peers have the same records, and how far their clocks are ahead.
    fn hear_from(&mut self, peers: &[(NodeId, i64)]) {
        for &(node, clock_error) in peers {
            let millis = clock_error - self.clock_error;
            self.handle(Event::ClockOffset { node, millis });
            self.handle(Event::PeerUp(node));

            let state = NodeState {
                ready: true,
                merging: false,
                awaits_seeds: false,
                digest: self.engine.replica().digest(),
            };
            self.handle(Event::PeerState { node, state });
        }
        self.handle(Event::Tick);
    }

    /// Restarts the member where it reaches no peer, and waits until it accepts writes.
    fn restart(&mut self) {
        let stored = StoredState {
            records: self.disk.values().cloned().collect(),
            meta: self.meta.clone(),
            ..StoredState::default()
        };
        self.engine = Engine::new(self.engine.config.clone(), stored);
        self.started_at = self.elapsed;

        self.handle(Event::Tick);
        self.wait(self.engine.config.restart_patience);
    }

    fn create(&mut self, id: &str) -> Record {
        self.handle(write(1, vec![draft(id)]));
        self.disk[&draft(id).key].clone()
    }

    /// Leaves a tombstone, and returns its key.
    fn create_and_delete(&mut self, id: &str) -> RecordKey {
        let key = self.create(id).key.clone();
        self.handle(write(2, vec![Draft::deletion(key.clone())]));
        key
    }

    /// The highest horizon of peers that were synchronized with this member until now.
    fn horizon_of_peers(&self) -> u64 {
        now(self.elapsed).wall - HOUR
    }
}

fn assert_accepted(record: &Record, horizon: u64) {
    let outcome = Replica::load([], horizon).outcome_of(record);
    assert_eq!(outcome, ApplyOutcome::Applied, "born at {}", record.born);
}

#[test]
fn a_write_that_waits_while_the_clock_is_set_back_is_later_than_the_horizon() {
    let mut member = Member::start();
    let slow_commit = member
        .engine
        .handle(write(1, vec![draft("first")]), member.now());
    member.handle(write(2, vec![draft("waiting")]));

    member.clock_error = -WEEK;
    member.execute(slow_commit);

    let record = &member.disk[&draft("waiting").key];
    assert_accepted(record, member.horizon_of_peers());
}

#[test]
fn a_write_after_restarts_with_a_clock_that_is_behind_is_later_than_the_horizon() {
    let mut member = Member::start();
    let horizon = member.horizon_of_peers();

    member.clock_error = -WEEK;
    for id in ["first", "second"] {
        member.restart();
        member.wait(HOUR);
        assert_accepted(&member.create(id), horizon);
    }
}

#[test]
fn the_last_synchronization_limits_stamps_if_an_earlier_release_has_stored_no_time() {
    let mut member = Member::start();
    let horizon = member.horizon_of_peers();

    member.meta.min_time = None;
    member.clock_error = -WEEK;
    member.restart();
    assert_accepted(&member.create("new"), horizon);
}

#[test]
fn stamps_follow_a_correct_clock_after_a_long_stop() {
    let mut member = Member::start();
    member.elapsed += 100 * HOUR;
    member.restart();

    let stamp = member.create("new").version.stamp;
    assert_eq!(stamp.millis(), member.now().wall);
}

#[test]
fn stamps_follow_the_clocks_after_all_of_them_were_corrected() {
    let mut member = Member::start();
    for clock_error in [WEEK, 0] {
        member.clock_error = clock_error;
        member.hear_from(&[(PEER, clock_error), (THIRD, clock_error)]);
    }

    let stamp = member.create("new").version.stamp;
    assert_eq!(stamp.millis(), member.now().wall);
}

/// The median of two clocks is ahead if one of them is.
#[test]
fn a_clock_that_was_ahead_does_not_raise_the_horizon_past_an_absent_member() {
    for (own_error, peer_error) in [(WEEK, 0), (0, WEEK)] {
        let mut member = Member::start();
        member.handle(Event::PeerDown(THIRD));
        member.clock_error = own_error;
        member.hear_from(&[(PEER, peer_error)]);
        member.handle(Event::PeerDown(PEER));
        let cut_off_at = now(member.elapsed).wall;
        let synced_at = member.engine.synced_at_wall;

        member.clock_error = 0;
        member.hear_from(&[(THIRD, 0)]);
        let key = member.create_and_delete("deleted");
        member.hear_from(&[(THIRD, 0)]);
        member.wait(48 * HOUR);
        assert!(member.engine.replica().digest().horizon < cut_off_at);
        assert!(synced_at <= cut_off_at, "it would skip a snapshot");

        member.hear_from(&[(PEER, 0)]);
        member.wait(HOUR);
        assert!(!member.disk.contains_key(&key), "all have the tombstone");
    }
}

/// Such a member may have no stored time, or an old one, and may not hear its peers.
#[test]
fn the_horizon_stays_behind_the_clock_of_each_member() {
    let mut member = Member::start();
    let key = member.create_and_delete("deleted");
    member.hear_from(&[(PEER, -WEEK), (THIRD, 0)]);
    member.wait(48 * HOUR);
    assert!(member.disk.contains_key(&key));

    member.hear_from(&[(PEER, 0)]);
    member.wait(HOUR);
    assert!(!member.disk.contains_key(&key), "the clock is correct");
}
