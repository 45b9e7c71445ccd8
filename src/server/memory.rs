//! Compares memory use with the limit of the process's control group (cgroup). Containers and systemd limit memory
//! through cgroups.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use crate::platform;

/// One version of the kernel's cgroup interface.
struct Interface {
    /// The mount point, relative to `/sys/fs/cgroup`.
    mount: &'static str,
    /// The name of the memory controller in `/proc/self/cgroup`.
    controller: &'static str,
    /// Reads a group's memory use. Returns `None` if the group has no limit.
    measure: fn(&Group) -> Option<MemoryUse>,
}

const INTERFACES: [Interface; 2] = [
    Interface { mount: "", controller: "", measure: Group::version_2 },
    Interface { mount: "memory", controller: "memory", measure: Group::version_1 },
];

/// The health check warns once memory use reaches this percentage of the limit.
const WARNING_PERCENT: u64 = 80;

/// The memory use and the limit of a control group, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MemoryUse {
    /// Memory that counts against the limit and that the kernel can't reclaim. This excludes the page cache.
    pub(super) used: u64,
    pub(super) limit: u64,
}

/// Returns the memory use of the process's control group, or of an ancestor, if it is near its limit. If several are,
/// returns the one with the least free memory. Each call reads the limits again, since they can change at run time.
pub(super) fn near_limit() -> Option<MemoryUse> {
    find(Path::new("/sys/fs/cgroup"), &platform::control_groups()?)
}

fn find(root: &Path, memberships: &str) -> Option<MemoryUse> {
    let is_near = |memory: &MemoryUse| memory.used >= memory.limit / 100 * WARNING_PERCENT;
    INTERFACES.iter().find_map(|interface| {
        let own = Path::new(interface.group(memberships)?.trim_start_matches('/'));
        // A parent group may set the limit. In a container, the root is the container's group.
        let groups = own.ancestors().filter_map(|group| Group::read(root.join(interface.mount).join(group)));
        let near = groups.filter_map(|group| (interface.measure)(&group)).filter(is_near);
        near.min_by_key(|memory| memory.limit.saturating_sub(memory.used))
    })
}

impl Interface {
    /// Finds the path of the process's group in `/proc/self/cgroup`, whose lines have the form `ID:CONTROLLERS:PATH`.
    fn group<'a>(&self, memberships: &'a str) -> Option<&'a str> {
        let mut lines = memberships.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
        lines.find(|(controllers, _)| controllers.split(',').any(|name| name == self.controller)).map(|(_, path)| path)
    }
}

/// A control group. The kernel's `admin-guide/cgroup-v2.rst` and `cgroup-v1/memory.rst` describe its files.
struct Group {
    path: PathBuf,
    /// The lines of `memory.stat`.
    stat: BTreeMap<String, u64>,
}

impl Group {
    fn read(path: PathBuf) -> Option<Self> {
        let text = fs::read_to_string(path.join("memory.stat")).ok()?;
        let lines = text.lines().filter_map(|line| line.split_once(' '));
        let stat = lines.filter_map(|(name, value)| Some((name.to_owned(), value.parse().ok()?))).collect();
        Some(Self { path, stat })
    }

    /// Measures a cgroup v2 group. `memory.high` counts as a limit too, because the kernel throttles a process that
    /// exceeds it, possibly to a standstill.
    fn version_2(&self) -> Option<MemoryUse> {
        let limit = ["memory.max", "memory.high"].into_iter().filter_map(|file| self.number(file)).min()?;

        let kernel = self.sum(&["kernel"]).saturating_sub(self.sum(&["slab_reclaimable"]));
        // Before Linux 5.18, `memory.stat` has no `kernel` total, so add up the main kinds of kernel memory instead.
        let parts = self.sum(&["kernel_stack", "pagetables", "percpu", "slab_unreclaimable"]);
        Some(MemoryUse { used: self.sum(&["anon", "shmem", "sock"]) + kernel.max(parts), limit })
    }

