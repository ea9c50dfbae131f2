//! Memory cgroups (v1 or v2) below the cgroup of this process, as a container runtime makes them.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail};

use crate::clients::unique;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CgroupVersion {
    V1,
    V2,
}

/// The cgroup in which this process was started. It must outlive its children.
pub struct ParentCgroup {
    folder: PathBuf,
    version: CgroupVersion,
    /// In v2, only a cgroup without processes can limit its children, so this process has moved to this child.
    own_leaf: Option<PathBuf>,
}

/// A cgroup with a memory limit and without swap. It must outlive its processes, and is removed when it is dropped.
pub struct Cgroup {
    folder: PathBuf,
    version: CgroupVersion,
}

impl ParentCgroup {
    /// The error says why no limit can be set here.
    pub fn find() -> anyhow::Result<Self> {
        let own = fs::read_to_string("/proc/self/cgroup")?;
        let mounts = fs::read_to_string("/proc/self/mountinfo")?;
        let (folder, version) = locate(&own, &mounts).context("no memory cgroup is mounted")?;
        let mut parent = Self {
            folder,
            version,
            own_leaf: None,
        };
        if version == CgroupVersion::V2 {
            parent.enable_memory_controller()?;
        }
        // Shows whether this user may create children.
        parent.child(1)?;
        Ok(parent)
    }

    fn enable_memory_controller(&mut self) -> anyhow::Result<()> {
        let enabled = fs::read_to_string(self.folder.join("cgroup.subtree_control"))?;
        if enabled.split_whitespace().any(|name| name == "memory") {
            return Ok(());
        }
        if pids(&self.folder) != [std::process::id()] {
            bail!(
                "other processes are in {}: start lockbench with `systemd-run --user --scope -p Delegate=yes`",
                self.folder.display()
            );
        }
        let leaf = self.create_folder()?;
        self.own_leaf = Some(leaf.clone());
        write(&leaf, "cgroup.procs", &std::process::id().to_string())?;
        write(&self.folder, "cgroup.subtree_control", "+memory")
    }

    fn create_folder(&self) -> anyhow::Result<PathBuf> {
        let folder = self.folder.join(format!("lockbench-{}", unique()));
        fs::create_dir(&folder).with_context(|| format!("creating {}", folder.display()))?;
        Ok(folder)
    }

    pub fn child(&self, limit_mib: u64) -> anyhow::Result<Cgroup> {
        let child = Cgroup {
            folder: self.create_folder()?,
            version: self.version,
        };
        let bytes = (limit_mib << 20).to_string();
        let (limit, swap, swap_bytes) = match self.version {
            CgroupVersion::V1 => (
                "memory.limit_in_bytes",
                "memory.memsw.limit_in_bytes",
                bytes.as_str(),
            ),
            CgroupVersion::V2 => ("memory.max", "memory.swap.max", "0"),
        };
        write(&child.folder, limit, &bytes)?;
        if child.folder.join(swap).exists() {
            write(&child.folder, swap, swap_bytes)?;
        }
        Ok(child)
    }
}

impl Drop for ParentCgroup {
    fn drop(&mut self) {
        let Some(leaf) = &self.own_leaf else { return };
        let restored = write(&self.folder, "cgroup.subtree_control", "-memory")
            .and_then(|()| {
                write(
                    &self.folder,
                    "cgroup.procs",
                    &std::process::id().to_string(),
                )
            })
            .and_then(|()| Ok(fs::remove_dir(leaf)?));
        if let Err(error) = restored {
            eprintln!("removing {}: {error:#}", leaf.display());
        }
    }
}

impl Cgroup {
    /// The program starts inside the cgroup, so it sees its limit from the first instruction.
    pub fn command(&self, program: &Path) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", r#"echo $$ >"$0" && exec "$@""#]);
        command.arg(self.folder.join("cgroup.procs")).arg(program);
        command
    }

    pub fn pids(&self) -> Vec<u32> {
        pids(&self.folder)
    }

    /// The processes that the kernel has killed for lack of memory.
    pub fn kills(&self) -> usize {
        let file = match self.version {
            CgroupVersion::V1 => "memory.oom_control",
            CgroupVersion::V2 => "memory.events",
        };
        let text = fs::read_to_string(self.folder.join(file)).unwrap_or_default();
        let count = text.lines().find_map(|line| line.strip_prefix("oom_kill "));
        count.and_then(|count| count.parse().ok()).unwrap_or(0)
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.folder) {
            eprintln!("removing {}: {error}", self.folder.display());
        }
    }
}

fn pids(folder: &Path) -> Vec<u32> {
    let text = fs::read_to_string(folder.join("cgroup.procs")).unwrap_or_default();
    text.lines().filter_map(|pid| pid.parse().ok()).collect()
}

fn write(folder: &Path, file: &str, text: &str) -> anyhow::Result<()> {
    let path = folder.join(file);
    fs::write(&path, text).with_context(|| format!("writing {text} to {}", path.display()))
}

/// Finds the folder from /proc/self/cgroup and /proc/self/mountinfo. With both versions mounted, v1 has the controller.
fn locate(own: &str, mounts: &str) -> Option<(PathBuf, CgroupVersion)> {
    let has_memory = |list: &str| list.split(',').any(|name| name == "memory");
    let entries = || {
        own.lines()
            .filter_map(|line| line.split_once(':')?.1.split_once(':'))
    };
    let (version, path) = match entries().find(|(controllers, _)| has_memory(controllers)) {
        Some((_, path)) => (CgroupVersion::V1, path),
        None => {
            let (_, path) = entries().find(|(controllers, _)| controllers.is_empty())?;
            (CgroupVersion::V2, path)
        }
    };
    mounts.lines().find_map(|line| {
        let (mount, source) = line.split_once(" - ")?;
        let fits = match version {
            CgroupVersion::V1 => {
                source.starts_with("cgroup ") && has_memory(source.rsplit(' ').next()?)
            }
            CgroupVersion::V2 => source.starts_with("cgroup2 "),
        };
        let mut fields = mount.split(' ').skip(3);
        let (root, mount_point) = (fields.next()?, fields.next()?);
        let below = Path::new(path).strip_prefix(root).ok()?;
        fits.then(|| (Path::new(mount_point).join(below), version))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOUNTS: &str = "\
30 25 0:26 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu
31 25 0:27 /docker /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory
32 25 0:28 / /sys/fs/cgroup/unified rw shared:9 - cgroup2 cgroup2 rw
";

    #[test]
    fn the_own_cgroup_is_found_below_the_root_of_its_mount() {
        let v1 = locate("4:memory:/docker/a\n1:cpu:/\n0::/b\n", MOUNTS);
        assert_eq!(
            v1,
            Some(("/sys/fs/cgroup/memory/a".into(), CgroupVersion::V1))
        );
        let v2 = locate("0::/b\n", MOUNTS);
        assert_eq!(
            v2,
            Some(("/sys/fs/cgroup/unified/b".into(), CgroupVersion::V2))
        );
        assert_eq!(locate("1:cpu:/\n", MOUNTS), None);
    }
}
