//! CPU time and memory of processes, from /proc.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

/// The CPU times of all threads of some processes, in nanoseconds.
#[derive(Clone, Debug, Default)]
pub struct CpuTimes(BTreeMap<(u32, u32), u64>);

impl CpuTimes {
    /// The CPU times of a process and its descendants.
    pub fn of_tree(root: u32) -> Self {
        let mut times = BTreeMap::new();
        for pid in tree(root) {
            let Ok(tasks) = fs::read_dir(format!("/proc/{pid}/task")) else {
                continue;
            };
            for task in tasks.flatten() {
                let Some(tid) = task.file_name().to_str().and_then(|name| name.parse().ok()) else {
                    continue;
                };
                // the thread may have ended in the meantime
                let Ok(text) = fs::read_to_string(task.path().join("schedstat")) else {
                    continue;
                };
                times.insert((pid, tid), on_cpu(&text));
            }
        }
        Self(times)
    }

    /// The CPU time since an earlier measurement, without threads that have ended.
    pub fn since(&self, before: &Self) -> Duration {
        let mut used = 0;
        for (thread, now) in &self.0 {
            used += now.saturating_sub(before.0.get(thread).copied().unwrap_or(0));
        }
        Duration::from_nanos(used)
    }
}

/// The CPU time of a process since its start, including threads that have ended. It is only exact
/// to 10 ms.
pub fn of_process(pid: u32) -> Duration {
    let stat = proc_file(pid, "stat");
    let fields = stat.rsplit_once(')').map_or("", |(_, fields)| fields);

    // These are `utime` and `stime`, in hundredths of a second.
    let times = fields.split_ascii_whitespace().skip(11).take(2);
    let ticks: u64 = times.filter_map(|time| time.parse::<u64>().ok()).sum();
    Duration::from_millis(ticks * 10)
}

/// CPU time of the calling thread.
pub fn of_this_thread() -> Duration {
    Duration::from_nanos(on_cpu(
        &fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default(),
    ))
}

/// The CPU time in nanoseconds: the first number in `schedstat`.
fn on_cpu(schedstat: &str) -> u64 {
    schedstat
        .split_ascii_whitespace()
        .next()
        .and_then(|n| n.parse().ok())
        .unwrap_or(0)
}

/// The resident memory of a process and its descendants, in MB of 1,000,000 bytes. It includes the
/// mapped pages of programs and libraries, and counts a page once for each process that maps it.
pub fn resident_mb(root: u32) -> f64 {
    total_mb(root, |pid| {
        sum_kb(&proc_file(pid, "status"), &["VmRSS:"]).unwrap_or(0)
    })
}

/// The most resident memory that a process and each of its descendants have had, in MB.
pub fn peak_resident_mb(root: u32) -> f64 {
    total_mb(root, |pid| {
        sum_kb(&proc_file(pid, "status"), &["VmHWM:"]).unwrap_or(0)
    })
}

/// How often the running threads of a process have got a CPU: the third number in `schedstat`.
pub fn context_switches(pid: u32) -> u64 {
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).into_iter();
    let counts = tasks.flatten().flatten().filter_map(|task| {
        let text = fs::read_to_string(task.path().join("schedstat")).ok()?;
        text.split_ascii_whitespace().nth(2)?.parse::<u64>().ok()
    });
    counts.sum()
}

/// The memory of a process and its descendants that no file on a disk backs, in MB: heaps, stacks
/// and shared memory. Unlike resident memory, it doesn't depend on how the program was linked.
pub fn anonymous_mb(root: u32) -> f64 {
    total_mb(root, |pid| {
        anonymous_kb(&proc_file(pid, "smaps_rollup"), &proc_file(pid, "status"))
    })
}

