//! The memory that the system gives this process.
//!
//! A systemd service, a container and a pod are each a cgroup. Limits can be set on the process's own cgroup
//! and on any ancestor. A container sees either only its own cgroup, as the root, or the host's hierarchy.
//!
//! Source: Linux, "Control Group v2" and "Memory Resource Controller" (v1); proc(5), `/proc/PID/mountinfo`.

use crate::types::MemoryPool;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The cgroup v2 and v1 files that limit memory. A cgroup above `memory.high` is throttled.
const LIMITS: [&str; 3] = ["memory.max", "memory.high", "memory.limit_in_bytes"];
/// Conventional cgroup mount points, in case `mountinfo` does not list them.
const DEFAULT_MOUNTS: [&str; 3] = ["/sys/fs/cgroup", "/sys/fs/cgroup/memory", "/sys/fs/cgroup/unified"];

/// The minimum of the physical memory and the limits of this process's cgroups.
pub fn memory_limit_bytes() -> Option<u64> {
    MemoryPools::find().limit_bytes()
}

/// The memory that this process shares with others: that of the machine, and of each cgroup with a lower
/// limit.
///
/// The machine's memory does not count if the process's own cgroup has a limit. That much was allotted to the
/// process, and a scheduler that fills the machine with other containers evicts those first.
#[derive(Debug)]
pub struct MemoryPools {
    /// The root of the file system, which tests replace.
    root: PathBuf,
    /// The process's cgroups and their ancestors, as far as their limits are below the machine's memory.
    cgroups: Vec<PathBuf>,
    /// Whether the process's own cgroup has such a limit, so that the machine is not a pool.
    is_allotted: bool,
}

impl MemoryPools {
    /// Finds the cgroups that have a limit now.
    pub fn find() -> MemoryPools {
        MemoryPools::find_below(Path::new("/"))
    }

    fn find_below(root: &Path) -> MemoryPools {
        let total_bytes = machine_bytes(root).unwrap_or(u64::MAX);
        let is_limited = |group: &PathBuf| cgroup_limit_bytes(group).is_some_and(|bytes| bytes < total_bytes);
        let (own, all) = cgroups(root);
        let is_allotted =
            own.iter().filter_map(|group| own_limit_bytes(group)).any(|bytes| bytes < total_bytes);
        MemoryPools {
            root: root.to_owned(),
            cgroups: all.into_iter().filter(is_limited).collect(),
            is_allotted,
        }
    }

    fn limit_bytes(&self) -> Option<u64> {
        self.cgroups
            .iter()
            .filter_map(|group| cgroup_limit_bytes(group))
            .chain(machine_bytes(&self.root))
            .min()
    }

    /// The present state of each pool, or `None` if that of the machine cannot be read.
    pub fn read(&self) -> Option<Vec<MemoryPool>> {
        let info = text(&self.root.join("proc/meminfo"));
        // ZFS gives up its cache when memory is short, but the kernel does not count that cache as available.
        let zfs = text(&self.root.join("proc/spl/kstat/zfs/arcstats"));
        let zfs_bytes = field(&zfs, "size").unwrap_or(0).saturating_sub(field(&zfs, "c_min").unwrap_or(0));
        let machine = MemoryPool {
            total_bytes: field(&info, "MemTotal:")? << 10,
            available_bytes: (field(&info, "MemAvailable:")? << 10).saturating_add(zfs_bytes),
        };
        let cgroups = self.cgroups.iter().filter_map(|group| cgroup_pool(group));
        Some(cgroups.chain((!self.is_allotted).then_some(machine)).collect())
    }
}

