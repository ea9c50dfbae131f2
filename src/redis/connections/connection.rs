//! The state of a connection, and the commands that need it.
//!
//! A command changes this state when it arrives. Its work on keys runs beside that of the commands before and after it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt};

use super::multi::{Queue, Watched};
use crate::commands::key_commands::{
    self, Action, Alone, Command, Keyless, OnKeys, Place, syntax_error,
};
use crate::commands::listing::Listing;
use crate::commands::server_info::{self, REDIS_VERSION};
use crate::keys::keyspace::Caller;
use crate::lua::script_call;
use crate::pipeline::replies::ReplyQueue;
use crate::pipeline::ticket::CommandOrder;
use crate::protocol::arguments::unknown_subcommand;
use crate::protocol::reply::{Reply, Version};
use crate::protocol::request::{Request, request_bytes};
use crate::reports::command_span::CommandSpan;
use crate::reports::refusals::{self, Refusal};
use crate::reports::{client_modes, reply_recorder};
use crate::transactions::executor::{Abort, Executor};
use crate::transactions::step::{Step, named_locks};
use crate::waiting::blocking;
use crate::waiting::subscriptions::Subscriptions;
use sidelock_config::api_token::ApiToken;
use sidelock_config::limits::VALUE_BYTES_MAX;
use sidelock_config::watched_file::WatchedFile;

/// Longer library names are truncated.
const LIBRARY_BYTES_MAX: usize = 64;
/// A usual page of `SCAN`. `KEYS` reserves its own memory.
const LISTING_BYTES: usize = 64 * 1_024;

static LAST_ID: AtomicI64 = AtomicI64::new(0);

pub struct Connection {
    executor: Arc<Executor>,
    listing: Arc<Listing>,
    subscriptions: Subscriptions,
    order: CommandOrder,
    barrier: Option<Barrier>,
    /// The client must send this token, if there is one.
    token: Option<Arc<WatchedFile<ApiToken>>>,
    id: i64,
    is_authenticated: bool,
    version: Version,
    caller: Caller,
    watched: Watched,
    queued: Option<Queue>,
    is_closing: bool,
}

/// A command that must finish before any later one starts.
enum Barrier {
    BlPop(BoxFuture<'static, Reply>),
    /// A transaction with commands such as `SELECT`. Its outcome decides what the later commands mean.
    Exec {
        steps: Arc<[Step]>,
        bytes: usize,
        outcome: BoxFuture<'static, Result<Vec<Reply>, Abort>>,
    },
}

/// Where the reply to a command comes from.
enum Started {
    Reply(Reply),
    /// With the memory of its arguments and values.
    Running(BoxFuture<'static, Reply>, usize),
    /// From [`Barrier::Exec`], which keeps the command's span.
    Barrier,
}

impl Connection {
    pub fn new(
        executor: Arc<Executor>,
        listing: Arc<Listing>,
        token: Option<Arc<WatchedFile<ApiToken>>>,
        address: Option<SocketAddr>,
    ) -> Self {
        Self {
            subscriptions: Subscriptions::new(executor.watchers.clone()),
            caller: Caller {
                address,
                finished_unlocks: executor.finished_unlocks.clone(),
                ..Caller::default()
            },
            executor,
            listing,
            order: CommandOrder::default(),
            barrier: None,
            is_authenticated: token.is_none(),
            token,
            id: LAST_ID.fetch_add(1, Ordering::Relaxed) + 1,
            version: Version::default(),
            watched: Watched::default(),
            queued: None,
            is_closing: false,
        }
    }

    pub fn version(&self) -> Version {
        self.version
    }

    /// An estimate of what the connection keeps between commands, without its subscriptions.
    pub fn memory_bytes(&self) -> usize {
        let queued = match (&self.barrier, &self.queued) {
            (Some(Barrier::Exec { bytes, .. }), _) | (_, Some(Queue { bytes, .. })) => *bytes,
            _ => 0,
        };
        queued + self.watched.memory_bytes() + self.caller.name.len()
    }

    pub fn accepts_commands(&self) -> bool {
        !self.is_closing && self.barrier.is_none()
    }

    /// Whether the client waits in `BLPOP`.
    pub fn is_blocked(&self) -> bool {
        matches!(self.barrier, Some(Barrier::BlPop(_)))
    }

    /// Accepts no more commands, and ends a wait in `BLPOP`.
    pub fn close(&mut self) {
        self.is_closing = true;
        self.barrier.take_if(|it| matches!(it, Barrier::BlPop(_)));
    }

