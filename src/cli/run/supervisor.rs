//! Holds the lock while the command runs. The command must have ended before the lock can be lost.

use std::fs::File;
use std::pin::pin;
use std::time::Duration;

use rustix::process::Signal;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use super::args::Args;
use super::child::Child;
use super::signals::{Signals, is_termination};
use crate::admin_client::Client;
use crate::cli::claim::acquire::{self, HeldLock};
use crate::cli::claim::args::ClaimSpec;
use crate::cli::claim::lease::Lease;
use crate::cli::exit::{self, CommandResult, Failure};
use crate::cli::print;
use crate::platform::clock::{BootClock, Clock, Instant};
use crate::telemetry::logging::output::{self, STDERR};

/// Timers do not count the time during which the machine is suspended, but deadlines do. So no sleep is longer than this.
const SLEEP_MAX: Duration = Duration::from_millis(100);
/// After the lock is lost, others may hold it at once. The command has only this long to end by itself.
const LOCK_LOST_GRACE: Duration = Duration::from_millis(500);
/// Shortest time between two renewals.
const RENEW_PAUSE_MIN: Duration = Duration::from_millis(50);

/// Why the command no longer runs.
enum CommandEnd {
    /// The command exited with this code.
    Exited(u8),
    /// The lock was lost for this reason, and the command was stopped.
    LockLost(String),
}

pub async fn run(args: Args) -> CommandResult {
    if args.name_looks_like_command(std::env::args_os()) {
        print::note(&format!(
            "warning: no lock name before `--`, so the lock is {:?} and the command is {:?}. Is a variable unset? Write `sidelock run NAME -- CMD`",
            args.claim.name,
            args.program()
        ));
    }
    if std::env::var("SIDELOCK_NAME").is_ok_and(|outer| outer == args.claim.name)
        && !args.claim.shared
        && args.claim.permits.is_none()
        && !args.claim.nonblock
    {
        print::note(&format!(
            "warning: an enclosing `sidelock run` has taken the lock {:?}, so this one waits until that one has ended",
            args.claim.name
        ));
    }
    let on_terminal = File::open("/dev/tty").is_ok();
    let outcome = run_locked(&args, on_terminal).await;
    let interrupted = matches!(outcome, Ok(code) if code == signal_exit_code(Signal::INT));
    // A shell's script or loop stops at Ctrl-C only if the program that it waits for was ended by SIGINT. Process 1 cannot
    // be ended that way.
    if interrupted && on_terminal && std::process::id() != 1 {
        output::flush_at_exit();
        signal_hook::low_level::emulate_default_handler(Signal::INT.as_raw())?;
    }
    outcome
}

async fn run_locked(args: &Args, on_terminal: bool) -> CommandResult {
    let mut signals = Signals::new(on_terminal)?;
    let client = args.claim.sidecar.client()?;
    let mut id = format!("run-{:032x}", rand::random::<u128>());
    let spec = ClaimSpec {
        args: &args.claim,
        ttl: args.ttl,
        program: &args.program(),
        is_durable: false,
    };
    let acquired = tokio::select! {
        acquired = acquire::acquire(&client, &spec, &mut id) => acquired?,
        code = wait_for_termination(&mut signals) => {
            // The sidecar cancels the claim when the connection closes. This also uses up the id.
            acquire::release_unused(&client, &id).await.ok();
            return Ok(code);
        }
    };
    let Some(lock) = acquired else {
        return Ok(args.claim.conflict_exit_code());
    };
    let end = run_command(&client, args, &lock, &mut signals, on_terminal).await;
    let client =
        client.with_preference(matches!(end, Ok(CommandEnd::LockLost(_))).then_some("lost"));
    let released = acquire::release(&client, &lock.claim_id).await;
    match end? {
        CommandEnd::Exited(code) => match released {
            Err(error) if matches!(error.code(), "claim-lost" | "not-found") => {
                Err(lock_lost_failure(
                    &args.claim.name,
                    &format!("its lease had ended when the command exited with code {code}"),
                ))
            }
            Err(error) => {
                // The lock ends with its lease, and the result of the command is still valid.
                let reason = Failure::from(error).message;
                print::note(&format!("cannot release the lock: {reason}"));
                Ok(code)
            }
            Ok(_) => Ok(code),
        },
        CommandEnd::LockLost(reason) => Err(lock_lost_failure(&args.claim.name, &reason)),
    }
}

fn lock_lost_failure(name: &str, reason: &str) -> Failure {
    let text = format_args!("lock {name:?} was lost: {reason}");
    Failure::new(exit::LOCK_LOST, text)
}

