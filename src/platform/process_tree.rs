//! Finds and signals all running processes that a command has started, without its daemons.

use std::collections::BTreeSet;

use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use super::os::{OperatingSystem as _, Os, Process};

/// The descendants of a process that starts one command: the owner.
#[derive(Debug)]
pub struct ProcessTree {
    /// `None` if the system does not show its processes.
    owner: Option<Process>,
    /// Whether orphans become the owner's children. If not, an orphan is recognised by its process group, or by `last_found`.
    adopts_orphans: bool,
    /// `NAME=VALUE` in the environment of the command. Set if the owner may have died, which hands its children to init.
    variable: Option<String>,
    last_found: Vec<Process>,
    /// See [`Self::keep`].
    kept: Vec<Process>,
}

impl ProcessTree {
    /// The tree of this process. Must be called before the command starts.
    pub fn watch() -> Self {
        Self::new(Os::current_process(), Os::adopt_orphans(), None)
    }

    /// The tree of another process, which has called [`Self::watch`], also after its death. No process outside the tree may have
    /// `variable`.
    pub fn watch_other(owner: Process, variable: String) -> Self {
        Self::new(Some(owner), Os::adopt_orphans(), Some(variable))
    }

    fn new(owner: Option<Process>, adopts_orphans: bool, variable: Option<String>) -> Self {
        Self {
            owner,
            adopts_orphans,
            variable,
            last_found: Vec::new(),
            kept: Vec::new(),
        }
    }

    /// From now on, these processes and the others in their sessions do not count as daemons. Call it before a signal that may
    /// end their parents: a worker behind su(1) has a session of its own, and would then look like a daemon.
    pub fn keep(&mut self, processes: &[Process]) {
        self.kept.extend(processes);
    }

    /// The list is empty if the system does not show its processes. `command` is `None` if its id is unknown, or may be reused.
    pub fn processes_of(&mut self, command: Option<Pid>) -> Vec<Process> {
        self.find(command, &Os::running_processes(), Os::has_variable)
    }

    /// Signals the whole groups of these processes, which also reaches children that have started since the list was made.
    /// Processes of other users cannot be signalled.
    pub fn signal<'a>(&self, processes: impl IntoIterator<Item = &'a Process>, signal: Signal) {
        let mut signalled = BTreeSet::new();
        for process in processes {
            match self.group_in_tree(process) {
                Some(group) if signalled.insert(process.group) => kill_process_group(group, signal),
                Some(_) => continue,
                None => kill_process(process.id, signal),
            }
            .ok();
        }
    }

    /// `None` for the owner's group, which can include the script that started the owner. Also for the groups 0 and 1, because
    /// kill(2) reads them as "my own group" and "every process".
    fn group_in_tree(&self, process: &Process) -> Option<Pid> {
        if process.group <= 1 || process.group == self.owner?.group {
            return None;
        }
        Pid::from_raw(process.group)
    }

    fn find(
        &mut self,
        command: Option<Pid>,
        all: &[Process],
        has_variable: impl Fn(Pid, &str) -> bool,
    ) -> Vec<Process> {
        let Some(owner) = self.owner else {
            return Vec::new();
        };
        let is_reused = all
            .iter()
            .any(|it| it.id == owner.id && !is_same(it, &owner));
        let is_child = |it: &Process| it.parent == owner.id.as_raw_pid() && !is_reused;
        let is_orphan = |it: &Process| {
            command.is_some_and(|id| it.id == id || it.group == id.as_raw_pid())
                || contains(&self.last_found, it)
                || !self.adopts_orphans && is_orphan_of_job(it, owner, all)
                || self
                    .variable
                    .as_ref()
                    .is_some_and(|variable| has_variable(it.id, variable))
        };
        let loses_orphans = !self.adopts_orphans || self.variable.is_some();
        let is_daemon = |it: &Process| {
            Some(it.id) != command
                && it.session != owner.session
                && !shares_session(&self.kept, it, owner)
        };
        // The id of a session can be reused once all its processes have ended.
        let living = all.iter().filter(|it| contains(&self.kept, it));
        let living: Vec<Process> = living.copied().collect();
        let is_kept = |it: &Process| contains(&living, it) || shares_session(&living, it, owner);
        let is_root = |it: &Process| {
            is_kept(it) || !is_daemon(it) && (is_child(it) || loses_orphans && is_orphan(it))
        };
        let others = all.iter().filter(|it| it.id != owner.id);
        let (mut found, mut rest): (Vec<Process>, Vec<Process>) =
            others.partition(|it| is_root(it));
        let mut next = 0;
        while let Some(parent) = found.get(next).map(|it| it.id.as_raw_pid()) {
            found.extend(rest.extract_if(.., |it| it.parent == parent));
            next += 1;
        }
        let stays_kept =
            |it: &&Process| contains(&living, it) || shares_session(&self.kept, it, owner);
        self.kept = found.iter().filter(stays_kept).copied().collect();
        self.last_found.clone_from(&found);
        found
    }
}

fn contains(processes: &[Process], process: &Process) -> bool {
    processes.iter().any(|it| is_same(it, process))
}

/// Whether the process is in the session of one of `processes`, and the command has created that session.
fn shares_session(processes: &[Process], process: &Process, owner: Process) -> bool {
    ![owner.session, 0].contains(&process.session)
        && processes.iter().any(|it| it.session == process.session)
}