    /// Whether [`Self::next_wake_up`] owes no reply, and no command will follow.
    pub fn is_closed(&self) -> bool {
        self.is_closing && self.barrier.is_none()
    }

    /// Waits for a message, or for the reply to a command that holds back the later ones. Dropping the future loses nothing.
    pub async fn next_wake_up(&mut self, has_room_for_message: bool) -> Reply {
        let wants_message = has_room_for_message && !self.is_closing;
        let reply = match &mut self.barrier {
            None if wants_message => return self.subscriptions.next_message().await,
            None => std::future::pending().await,
            Some(Barrier::BlPop(reply)) => tokio::select! {
                reply = reply => reply,
                message = self.subscriptions.next_message(), if wants_message => return message,
            },
            Some(Barrier::Exec { steps, outcome, .. }) => {
                let (steps, outcome) = (steps.clone(), outcome.await);
                self.finish_barrier_exec(&steps, outcome)
            }
        };
        self.barrier = None;
        reply
    }

    /// Starts a request. Its reply gets the next place in the queue.
    pub fn start(&mut self, request: Request, replies: &mut ReplyQueue) {
        let command = match key_commands::find(&request, Place::Connections) {
            Ok(command) => command,
            Err(error) => return replies.push_reply(&self.refuse(&request, error), self.version),
        };
        let is_queued = self.queued.is_some() && command.action != Action::Exec;
        self.caller.span =
            CommandSpan::begin(command.name, is_queued || command.action.is_routine());
        match self
            .dispatch(command, request)
            .unwrap_or_else(Started::Reply)
        {
            Started::Reply(reply) => {
                reply_recorder::record(&self.executor, &self.caller, command.name, &reply);
                replies.push_reply(&reply, self.version);
            }
            Started::Running(reply, bytes) => replies.push_command(reply, self.version, bytes),
            Started::Barrier => return,
        }
        self.caller.span = None;
    }

    /// The request is not a command that Sidelock has, or has the wrong number of arguments.
    fn refuse(&mut self, request: &Request, error: Reply) -> Reply {
        if request[0].eq_ignore_ascii_case(b"EXEC") {
            (self.queued, self.watched) = (None, Watched::default());
            let error = Reply::Error("EXECABORT EXEC takes no arguments".to_owned());
            reply_recorder::count(&self.executor, "EXEC", &error);
            return error;
        }
        if let Some(queue) = &mut self.queued {
            queue.has_failed = true;
        }
        reply_recorder::count(&self.executor, "unknown", &error);
        let name = refusals::unsupported_name(&request[0]);
        let error = client_modes::error_for(name).unwrap_or(error);
        let (reports, client) = (&self.executor.refusals, self.caller.label());
        if client_modes::needs_mode(name, &request[1..], client.library) {
            let detail = "the client is in Cluster or Sentinel mode";
            reports.report(Refusal::WrongMode, name, client, detail);
        } else {
            reports.inspect(name, client, &error);
        }
        error
    }

    fn dispatch(&mut self, command: &'static Command, request: Request) -> Result<Started, Reply> {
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
            Action::Quit => self.close(),
            Action::Alone(action @ (Alone::Subscribe | Alone::Unsubscribe)) => {
                return self.start_alone(action, name, request);
            }
            Action::OnKeys(OnKeys::Ping) if is_subscriber => {
                let text = arguments.first().cloned().unwrap_or_default();
                let pong = Reply::Array(vec![Reply::text("pong"), Reply::Bulk(text)]);
                return Ok(Started::Reply(pong));
            }
            _ if is_subscriber => {
                return Err(Reply::error(format_args!(
                    "Can't execute '{name}': a subscriber can only send (P)SUBSCRIBE, (P)UNSUBSCRIBE, PING and QUIT"
                )));
            }
            Action::Alone(action) => return self.start_alone(action, name, request),
            Action::Watch => return self.start_watch(arguments),
            Action::Multi if self.queued.is_some() => {
                return Err(Reply::error("MULTI calls can not be nested"));
            }
            Action::Multi => self.queued = Some(Queue::default()),
            Action::Discard => drop(self.take_transaction("DISCARD")?),
            Action::Exec => return self.start_exec(),
            Action::OnKeys(_) | Action::Keyless(_) | Action::Eval(_) => {
                return self.start_step(command, request);
            }
        }
        Ok(Started::Reply(Reply::OK))
    }