/// Waits for a signal that ends `run`. Returns the exit code for it.
pub async fn wait_for_termination(signals: &mut Signals) -> u8 {
    loop {
        let signal = signals.next().await.signal;
        if is_termination(signal) {
            return signal_exit_code(signal);
        }
    }
}

/// The exit code that shells report for a process that this signal has ended.
fn signal_exit_code(signal: Signal) -> u8 {
    // Signal numbers are at most 64.
    128 + u8::try_from(signal.as_raw()).unwrap_or(0)
}

/// Runs the command until it exits or the lock is lost.
async fn run_command(
    client: &Client,
    args: &Args,
    lock: &HeldLock,
    signals: &mut Signals,
    on_terminal: bool,
) -> Result<CommandEnd, Failure> {
    let (sender, lease) = watch::channel(lock.lease);
    let renewals = renew_until_lost(client.clone(), lock.claim_id.clone(), lock.ttl, sender);
    let mut renewing = AbortOnDropHandle::new(tokio::spawn(renewals));
    // Our notes come before the output of the command.
    STDERR.flush_briefly();
    let child = Child::start(
        &args.command,
        &[
            ("SIDELOCK_NAME", args.claim.name.clone()),
            ("SIDELOCK_FENCING_TOKEN", lock.token.to_string()),
            ("SIDELOCK_CLAIM", lock.claim_id.clone()),
        ],
        on_terminal,
    )?;
    let mut watching = pin!(acquire::wait_for_end(client, &lock.claim_id));
    // The last renewals promise less and less, which would leave the command no time after SIGTERM.
    let hold = args.claim.max_hold.map(|it| lock.lease.with_length(it));
    loop {
        let reason = tokio::select! {
            biased;
            code = child.wait() => return Ok(CommandEnd::Exited(code)),
            reason = &mut renewing => reason.unwrap_or_else(|error| error.to_string()),
            reason = &mut watching => reason,
            signal = signals.next() => {
                child.forward(signal);
                continue;
            }
            () = wait_until_term(&lease, hold) => {
                let kill_at = lease.borrow().kill_at();
                child.terminate(sleep_until(kill_at)).await;
                let reason = match hold {
                    Some(hold) if hold.term_at() <= kill_at => "the time of --max-hold is over",
                    // This also happens when `run` itself was stopped by Ctrl-Z.
                    _ => "it could not be renewed in time",
                };
                return Ok(CommandEnd::LockLost(reason.to_owned()));
            }
        };
        let kill_at = lease
            .borrow()
            .kill_at()
            .min(BootClock.now() + LOCK_LOST_GRACE);
        child.terminate(sleep_until(kill_at)).await;
        return Ok(CommandEnd::LockLost(reason));
    }
}

/// Waits until the command has to be stopped. Renewals postpone that, up to the end of the maximum hold time.
async fn wait_until_term(lease: &watch::Receiver<Lease>, hold: Option<Lease>) {
    loop {
        let term_at = lease.borrow().term_at();
        let term_at = hold.map_or(term_at, |hold| term_at.min(hold.term_at()));
        let left = term_at.since(BootClock.now());
        if left.is_zero() {
            return;
        }
        tokio::time::sleep(left.min(SLEEP_MAX)).await;
    }
}

/// Renews the claim until the lock is lost. Returns the reason.
async fn renew_until_lost(
    client: Client,
    id: String,
    ttl: Duration,
    lease: watch::Sender<Lease>,
) -> String {
    loop {
        let next = lease.borrow().renew_at();
        sleep_until(next).await;
        let renewed = acquire::renew(&client, &id, ttl, None).await;
        // The command is being stopped, or is about to be. A late answer must not change that.
        if lease.borrow().term_at() <= BootClock.now() {
            return std::future::pending().await;
        }
        match renewed {
            Ok(renewed) => {
                lease.send_modify(|lease| *lease = lease.latest(renewed));
                // If the response leaves little time, the next renewal would start at once.
                tokio::time::sleep(RENEW_PAUSE_MIN).await;
            }
            Err(error) if matches!(error.code(), "claim-lost" | "not-found") => {
                return Failure::from(error).message;
            }
            // After other errors, keep trying until the deadline.
            Err(_) => tokio::time::sleep(RENEW_PAUSE_MIN * 4).await,
        }
    }
}

async fn sleep_until(instant: Instant) {
    loop {
        let left = instant.since(BootClock.now());
        if left.is_zero() {
            return;
        }
        tokio::time::sleep(left.min(SLEEP_MAX)).await;
    }
}
