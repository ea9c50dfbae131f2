//! The state of a connection, and the commands that need it.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use bytes::Bytes;
use futures::future::BoxFuture;

use super::arguments::unknown_subcommand;
use super::command_span::CommandSpan;
use super::commands::{
    self, Action, Alone, Command, Keyless, OnKeys, Place, parse_integer, syntax_error,
};
use super::executor::{Abort, Executor, KnownKeys, Step};
use super::interpreter;
use super::keyspace::Caller;
use super::listing::Listing;
use super::reply::{Reply, Version};
use super::request::{Request, request_bytes};
use super::script_cache::Script;
use super::server_info::{self, REDIS_VERSION};
use super::waiting::blocking;
use super::waiting::subscriptions::Subscriptions;
use sidelock_config::api_token::ApiToken;
use sidelock_config::limits::REDIS_ARGUMENTS_MAX;
use sidelock_config::watched_file::WatchedFile;
use sidelock_table::durable::key_view::KEYS_MAX;

static LAST_ID: AtomicI64 = AtomicI64::new(0);

pub struct Connection {
    executor: Arc<Executor>,
    listing: Arc<Listing>,
    subscriptions: Subscriptions,
    /// The coming reply to `BLPOP`. Later commands wait for it.
    blocked: Option<BoxFuture<'static, Reply>>,
    /// The client must send this token, if there is one.
    token: Option<Arc<WatchedFile<ApiToken>>>,
    id: i64,
    is_authenticated: bool,
    pub version: Version,
    caller: Caller,
    watched: KnownKeys,
    /// The steps since `MULTI`.
    queued: Option<Queue>,
    /// The client has said goodbye.
    pub is_closing: bool,
}

#[derive(Debug, Default)]
struct Queue {
    steps: Vec<Step>,
    /// Arguments of all steps.
    size: usize,
    /// Their memory, with that of their scripts.
    bytes: usize,
    /// One of the commands was invalid, so none will run.
    has_failed: bool,
}

impl Queue {
    /// A script that an earlier command of the transaction will load.
    fn loaded_script(&self, sha1: &[u8]) -> Option<Arc<Script>> {
        self.steps.iter().find_map(|step| match step {
            Step::Deferred(Keyless::Script, request)
                if request[1].eq_ignore_ascii_case(b"LOAD") =>
            {
                let script = Script::new(request.get(2)?.clone());
                sha1.eq_ignore_ascii_case(script.sha1.as_bytes())
                    .then_some(script)
            }
            _ => None,
        })
    }
}

impl Connection {
    pub fn new(
        executor: Arc<Executor>,
        listing: Arc<Listing>,
        token: Option<Arc<WatchedFile<ApiToken>>>,
    ) -> Self {
        Self {
            subscriptions: Subscriptions::new(executor.watchers.clone()),
            caller: Caller {
                finished_unlocks: executor.finished_unlocks.clone(),
                ..Caller::default()
            },
            executor,
            listing,
            blocked: None,
            is_authenticated: token.is_none(),
            token,
            id: LAST_ID.fetch_add(1, Ordering::Relaxed) + 1,
            version: Version::default(),

            watched: KnownKeys::new(),
            queued: None,
            is_closing: false,
        }
    }

    /// An estimate of what the connection keeps between commands, without its subscriptions.
    pub fn memory_bytes(&self) -> usize {
        let watched = self
            .watched
            .iter()
            .map(|(lock, key)| key.memory_bytes(lock));
        let queued = self.queued.as_ref().map_or(0, |queue| queue.bytes);
        queued + watched.sum::<usize>() + self.caller.name.len()
    }

    pub fn is_blocked(&self) -> bool {
        self.blocked.is_some()
    }

    /// Waits for a message, or for the reply to `BLPOP`. Dropping the future loses nothing.
    pub async fn next_wake_up(&mut self) -> Reply {
        let Some(blocked) = &mut self.blocked else {
            return self.subscriptions.next_message().await;
        };
        let reply = tokio::select! {
            reply = blocked => reply,
            message = self.subscriptions.next_message() => return message,
        };
        self.blocked = None;
        reply
    }