    /// Lets `work` run beside other commands, with the state that the connection has now.
    fn spawn(
        &self,
        name: &'static str,
        bytes: usize,
        work: impl FnOnce(Arc<Executor>, Caller) -> BoxFuture<'static, Result<Reply, Reply>>,
    ) -> Started {
        let (executor, caller) = (self.executor.clone(), self.caller.clone());
        let work = work(executor.clone(), caller.clone());
        let bytes = bytes + size_of_val(&*work);
        let reply = work.map(move |result| {
            let reply = result.unwrap_or_else(|error| error);
            reply_recorder::record(&executor, &caller, name, &reply);
            reply
        });
        Started::Running(reply.boxed(), bytes)
    }

    /// Starts a command that cannot be part of a transaction.
    fn start_alone(
        &mut self,
        action: Alone,
        name: &'static str,
        request: Request,
    ) -> Result<Started, Reply> {
        if let Some(queue) = &mut self.queued {
            queue.has_failed = true;
            return Err(Reply::unsupported(format_args!(
                "{name} inside MULTI is not allowed"
            )));
        }
        let (caller, executor, arguments) = (&self.caller, &self.executor, &request[1..]);
        Ok(Started::Reply(match action {
            Alone::Scan | Alone::Keys => return Ok(self.start_listing(action, name, request)),
            Alone::BlPop => {
                let (places, ticket) = (&executor.blocked_clients, self.order.push(&[]));
                let reply = blocking::block(&executor.watchers, places, caller, ticket, arguments)?;
                self.barrier = Some(Barrier::BlPop(reply));
                Reply::Several(Vec::new())
            }
            Alone::Subscribe => self.subscriptions.subscribe(caller, name, arguments)?,
            Alone::Unsubscribe => self.subscriptions.unsubscribe(name, arguments),
        }))
    }

    fn start_listing(&self, action: Alone, name: &'static str, request: Request) -> Started {
        let (listing, ticket) = (self.listing.clone(), self.order.push_listing());
        self.spawn(
            name,
            request_bytes(&request) + LISTING_BYTES,
            |executor, caller| {
                Box::pin(async move {
                    let list = async {
                        match action {
                            Alone::Scan => listing.scan(&caller.prefix, &request[1..]).await,
                            _ => listing.keys(&caller.prefix, &request[1]).await,
                        }
                    };
                    executor.list(&ticket, list).await
                })
            },
        )
    }

    /// Runs a command without keys.
    fn run_keyless(&mut self, command: Keyless, arguments: &[Bytes]) -> Result<Reply, Reply> {
        match command {
            Keyless::Auth => self.authenticate(&arguments[arguments.len() - 1])?,
            Keyless::Hello => return self.greet(arguments),
            Keyless::Select => self.caller.prefix = key_commands::parse_database(&arguments[0])?,
            Keyless::Client => return self.describe_client(arguments),
            Keyless::Command => return Ok(server_info::describe_commands(arguments)),
            Keyless::Info => return Ok(server_info::info(arguments)),
            Keyless::Script => return script_call::manage(&self.executor, arguments),
            Keyless::Unwatch => self.watched = Watched::default(),
        }
        Ok(Reply::OK)
    }

    /// Starts a command, now or with `EXEC`.
    fn start_step(
        &mut self,
        command: &'static Command,
        mut request: Request,
    ) -> Result<Started, Reply> {
        if self.queued.is_some() {
            // Otherwise each argument would keep a whole buffer of the connection alive.
            request = request
                .iter()
                .map(|it| Bytes::copy_from_slice(it))
                .collect();
        }
        let (size, bytes) = (request.len(), request_bytes(&request));
        let step = match command.action {
            Action::Eval(call) => {
                script_call::step(&self.executor, self.queued.as_ref(), call, &request[1..])
            }
            Action::Keyless(action) => Ok(Step::Deferred(action, request)),
            _ => Ok(Step::Command(command, request)),
        };
        if let Some(queue) = &mut self.queued {
            let queued = queue.push(step.unwrap_or_else(Step::Failed), size, bytes);
            return queued.map(Started::Reply);
        }
        let step = step?;
        if let Step::Deferred(command, request) = &step {
            return self
                .run_keyless(*command, &request[1..])
                .map(Started::Reply);
        }
        if let (Some(span), Some(key)) = (&self.caller.span, step.keys().next()) {
            span.set_key(key);
        }
        let locks = named_locks(&self.caller, std::slice::from_ref(&step));
        if command.action.returns_values() {
            self.watched.record_read(&locks);
        }
        let (ticket, bytes) = (self.order.push(&locks), running_bytes(bytes, locks.len()));
        Ok(self.spawn(command.name, bytes, |executor, caller| {
            Box::pin(async move { executor.run_one(&caller, &ticket, step).await })
        }))
    }

