//! The memory that the system gives this process.
//!
//! A systemd service, a container and a pod are each a cgroup. Limits can be set on the process's own cgroup
//! and on any ancestor. A container sees either only its own cgroup, as the root, or the host's hierarchy.
//!
//! Source: Linux, "Control Group v2" and "Memory Resource Controller" (v1); proc(5), `/proc/PID/mountinfo`.

use std::path::{Path, PathBuf};

/// The cgroup v2 and v1 files that limit memory. A cgroup above `memory.high` is throttled.
const LIMITS: [&str; 3] = ["memory.max", "memory.high", "memory.limit_in_bytes"];
/// Conventional cgroup mount points, in case `mountinfo` does not list them.
const DEFAULT_MOUNTS: [&str; 3] = ["/sys/fs/cgroup", "/sys/fs/cgroup/memory", "/sys/fs/cgroup/unified"];

/// The minimum of the physical memory and the limits of this process's cgroups.
pub fn memory_limit_bytes() -> Option<u64> {
    system_limits(Path::new("/")).into_iter().min()
}

/// A mounted cgroup hierarchy: its mount point, and the cgroup at the root of the mount.
struct Mount {
    at: PathBuf,
    root: String,
}

/// Physical memory and all cgroup limits, read from the file system at `root`.
fn system_limits(root: &Path) -> Vec<u64> {
    let text = |path: &str| std::fs::read_to_string(root.join(path)).unwrap_or_default();
    let total = |l: &str| l.strip_prefix("MemTotal:")?.trim().strip_suffix("kB")?.trim().parse::<u64>().ok();
    let mut limits: Vec<u64> =
        text("proc/meminfo").lines().find_map(total).map(|kib| kib << 10).into_iter().collect();
    let groups = text("proc/self/cgroup");
    // `0::PATH` for v2, `N:CONTROLLERS:PATH` for v1.
    let own = groups.lines().filter_map(|l| {
        let (_, rest) = l.split_once(':')?;
        let (controllers, path) = rest.split_once(':')?;
        (controllers.is_empty() || controllers.split(',').any(|c| c == "memory")).then_some(path)
    });
    let own: Vec<&str> = own.collect();
    for mount in mounts(&text("proc/self/mountinfo")) {
        let at = root.join(mount.at.strip_prefix("/").unwrap_or(&mount.at));
        for path in own.iter().copied().chain(["/"]) {
            // A container may see host paths while only its own cgroup is mounted.
            let below = path.strip_prefix(mount.root.trim_end_matches('/')).unwrap_or(path).trim_matches('/');
            if below.split('/').any(|part| part == "..") {
                continue;
            }
            let groups = Path::new(below).ancestors().map(|group| at.join(group));
            let files = groups.flat_map(|group| LIMITS.map(|name| group.join(name)));
            limits.extend(files.filter_map(|f| std::fs::read_to_string(f).ok()?.trim().parse::<u64>().ok()));
        }
    }
    limits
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

    /// The limit on an 8 GiB machine with these files.
    fn least(name: &str, files: &[(&str, &str)]) -> u64 {
        let root = std::env::temp_dir().join(format!("kvnode-memory-{name}-{}", std::process::id()));
        for (path, text) in
            files.iter().chain(&[("proc/meminfo", "MemTotal:        8388608 kB\nMemFree: 1 kB\n")])
        {
            let path = root.join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        let limits = system_limits(&root);
        std::fs::remove_dir_all(&root).unwrap();
        limits.into_iter().min().unwrap()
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
