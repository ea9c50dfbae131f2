//! `EVAL`, `EVALSHA` and `SCRIPT`: finds the script that a command means.

use std::sync::Arc;

use bytes::Bytes;

use super::interpreter;
use super::script_cache::Script;
use crate::commands::key_commands::ScriptCall;
use crate::connections::multi::Queue;
use crate::libraries::redisson;
use crate::protocol::arguments::{parse_integer, syntax_error, unknown_subcommand};
use crate::protocol::reply::Reply;
use crate::transactions::executor::Executor;
use crate::transactions::step::Step;

/// `queued` is the transaction to which the step will belong.
pub fn step(
    executor: &Executor,
    queued: Option<&Queue>,
    call: ScriptCall,
    arguments: &[Bytes],
) -> Result<Step, Reply> {
    let script = match call.is_by_checksum {
        true => {
            let script = executor.scripts().get(&arguments[0]);
            let script = script.or_else(|| queued?.loaded_script(&arguments[0]));
            script.ok_or_else(|| {
                Reply::Error("NOSCRIPT No matching script. Please use EVAL.".to_owned())
            })?
        }
        false => load(executor, &arguments[0])?,
    };
    let count = usize::try_from(parse_integer(&arguments[1])?);
    let count = count.map_err(|_| Reply::error("Number of keys can't be negative"))?;
    let (keys, arguments) = arguments[2..]
        .split_at_checked(count)
        .ok_or_else(|| Reply::error("Number of keys can't be greater than number of args"))?;
    Ok(Step::Script {
        script,
        keys: keys.to_vec(),
        arguments: arguments.to_vec(),
        is_read_only: call.is_read_only,
    })
}

fn load(executor: &Executor, text: &Bytes) -> Result<Arc<Script>, Reply> {
    let script = Script::new(text.clone());
    let is_known = executor.scripts().get(script.sha1.as_bytes()).is_some();
    if !is_known {
        redisson::check_script(&script)?;
        interpreter::check(&script)?;
        let own_copy = Script::new(Bytes::copy_from_slice(text));
        executor.scripts().insert(own_copy);
    }
    Ok(script)
}

/// Runs `SCRIPT`.
pub fn manage(executor: &Executor, arguments: &[Bytes]) -> Result<Reply, Reply> {
    let subcommand = arguments[0].to_ascii_uppercase();
    Ok(match (subcommand.as_slice(), &arguments[1..]) {
        (b"LOAD", [text]) => Reply::text(&load(executor, text)?.sha1),
        (b"EXISTS", names @ [_, ..]) => {
            let exists = |sha1: &Bytes| executor.scripts().get(sha1).is_some();
            let found = names.iter().map(|sha1| Reply::Integer(exists(sha1).into()));
            Reply::Array(found.collect())
        }
        (b"FLUSH", [mode]) if !matches!(&mode.to_ascii_uppercase()[..], b"SYNC" | b"ASYNC") => {
            return Err(syntax_error());
        }
        (b"FLUSH", [] | [_]) => {
            executor.scripts().clear();
            Reply::OK
        }
        _ => return Err(unknown_subcommand("SCRIPT", &arguments[0])),
    })
}