    fn start_exec(&mut self) -> Result<Started, Reply> {
        let (queue, watched) = self.take_transaction("EXEC")?;
        if queue.has_failed {
            let text = "EXECABORT Transaction discarded because of previous errors.";
            return Err(Reply::Error(text.to_owned()));
        }
        let (steps, bytes): (Arc<[Step]>, _) = (queue.steps.into(), queue.bytes);
        let mut locks = named_locks(&self.caller, &steps);
        locks.extend(watched.locks().cloned());
        let (ticket, to_run) = (self.order.push(&locks), steps.clone());
        let execute = |executor: Arc<Executor>, caller: Caller| async move {
            watched.execute(&executor, &caller, &ticket, &to_run).await
        };
        if steps.iter().any(|step| matches!(step, Step::Deferred(..))) {
            let outcome = execute(self.executor.clone(), self.caller.clone()).boxed();
            self.barrier = Some(Barrier::Exec {
                steps,
                bytes,
                outcome,
            });
            return Ok(Started::Barrier);
        }
        Ok(self.spawn(
            "EXEC",
            running_bytes(bytes, locks.len()),
            |executor, caller| {
                execute(executor, caller)
                    .map(|outcome| Ok(exec_reply(outcome)))
                    .boxed()
            },
        ))
    }

    fn finish_barrier_exec(
        &mut self,
        steps: &[Step],
        mut outcome: Result<Vec<Reply>, Abort>,
    ) -> Reply {
        for (step, reply) in steps.iter().zip(outcome.iter_mut().flatten()) {
            if let Step::Deferred(command, request) = step {
                let result = self.run_keyless(*command, &request[1..]);
                *reply = result.unwrap_or_else(|error| error);
            }
        }
        let reply = exec_reply(outcome);
        reply_recorder::record(&self.executor, &self.caller, "EXEC", &reply);
        self.caller.span = None;
        reply
    }

    fn take_transaction(&mut self, command: &str) -> Result<(Queue, Watched), Reply> {
        let queue = self.queued.take();
        let queue = queue.ok_or_else(|| Reply::error(format_args!("{command} without MULTI")))?;
        Ok((queue, std::mem::take(&mut self.watched)))
    }

    fn start_watch(&mut self, keys: &[Bytes]) -> Result<Started, Reply> {
        if self.queued.is_some() {
            return Err(Reply::error("WATCH inside MULTI is not allowed"));
        }
        let locks = keys.iter().map(|key| self.caller.lock_name(key));
        let locks: Vec<_> = locks.collect::<Result<_, _>>()?;
        let states = self.watched.add(&locks)?;
        let ticket = self.order.push(&locks);
        let bytes = running_bytes(request_bytes(keys), locks.len());
        Ok(self.spawn("WATCH", bytes, |executor, _| {
            Box::pin(async move {
                states.record(executor.read(&ticket, locks).await?);
                Ok(Reply::OK)
            })
        }))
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
            (b"SETINFO", [attribute, text]) => {
                if attribute.eq_ignore_ascii_case(b"LIB-NAME") {
                    let name = &text[..text.len().min(LIBRARY_BYTES_MAX)];
                    self.caller.library = Some(String::from_utf8_lossy(name).into());
                }
                Reply::OK
            }
            _ => return Err(unknown_subcommand("CLIENT", &arguments[0])),
        })
    }
}

/// A running command keeps its arguments, and copies of them in its transaction. Each further key can add a value.
fn running_bytes(argument_bytes: usize, key_count: usize) -> usize {
    3 * argument_bytes + key_count.saturating_sub(1) * VALUE_BYTES_MAX
}

fn exec_reply(outcome: Result<Vec<Reply>, Abort>) -> Reply {
    match outcome {
        Ok(replies) => Reply::Array(replies),
        Err(Abort::WatchedChanged) => Reply::NullArray,
        Err(Abort::Failed(error)) => error,
    }
}

fn parse_client_name(name: &[u8]) -> Result<Arc<str>, Reply> {
    let text = std::str::from_utf8(name).ok();
    let text = text.filter(|text| text.bytes().all(|byte| byte.is_ascii_graphic()));
    let text = text.map(Into::into);
    text.ok_or_else(|| {
        Reply::error("Client names cannot contain spaces, newlines or special characters.")
    })
}
