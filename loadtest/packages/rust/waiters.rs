//! Loads with many waiting calls, for loadtest/packages/waiters. Uses only the API of release 0.6.0.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use serde_json::json;
use sidelock_client::{Client, LockError, Mode, Request};
use tokio::task::JoinSet;

type Outcome<T> = Result<T, Box<dyn std::error::Error>>;

const USAGE: &str =
    "usage: waiters crowd TASKS flat|block|guard | rest WAITERS SECONDS | holds WORKERS SECONDS HOLD_MS";
const LONG_WAIT: Duration = Duration::from_secs(600);

#[derive(Clone, Copy)]
enum Form {
    Flat,
    Block,
    Guard,
}

async fn use_permit(client: Client, task: usize, form: Form) -> Result<(), LockError> {
    let account = Request::new(format!("crowd/account/{task}")).wait(LONG_WAIT);
    let mode = Mode::Semaphore {
        permits: 1,
        limit: 20,
    };
    let permit = Request::new("crowd/permits").mode(mode).wait(LONG_WAIT);
    let inner = || client.with_lock(permit, |_| async {});
    match form {
        Form::Flat => inner().await,
        Form::Block => client.with_lock(account, |_| inner()).await?,
        Form::Guard => {
            let account = client.lock(account).await?;
            inner().await?;
            account.release().await
        }
    }
}

/// Prints how the tasks have ended, and whether the process still leads.
async fn crowd(client: Client, tasks: usize, form: Form) -> Outcome<()> {
    let lead = client.election("crowd/leader").campaign("crowd").await?;
    let tasks: JoinSet<_> = (0..tasks)
        .map(|task| use_permit(client.clone(), task, form))
        .collect();
    println!("started");
    let (mut finished, mut errors) = (0, BTreeMap::<String, u64>::new());
    for result in tasks.join_all().await {
        match result {
            Ok(()) => finished += 1,
            Err(error) => *errors.entry(error.code).or_default() += 1,
        }
    }
    let leads = lead.check().is_ok();
    let report = json!({ "finished": finished, "errors": errors, "leads": leads });
    println!("{report}");
    Ok(())
}

/// Prints the median microseconds of an acquire beside resting waiters.
async fn rest(client: Client, waiters: usize, time: Duration) -> Outcome<()> {
    for _ in 0..waiters {
        let request = Request::new("rest/hot").wait(LONG_WAIT);
        tokio::spawn(client.with_lock(request, |_| async {}));
    }
    println!("started");
    tokio::task::spawn_blocking(|| std::io::stdin().read_line(&mut String::new())).await??;
    let median = async |time: Duration| -> Outcome<Duration> {
        let (began, mut times) = (Instant::now(), Vec::new());
        while times.is_empty() || began.elapsed() < time {
            let request = Request::new("rest/free").wait(Duration::from_secs(5));
            let asked = Instant::now();
            let lock = client.lock(request).await?;
            times.push(asked.elapsed());
            lock.release().await?;
        }
        times.sort();
        Ok(times[times.len() / 2])
    };
    median(time / 2).await?;
    println!("{}", median(time).await?.as_secs_f64() * 1e6);
    std::process::exit(0)
}

/// Prints the holds per second.
async fn holds(client: Client, workers: usize, time: Duration, hold: Duration) -> Outcome<()> {
    static HOLDS: AtomicU64 = AtomicU64::new(0);
    let mut tasks = JoinSet::<LockError>::new();
    for _ in 0..workers {
        let request = Request::new("holds").wait(Duration::from_secs(60));
        let client = client.clone();
        tasks.spawn(async move {
            loop {
                let count = |_| async move {
                    HOLDS.fetch_add(1, Ordering::Relaxed);
                    if !hold.is_zero() {
                        tokio::time::sleep(hold).await;
                    }
                };
                if let Err(error) = client.with_lock(request.clone(), count).await {
                    return error;
                }
            }
        });
    }
    tokio::time::sleep(time / 2).await;
    let (began, before) = (Instant::now(), HOLDS.load(Ordering::Relaxed));
    tokio::time::sleep(time).await;
    if let Some(error) = tasks.try_join_next() {
        return Err(error?.into());
    }
    let count = HOLDS.load(Ordering::Relaxed) - before;
    println!("{}", count as f64 / began.elapsed().as_secs_f64());
    std::process::exit(0)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let seconds = |text: &str| text.parse().map(Duration::from_secs_f64);
    let client = Client::new();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["crowd", tasks, "flat"] => crowd(client, tasks.parse()?, Form::Flat).await,
        ["crowd", tasks, "block"] => crowd(client, tasks.parse()?, Form::Block).await,
        ["crowd", tasks, "guard"] => crowd(client, tasks.parse()?, Form::Guard).await,
        ["rest", waiters, time] => rest(client, waiters.parse()?, seconds(time)?).await,
        ["holds", workers, time, hold_ms] => {
            let hold = Duration::from_millis(hold_ms.parse()?);
            holds(client, workers.parse()?, seconds(time)?, hold).await
        }
        _ => Err(USAGE.into()),
    }
}
