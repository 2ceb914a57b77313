//! The load generator: one thread that sends requests over many connections.

pub mod events;
pub mod grpc;
pub mod http1;
pub mod http2;
pub mod response;
pub mod schedule;
pub mod tls;
pub mod turns;
pub mod websocket;

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::Result;
use hdrhistogram::Histogram;
use tokio::task::JoinSet;

use crate::usage::{CpuTimes, of_this_thread};
use schedule::{Pacer, Schedule};
use turns::{RequestGate, Unanswered};

/// How long to wait for responses after the end of an open loop or a turn.
const GRACE: Duration = Duration::from_secs(10);
/// The pause after a failed connection.
const BACK_OFF: Duration = Duration::from_millis(20);

/// The protocol of the requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Http1,
    /// A new connection without TLS for every request.
    NewConnection,
    Tls,
    /// A new TLS connection for every request.
    TlsHandshake,
    /// HTTP/2 without TLS, with this number of concurrent requests per connection.
    Http2(usize),
    /// HTTP/2 over TLS.
    Http2Tls(usize),
    WebSocket,
    /// Unary calls, with this number of concurrent ones per connection.
    Grpc(usize),
    /// Messages in this number of streams per connection.
    GrpcStream(usize),
    /// HTTP/1.1 through a listener that only forwards bytes.
    Tcp,
}

/// Encoded requests to choose from.
pub struct Requests {
    pub http1: Vec<Vec<u8>>,
    /// The same requests for HTTP/2.
    pub http2: Vec<http2::Http2Request>,
    /// The expected size of the response body in bytes.
    pub answer: u64,
}

/// When requests are sent.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Pace {
    /// Each connection sends the next request when it has received the response.
    Closed,
    /// At this rate per second.
    Open(f64),
}

#[derive(Clone)]
pub struct LoadPlan {
    pub protocol: Protocol,
    pub address: SocketAddr,
    pub connections: usize,
    pub requests: Rc<Requests>,
    pub pace: Pace,
    /// The time before the measurement.
    pub warm_up: Duration,
    pub window: Duration,
}

/// The counted responses.
pub struct Tally {
    pub answers: u64,
    /// Responses with another status than 2xx.
    pub not_2xx: u64,
    /// Responses with a body of the wrong size.
    pub wrong: u64,
    /// Failed connections, and requests without a response.
    pub failed: u64,
    /// Nanoseconds.
    pub latencies: Histogram<u64>,
}

impl Default for Tally {
    fn default() -> Self {
        let latencies =
            Histogram::new_with_bounds(1_000, 100_000_000_000, 3).expect("the bounds are in order");
        Self {
            answers: 0,
            not_2xx: 0,
            wrong: 0,
            failed: 0,
            latencies,
        }
    }
}

impl Tally {
    fn add(&mut self, other: &Self) -> Result<()> {
        self.answers += other.answers;
        self.not_2xx += other.not_2xx;
        self.wrong += other.wrong;
        self.failed += other.failed;
        Ok(self.latencies.add(&other.latencies)?)
    }

    fn latency(&mut self, latency: Duration) {
        let nanoseconds = u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX);
        self.latencies.saturating_record(nanoseconds);
    }

    /// A quantile in microseconds; 0 if there was no response.
    pub fn latency_us(&self, quantile: f64) -> f64 {
        if self.latencies.is_empty() {
            0.0
        } else {
            self.latencies.value_at_quantile(quantile) as f64 / 1e3
        }
    }
}

/// The state that all connections share.
pub struct LoadRun {
    pub plan: LoadPlan,
    tally: RefCell<Tally>,
    pacer: Option<Pacer>,
    gate: RequestGate,
    /// In an open loop, requests with a lower number belong to the warm-up.
    counts_from: u64,
    random: Cell<u64>,
}

/// A request in progress.
pub struct ScheduledRequest<'a> {
    _unanswered: Unanswered<'a>,
    due: Instant,
    counts: bool,
}