    /// Measures a cgroup v1 group. Version 1 doesn't count socket buffers against the limit, and doesn't report how
    /// much kernel memory is reclaimable.
    fn version_1(&self) -> Option<MemoryUse> {
        // The hierarchical limit includes the limits of parent groups that a container can't see.
        let inherited = self.stat.get("hierarchical_memory_limit").copied();
        let limit = self.number("memory.limit_in_bytes").into_iter().chain(inherited).min()?;

        let kernel = self.number("memory.kmem.usage_in_bytes").unwrap_or(0);
        Some(MemoryUse { used: self.sum(&["total_rss", "total_shmem"]) + kernel, limit })
    }

    /// Reads a file that holds one number. Returns `None` if the file is missing or contains `max`.
    fn number(&self, file: &str) -> Option<u64> {
        fs::read_to_string(self.path.join(file)).ok()?.trim().parse().ok()
    }

    fn sum(&self, names: &[&str]) -> u64 {
        names.iter().filter_map(|name| self.stat.get(*name)).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(memberships: &str, files: &[(&str, &str)]) -> Option<(u64, u64)> {
        let root = tempfile::tempdir().expect("a directory");
        for (name, text) in files {
            let file = root.path().join(name);
            fs::create_dir_all(file.parent().expect("below the root")).expect("created");
            fs::write(file, text).expect("written");
        }
        find(root.path(), memberships).map(|MemoryUse { used, limit }| (used, limit))
    }

    #[test]
    fn the_memory_limit_is_read_from_the_own_or_a_parent_cgroup() {
        let stat = "anon 850\nfile 150\n";
        assert_eq!(check("0::/\n", &[("memory.max", "1000\n"), ("memory.stat", stat)]), Some((850, 1000)));
        let nested =
            [("a/b/memory.max", "max\n"), ("a/b/memory.stat", stat), ("a/memory.max", "900"), ("a/memory.stat", stat)];
        assert_eq!(check("0::/a/b\n", &nested), Some((850, 900)));
        let version_1 = [("memory/memory.limit_in_bytes", "1000\n"), ("memory/memory.stat", "rss 1\ntotal_rss 990\n")];
        assert_eq!(check("3:cpu,cpuacct:/x\n2:memory:/docker/1\n0::/\n", &version_1), Some((990, 1000)));
    }

    #[test]
    fn the_lowest_cgroup_memory_limit_applies() {
        let stat = "anon 850\n";
        for (max, high) in [("max", "900"), ("1000", "900"), ("900", "1000")] {
            let files = [("memory.max", max), ("memory.high", high), ("memory.stat", stat)];
            assert_eq!(check("0::/\n", &files), Some((850, 900)));
        }
        let nested = [("a/memory.max", "1000"), ("a/memory.stat", stat), ("memory.max", "900"), ("memory.stat", stat)];
        assert_eq!(check("0::/a\n", &nested), Some((850, 900)));
        let stat = "hierarchical_memory_limit 900\ntotal_rss 850\n";
        let hidden_parent = [("memory/memory.limit_in_bytes", "9223372036854771712"), ("memory/memory.stat", stat)];
        assert_eq!(check("2:memory:/\n", &hidden_parent), Some((850, 900)));
    }

    #[test]
    fn memory_usage_includes_sockets_tmpfs_and_unreclaimable_kernel_memory() {
        for kernel in ["kernel 90\nslab_unreclaimable 30", "kernel_stack 10\npagetables 10\nslab_unreclaimable 30"] {
            let stat = format!("anon 100\nfile 350\nshmem 300\nsock 400\nslab_reclaimable 40\n{kernel}\n");
            assert_eq!(check("0::/\n", &[("memory.max", "1000"), ("memory.stat", &stat)]), Some((850, 1000)));
        }
        let version_1 = [
            ("memory/memory.limit_in_bytes", "1000"),
            ("memory/memory.kmem.usage_in_bytes", "50"),
            ("memory/memory.stat", "total_cache 400\ntotal_rss 500\ntotal_shmem 300\n"),
        ];
        assert_eq!(check("2:memory:/\n", &version_1), Some((850, 1000)));
    }

    #[test]
    fn the_page_cache_and_unlimited_cgroups_cause_no_memory_warning() {
        assert_eq!(check("0::/\n", &[("memory.max", "1000\n"), ("memory.stat", "anon 100\nfile 900\n")]), None);
        assert_eq!(check("0::/\n", &[("memory.max", "max\n"), ("memory.stat", "anon 100\n")]), None);
    }
}
