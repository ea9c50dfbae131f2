//! Runs test scripts for the lock table. Each line has a command and, after `->`, the reply. The indented lines below
//! it are the effects.
//!
//! | command | meaning |
//! |---|---|
//! | `open s1 [key=N]` | opens the session `s1` |
//! | `renew s1 number=N`, `expire s1 renewal=N`, `close s1` | renews or ends it |
//! | `take LOCKS by s1 as CLAIM [wait] [owner=O] [priority=N]` | requests `a`, `a shared`, `a 2/5` |
//! | `release CLAIM [CAUSE]`, `value CLAIM TEXT` | ends a claim, or publishes a value |
//! | `resend s1 seq=N`, `skip s1 seq=N` | sends an operation again, or one with a later number |
//! | `ack s1 N` | acknowledges replies with the next operation |
//! | `break LOCK [force]`, `reopen LOCK delay=N` | frees a lock, or ends its lock-delay |
//! | `policy PREFIX [delay=MS] [limit=N] [waiters=N]`, `policy PREFIX none` | sets or removes a policy |
//! | `trim REVISION` | drops history |
//! | `verify LOCK TOKEN`, `show LOCK`, `history LOCK` | reads the table |
//! | `order`, `deadlocks`, `waits`, `sessions`, `why LOCK` | runs a diagnostic query |
//! | `watch` | shows `changed LOCK` from here on |
//! | `repeat N: COMMAND; COMMAND` | replaces `%` by the number of the round, and shows the last reply |
//!
//! After every command, all invariants hold and the stored objects load into an equal table.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

use sidelock_table::Table;
use sidelock_table::id::*;
use sidelock_table::invariants::checker;
use sidelock_table::{claim::*, command::*, reply::*};

use sidelock_table::views::diagnostics::LockExplanation;

use super::output::end_cause_name;

/// Returns the sentence of `why` about a lock, and one for each waiter. These texts are built outside of the lock table.
pub type Explain = fn(&LockExplanation) -> (String, Vec<String>);

/// Runs every script of a folder and fails if a reply differs. With `REWRITE=1`, writes the new replies instead.
pub fn run_all(folder: &Path, explain: Option<Explain>) {
    let mut files: Vec<_> = std::fs::read_dir(folder)
        .expect("the folder is in the repository")
        .map(|entry| entry.expect("a readable entry").path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "txt"))
        .collect();
    files.sort();
    assert!(!files.is_empty(), "no scripts in {}", folder.display());
    let mut differences = Vec::new();
    for file in files {
        let expected = std::fs::read_to_string(&file).expect("a readable script");
        let actual = Script::run(&expected, &file.display().to_string(), explain);
        if actual == expected {
            continue;
        }
        if std::env::var_os("REWRITE").is_some() {
            std::fs::write(&file, actual).expect("a writable script");
        } else {
            differences.push(first_difference(&file, &expected, &actual));
        }
    }
    assert!(
        differences.is_empty(),
        "{}\nREWRITE=1 accepts the new replies",
        differences.join("\n")
    );
}

fn first_difference(file: &Path, expected: &str, actual: &str) -> String {
    let (expected, actual): (Vec<_>, Vec<_>) =
        (expected.lines().collect(), actual.lines().collect());
    let differs = |at: &usize| expected.get(*at) != actual.get(*at);
    let at = (0..expected.len().max(actual.len()))
        .find(differs)
        .unwrap_or(0);
    format!(
        "{}: line {}: expected {:?}\n  got {:?}",
        file.display(),
        at + 1,
        expected.get(at),
        actual.get(at)
    )
}

/// A running script: the table, the names that the script gave, and the log to replay at the end.
#[derive(Default)]
pub struct Script {
    pub(crate) table: Table,
    pub(crate) log: Vec<(Command, Reply)>,
    pub(crate) sessions: BTreeMap<String, SessionId>,
    pub(crate) claims: BTreeMap<String, ClaimRef>,
    pub(crate) names: BTreeMap<ClaimRef, String>,
    pub(crate) next_seq: BTreeMap<SessionId, u64>,
    pub(crate) acked: BTreeMap<SessionId, u64>,
    pub(crate) sent: BTreeMap<(SessionId, u64), SequencedOperation>,
    pub(crate) watch: bool,
    pub(crate) explain: Option<Explain>,
}

