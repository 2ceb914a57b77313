//! Thousands of simulated followers in three regions, each of which has one real member.
//!
//! The members are processes. The followers are tasks of this test, and run the product's code for
//! dialing, TLS, comparing checksums and following changes. The rest is modeled:
//!
//! - A follower puts changes into a catalog in memory. It builds no snapshot, saves no copy, sends
//!   no reports and serves no requests.
//! - Relays delay the bytes between regions and within them. They lose none.
//! - Each region has a load balancer, which uses another region's member while its own is down.
//!
//! Time is real, so the figures include waiting for a CPU that thousands of nodes share.
//! `REGION_FOLLOWERS` sets another number of followers.

mod follower;
mod network;

use std::io::Write;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use serde_json::json;
use support::{Node, free_ports, wait_for};
use tokio::runtime::Runtime;
use troop_store::EmbeddedStore;
use uuid::Uuid;

use crate::replicas::SECRET;
use follower::SimulatedFollower;
use network::{Destination, Relay};

const REGIONS: usize = 3;
/// How long bytes take in one direction.
const BETWEEN_REGIONS: Duration = Duration::from_millis(40);
const WITHIN_A_REGION: Duration = Duration::from_millis(1);

const FOLLOWER_SECRET: &str = "another secret that only admits followers";
const MAX_FOLLOWERS_OF_A_MEMBER: usize = 4_096;
const KEYS: usize = 100;
const REVOCATIONS: usize = 20;
const PATIENCE: Duration = Duration::from_secs(300);

struct Regions {
    followers: Vec<SimulatedFollower>,
    members: Vec<Node>,
    /// The `cluster_listen` of each member.
    addresses: [SocketAddr; REGIONS],
    runtime: Runtime,
}

fn print(text: String) {
    let _ = writeln!(std::io::stderr(), "{text}");
}

fn key_id(number: usize) -> Uuid {
    Uuid::from_u128(0x4000_8000_0000_0000_0000 + number as u128)
}

impl Regions {
    /// Starts the members, which reach each other through relays, and gives them the keys.
    fn start() -> Self {
        let runtime = Runtime::new().expect("a runtime");
        let addresses = free_ports::<REGIONS>();
        let advertised = addresses.map(|address| {
            let relay = Relay::new();
            let advertised = relay.address.to_string();
            runtime.spawn(relay.serve(vec![(address, BETWEEN_REGIONS)]));
            advertised
        });

        let members = Vec::from_iter((0..REGIONS).map(|region| {
            Node::start(&[
                ("cluster", "on"),
                ("cluster_secret", SECRET),
                ("cluster_follower_secret", FOLLOWER_SECRET),
                ("cluster_listen", &addresses[region].to_string()),
                ("cluster_advertise", &advertised[region]),
                ("cluster_seeds", &advertised.join(",")),
                ("log_level", "warn"),
            ])
        }));
        wait_for("all members are ready", || members.iter().all(crate::ready));

        let mut requests = Vec::new();
        for number in 0..KEYS {
            let consumer = format!("/consumers/user-{number}");
            let key = format!("{consumer}/key-auth/{}", key_id(number));
            requests.extend([
                json!({"method": "PUT", "path": consumer, "body": {}}),
                json!({"method": "PUT", "path": key, "body": {"key": format!("key-{number}")}}),
            ]);
        }
        let batch = json!({"requests": requests});
        crate::write(&members[0], "POST", "/batch", "all", batch).expect(200);

        Self {
            followers: Vec::new(),
            members,
            addresses,
            runtime,
        }
    }

    /// The members that a region's load balancer tries, in order.
    fn destinations(&self, region: usize) -> Vec<Destination> {
        let others = (1..REGIONS).map(|step| self.addresses[(region + step) % REGIONS]);
        let mut all = vec![(self.addresses[region], WITHIN_A_REGION)];
        all.extend(others.map(|address| (address, BETWEEN_REGIONS)));
        all
    }

    /// Starts followers in all regions, and then lets all of them connect at once.
    fn add_followers(&mut self, count: usize, store: &Arc<EmbeddedStore>) {
        let balancers = [(); REGIONS].map(|()| Relay::new());
        for balancer in balancers.iter().cycle().take(count) {
            let start = SimulatedFollower::start(balancer.address, FOLLOWER_SECRET, store.clone());
            self.followers.push(self.runtime.block_on(start));
        }

        for (region, balancer) in balancers.into_iter().enumerate() {
            let destinations = self.destinations(region);
            self.runtime.spawn(balancer.serve(destinations));
        }
    }