    /// Runs a request.
    pub async fn answer(&mut self, request: Request) -> Reply {
        let command = match commands::find(&request, Place::Connections) {
            Ok(command) => command,
            Err(_) if request[0].eq_ignore_ascii_case(b"EXEC") => {
                self.queued = None;
                self.watched.clear();
                let error = Reply::Error("EXECABORT EXEC takes no arguments".to_owned());
                self.count("EXEC", &error);
                return error;
            }
            Err(error) => {
                if let Some(queue) = &mut self.queued {
                    queue.has_failed = true;
                }
                self.count("unknown", &error);
                return error;
            }
        };
        let is_queued = self.queued.is_some() && command.action != Action::Exec;
        self.caller.span =
            CommandSpan::begin(command.name, is_queued || command.action.is_routine());
        let reply = self.run(command, request).await;
        let reply = reply.unwrap_or_else(|error| error);
        if let (Some(span), Reply::Error(text)) = (self.caller.span.take(), &reply) {
            span.set_error(error_code(text));
        }
        self.count(command.name, &reply);
        reply
    }

    fn count(&self, command: &'static str, reply: &Reply) {
        let outcome = match reply {
            Reply::Error(_) => "error",
            Reply::Null | Reply::NullArray => "null",
            _ => "ok",
        };
        let metrics = self.executor.sidecar.metrics();
        metrics.record_redis_command(command, outcome);
    }

    async fn run(&mut self, command: &'static Command, request: Request) -> Result<Reply, Reply> {
        let arguments = &request[1..];
        if !self.is_authenticated
            && !matches!(
                command.action,
                Action::Keyless(Keyless::Auth | Keyless::Hello) | Action::Quit
            )
        {
            return Err(Reply::Error("NOAUTH Authentication required.".to_owned()));
        }
        // In RESP2, a client could not tell other replies from messages.
        let is_subscriber = self.version == Version::Resp2 && !self.subscriptions.is_empty();
        let name = command.name;
        match command.action {
            Action::Quit => self.is_closing = true,
            Action::Alone(action @ (Alone::Subscribe | Alone::Unsubscribe)) => {
                return self.run_alone(action, name, arguments).await;
            }
            Action::OnKeys(OnKeys::Ping) if is_subscriber => {
                let text = arguments.first().cloned().unwrap_or_default();
                return Ok(Reply::Array(vec![Reply::text("pong"), Reply::Bulk(text)]));
            }
            _ if is_subscriber => {
                return Err(Reply::error(format_args!(
                    "Can't execute '{name}': a subscriber can only send (P)SUBSCRIBE, (P)UNSUBSCRIBE, PING and QUIT"
                )));
            }
            Action::Alone(action) => return self.run_alone(action, name, arguments).await,
            Action::Watch => self.watch(arguments).await?,
            Action::Multi if self.queued.is_some() => {
                return Err(Reply::error("MULTI calls can not be nested"));
            }
            Action::Multi => self.queued = Some(Queue::default()),
            Action::Discard => {
                self.take_queue("DISCARD")?;
                self.watched.clear();
            }
            Action::Exec => return self.execute_queue().await,
            Action::OnKeys(_) | Action::Keyless(_) | Action::Eval | Action::EvalSha => {
                return self.run_step(command, request).await;
            }
        }
        Ok(Reply::OK)
    }