impl Script {
    fn run(text: &str, file: &str, explain: Option<Explain>) -> String {
        let mut script = Self {
            explain,
            ..Self::default()
        };
        let mut out = String::new();
        for (at, line) in text.lines().enumerate() {
            if line.starts_with("    ") {
                continue; // an effect from the previous run
            }
            if line.is_empty() || line.starts_with('#') {
                out.push_str(line);
                out.push('\n');
                continue;
            }
            let (line, comment) = match line.split_once(" # ") {
                Some((line, comment)) => (line, format!("  # {comment}")),
                None => (line, String::new()),
            };
            let command = line.split(" ->").next().unwrap_or(line).trim();
            let (reply, effects) = script
                .run_command(command)
                .unwrap_or_else(|| panic!("{file}:{}: unknown command {command:?}", at + 1));
            script.check(&format!("{file}:{}", at + 1));
            writeln!(out, "{command:<46} -> {reply}{comment}").expect("a string takes all");
            for effect in effects {
                writeln!(out, "    {effect}").expect("a string takes all");
            }
        }
        script.replay(file);
        out
    }

    /// Checks all invariants, and that the stored objects load into an equal table.
    fn check(&self, at: &str) {
        if let Err(violation) = checker::check(&self.table) {
            panic!("{at}: {violation}");
        }
        let stored = Table::load(self.table.objects());
        assert_eq!(
            stored.as_ref(),
            Ok(&self.table),
            "{at}: the loaded table differs"
        );
    }

    /// Checks that the same log gives the same table and the same replies.
    fn replay(&self, file: &str) {
        let mut table = Table::default();
        for (index, (command, reply)) in (1..).zip(&self.log) {
            let (again, _) = table.apply(index, command);
            assert_eq!(again, *reply, "{file}: replayed {command:?}");
        }
        assert_eq!(table, self.table, "{file}: replayed");
    }

    fn run_command(&mut self, command: &str) -> Option<(String, Vec<String>)> {
        let without_effects = |text: String| Some((text, Vec::new()));
        let (verb, rest) = command.split_once(' ').unwrap_or((command, ""));
        match verb {
            "repeat" => {
                let (times, body) = rest.split_once(": ")?;
                let mut last = String::new();
                for turn in 1..=times.parse::<u64>().ok()? {
                    for command in body.split("; ") {
                        let command = command.replace('%', &turn.to_string());
                        last = self.run_command(&command)?.0;
                        // A check takes as long as the table is large.
                        if turn <= 64 || turn.is_multiple_of(64) {
                            self.check(&command);
                        }
                    }
                }
                without_effects(last)
            }
            "watch" => {
                self.watch = true;
                without_effects("yes".into())
            }
            "ack" => {
                let (session, acked) = rest.split_once(' ')?;
                self.acked
                    .insert(self.sessions[session], acked.parse().ok()?);
                without_effects("with the next operation".into())
            }
            "verify" => {
                let (lock, token) = rest.split_once(' ')?;
                let token = Token::new(token.parse().ok()?)?;
                let found = self.table.verify_token(&name(lock), token);
                let newest = found
                    .newest_token
                    .map_or("none".into(), |token| token.to_string());
                let (current, held) = (found.is_current, found.is_held);
                without_effects(format!("current={current} held={held} newest={newest}"))
            }
            "show" => without_effects(self.show(&name(rest))),
            "history" => Some((String::from("newest first"), self.history(&name(rest)))),
            "order" | "deadlocks" | "waits" | "sessions" | "why" => self.diagnostic(verb, rest),
            "resend" => {
                let (session, seq) = rest.split_once(" seq=")?;
                let key = (self.sessions[session], seq.parse().ok()?);
                let sent = Command::Operate(self.sent.get(&key)?.clone());
                Some(self.apply(sent))
            }
            _ => {
                let command = self.parse(verb, rest)?;
                Some(self.apply(command))
            }
        }
    }