impl LoadRun {
    fn new(plan: LoadPlan) -> Rc<Self> {
        let (pacer, counts_from) = match plan.pace {
            Pace::Closed => (None, 0),
            Pace::Open(rate) => {
                let warm_up = plan.warm_up.as_secs_f64() * rate;
                let count = (plan.warm_up + plan.window).as_secs_f64() * rate;
                let schedule = Schedule::new(Instant::now(), rate);
                (Some(Pacer::new(schedule, count as u64)), warm_up as u64)
            }
        };
        Rc::new(Self {
            plan,
            tally: RefCell::default(),
            pacer,
            gate: RequestGate::default(),
            counts_from,
            random: Cell::new(0x9e37_79b9_7f4a_7c15),
        })
    }

    /// Waits until the next request is due. `None` if there are no more.
    pub async fn turn(&self) -> Option<ScheduledRequest<'_>> {
        let _unanswered = self.gate.enter().await;
        match &self.pacer {
            None => Some(ScheduledRequest {
                _unanswered,
                due: Instant::now(),
                counts: true,
            }),
            Some(pacer) => pacer.take().await.map(|(n, due)| ScheduledRequest {
                _unanswered,
                due,
                counts: n >= self.counts_from,
            }),
        }
    }

    /// One of `n`, at random.
    pub fn any(&self, n: usize) -> usize {
        if n == 1 {
            return 0;
        }
        // xorshift64: every run sends the same sequence
        let mut x = self.random.get();
        x ^= x << 13;
        x ^= x >> 7;
        x ^= x << 17;
        self.random.set(x);
        (x % n as u64) as usize
    }

    pub fn answered(&self, turn: ScheduledRequest<'_>, status: u16, size: u64) {
        if !turn.counts {
            return;
        }
        let mut tally = self.tally.borrow_mut();
        tally.answers += 1;
        if !(200..300).contains(&status) {
            tally.not_2xx += 1;
        } else if size != self.plan.requests.answer {
            tally.wrong += 1;
        }
        tally.latency(turn.due.elapsed());
    }

    /// Counts a request without a response. Its time counts as latency, too.
    pub async fn failed(&self, turn: ScheduledRequest<'_>) {
        if turn.counts {
            let mut tally = self.tally.borrow_mut();
            tally.failed += 1;
            tally.latency(turn.due.elapsed());
        }
        tokio::time::sleep(BACK_OFF).await;
    }

    /// Counts a connection that could not be opened.
    pub async fn refused(&self) {
        self.tally.borrow_mut().failed += 1;
        tokio::time::sleep(BACK_OFF).await;
    }
}

/// The result of a run.
#[derive(Default)]
pub struct LoadResult {
    pub tally: Tally,
    pub elapsed: Duration,
    /// The CPU time of the measured process.
    pub cpu: Duration,
    /// The CPU time of the generator.
    pub own_cpu: Duration,
}

impl LoadResult {
    pub fn rate(&self) -> f64 {
        self.tally.answers as f64 / self.elapsed.as_secs_f64()
    }

    /// The CPU time of the measured process per response, in microseconds.
    pub fn cpu_us(&self) -> f64 {
        self.cpu.as_secs_f64() * 1e6 / self.tally.answers.max(1) as f64
    }

    /// The CPU time of the generator per response, in microseconds.
    pub fn own_cpu_us(&self) -> f64 {
        self.own_cpu.as_secs_f64() * 1e6 / self.tally.answers.max(1) as f64
    }

    /// The CPU utilization of the measured process, from 0 to 1.
    pub fn busy(&self) -> f64 {
        self.cpu.as_secs_f64() / self.elapsed.as_secs_f64()
    }
}

