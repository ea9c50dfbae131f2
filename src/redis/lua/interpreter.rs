//! Runs Lua scripts on a copy of the keys. So a script can be stopped at any time, and can run again.
//!
//! Each thread has an interpreter of its own. The library forbids nothing by itself: `prelude.lua` chooses what scripts get.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use mlua::chunk::ChunkMode;
use mlua::{
    Error, Function, HookTriggers, Lua, LuaOptions, LuaString, StdLib, Table, Value, Variadic,
    VmState,
};

use super::lua_values::{from_lua, to_lua};
use super::script_cache::{Script, sha1_hex};
use crate::commands::key_commands::{self, Place};
use crate::commands::server_info::REDIS_VERSION;
use crate::keys::keyspace::Keyspace;
use crate::protocol::reply::Reply;
use sidelock_platform::clock::{BootClock, Clock};

/// Compiled scripts that a thread remembers. Apps have a few.
const COMPILED_MAX: usize = 128;
/// Bytes of their texts. Compiled, a text can take several times as much.
const COMPILED_TEXT_BYTES_MAX: usize = 256 * 1_024;
/// Lua instructions between two looks at the clock. Scripts of lock libraries have fewer.
const INSTRUCTIONS_BETWEEN_CHECKS: u32 = 1_000;

/// How much a script may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Budget {
    /// Enough for all scripts of lock libraries. A script that needs more must not keep other clients waiting.
    Small,
    Large,
}

impl Budget {
    fn time(self) -> Duration {
        match self {
            Self::Small => Duration::ZERO,
            Self::Large => Duration::from_millis(250),
        }
    }

    /// Memory besides that of the interpreter, in bytes.
    fn memory(self) -> usize {
        match self {
            Self::Small => 128 * 1_024,
            Self::Large => 4 * 1_024 * 1_024,
        }
    }
}

/// The script needs more than its budget.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the script takes too long or needs too much memory")]
pub struct BudgetExceeded;

/// An error reply of a command, as an error of the script.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct CommandError(String);

thread_local! {
    static INTERPRETER: RefCell<Option<Interpreter>> = const { RefCell::new(None) };
}

/// Runs a script with these keys and arguments.
///
/// # Errors
/// The budget does not suffice. The keyspace is then of no use.
pub fn run(
    keyspace: &mut Keyspace,
    script: &Script,
    keys: &[Bytes],
    arguments: &[Bytes],
    budget: Budget,
) -> Result<Reply, BudgetExceeded> {
    let mut finished = Ok(());
    let reply = keyspace.run_script(keys, |keyspace| {
        let result = with_interpreter(|interpreter| {
            interpreter.run(keyspace, script, keys, arguments, budget)
        });
        result.unwrap_or_else(|exceeded| {
            finished = Err(exceeded);
            Reply::Null
        })
    });
    finished.map(|()| reply)
}

/// Checks the syntax of a script.
///
/// # Errors
/// An error reply that names the problem.
pub fn check(script: &Script) -> Result<(), Reply> {
    let compiled = with_interpreter(|interpreter| {
        interpreter
            .compile(script, Budget::Large)
            .map(|_| Reply::OK)
    });
    match compiled {
        Ok(error @ Reply::Error(_)) => Err(error),
        Ok(_) => Ok(()),
        Err(error) => Err(Reply::error(error)),
    }
}

/// Uses the interpreter of this thread. An error of the script is a reply, too.
fn with_interpreter(
    run: impl FnOnce(&mut Interpreter) -> Result<Reply, Error>,
) -> Result<Reply, BudgetExceeded> {
    INTERPRETER.with_borrow_mut(|interpreter| {
        let result = match interpreter {
            Some(interpreter) => run(interpreter),
            None => Interpreter::new().and_then(|new| run(interpreter.insert(new))),
        };
        result.or_else(|error| match find_cause(&error) {
            Cause::Budget => {
                // Its memory may be full of garbage.
                *interpreter = None;
                Err(BudgetExceeded)
            }
            Cause::Command(text) => Ok(Reply::Error(text)),
            Cause::Script(text) => Ok(Reply::error(text)),
        })
    })
}

struct Interpreter {
    lua: Lua,
    /// The globals of scripts.
    globals: Table,
    compiled: HashMap<String, Function>,
    compiled_text_bytes: usize,
    /// The keys of the script that runs.
    keyspace: Rc<RefCell<Option<Keyspace>>>,
}

impl Interpreter {
    fn new() -> Result<Self, Error> {
        let libraries = StdLib::STRING | StdLib::TABLE | StdLib::MATH;
        let lua = Lua::new_with(libraries, LuaOptions::default())?;
        let keyspace: Rc<RefCell<Option<Keyspace>>> = Rc::default();
        let strings: Table = lua.globals().get("string")?;
        let (for_calls, format) = (keyspace.clone(), strings.get::<Function>("format")?);
        let call =
            lua.create_function(move |lua, arguments: Variadic<Value>| {
                match call_command(&format, &for_calls, &arguments)? {
                    Reply::Error(text) => Err(Error::external(CommandError(text))),
                    reply => to_lua(lua, &reply),
                }
            })?;
        let (for_calls, format) = (keyspace.clone(), strings.get::<Function>("format")?);
        let protected_call = lua.create_function(move |lua, arguments: Variadic<Value>| {
            to_lua(lua, &call_command(&format, &for_calls, &arguments)?)
        })?;
        let raise = lua.create_function(|_, text: String| -> Result<(), Error> {
            Err(Error::external(CommandError(text)))
        })?;
        let sha1hex = lua.create_function(|_, text: LuaString| Ok(sha1_hex(&text.as_bytes())))?;
        let prelude = lua.load(include_str!("prelude.lua"));
        let globals = prelude.call((call, protected_call, raise, sha1hex, REDIS_VERSION))?;
        Ok(Self {
            lua,
            globals,
            compiled: HashMap::new(),
            compiled_text_bytes: 0,
            keyspace,
        })
    }