/// The anonymous memory of one process.
///
/// Workers share zones of shared memory, and the pages that they inherit from their master.
/// `smaps_rollup` divides such a page among its processes, so that their sum counts it once. That
/// file can't be read for a process of another user, whose shared pages then count in full.
fn anonymous_kb(smaps_rollup: &str, status: &str) -> u64 {
    sum_kb(smaps_rollup, &["Pss_Anon:", "Pss_Shmem:"])
        .or_else(|| sum_kb(status, &["RssAnon:", "RssShmem:"]))
        .unwrap_or(0)
}

fn total_mb(root: u32, kb_of_process: impl Fn(u32) -> u64) -> f64 {
    let kb: u64 = tree(root).into_iter().map(kb_of_process).sum();
    kb as f64 * 1024.0 / 1e6
}

/// A file about a process. The text is empty if the process has ended, or if it can't be read.
fn proc_file(pid: u32, name: &str) -> String {
    fs::read_to_string(format!("/proc/{pid}/{name}")).unwrap_or_default()
}

/// The sum of the lines that start with these names, or `None` if one of them is missing.
fn sum_kb(text: &str, names: &[&str]) -> Option<u64> {
    let mut sum = 0;
    for name in names {
        let rest = text.lines().find_map(|line| line.strip_prefix(*name))?;
        sum += rest.split_ascii_whitespace().next()?.parse::<u64>().ok()?;
    }
    Some(sum)
}

/// A process and its descendants.
pub fn tree(root: u32) -> Vec<u32> {
    let mut children: BTreeMap<u32, Vec<u32>> = BTreeMap::new();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(pid) = entry
            .file_name()
            .to_str()
            .and_then(|name| name.parse::<u32>().ok())
        else {
            continue;
        };
        if let Some(parent) = fs::read_to_string(entry.path().join("stat"))
            .ok()
            .and_then(|stat| parent_of(&stat))
        {
            children.entry(parent).or_default().push(pid);
        }
    }
    let mut found = vec![root];
    let mut at = 0;
    while let Some(pid) = found.get(at) {
        found.extend(children.get(pid).into_iter().flatten());
        at += 1;
    }
    found
}

/// The parent process in `stat`. It comes after the name in parentheses, which may contain any
/// character.
fn parent_of(stat: &str) -> Option<u32> {
    stat.rsplit_once(')')?
        .1
        .split_ascii_whitespace()
        .nth(1)?
        .parse()
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_of_proc_are_parsed() {
        assert_eq!(on_cpu("123456 789 10\n"), 123_456);
        assert_eq!(on_cpu(""), 0);
        assert_eq!(
            sum_kb("Name:\tx\nVmRSS:\t    2048 kB\nThreads: 1\n", &["VmRSS:"]),
            Some(2048)
        );
        assert_eq!(parent_of("42 (a (strange) name) S 7 42 42 0"), Some(7));
    }

    #[test]
    fn anonymous_memory_has_a_share_of_shared_pages_and_no_files() {
        let rollup = "Rss: 900 kB\nPss_Anon: 100 kB\nPss_File: 300 kB\nPss_Shmem: 20 kB\n";
        let status = "VmRSS: 900 kB\nRssAnon: 160 kB\nRssFile: 700 kB\nRssShmem: 40 kB\n";
        assert_eq!(anonymous_kb(rollup, status), 120);

        // The process belongs to another user.
        assert_eq!(anonymous_kb("", status), 200);
    }

    #[test]
    fn cpu_time_before_the_measurement_does_not_count() {
        let before = CpuTimes(BTreeMap::from([((1, 1), 100), ((1, 2), 50)]));
        let after = CpuTimes(BTreeMap::from([((1, 1), 160), ((1, 3), 5)]));
        assert_eq!(after.since(&before), Duration::from_nanos(65));
    }

    #[test]
    fn this_process_uses_memory() {
        assert!(tree(std::process::id()).contains(&std::process::id()));
        assert!(resident_mb(std::process::id()) > 0.1);
        assert!(anonymous_mb(std::process::id()) > 0.01);
    }
}
