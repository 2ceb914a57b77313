//! The node's limit of memory, and the defaults that follow it.

use std::collections::BTreeMap;
use std::path::Path;

use crate::source::RawSettings;
use crate::value::{SettingValue, Size};
use crate::{Settings, TABLE};

/// The settings whose default is at most the limit divided by this number. The rest of the memory
/// is left for the configuration, connections, Lua code and logs.
const BUDGETS: [(&str, u64); 4] = [
    ("request_buffer_memory", 4),
    ("json_parsing_memory", 8),
    ("mem_cache_size", 8),
    ("http2_buffer_memory", 16),
];

/// No node runs in less memory, so a lower `memory_limit` probably lacks its unit.
const MIN_LIMIT: u64 = 16 << 20;

/// The files of a control group that hold a limit. Above `memory.high`, the kernel doesn't end the
/// process, but slows it down until it is of no use.
const LIMIT_FILES: [&str; 3] = ["memory.max", "memory.high", "memory.limit_in_bytes"];

/// The values of the budgets that aren't set, and whose defaults are too large for this node.
pub(crate) fn lowered_defaults(texts: &RawSettings) -> BTreeMap<String, String> {
    let size = |text: &str| Size::read("", text).ok().map(|size| size.0);
    let given = texts.values.get("memory_limit").and_then(|text| size(text));
    let mut lowered = BTreeMap::new();
    let Some(limit) = given.or_else(|| system_limit(Path::new("/"))) else {
        return lowered;
    };

    for setting in TABLE {
        let Some((name, divisor)) = BUDGETS.iter().find(|(name, _)| *name == setting.name) else {
            continue;
        };
        let is_set = match texts.values.get(*name) {
            Some(text) => !text.is_empty(),
            None => texts.explicit.contains(*name),
        };
        let share = limit.max(MIN_LIMIT) / divisor;
        if !is_set && Some(share) < size(setting.default) {
            lowered.insert((*name).to_owned(), format!("{}m", share >> 20));
        }
    }
    lowered
}

pub(crate) fn check(settings: &Settings, errors: &mut Vec<String>) {
    let sizes = [
        ("memory_limit", settings.memory_limit, MIN_LIMIT),
        (
            "json_parsing_memory",
            Some(settings.json_parsing_memory),
            1 << 20,
        ),
    ];
    for (name, size, minimum) in sizes {
        if let Some(Size(bytes)) = size.filter(|size| size.0 < minimum) {
            errors.push(format!(
                "{name} must be at least {}m, but is {bytes} bytes; write a unit, as in 512m",
                minimum >> 20
            ));
        }
    }
}

/// The lowest of the machine's memory and the limits of this process's control groups, in bytes.
/// `root` is the directory that contains `proc` and `sys`.
fn system_limit(root: &Path) -> Option<u64> {
    let read = |path: &Path| std::fs::read_to_string(root.join(path)).unwrap_or_default();
    let mut limits = Vec::from_iter(machine_memory(&read(Path::new("proc/meminfo"))));

    // Each line has a number, the controllers and a path. Version 2 names no controllers.
    for line in read(Path::new("proc/self/cgroup")).lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let mount = match fields.next() {
            Some("") => "sys/fs/cgroup",
            Some("memory") => "sys/fs/cgroup/memory",
            _ => continue,
        };

        // The limit may be that of a pod or a systemd slice. And a container may have its own group
        // mounted at the top, although the path is the host's.
        let group = fields.next().unwrap_or_default().trim_start_matches('/');
        for directory in Path::new(group).ancestors() {
            let read_file = |name: &str| read(&Path::new(mount).join(directory).join(name));
            for name in LIMIT_FILES {
                limits.extend(read_file(name).trim().parse::<u64>().ok());
            }
            limits.extend(inherited_limit(&read_file("memory.stat")));
        }
    }
    limits.into_iter().min()
}

/// With cgroup v1, `memory.stat` also shows the limit of a parent that isn't visible, such as an
/// ECS task.
fn inherited_limit(stat: &str) -> Option<u64> {
    let mut lines = stat.lines();
    let limit = lines.find_map(|line| line.strip_prefix("hierarchical_memory_limit "))?;
    limit.trim().parse().ok()
}

fn machine_memory(meminfo: &str) -> Option<u64> {
    let mut lines = meminfo.lines();
    let total = lines.find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kibibytes: u64 = total.split_whitespace().next()?.parse().ok()?;
    kibibytes.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The limit on a machine with 4 KiB, with these files in `/sys/fs/cgroup`.
    fn limit_with(groups: &str, limits: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, format!("{text}\n")).unwrap();
        };

        write("proc/meminfo", "MemTotal:   4 kB\nMemFree:   1 kB");
        write("proc/self/cgroup", groups);
        for (path, text) in limits {
            write(&format!("sys/fs/cgroup/{path}"), text);
        }
        system_limit(root.path())
    }

    #[test]
    fn the_lowest_limit_of_a_group_and_its_parents_applies() {
        assert_eq!(limit_with("0::/", &[("memory.max", "512")]), Some(512));

        let nested = [
            ("pods/memory.max", "900"),
            ("pods/a/memory.max", "700"),
            ("pods/a/b:c/memory.max", "max"),
            ("pods/other/memory.max", "1"),
        ];
        assert_eq!(limit_with("0::/pods/a/b:c", &nested), Some(700));
    }

    #[test]
    fn a_container_with_cgroup_v1_finds_its_limit_at_the_top() {
        let groups = "5:cpu,cpuacct:/docker/a\n4:memory:/docker/a\n0::/";
        let limits = [("memory/memory.limit_in_bytes", "512")];
        assert_eq!(limit_with(groups, &limits), Some(512));
    }

    #[test]
    fn a_container_finds_the_limit_of_its_ecs_task() {
        let stat = "cache 1\nhierarchical_memory_limit 512\nhierarchical_memsw_limit 2";
        let files = [
            ("memory/memory.limit_in_bytes", "9223372036854771712"),
            ("memory/memory.stat", stat),
        ];
        assert_eq!(limit_with("4:memory:/ecs/task/a", &files), Some(512));
    }

    #[test]
    fn memory_high_is_a_limit() {
        let files = [("a/memory.max", "max"), ("a/memory.high", "512")];
        assert_eq!(limit_with("0::/a", &files), Some(512));
    }

    #[test]
    fn without_a_limit_the_machines_memory_applies() {
        let unlimited = [("memory/memory.limit_in_bytes", "9223372036854771712")];
        assert_eq!(limit_with("4:memory:/", &unlimited), Some(4096));
        assert_eq!(limit_with("0::/", &[("memory.max", "max")]), Some(4096));
        assert_eq!(limit_with("nonsense", &[]), Some(4096));
    }

    #[test]
    fn only_defaults_follow_the_limit_and_only_downward() {
        let budgets = |pairs: &[(&str, &str)]| {
            let settings = Settings::from_pairs(pairs).unwrap();
            [settings.request_buffer_memory, settings.mem_cache_size].map(|size| size.0 >> 20)
        };
        assert_eq!(budgets(&[("memory_limit", "512m")]), [128, 64]);
        assert_eq!(budgets(&[("memory_limit", "64g")]), [256, 128]);

        let own = [("memory_limit", "512m"), ("mem_cache_size", "128m")];
        assert_eq!(budgets(&own), [128, 128]);
    }

    #[test]
    fn a_limit_without_its_unit_is_an_error() {
        let error = Settings::from_pairs(&[("memory_limit", "512")]).unwrap_err();
        assert!(error.to_string().contains("write a unit"), "{error}");
    }
}
