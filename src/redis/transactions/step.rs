//! The parts of a transaction, and how they run on a copy of the keys. A command outside of `MULTI` is one step.

use std::sync::Arc;

use bytes::Bytes;

use crate::commands::key_commands::{self, Command, Keyless};
use crate::keys::keyspace::{Caller, Keyspace};
use crate::keys::known_key::KnownKeys;
use crate::libraries::redisson;
use crate::lua::interpreter::{self, Budget, BudgetExceeded};
use crate::lua::script_cache::Script;
use crate::protocol::reply::Reply;
use crate::protocol::request::Request;
use sidelock_table::id::LockName;

#[derive(Debug, Clone)]
pub enum Step {
    Command(&'static Command, Request),
    /// A command without keys. The connection runs it after the transaction, and fills in its reply.
    Deferred(Keyless, Request),
    /// A script that cannot run, with its error.
    Failed(Reply),
    Script {
        script: Arc<Script>,
        keys: Vec<Bytes>,
        arguments: Vec<Bytes>,
        is_read_only: bool,
    },
}

impl Step {
    /// The keys that the step names. A script can use others.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let (keys, distance) = match self {
            Self::Command(command, request) => command.keys(&request[1..]),
            Self::Deferred(..) | Self::Failed(_) => (&[][..], 1),
            Self::Script { keys, .. } => (&keys[..], 1),
        };
        keys.iter().step_by(distance)
    }

    /// The arguments of a command, or those of a script after its keys.
    pub fn arguments(&self) -> &[Bytes] {
        match self {
            Self::Command(_, request) => &request[1..],
            Self::Deferred(..) | Self::Failed(_) => &[],
            Self::Script { arguments, .. } => arguments,
        }
    }

    pub fn is_script(&self) -> bool {
        matches!(self, Self::Script { .. })
    }

    /// The steps into which a call of Redisson's watchdog is split. `None` for all other steps.
    pub fn split_renewals(&self) -> Option<Vec<Self>> {
        let Self::Script {
            script,
            keys,
            arguments,
            is_read_only,
        } = self
        else {
            return None;
        };
        let calls = redisson::split_renewals(script, keys, arguments)?;
        let steps = calls.into_iter().map(|(key, arguments)| Self::Script {
            script: script.clone(),
            keys: vec![key],
            arguments,
            is_read_only: *is_read_only,
        });
        Some(steps.collect())
    }

    fn run(&self, keyspace: &mut Keyspace, budget: Budget) -> Result<Reply, BudgetExceeded> {
        Ok(match self {
            Self::Failed(error) => error.clone(),
            Self::Command(command, request) => key_commands::run(keyspace, command, request),
            Self::Deferred(command, request) => {
                if *command == Keyless::Select
                    && let Ok(prefix) = key_commands::parse_database(&request[1])
                {
                    keyspace.select(prefix);
                }
                Reply::Null
            }
            Self::Script {
                script,
                keys,
                arguments,
                is_read_only,
            } => {
                keyspace.is_read_only = *is_read_only;
                let reply = interpreter::run(keyspace, script, keys, arguments, budget);
                keyspace.is_read_only = false;
                reply?
            }
        })
    }
}

/// The locks of the keys that the steps name.
pub fn named_locks(caller: &Caller, steps: &[Step]) -> Vec<LockName> {
    let keys = steps.iter().flat_map(Step::keys);
    keys.filter_map(|key| caller.lock_name(key).ok()).collect()
}

pub fn run_steps(
    mut keyspace: Keyspace,
    steps: &[Step],
    watched: &KnownKeys,
    budget: Budget,
) -> Result<(Keyspace, Vec<Reply>), BudgetExceeded> {
    let mut replies = Vec::with_capacity(steps.len());
    for step in steps {
        keyspace.start_command(watched, step.is_script());
        replies.push(step.run(&mut keyspace, budget)?);
    }
    Ok((keyspace, replies))
}
