//! Finds all running processes that a command has started, without its daemons.

use parking_lot::Mutex;
use rustix::process::Pid;

use super::os::{OperatingSystem as _, Os, Process};

/// The descendants of this process, which starts one command.
#[derive(Debug)]
pub struct ProcessTree {
    /// Whether orphans become our children. If not, an orphan is recognised by its process group, or by `last_found`.
    adopts_orphans: bool,
    last_found: Mutex<Vec<Process>>,
}

impl ProcessTree {
    /// Must be called before the command starts.
    pub fn watch() -> Self {
        Self {
            adopts_orphans: Os::adopt_orphans(),
            last_found: Mutex::default(),
        }
    }

    /// The list is empty if the system does not show its processes.
    pub fn processes_of(&self, command: Pid) -> Vec<Process> {
        let found =
            Os::current_process().map(|it| self.find(it, command, &Os::running_processes()));
        found.unwrap_or_default()
    }

    fn find(&self, ours: Process, command: Pid, all: &[Process]) -> Vec<Process> {
        let mut last_found = self.last_found.lock();
        let was_found = |it: &Process| last_found.iter().any(|last| is_same(last, it));
        let is_orphan = |it: &Process| {
            let is_in_group = it.group == command.as_raw_pid() || is_orphan_of_job(it, ours, all);
            is_in_group || was_found(it)
        };
        let is_daemon = |it: &Process| it.id != command && it.session != ours.session;
        let is_root = |it: &&Process| {
            let is_child = it.parent == ours.id.as_raw_pid();
            it.id != ours.id
                && !is_daemon(it)
                && (is_child || !self.adopts_orphans && is_orphan(it))
        };
        let mut found: Vec<Process> = all.iter().filter(is_root).copied().collect();
        let mut next = 0;
        while let Some(parent) = found.get(next).map(|it| it.id.as_raw_pid()) {
            let children = all.iter().filter(|it| it.parent == parent && !is_root(it));
            found.extend(children);
            next += 1;
        }
        last_found.clone_from(&found);
        found
    }
}

fn is_same(one: &Process, other: &Process) -> bool {
    (one.id, one.started) == (other.id, other.started)
}

/// An interactive shell makes this process the leader of a group. The other programs of a pipeline are in that group too, but their
/// parent is still in the session.
fn is_orphan_of_job(process: &Process, ours: Process, all: &[Process]) -> bool {
    let is_parent = |it: &Process| it.id.as_raw_pid() == process.parent;
    process.group == ours.id.as_raw_pid()
        && !all
            .iter()
            .any(|it| is_parent(it) && it.session == ours.session)
}

#[cfg(test)]
mod tests {
    use super::*;

    const INIT: i32 = 1;
    const SHELL: i32 = 5;
    const OURS: i32 = 10;
    const COMMAND: i32 = 20;

    fn process(id: i32, parent: i32, group: i32) -> Process {
        Process {
            id: Pid::from_raw(id).unwrap(),
            parent,
            group,
            session: SHELL,
            started: 0,
        }
    }

    fn tree(adopts_orphans: bool) -> ProcessTree {
        ProcessTree {
            adopts_orphans,
            last_found: Mutex::default(),
        }
    }

    fn find(tree: &ProcessTree, our_group: i32, others: &[Process]) -> Vec<i32> {
        let ours = process(OURS, SHELL, our_group);
        let all = [&[process(SHELL, INIT, SHELL), ours], others].concat();
        let found = tree.find(ours, Pid::from_raw(COMMAND).unwrap(), &all);
        found.iter().map(|it| it.id.as_raw_pid()).collect()
    }

    #[test]
    fn descendants_are_found_once_and_daemons_are_not() {
        let daemon = Process {
            session: 30,
            ..process(30, OURS, 30)
        };
        let others = [
            process(COMMAND, OURS, COMMAND),
            process(21, COMMAND, COMMAND),
            process(22, 21, 22),
            daemon,
        ];
        for adopts_orphans in [true, false] {
            assert_eq!(find(&tree(adopts_orphans), SHELL, &others), [20, 21, 22]);
        }
    }

    #[test]
    fn without_adoption_an_orphan_is_found_by_its_group() {
        let others = [process(21, INIT, COMMAND), process(22, 21, 22)];
        assert_eq!(find(&tree(false), SHELL, &others), [21, 22]);
        let (pipeline, orphan) = (process(11, SHELL, OURS), process(21, INIT, OURS));
        assert_eq!(find(&tree(false), OURS, &[pipeline, orphan]), [21]);
    }

    #[test]
    fn orphans_in_the_group_of_a_script_may_be_those_of_another_command() {
        assert!(find(&tree(false), SHELL, &[process(21, INIT, SHELL)]).is_empty());
    }

    #[test]
    fn without_adoption_a_process_is_found_again_until_its_id_is_reused() {
        let tree = tree(false);
        let others = [process(COMMAND, OURS, COMMAND), process(21, COMMAND, 21)];
        assert_eq!(find(&tree, SHELL, &others), [20, 21]);
        let orphan = process(21, INIT, 21);
        assert_eq!(find(&tree, SHELL, &[orphan]), [21]);
        let successor = Process {
            started: 1,
            ..orphan
        };
        assert!(find(&tree, SHELL, &[successor]).is_empty());
    }
}