/// The content of a file. It is empty if the file cannot be read, since many exist only on some systems.
fn text(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

/// The last number in the line that starts with the word `name`.
fn field(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find(|line| line.split_whitespace().next() == Some(name))?;
    line.split_whitespace().rev().find_map(|word| word.parse().ok())
}

fn machine_bytes(root: &Path) -> Option<u64> {
    Some(field(&text(&root.join("proc/meminfo")), "MemTotal:")? << 10)
}

/// The lowest limit that is set on the cgroup itself. Without a limit, v2 has the word `max`.
fn own_limit_bytes(group: &Path) -> Option<u64> {
    LIMITS.iter().filter_map(|name| text(&group.join(name)).trim().parse().ok()).min()
}

fn cgroup_limit_bytes(group: &Path) -> Option<u64> {
    let own = own_limit_bytes(group).into_iter();
    // In v1, this shows the limit of an ancestor that a container cannot see.
    own.chain(field(&text(&group.join("memory.stat")), "hierarchical_memory_limit")).min()
}

/// The state of a cgroup with a limit. Its own figure for its usage includes the page cache, which a durable
/// node fills. So this adds up what cannot be dropped: anonymous and shared memory.
fn cgroup_pool(group: &Path) -> Option<MemoryPool> {
    let (total_bytes, stat) = (cgroup_limit_bytes(group)?, text(&group.join("memory.stat")));
    let sum =
        |anonymous, shared| Some(field(&stat, anonymous)?.saturating_add(field(&stat, shared).unwrap_or(0)));
    // The first names are those of v2, and the second those of v1.
    let used_bytes = sum("anon", "shmem").or_else(|| sum("total_rss", "total_shmem"))?;
    Some(MemoryPool { total_bytes, available_bytes: total_bytes.saturating_sub(used_bytes) })
}

/// A mounted cgroup hierarchy: its mount point, and the cgroup at the root of the mount.
struct Mount {
    at: PathBuf,
    root: String,
}

/// Returns the directories in which this process's own cgroups may be, and then the same with all their
/// ancestors. `root` is the root of the file system.
fn cgroups(root: &Path) -> (Vec<PathBuf>, BTreeSet<PathBuf>) {
    let (mut leaves, mut found) = (Vec::new(), BTreeSet::new());
    let groups = text(&root.join("proc/self/cgroup"));
    // `0::PATH` for v2, `N:CONTROLLERS:PATH` for v1.
    let own = groups.lines().filter_map(|l| {
        let (_, rest) = l.split_once(':')?;
        let (controllers, path) = rest.split_once(':')?;
        (controllers.is_empty() || controllers.split(',').any(|c| c == "memory")).then_some(path)
    });
    let own: Vec<&str> = own.collect();
    for mount in mounts(&text(&root.join("proc/self/mountinfo"))) {
        let at = root.join(mount.at.strip_prefix("/").unwrap_or(&mount.at));
        // The root of the mount is tried too, because in a container it is the container's cgroup.
        for path in own.iter().copied().chain(["/"]) {
            // A container may see host paths while only its own cgroup is mounted.
            let below = path.strip_prefix(mount.root.trim_end_matches('/')).unwrap_or(path).trim_matches('/');
            // Such a cgroup lies outside the part of the hierarchy that is mounted.
            if below.split('/').any(|part| part == "..") {
                continue;
            }
            leaves.push(at.join(below));
            found.extend(Path::new(below).ancestors().map(|group| at.join(group)));
        }
    }
    (leaves, found)
}

fn mounts(mountinfo: &str) -> Vec<Mount> {
    let conventional = DEFAULT_MOUNTS.iter().map(|at| Mount { at: PathBuf::from(at), root: "/".to_owned() });
    let listed = mountinfo.lines().filter_map(|l| {
        let (mount, kind) = l.split_once(" - ")?;
        let mut fields = mount.split(' ').skip(3);
        let (root, at) = (fields.next()?, fields.next()?);
        kind.starts_with("cgroup").then(|| Mount { at: PathBuf::from(at), root: root.to_owned() })
    });
    conventional.chain(listed).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Examines an 8 GiB machine with these files, of whose memory 1 GiB is available.
    fn examine<T>(name: &str, files: &[(&str, &str)], get: impl Fn(&MemoryPools) -> Option<T>) -> T {
        let root = std::env::temp_dir().join(format!("kvnode-memory-{name}-{}", std::process::id()));
        for (path, text) in files.iter().chain(&[(
            "proc/meminfo",
            "MemTotal:        8388608 kB\nMemFree: 1 kB\nMemAvailable: 1048576 kB\n",
        )]) {
            let path = root.join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        let got = get(&MemoryPools::find_below(&root));
        std::fs::remove_dir_all(&root).unwrap();
        got.unwrap()
    }

    fn least(name: &str, files: &[(&str, &str)]) -> u64 {
        examine(name, files, MemoryPools::limit_bytes)
    }

    /// The size and the available bytes of each pool.
    fn pools(name: &str, files: &[(&str, &str)]) -> Vec<(u64, u64)> {
        examine(name, files, MemoryPools::read).iter().map(|p| (p.total_bytes, p.available_bytes)).collect()
    }

    #[test]
    fn a_v1_container_finds_the_limit_of_a_parent_that_it_cannot_see() {
        let files = [
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n"),
            (
                "sys/fs/cgroup/memory/memory.stat",
                "rss 1\nhierarchical_memory_limit 9000\ntotal_cache 7000\ntotal_rss 2000\n",
            ),
        ];
        assert_eq!(least("hidden", &files), 9000);
        assert_eq!(pools("hidden", &files), [(9000, 7000), (8 << 30, 1 << 30)]);
    }

    #[test]
    fn the_other_processes_of_a_parent_cgroup_use_up_its_memory_but_its_page_cache_does_not() {
        let files = [
            ("proc/self/cgroup", "0::/nodes/a\n"),
            ("sys/fs/cgroup/nodes/memory.max", "9000\n"),
            ("sys/fs/cgroup/nodes/memory.stat", "anon_thp 1\nanon 5000\nfile 4000\nshmem 500\n"),
            ("sys/fs/cgroup/nodes/a/memory.max", "max\n"),
            ("sys/fs/cgroup/nodes/a/memory.stat", "anon 100\n"),
        ];
        assert_eq!(pools("siblings", &files), [(9000, 3500), (8 << 30, 1 << 30)]);
    }

    #[test]
    fn a_container_with_a_limit_of_its_own_does_not_give_way_to_the_machine() {
        let files = [("sys/fs/cgroup/memory.max", "9000\n"), ("sys/fs/cgroup/memory.stat", "anon 100\n")];
        assert_eq!(pools("allotted", &files), [(9000, 8900)]);
    }

    #[test]
    fn the_cache_of_zfs_is_available_down_to_its_minimum() {
        let cache = ("proc/spl/kstat/zfs/arcstats", "name type data\nc_min 4 1000\nsize 4 5000\n");
        assert_eq!(pools("zfs", &[cache]), [(8 << 30, (1 << 30) + 4000)]);
    }

    #[test]
    fn the_lowest_limit_of_all_ancestor_cgroups_applies() {
        let service = ("proc/self/cgroup", "0::/system.slice/kvnode.service\n");
        assert_eq!(least("none", &[service]), 8 << 30);
        let own = ("sys/fs/cgroup/system.slice/kvnode.service/memory.max", "268435456\n");
        assert_eq!(
            least("own", &[service, own, ("sys/fs/cgroup/system.slice/memory.max", "max\n")]),
            256 << 20
        );
        assert_eq!(
            least("above", &[service, own, ("sys/fs/cgroup/system.slice/memory.max", "1048576")]),
            1 << 20
        );
        assert_eq!(
            least("high", &[service, ("sys/fs/cgroup/system.slice/kvnode.service/memory.high", "1048576")]),
            1 << 20
        );
        assert_eq!(
            least("other", &[service, ("sys/fs/cgroup/system.slice/other.service/memory.max", "1")]),
            8 << 30,
            "the limit of another service"
        );
    }

    #[test]
    fn cgroup_v1_limits_apply() {
        let own = ("proc/self/cgroup", "12:cpu:/a\n4:memory:/user/kv\n1:name=systemd:/x\n0::/\n");
        let max = ("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n");
        let limit = ("sys/fs/cgroup/memory/user/memory.limit_in_bytes", "536870912\n");
        assert_eq!(least("v1", &[own, max, limit]), 512 << 20);
    }

    #[test]
    fn a_container_finds_its_group_wherever_it_is_mounted() {
        let max = ("sys/fs/cgroup/memory.max", "536870912\n");
        assert_eq!(least("own-root", &[("proc/self/cgroup", "0::/\n"), max]), 512 << 20);
        // Host paths, with the container's cgroup at the root of the mount.
        assert_eq!(least("host-paths", &[("proc/self/cgroup", "0::/docker/1f\n"), max]), 512 << 20);
        let mounts = "29 23 0:26 /docker /groups rw - cgroup2 cgroup rw\n";
        let files = [
            ("proc/self/cgroup", "0::/docker/1f\n"),
            ("proc/self/mountinfo", mounts),
            ("groups/1f/memory.max", "1048576"),
        ];
        assert_eq!(least("mounted", &files), 1 << 20);
    }
}