    /// Runs a command that cannot be part of a transaction.
    async fn run_alone(
        &mut self,
        action: Alone,
        name: &str,
        arguments: &[Bytes],
    ) -> Result<Reply, Reply> {
        if let Some(queue) = &mut self.queued {
            queue.has_failed = true;
            return Err(Reply::unsupported(format_args!(
                "{name} inside MULTI is not allowed"
            )));
        }
        let (caller, executor) = (&self.caller, &self.executor);
        match action {
            Alone::Scan => self.listing.scan(&caller.prefix, arguments).await,
            Alone::Keys => self.listing.keys(&caller.prefix, &arguments[0]).await,
            Alone::BlPop => {
                let places = &executor.blocked_clients;
                self.blocked = Some(blocking::block(
                    &executor.watchers,
                    places,
                    caller,
                    arguments,
                )?);
                Ok(Reply::Several(Vec::new()))
            }
            Alone::Subscribe => self.subscriptions.subscribe(caller, name, arguments),
            Alone::Unsubscribe => Ok(self.subscriptions.unsubscribe(name, arguments)),
        }
    }

    /// Runs a command without keys.
    fn run_keyless(&mut self, command: Keyless, arguments: &[Bytes]) -> Result<Reply, Reply> {
        match command {
            Keyless::Auth => self.authenticate(&arguments[arguments.len() - 1])?,
            Keyless::Hello => return self.greet(arguments),
            Keyless::Select => self.caller.prefix = commands::parse_database(&arguments[0])?,
            Keyless::Client => return self.describe_client(arguments),
            Keyless::Command => return Ok(server_info::describe_commands(arguments)),
            Keyless::Info => return Ok(server_info::info(arguments)),
            Keyless::Script => return self.manage_scripts(arguments),
            Keyless::Unwatch => self.watched.clear(),
        }
        Ok(Reply::OK)
    }

    /// Runs a command, now or with `EXEC`.
    async fn run_step(
        &mut self,
        command: &'static Command,
        mut request: Request,
    ) -> Result<Reply, Reply> {
        if self.queued.is_some() {
            // Otherwise each argument would keep a whole buffer of the connection alive.
            request = request
                .iter()
                .map(|it| Bytes::copy_from_slice(it))
                .collect();
        }
        let (size, bytes) = (request.len(), request_bytes(&request));
        let step = self.step(command, request);
        if let Some(queue) = &mut self.queued {
            queue.bytes += match &step {
                Ok(Step::Script { script, .. }) => bytes + script.text.len(),
                Ok(_) | Err(_) => bytes,
            };
            queue.size += size;
            queue.has_failed |= queue.size > REDIS_ARGUMENTS_MAX;
            queue.steps.push(step.unwrap_or_else(Step::Failed));
            return match queue.size > REDIS_ARGUMENTS_MAX {
                true => {
                    (queue.steps, queue.bytes) = (Vec::new(), 0);
                    Err(Reply::error("the transaction has too many arguments"))
                }
                false => Ok(Reply::status("QUEUED")),
            };
        }
        let step = step?;
        if let Step::Deferred(command, request) = &step {
            return self.run_keyless(*command, &request[1..]);
        }
        if let Some(span) = &self.caller.span
            && let Some(key) = step.first_key()
        {
            span.set_key(key);
        }
        self.executor.run_one(&self.caller, step).await
    }

    fn load_script(&self, text: &Bytes) -> Result<Arc<Script>, Reply> {
        let script = Script::new(text.clone());
        let is_known = self
            .executor
            .scripts()
            .get(script.sha1.as_bytes())
            .is_some();
        if !is_known {
            interpreter::check(&script)?;
            let own_copy = Script::new(Bytes::copy_from_slice(text));
            self.executor.scripts().insert(own_copy);
        }
        Ok(script)
    }

    fn step(&self, command: &'static Command, request: Request) -> Result<Step, Reply> {
        let script = match command.action {
            Action::Eval => self.load_script(&request[1])?,
            Action::EvalSha => {
                let script = self.executor.scripts().get(&request[1]);
                let script = script.or_else(|| self.queued.as_ref()?.loaded_script(&request[1]));
                script.ok_or_else(|| {
                    Reply::Error("NOSCRIPT No matching script. Please use EVAL.".to_owned())
                })?
            }
            Action::Keyless(action) => return Ok(Step::Deferred(action, request)),
            Action::OnKeys(_) => return Ok(Step::Command(command, request)),
            Action::Alone(_)
            | Action::Watch
            | Action::Multi
            | Action::Exec
            | Action::Discard
            | Action::Quit => unreachable!("{} runs at once", command.name),
        };
        let count = usize::try_from(parse_integer(&request[2])?);
        let count = count.map_err(|_| Reply::error("Number of keys can't be negative"))?;
        let rest = &request[3..];
        if count > rest.len() {
            let text = "Number of keys can't be greater than number of args";
            return Err(Reply::error(text));
        }
        Ok(Step::Script {
            script,
            keys: rest[..count].to_vec(),
            arguments: rest[count..].to_vec(),
        })
    }