    /// Waits until a condition has held for each follower.
    fn until_all(&self, what: &str, condition: impl Fn(&SimulatedFollower) -> bool) {
        let began = Instant::now();
        for follower in &self.followers {
            while !condition(follower) {
                let is_in_time = began.elapsed() < PATIENCE;
                assert!(is_in_time, "not all {what}: {:?}", follower.link.status());
                std::thread::sleep(Duration::from_millis(2));
            }
        }
    }

    /// Revokes a key in the last region, and returns how long it takes until no follower has it.
    fn revoke(&self, number: usize) -> Duration {
        let id = key_id(number);
        self.until_all("followers have the key", |follower| follower.has_key(&id));

        let path = format!("/consumers/user-{number}/key-auth/{id}");
        let (admin, began) = (self.members[REGIONS - 1].admin, Instant::now());
        std::thread::scope(|threads| {
            threads.spawn(|| assert_eq!(admin.send("DELETE", &path, &[], "").status, 204));
            self.until_all("followers lose the key", |follower| !follower.has_key(&id));
            began.elapsed()
        })
    }

    fn received_rows(&self) -> u64 {
        let statuses = self.followers.iter().map(|follower| follower.link.status());
        statuses.map(|status| status.received_rows).sum()
    }

    fn memory_of_members(&self) -> usize {
        self.members.iter().map(Node::resident).sum()
    }
}

fn revoke_after_a_crash(regions: &mut Regions) {
    let count = regions.followers.len();
    let rows_before = regions.received_rows();
    regions.members[0].kill();
    let took = regions.revoke(REVOCATIONS);
    let rows = (regions.received_rows() - rows_before) as f64 / count as f64;
    print(format!(
        "when a region's member is killed, a revocation reaches all after {took:.1?}, with \
        {rows:.2} rows for each"
    ));
    assert!(rows < 5.0, "followers have fetched more than they lacked");
}

fn simulate(count: usize) {
    // Each follower needs its socket, and two more in its region's load balancer.
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE).expect("a limit");
    setrlimit(Resource::RLIMIT_NOFILE, most, most).expect("it can be raised");
    assert!(most > 4 * count as u64, "raise the limit of open files");

    let folder = tempfile::tempdir().expect("a folder");
    let store = Arc::new(EmbeddedStore::open(folder.path()).expect("a store"));
    let mut regions = Regions::start();
    let memory_without = regions.memory_of_members();

    regions.add_followers(count, &store);
    let began = Instant::now();
    regions.until_all("followers join", |one| one.has_key(&key_id(KEYS - 1)));
    print(format!(
        "{count} simulated followers that connect at once have {KEYS} consumers after {:.1?}",
        began.elapsed()
    ));

    let rows_before = regions.received_rows();
    let mut times = Vec::from_iter((0..REVOCATIONS).map(|number| regions.revoke(number)));
    times.sort();
    let rows = regions.received_rows() - rows_before;
    let memory = regions.memory_of_members().saturating_sub(memory_without) / count;
    print(format!(
        "a revocation reaches all after {:.0?} ({:.0?} to {:.0?}), with {:.2} rows for each; the \
        members have {} kB more resident memory for each",
        times[REVOCATIONS / 2],
        times[0],
        times[REVOCATIONS - 1],
        rows as f64 / (REVOCATIONS * count) as f64,
        memory / 1_000,
    ));

    if count <= (REGIONS - 1) * MAX_FOLLOWERS_OF_A_MEMBER {
        revoke_after_a_crash(&mut regions);
    } else {
        print("no member is killed, as the others have no room for its followers".to_owned());
    }

    let digest = || regions.followers[count - 1].link.status().digest;
    regions.until_all("followers agree", |one| {
        one.link.status().digest == digest()
    });
    let gone_back = regions.followers.iter().filter(|one| one.has_gone_back());
    assert_eq!(gone_back.count(), 0, "revoked keys have returned");
}

mod long {
    #[test]
    #[ignore = "takes minutes"]
    fn thousands_of_followers_get_each_revocation_and_outlive_a_member() {
        let count = std::env::var("REGION_FOLLOWERS").map(|text| text.parse());
        super::simulate(count.unwrap_or(Ok(2_000)).expect("a number"));
    }
}