fn is_same(one: &Process, other: &Process) -> bool {
    (one.id, one.started) == (other.id, other.started)
}

/// An interactive shell makes the owner the leader of a group. The other programs of a pipeline are in that group too, but their
/// parent is still in the session.
fn is_orphan_of_job(process: &Process, owner: Process, all: &[Process]) -> bool {
    let is_parent = |it: &Process| it.id.as_raw_pid() == process.parent;
    process.group == owner.id.as_raw_pid()
        && !all
            .iter()
            .any(|it| is_parent(it) && it.session == owner.session)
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

    fn in_session(session: i32, id: i32, parent: i32) -> Process {
        Process {
            session,
            ..process(id, parent, session)
        }
    }

    fn tree(adopts_orphans: bool, our_group: i32) -> ProcessTree {
        let ours = process(OURS, SHELL, our_group);
        ProcessTree::new(Some(ours), adopts_orphans, None)
    }

    fn find(tree: &mut ProcessTree, others: &[Process]) -> Vec<i32> {
        let all = [&[process(SHELL, INIT, SHELL), tree.owner.unwrap()], others].concat();
        ids(&tree.find(Pid::from_raw(COMMAND), &all, |_, _| false))
    }

    fn ids(processes: &[Process]) -> Vec<i32> {
        processes.iter().map(|it| it.id.as_raw_pid()).collect()
    }

    #[test]
    fn descendants_are_found_once_and_daemons_are_not() {
        let daemon = in_session(30, 30, OURS);
        let others = [
            process(COMMAND, OURS, COMMAND),
            process(21, COMMAND, COMMAND),
            process(22, 21, 22),
            daemon,
        ];
        for adopts_orphans in [true, false] {
            assert_eq!(
                find(&mut tree(adopts_orphans, SHELL), &others),
                [20, 21, 22]
            );
        }
    }

    #[test]
    fn without_adoption_an_orphan_is_found_by_its_group() {
        let others = [process(21, INIT, COMMAND), process(22, 21, 22)];
        assert_eq!(find(&mut tree(false, SHELL), &others), [21, 22]);
        let (pipeline, orphan) = (process(11, SHELL, OURS), process(21, INIT, OURS));
        assert_eq!(find(&mut tree(false, OURS), &[pipeline, orphan]), [21]);
    }

    #[test]
    fn only_groups_that_the_command_has_made_are_signalled_whole() {
        let tree = tree(true, SHELL);
        let whole = [0, INIT, SHELL, COMMAND, 22]
            .map(|group| tree.group_in_tree(&process(23, COMMAND, group)));
        let whole = whole.map(|it| it.map(Pid::as_raw_pid));
        assert_eq!(whole, [None, None, None, Some(COMMAND), Some(22)]);
    }

    #[test]
    fn orphans_in_the_group_of_a_script_may_be_those_of_another_command() {
        assert!(find(&mut tree(false, SHELL), &[process(21, INIT, SHELL)]).is_empty());
    }

    #[test]
    fn without_adoption_a_process_is_found_again_until_its_id_is_reused() {
        let mut tree = tree(false, SHELL);
        let others = [process(COMMAND, OURS, COMMAND), process(21, COMMAND, 21)];
        assert_eq!(find(&mut tree, &others), [20, 21]);
        let orphan = process(21, INIT, 21);
        assert_eq!(find(&mut tree, &[orphan]), [21]);
        let successor = Process {
            started: 1,
            ..orphan
        };
        assert!(find(&mut tree, &[successor]).is_empty());
    }

    #[test]
    fn a_kept_session_stays_in_the_tree_until_its_id_is_reused() {
        for (adopts_orphans, adopter) in [(true, OURS), (false, INIT)] {
            let mut tree = tree(adopts_orphans, SHELL);
            tree.keep(&[in_session(30, 30, COMMAND), in_session(30, 31, 30)]);
            let [worker, later] = [31, 32].map(|id| in_session(30, id, adopter));
            let daemon = in_session(40, 40, adopter);
            assert_eq!(find(&mut tree, &[worker, later, daemon]), [31, 32]);
            assert_eq!(find(&mut tree, &[later, daemon]), [32]);
            let stranger = Process {
                started: 1,
                ..in_session(30, 30, INIT)
            };
            assert!(find(&mut tree, &[stranger]).is_empty());
        }
    }

    #[test]
    fn after_the_death_of_the_owner_its_orphans_are_found_by_group_and_variable() {
        let owner = process(OURS, SHELL, OURS);
        let mut tree = ProcessTree::new(Some(owner), true, Some("A=b".to_owned()));
        let successor = Process {
            started: 1,
            ..owner
        };
        let strangers = [successor, process(11, OURS, OURS), process(12, INIT, OURS)];
        let job = [
            process(21, INIT, COMMAND),
            process(22, INIT, 22),
            in_session(23, 23, 22),
        ];
        let all = [&strangers[..], &job, &[in_session(30, 30, INIT)]].concat();
        let has_variable = |id: Pid, _: &str| [22, 30].contains(&id.as_raw_pid());
        let found = tree.find(Pid::from_raw(COMMAND), &all, has_variable);
        assert_eq!(ids(&found), [21, 22, 23]);
    }
}
