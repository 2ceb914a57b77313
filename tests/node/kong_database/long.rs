//! Compares the cost of a takeover with that of loading the same consumers with `/batch`. The
//! variable `TAKEOVER_CONSUMERS` sets their number.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::json;
use support::{PostgresServer, program};

use super::{UsedByKong, status_with_key};

/// How many consumers one batch has, each with a key.
const BATCH: usize = 5_000;
/// On a busy machine, large changes need more than the usual timeout of the tests.
const PATIENT: (&str, &str) = ("pg_timeout", "60000");

/// The CPU time that a process has used in seconds, and its highest resident memory in MiB. `None`
/// once it has ended.
fn cost(process: &Child) -> Option<[f64; 2]> {
    let read = |file: &str| std::fs::read_to_string(format!("/proc/{}/{file}", process.id())).ok();
    let number = |text: &str| text.parse::<f64>().expect("a number");

    let (stat, status) = (read("stat")?, read("status")?);
    let (_, fields) = stat.rsplit_once(") ")?;
    let ticks: f64 = fields.split(' ').skip(11).take(2).map(number).sum();
    let (_, peak) = status.split_once("VmHWM:")?;
    let kibibytes = number(peak.split_whitespace().next()?);
    Some([ticks / 100.0, kibibytes / 1024.0])
}

/// Runs `migrations bootstrap`. Returns its cost and what it has printed.
fn bootstrap(kong: &UsedByKong) -> ([f64; 2], String) {
    let mut command = Command::new(program());
    let prefix = kong.folder.path("prefix");
    command.args([
        "migrations",
        "bootstrap",
        "--db-timeout",
        "60",
        "-p",
        &prefix,
    ]);
    command.env_clear().stdout(Stdio::piped());
    for (name, value) in kong.server.settings() {
        command.env(format!("TROOP_{}", name.to_uppercase()), value);
    }

    // Linux only shows the memory of a process while it runs.
    let job = command.spawn().expect("the program runs");
    let mut latest = [0.0; 2];
    while let Some(sample) = cost(&job) {
        latest = sample;
        std::thread::sleep(Duration::from_millis(10));
    }
    let done = job.wait_with_output().expect("its output");
    assert!(done.status.success(), "{done:?}");
    (latest, String::from_utf8_lossy(&done.stdout).into_owned())
}

fn cost_of_batches(consumers: usize) -> [f64; 2] {
    let server = PostgresServer::start();
    let node = server.node(&[PATIENT]);
    for first in (0..consumers).step_by(BATCH) {
        let requests = (first..consumers.min(first + BATCH)).flat_map(|number| {
            let (name, key) = (format!("user-{number}"), format!("key-{number}"));
            let keys = format!("/consumers/{name}/key-auth");
            [
                json!({"method": "POST", "path": "/consumers", "body": {"username": name}}),
                json!({"method": "POST", "path": keys, "body": {"key": key}}),
            ]
        });
        let batch = json!({"requests": Vec::from_iter(requests), "results": false});
        node.admin.post("/batch", batch).expect(200);
    }
    cost(&node.process.0).expect("the node runs")
}

/// The cost of the job that takes over, together with that of the node that then loads the result.
fn cost_of_takeover(consumers: usize) -> [f64; 2] {
    let kong = UsedByKong::without_losses();
    kong.server.query(&format!(
        "INSERT INTO consumers (id, created_at, username, ws_id) \
         SELECT id('user-' || n), now(), 'user-' || n, ws() \
         FROM generate_series(1, {consumers}) n; \
         INSERT INTO keyauth_credentials (id, created_at, consumer_id, key, ws_id) \
         SELECT id('key-' || n), now(), id('user-' || n), 'key-' || n, ws() \
         FROM generate_series(1, {consumers}) n; \
         INSERT INTO acls (id, consumer_id, \"group\") VALUES (id('last'), id('user-1'), 'staff')"
    ));
    let (of_job, printed) = bootstrap(&kong);
    let node = kong.start(&[PATIENT]);
    let of_node = cost(&node.process.0).expect("the node runs");

    let listed = node.admin.get("/consumers?total=1&size=1").expect(200);
    assert_eq!(listed["total"], consumers + 2);
    assert_eq!(status_with_key(&node, "key-1"), 200);
    let progress = format!("consumers: {} read", consumers + 2);
    assert!(printed.contains(&progress), "{printed}");

    kong.change(&node, "DELETE FROM keyauth_credentials WHERE key = 'key-1'");
    assert_eq!(status_with_key(&node, "key-1"), 401);
    [of_job[0] + of_node[0], of_job[1].max(of_node[1])]
}

#[test]
#[ignore = "takes minutes, needs postgres"]
#[allow(
    clippy::print_stdout,
    reason = "the trial reports what it has measured"
)]
fn a_takeover_costs_at_most_twice_as_much_as_batches() {
    let consumers = std::env::var("TAKEOVER_CONSUMERS");
    let consumers = consumers.map_or(100_000, |number| number.parse().expect("a number"));
    let (takeover, batches) = (cost_of_takeover(consumers), cost_of_batches(consumers));

    println!("{consumers} consumers with a key each:");
    for (name, [seconds, memory]) in [("takeover", takeover), ("/batch", batches)] {
        println!("{name:>8}: {seconds:6.1} s of CPU, at most {memory:5.0} MiB");
    }
    for (own, compared) in takeover.into_iter().zip(batches) {
        assert!(own <= 2.0 * compared, "{own} is more than twice {compared}");
    }
}
