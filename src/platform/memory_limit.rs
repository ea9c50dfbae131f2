//! Reads the memory limit of this process from its cgroup, version 1 or 2.

use std::fs;
use std::path::{Path, PathBuf};

use super::os::{OperatingSystem as _, Os};

/// Version 1 reports a number near 2^63 if there is no limit.
const UNLIMITED_MIN: u64 = 1 << 60;

/// The files with the limits of this process. A limit can change at any time, as when a pod is resized.
#[derive(Debug, Clone, Default)]
pub struct LimitFiles(Vec<PathBuf>);

impl LimitFiles {
    pub fn of_this_process() -> Self {
        let (groups, mounts) = Os::cgroups_and_mounts().unwrap_or_default();
        Self::find(&groups, &mounts)
    }

    /// The smallest limit of the cgroup and its visible ancestors, in bytes.
    pub fn read(&self) -> Option<u64> {
        self.smallest_limit(|path| fs::read_to_string(path).ok())
    }

    fn find(groups: &str, mounts: &str) -> Self {
        let files = mounts.lines().filter_map(|it| limit_files(groups, it));
        Self(files.flatten().collect())
    }

    fn smallest_limit(&self, read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
        let limits = self.0.iter().filter_map(|it| read(it)?.trim().parse().ok());
        limits.filter(|limit| *limit < UNLIMITED_MIN).min()
    }
}

/// See [`LimitFiles::read`].
pub fn of_this_process() -> Option<u64> {
    LimitFiles::of_this_process().read()
}

/// `None` unless this line of `mountinfo` is about the memory controller. See proc_pid_mountinfo(5) and cgroups(7).
fn limit_files(groups: &str, mount: &str) -> Option<Vec<PathBuf>> {
    let (place, file_system) = mount.split_once(" - ")?;
    let mut place = place.split(' ').skip(3);
    let (root, mount_point) = (place.next()?, Path::new(place.next()?));
    let (controller, files): (_, &[&str]) = match file_system.split(' ').collect::<Vec<_>>()[..] {
        // Above `memory.high`, the kernel slows the process down so much that it would miss its renewals.
        ["cgroup2", ..] => ("", &["memory.max", "memory.high"]),
        ["cgroup", _, options] if lists(options, "memory") => {
            ("memory", &["memory.limit_in_bytes"])
        }
        _ => return None,
    };
    let group = groups.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        lists(controllers, controller).then_some(Path::new(path))
    })?;
    // A container may see only its own cgroup, under the name that the host has for it.
    let below_root = group.strip_prefix(root).unwrap_or(Path::new(""));
    let dirs = below_root.ancestors();
    let paths = dirs.flat_map(|dir| {
        files
            .iter()
            .map(move |file| mount_point.join(dir).join(file))
    });
    Some(paths.collect())
}

fn lists(list: &str, item: &str) -> bool {
    list.split(',').any(|it| it == item)
}

#[cfg(test)]
mod tests {
    use super::*;

    const V2: &str = "30 24 0:26 / /cg ro,nosuid shared:9 - cgroup2 cgroup2 rw,nsdelegate";

    fn limit(groups: &str, mounts: &str, files: &[(&str, &str)]) -> Option<u64> {
        LimitFiles::find(groups, mounts).smallest_limit(|path| {
            let file = files.iter().find(|(name, _)| Path::new(name) == path);
            file.map(|(_, text)| (*text).to_owned())
        })
    }

    #[test]
    fn version_2_has_the_smallest_limit_on_the_way_to_the_root() {
        assert_eq!(limit("0::/\n", V2, &[("/cg/memory.max", "9\n")]), Some(9));
        assert_eq!(limit("0::/\n", V2, &[("/cg/memory.max", "max\n")]), None);
        let files = [
            ("/cg/pods/a/b/memory.max", "max\n"),
            ("/cg/pods/a/memory.max", "7\n"),
            ("/cg/pods/memory.max", "8\n"),
            ("/cg/other/memory.max", "1\n"),
        ];
        assert_eq!(limit("0::/pods/a/b\n", V2, &files), Some(7));
        let files = [("/cg/memory.max", "9\n"), ("/cg/memory.high", "6\n")];
        assert_eq!(limit("0::/\n", V2, &files), Some(6));
    }

    #[test]
    fn version_1_is_found_with_the_path_of_the_host() {
        let groups = "5:cpu,cpuacct:/x\n4:memory:/docker/c\n0::/docker/c\n";
        let mounts = |root| {
            format!(
                "1 0 0:1 / / rw - ext4 /dev/a rw\n\
                 2 1 0:2 / /cg/cpu rw - cgroup cgroup rw,cpu,cpuacct\n\
                 3 1 0:3 {root} /cg/memory rw - cgroup cgroup rw,memory\n"
            )
        };
        let own = [("/cg/memory/memory.limit_in_bytes", "5\n")];
        assert_eq!(limit(groups, &mounts("/docker/c"), &own), Some(5));
        let of_host = [
            ("/cg/memory/memory.limit_in_bytes", "9223372036854771712\n"),
            ("/cg/memory/docker/c/memory.limit_in_bytes", "6\n"),
        ];
        assert_eq!(limit(groups, &mounts("/"), &of_host), Some(6));
        assert_eq!(limit(groups, &mounts("/"), &of_host[..1]), None);
    }
}