    fn parse(&mut self, verb: &str, rest: &str) -> Option<Command> {
        let words: Vec<&str> = rest.split(' ').collect();
        let option = |name: &str| {
            words.iter().find_map(|word| {
                let (key, value) = word.split_once('=')?;
                (key == name).then_some(value)
            })
        };
        let number = |name: &str| option(name).and_then(|value| value.parse::<u64>().ok());
        let small = |name: &str| number(name).and_then(|value| u32::try_from(value).ok());
        Some(match verb {
            "open" => {
                let session = words[0].to_owned();
                let key = number("key").unwrap_or(1000 + self.sessions.len() as u64);
                self.sessions.entry(session.clone()).or_default();
                Command::OpenSession(OpenSession {
                    key: SessionKey(u128::from(key)),
                    ttl_ms: 10_000,
                    identity: session.into(),
                    generation: Generation(1),
                    principal: None,
                    name_prefix: "".into(),
                })
            }
            "renew" => Command::Renew(vec![Renewal {
                session: self.session(words[0]),
                generation: Generation(small("generation").unwrap_or(1)),
                number: RenewalNumber(number("number")?),
                acked: RenewalNumber(0),
                requests_rest: false,
            }]),
            "expire" => Command::Expire {
                session: self.session(words[0]),
                renewal: RenewalNumber(number("renewal")?),
            },
            "take" => {
                let (locks, rest) = rest.split_once(" by ")?;
                let (session, rest) = rest.split_once(" as ")?;
                let claim = rest.split(' ').next()?;
                let acquire = Acquire {
                    info: ClaimInfo {
                        owner: OwnerId::parse(option("owner").unwrap_or(claim)).ok()?,
                        priority: u8::try_from(number("priority").unwrap_or(0)).ok()?,
                        ..ClaimInfo::new(ClaimId::parse(claim).ok()?)
                    },
                    locks: locks.split(", ").map(lock_request).collect::<Option<_>>()?,
                    wait: words.contains(&"wait"),
                    metadata: BTreeMap::new(),
                    value: None,
                    accepts_turn: false,
                };
                let session = self.session(session);
                let operate = self.operate(session, Operation::Acquire(acquire));
                let name = ClaimRef {
                    session,
                    seq: operate.seq,
                };
                self.claims.insert(claim.to_owned(), name);
                self.names.insert(name, claim.to_owned());
                Command::Operate(operate)
            }
            "release" => {
                let claim = self.claims[words[0]];
                let release = Operation::Release(Release {
                    claim: claim.seq,
                    cause: cause(words.get(1).unwrap_or(&"released"))?,
                    waited_ms: 1,
                    held_ms: 2,
                    keeps_turn: false,
                });
                Command::Operate(self.operate(claim.session, release))
            }
            "value" => {
                let claim = self.claims[words[0]];
                let value = Operation::SetValue {
                    claim: claim.seq,
                    value: words[1].into(),
                };
                Command::Operate(self.operate(claim.session, value))
            }
            "close" => {
                let session = self.session(words[0]);
                Command::Operate(self.operate(session, Operation::CloseSession))
            }
            "skip" => Command::Operate(SequencedOperation {
                session: self.session(words[0]),
                generation: Generation(small("generation").unwrap_or(1)),
                seq: Seq(number("seq")?),
                acked: Seq(0),
                operation: Operation::CloseSession,
            }),
            "break" => Command::Break(BreakLock {
                lock: name(words[0]),
                reason: "stuck".into(),
                force: words.contains(&"force"),
                operator: "op".into(),
            }),
            "reopen" => Command::EndLockDelay {
                lock: name(words[0]),
                number: DelayNumber(number("delay")?),
            },
            "policy" => {
                let policy = Policy {
                    lock_delay_ms: small("delay").unwrap_or(0),
                    semaphore_limit: small("limit"),
                    waiters_max: small("waiters"),
                    ..Policy::default()
                };
                Command::SetPolicy {
                    prefix: words[0].into(),
                    policy: (!words.contains(&"none")).then_some(policy),
                }
            }
            "trim" => Command::TrimHistory {
                up_to: Revision(words[0].parse().ok()?),
            },
            _ => return None,
        })
    }

    fn session(&self, name: &str) -> SessionId {
        *self
            .sessions
            .get(name)
            .unwrap_or_else(|| panic!("no session {name}"))
    }

    fn operate(&mut self, session: SessionId, operation: Operation) -> SequencedOperation {
        let seq = self.next_seq.entry(session).or_insert(1);
        let operate = SequencedOperation {
            session,
            generation: Generation(1),
            seq: Seq(*seq),
            acked: Seq(self.acked.get(&session).copied().unwrap_or(0)),
            operation,
        };
        *seq += 1;
        self.sent.insert((session, operate.seq.0), operate.clone());
        operate
    }

    fn apply(&mut self, command: Command) -> (String, Vec<String>) {
        let (reply, effects) = self.table.apply(self.log.len() as u64 + 1, &command);
        if let (Command::OpenSession(open), Reply::SessionOpened { session, .. }) =
            (&command, &reply)
        {
            self.sessions.insert(open.identity.to_string(), *session);
        }
        self.log.push((command, reply.clone()));
        let reply = self.reply(&reply);
        (
            reply,
            effects.iter().filter_map(|it| self.effect(it)).collect(),
        )
    }
}

fn name(text: &str) -> LockName {
    LockName::parse(text).expect("scripts use valid lock names")
}

fn lock_request(text: &str) -> Option<LockRequest> {
    let (lock, mode) = text.split_once(' ').unwrap_or((text, "exclusive"));
    let mode = match mode {
        "exclusive" => Mode::Exclusive,
        "shared" => Mode::Shared,
        permits => {
            let (permits, limit) = permits.split_once('/')?;
            Mode::Semaphore {
                permits: permits.parse().ok()?,
                limit: limit.parse().ok()?,
            }
        }
    };
    Some(LockRequest {
        name: name(lock),
        mode,
    })
}

fn cause(text: &str) -> Option<EndCause> {
    [
        EndCause::Released,
        EndCause::Cancelled,
        EndCause::LeaseExpired,
        EndCause::StreamClosed,
        EndCause::GrantTooLate,
        EndCause::Broken,
    ]
    .into_iter()
    .find(|cause| end_cause_name(*cause) == text)
}