    async fn execute_queue(&mut self) -> Result<Reply, Reply> {
        let queue = self.take_queue("EXEC")?;
        let watched = std::mem::take(&mut self.watched);
        if queue.has_failed {
            let text = "EXECABORT Transaction discarded because of previous errors.";
            return Err(Reply::Error(text.to_owned()));
        }
        let steps: Arc<[Step]> = queue.steps.into();
        match self.executor.run(&self.caller, &steps, &watched).await {
            Ok(mut replies) => {
                for (step, reply) in steps.iter().zip(&mut replies) {
                    if let Step::Deferred(command, request) = step {
                        let result = self.run_keyless(*command, &request[1..]);
                        *reply = result.unwrap_or_else(|error| error);
                    }
                }
                Ok(Reply::Array(replies))
            }
            Err(Abort::WatchedChanged) => Ok(Reply::NullArray),
            Err(Abort::Failed(error)) => Err(error),
        }
    }

    fn take_queue(&mut self, command: &str) -> Result<Queue, Reply> {
        let queue = self.queued.take();
        queue.ok_or_else(|| Reply::error(format_args!("{command} without MULTI")))
    }

    async fn watch(&mut self, keys: &[Bytes]) -> Result<(), Reply> {
        if self.queued.is_some() {
            return Err(Reply::error("WATCH inside MULTI is not allowed"));
        }
        let names = keys.iter().map(|key| self.caller.lock_name(key));
        let names: Vec<_> = names.collect::<Result<_, _>>()?;
        let new = names.iter();
        let new = new.filter(|name| !self.watched.contains_key(*name)).count();
        if self.watched.len() + new > KEYS_MAX {
            let text = format_args!("a client can watch at most {KEYS_MAX} keys");
            return Err(Reply::error(text));
        }
        for (name, key) in self.executor.read(names).await? {
            self.watched.entry(name).or_insert(key);
        }
        Ok(())
    }

    /// If no token is needed, any password is accepted, so that clients of a Redis server with a password can stay as they
    /// are.
    fn authenticate(&mut self, password: &[u8]) -> Result<(), Reply> {
        let token = self.token.as_ref();
        let is_right = token.is_none_or(|token| token.current().matches(password));
        if !is_right {
            let text = "WRONGPASS invalid username-password pair or user is disabled.";
            return Err(Reply::Error(text.to_owned()));
        }
        self.is_authenticated = true;
        Ok(())
    }

    fn greet(&mut self, arguments: &[Bytes]) -> Result<Reply, Reply> {
        let mut version = self.version;
        let mut name = None;
        let mut arguments = arguments.iter();
        if let Some(number) = arguments.next() {
            version = match &number[..] {
                b"2" => Version::Resp2,
                b"3" => Version::Resp3,
                _ => {
                    let text = "NOPROTO unsupported protocol version";
                    return Err(Reply::Error(text.to_owned()));
                }
            };
        }
        while let Some(option) = arguments.next() {
            let value = arguments.next().ok_or_else(syntax_error)?;
            match option.to_ascii_uppercase().as_slice() {
                b"AUTH" => {
                    let password = arguments.next().ok_or_else(syntax_error)?;
                    self.authenticate(password)?;
                }
                b"SETNAME" => name = Some(parse_client_name(value)?),
                _ => return Err(syntax_error()),
            }
        }
        if !self.is_authenticated {
            let text = "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> \
                        option can be used to authenticate the client and select the RESP protocol version at the same time";
            return Err(Reply::Error(text.to_owned()));
        }
        self.version = version;
        self.caller.name = name.unwrap_or_else(|| self.caller.name.clone());
        let protocol = match version {
            Version::Resp2 => 2,
            Version::Resp3 => 3,
        };
        let fields = [
            ("server", Reply::text("redis")),
            ("version", Reply::text(REDIS_VERSION)),
            ("proto", Reply::Integer(protocol)),
            ("id", Reply::Integer(self.id)),
            ("mode", Reply::text("standalone")),
            ("role", Reply::text("master")),
            ("modules", Reply::Array(Vec::new())),
        ];
        Ok(Reply::Map(
            fields
                .map(|(name, value)| (Reply::text(name), value))
                .into(),
        ))
    }