/// Starts a task for each connection.
fn connect(run: &Rc<LoadRun>) -> Result<JoinSet<()>> {
    let tls = tls::TlsClient::new(run.plan.protocol)?;
    let mut tasks = JoinSet::new();
    for _ in 0..run.plan.connections {
        let run = Rc::clone(run);
        let tls = tls.clone();
        match run.plan.protocol {
            Protocol::Http1 | Protocol::Tcp => tasks.spawn_local(http1::clear(run)),
            Protocol::NewConnection => tasks.spawn_local(http1::new_connections(run)),
            Protocol::Tls => tasks.spawn_local(http1::over_tls(run, tls)),
            Protocol::TlsHandshake => tasks.spawn_local(http1::handshakes(run, tls)),
            Protocol::Http2(streams) | Protocol::Grpc(streams) | Protocol::GrpcStream(streams) => {
                tasks.spawn_local(http2::clear(run, streams))
            }
            Protocol::Http2Tls(streams) => tasks.spawn_local(http2::over_tls(run, streams, tls)),
            Protocol::WebSocket => tasks.spawn_local(websocket::messages(run)),
        };
    }
    Ok(tasks)
}

/// Sends requests and measures a process (0: none) at the same time. Needs a `LocalSet`.
pub async fn run(plan: LoadPlan, measured: u32) -> Result<LoadResult> {
    let run = LoadRun::new(plan);
    let mut tasks = connect(&run)?;
    let start = Instant::now();
    let pacing = async {
        match &run.pacer {
            Some(pacer) => pacer.run().await,
            None => std::future::pending().await,
        }
    };
    let measuring = async {
        tokio::time::sleep(run.plan.warm_up).await;
        if run.plan.pace == Pace::Closed {
            *run.tally.borrow_mut() = Tally::default();
        }
        let (began, before, own) = (
            Instant::now(),
            CpuTimes::of_tree(measured),
            of_this_thread(),
        );
        let left = (start + run.plan.warm_up + run.plan.window).saturating_duration_since(began);
        tokio::time::sleep(left).await;
        let elapsed = began.elapsed();
        (
            elapsed,
            CpuTimes::of_tree(measured).since(&before),
            of_this_thread().saturating_sub(own),
        )
    };
    let (elapsed, cpu, own_cpu) = alongside(measuring, pacing).await?;
    if run.pacer.is_some() {
        // wait for the responses to all requests that were due in time
        let _ =
            tokio::time::timeout(GRACE, async { while tasks.join_next().await.is_some() {} }).await;
    }
    tasks.abort_all();
    while tasks.join_next().await.is_some() {}
    let mut tally = run.tally.take();
    if let Some(pacer) = &run.pacer {
        charge_unanswered(&mut tally, pacer, run.counts_from);
    }
    Ok(LoadResult {
        tally,
        elapsed,
        cpu,
        own_cpu,
    })
}

/// Counts the requests of an open loop that were never sent or got no response.
fn charge_unanswered(tally: &mut Tally, pacer: &Pacer, from: u64) {
    let missing = (pacer.count() - from).saturating_sub(tally.latencies.len());
    tally.failed += missing;
    for _ in 0..missing {
        tally.latency(GRACE);
    }
}

/// Runs both futures until `main` ends. An error of `beside` ends both.
async fn alongside<T>(
    main: impl Future<Output = T>,
    beside: impl Future<Output = Result<()>>,
) -> Result<T> {
    let (main, beside) = (std::pin::pin!(main), std::pin::pin!(beside));
    let mut main = main;
    tokio::select! {
        done = &mut main => Ok(done),
        ended = beside => { ended?; Ok(main.await) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_in_microseconds() {
        let mut tally = Tally::default();
        assert_eq!(tally.latency_us(0.5), 0.0);
        for ms in 1..=100 {
            tally.latency(Duration::from_millis(ms));
        }
        assert!(
            (tally.latency_us(0.5) / 50_000.0 - 1.0).abs() < 0.002,
            "{}",
            tally.latency_us(0.5)
        );
        assert!((tally.latency_us(0.99) / 99_000.0 - 1.0).abs() < 0.002);
    }

    #[test]
    fn requests_without_a_response_count_as_slow_failures() {
        let mut tally = Tally::default();
        tally.latency(Duration::from_millis(1));
        charge_unanswered(
            &mut tally,
            &Pacer::new(Schedule::new(Instant::now(), 1.0), 5),
            2,
        );
        assert_eq!((tally.failed, tally.latencies.len()), (2, 3));
        assert!(tally.latency_us(0.99) > 9e6);
    }
}