    /// Scripts stop when they have used up the budget from now on.
    fn limit(&self, budget: Budget) -> Result<(), Error> {
        let lua = &self.lua;
        lua.set_memory_limit(lua.used_memory() + budget.memory())?;
        let deadline = BootClock.now() + budget.time();
        let triggers = HookTriggers::new().every_nth_instruction(INSTRUCTIONS_BETWEEN_CHECKS);
        lua.set_hook(triggers, move |_, _| match BootClock.now() < deadline {
            true => Ok(VmState::Continue),
            false => Err(Error::external(BudgetExceeded)),
        })
    }

    fn compile(&mut self, script: &Script, budget: Budget) -> Result<Function, Error> {
        if let Some(function) = self.compiled.get(&script.sha1) {
            return Ok(function.clone());
        }
        self.limit(budget)?;
        let text = script
            .text
            .strip_prefix(b"#!lua")
            .filter(|rest| rest.starts_with(b"\n"));
        let text = text.unwrap_or(&script.text);
        if text.starts_with(b"#!") {
            return Err(Error::runtime(
                "Sidelock accepts `#!lua` only without flags",
            ));
        }
        // Bytecode could do anything.
        let chunk = self.lua.load(text).set_mode(ChunkMode::Text);
        let function = chunk.set_name("@user_script").into_function()?;
        if self.compiled.len() >= COMPILED_MAX
            || self.compiled_text_bytes >= COMPILED_TEXT_BYTES_MAX
        {
            self.compiled.clear();
            self.compiled_text_bytes = 0;
        }
        self.compiled_text_bytes += text.len();
        let sha1 = script.sha1.clone();
        self.compiled.insert(sha1, function.clone());
        Ok(function)
    }

    fn run(
        &mut self,
        keyspace: &mut Keyspace,
        script: &Script,
        keys: &[Bytes],
        arguments: &[Bytes],
        budget: Budget,
    ) -> Result<Reply, Error> {
        let function = self.compile(script, budget)?;
        let lua = &self.lua;
        // With a limit, each value takes much longer to create. These are no larger than the client's request.
        lua.set_memory_limit(0)?;
        let strings = |texts: &[Bytes]| {
            let texts = texts.iter().map(|text| lua.create_string(text));
            lua.create_sequence_from(texts.collect::<Result<Vec<_>, _>>()?)
        };
        // Only what the script itself sets here ends with it.
        let environment = lua.create_table()?;
        environment.raw_set("KEYS", strings(keys)?)?;
        environment.raw_set("ARGV", strings(arguments)?)?;
        environment.set_metatable(self.globals.metatable())?;
        function.set_environment(environment)?;

        self.limit(budget)?;
        self.keyspace.replace(Some(std::mem::take(keyspace)));
        let result = function.call::<Value>(());
        if let Some(after) = self.keyspace.take() {
            *keyspace = after;
        }
        from_lua(&result?)
    }
}

/// `format` is `string.format`, which prints numbers as Redis does.
fn call_command(
    format: &Function,
    keyspace: &RefCell<Option<Keyspace>>,
    arguments: &[Value],
) -> Result<Reply, Error> {
    let texts = arguments.iter().map(|argument| match argument {
        Value::String(text) => Some(Bytes::copy_from_slice(&text.as_bytes())),
        Value::Integer(number) => Some(number.to_string().into()),
        Value::Number(number) => format
            .call::<String>(("%.17g", *number))
            .ok()
            .map(Bytes::from),
        _ => None,
    });
    let request: Option<Vec<Bytes>> = texts.collect();
    let Some(request) = request.filter(|request| !request.is_empty()) else {
        return Ok(Reply::error(
            "Lua redis lib command arguments must be strings or integers",
        ));
    };
    let mut keyspace = keyspace.borrow_mut();
    let keyspace = keyspace.as_mut().expect("a script runs");
    Ok(match key_commands::find(&request, Place::Scripts) {
        Ok(command) => key_commands::run(keyspace, command, &request),
        Err(error) => error,
    })
}

/// Why a script has failed.
enum Cause {
    Budget,
    /// The error reply of a command.
    Command(String),
    Script(String),
}

fn find_cause(error: &Error) -> Cause {
    match error {
        Error::CallbackError { cause, .. } | Error::WithContext { cause, .. } => find_cause(cause),
        Error::MemoryError(_) => Cause::Budget,
        Error::ExternalError(error) if error.is::<BudgetExceeded>() => Cause::Budget,
        Error::ExternalError(error) => match error.downcast_ref::<CommandError>() {
            Some(CommandError(text)) => Cause::Command(text.clone()),
            None => Cause::Script(error.to_string()),
        },
        // Without the stack trace.
        Error::RuntimeError(text) | Error::SyntaxError { message: text, .. } => {
            let line = text.lines().next().unwrap_or_default();
            Cause::Script(format!("Error running script: {line}"))
        }
        error => Cause::Script(error.to_string()),
    }
}