    fn describe_client(&mut self, arguments: &[Bytes]) -> Result<Reply, Reply> {
        let subcommand = arguments[0].to_ascii_uppercase();
        Ok(match (subcommand.as_slice(), &arguments[1..]) {
            (b"ID", []) => Reply::Integer(self.id),
            (b"GETNAME", []) => match self.caller.name.is_empty() {
                true => Reply::Null,
                false => Reply::text(&*self.caller.name),
            },
            (b"SETNAME", [name]) => {
                self.caller.name = parse_client_name(name)?;
                Reply::OK
            }
            (b"SETINFO", [_, _]) => Reply::OK,
            _ => return Err(unknown_subcommand("CLIENT", &arguments[0])),
        })
    }

    fn manage_scripts(&self, arguments: &[Bytes]) -> Result<Reply, Reply> {
        let subcommand = arguments[0].to_ascii_uppercase();
        Ok(match (subcommand.as_slice(), &arguments[1..]) {
            (b"LOAD", [text]) => Reply::text(&self.load_script(text)?.sha1),
            (b"EXISTS", names @ [_, ..]) => {
                let exists = |sha1: &Bytes| self.executor.scripts().get(sha1).is_some();
                let found = names.iter().map(|sha1| Reply::Integer(exists(sha1).into()));
                Reply::Array(found.collect())
            }
            (b"FLUSH", [mode]) if !matches!(&mode.to_ascii_uppercase()[..], b"SYNC" | b"ASYNC") => {
                return Err(syntax_error());
            }
            (b"FLUSH", [] | [_]) => {
                self.executor.scripts().clear();
                Reply::OK
            }
            _ => return Err(unknown_subcommand("SCRIPT", &arguments[0])),
        })
    }
}

impl Step {
    fn first_key(&self) -> Option<&Bytes> {
        match self {
            Self::Command(command, _)
                if matches!(command.action, Action::OnKeys(OnKeys::Ping | OnKeys::Echo)) =>
            {
                None
            }
            Self::Command(_, request) => request.get(1),
            Self::Deferred(..) | Self::Failed(_) => None,
            Self::Script { keys, .. } => keys.first(),
        }
    }
}

/// The first word of an error, for traces. The rest can quote values, and scripts can choose the first word too.
fn error_code(text: &str) -> &'static str {
    let codes = [
        "CROSSSLOT",
        "EXECABORT",
        "NOAUTH",
        "NOPERM",
        "NOPROTO",
        "NOQUORUM",
        "NOSCRIPT",
        "OOM",
        "TRYAGAIN",
        "WRONGPASS",
        "WRONGTYPE",
    ];
    let code = codes.into_iter().find(|code| text.starts_with(code));
    code.unwrap_or("ERR")
}

fn parse_client_name(name: &[u8]) -> Result<Arc<str>, Reply> {
    let text = std::str::from_utf8(name).ok();
    let text = text.filter(|text| text.bytes().all(|byte| byte.is_ascii_graphic()));
    let text = text.map(Into::into);
    text.ok_or_else(|| {
        Reply::error("Client names cannot contain spaces, newlines or special characters.")
    })
}
