//! Drives the client by steps: a line of JSON in, a line out.

use std::collections::HashMap;
use std::future::Future;
use std::pin::{pin, Pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{mpsc, Arc, Barrier, Mutex, Weak};
use std::time::{Duration, Instant};

use serde_json::{json, Value};
use sidelock_client::{Client, Election, Holder, Lock, LockError, Observer, Request, FOREVER};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::sync::{oneshot, Semaphore};
use tokio::task::JoinHandle;
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_millis(50);
const RETRY: Duration = Duration::from_millis(50);

#[derive(Default)]
struct Driver {
    held: HashMap<String, Lock>,
    ids: HashMap<String, String>,
    begun: HashMap<String, JoinHandle<Result<Lock, LockError>>>,
    losses: HashMap<String, JoinHandle<(LockError, Instant)>>,
    nests: HashMap<String, Nest>,
    many: HashMap<String, Vec<Lock>>,
    kept: Vec<Arc<Lock>>,
    elections: HashMap<String, Arc<Election>>,
    observers: HashMap<String, Observer>,
    works: HashMap<String, Work>,
    given_up: HashMap<String, GivenUp>,
    tally: Arc<Mutex<Tally>>,
}

/// What has become of the blocks of the step `tasks`.
#[derive(Default)]
struct Tally {
    worked: u64,
    succeeded: u64,
    errors: Vec<String>,
}

async fn run_task(client: Client, request: Request, work: Duration, tally: Arc<Mutex<Tally>>) {
    let counter = tally.clone();
    let block = client.with_lock(request, move |_| async move {
        tokio::time::sleep(work).await;
        counter.lock().expect("no panic").worked += 1;
    });
    match block.await {
        Ok(()) => tally.lock().expect("no panic").succeeded += 1,
        Err(error) => tally.lock().expect("no panic").errors.push(error.to_string()),
    }
}

struct Nest {
    go_on: Arc<Semaphore>,
    inner_token: JoinHandle<Result<u64, LockError>>,
}

tokio::task_local! {
    static TRACEPARENT: String;
}

fn leader(holder: Option<Holder>) -> Value {
    json!({"ok": true, "value": holder.and_then(|holder| holder.value)})
}

async fn nest(
    client: Client,
    step: Value,
    entered: oneshot::Sender<u64>,
    go_on: Arc<Semaphore>,
) -> Result<u64, LockError> {
    let inner =
        client.with_lock(request(&step).field("lock", step["inner"].clone()), |lock| async move { lock.token() });
    let is_parallel = step["parallel"] == true;
    #[expect(clippy::async_yields_async, reason = "the block must not wait for its child")]
    let outer = client.with_lock(request(&step), |lock| async move {
        entered.send(lock.token()).expect("the driver waits");
        go_on.acquire().await.expect("open").forget();
        if !is_parallel {
            return tokio::spawn(std::future::ready(inner.await));
        }
        let child = tokio::spawn(inner);
        go_on.acquire().await.expect("open").forget();
        child
    });
    outer.await?.await.expect("no panic").map_err(LockError::after_work)
}

/// Waits for its signal, and then takes a while to end.
struct Work {
    election: Arc<Election>,
    lock: Arc<Lock>,
    finishes: Arc<Semaphore>,
    has_ended: Arc<AtomicBool>,
    form: JoinHandle<Result<(), LockError>>,
    stopping: Option<JoinHandle<Result<(), LockError>>>,
}

/// Work also ends when its block drops it.
struct EndOnDrop(Arc<AtomicBool>);

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

impl Work {
    async fn start(client: Client, step: Value) -> Result<Self, LockError> {
        let election = Arc::new(client.election(step["lock"].as_str().unwrap_or_default()));
        let (has_ended, (running, lock)) = (Arc::new(AtomicBool::new(false)), oneshot::channel());
        let finishes = Arc::new(Semaphore::new(0));
        let (end, candidate, finish) = (EndOnDrop(has_ended.clone()), election.clone(), finishes.clone());
        let wind_down = Duration::from_millis(step["wind_down_ms"].as_u64().unwrap_or_default());
        let body = move |lock: Arc<Lock>| async move {
            let _end = end;
            running.send(lock.clone()).expect("the driver waits");
            tokio::select! {
                _ = lock.lost() => {}
                _ = finish.acquire() => {}
            }
            tokio::time::sleep(wind_down).await;
        };
        let form = tokio::spawn(async move {
            let lock = Arc::new(match step["form"].as_str() {
                Some("block") => return client.with_lock(request(&step), body).await,
                Some("campaign") => candidate.campaign_with("value", |request| with_options(request, &step)).await?,
                _ => client.lock(request(&step)).await?,
            });
            body(lock.clone()).await;
            lock.try_release().await
        });
        let Ok(lock) = lock.await else { return Err(form.await.expect("no panic").expect_err("no work has run")) };
        Ok(Self { election, lock, finishes, has_ended, form, stopping: None })
    }

    async fn play(&mut self, step: &Value) -> Result<Value, LockError> {
        let (election, lock) = (self.election.clone(), self.lock.clone());
        match step["do"].as_str() {
            Some("stop") if step["by"] == "finish" => self.finishes.add_permits(1),
            Some("finished") => (&mut self.form).await.expect("no panic")?,
            Some("stop") if step["by"] == "resign" => {
                self.stopping = Some(tokio::spawn(async move { election.resign().await }));
            }
            Some("stop") => self.stopping = Some(tokio::spawn(async move { lock.try_release().await })),
            Some("stopped") => self.stopping.take().expect("stopped before").await.expect("no panic")?,
            Some("progress") => {
                let ended = self.has_ended.load(Ordering::SeqCst);
                let safe = lock.check().is_ok();
                let told = timeout(Duration::ZERO, lock.lost()).await.is_ok();
                return Ok(json!({"told": told, "safe": safe, "ended": ended}));
            }
            _ => {
                let code = (&mut self.form).await.expect("no panic").err().map(|error| error.code);
                return Ok(json!({"reason": lock.lost().await.reason, "code": code}));
            }
        }
        Ok(json!({"ok": true}))
    }
}

type Signal = Pin<Box<dyn Future<Output = LockError> + Send>>;

/// A call on which the app gives up, in one of the ways of ways.json.
struct GivenUp {
    gives_up: Arc<Semaphore>,
    finishes: Arc<Semaphore>,
    has_ended: Arc<AtomicBool>,
    /// Weak, because a clone would keep the lock of a block that is dropped.
    running: Option<(Weak<Lock>, Signal)>,
    has_given_up: JoinHandle<bool>,
}

impl GivenUp {
    async fn start(client: Client, step: Value) -> Self {
        let (gives_up, finishes) = (Arc::new(Semaphore::new(0)), Arc::new(Semaphore::new(0)));
        let (has_ended, (begin, running)) = (Arc::new(AtomicBool::new(false)), oneshot::channel());
        let (end, finish, waits) = (EndOnDrop(has_ended.clone()), finishes.clone(), step["waits"] == true);
        let wind_down = Duration::from_millis(step["wind_down_ms"].as_u64().unwrap_or_default());
        let body = move |lock: Arc<Lock>| async move {
            let _end = end;
            begin.send((Arc::downgrade(&lock), Box::pin(lock.lost()) as Signal)).ok();
            tokio::select! {
                _ = lock.lost() => {}
                _ = finish.acquire() => {}
            }
            tokio::time::sleep(wind_down).await;
        };
        let trigger = gives_up.clone();
        let has_given_up = tokio::spawn(async move {
            let (call, means) = step["way"].as_str().and_then(|way| way.split_once('.')).expect("a way");
            let request = request(&step).wait(FOREVER);
            match call {
                "lock" => give_up_on(async move { client.lock(request).await }, means, &trigger).await,
                "with_lock" => give_up_on(client.with_lock(request, body), means, &trigger).await,
                "with_lock-spawn" => {
                    give_up_on(client.with_lock(request, |lock| tokio::spawn(body(lock))), means, &trigger).await
                }
                _ => {
                    let block = client.with_lock(request, |lock| give_up_on(tokio::spawn(body(lock)), means, &trigger));
                    block.await == Ok(true)
                }
            }
        });
        Self { gives_up, finishes, has_ended, running: if waits { None } else { running.await.ok() }, has_given_up }
    }

    async fn play(&mut self, step: &Value) -> Value {
        match step["do"].as_str() {
            Some("stop") if step["by"] == "finish" => self.finishes.add_permits(1),
            Some("stop") => self.gives_up.add_permits(1),
            Some("stopped") => return json!({"gave_up": (&mut self.has_given_up).await.expect("no panic")}),
            _ => {
                let (lock, signal) = self.running.as_mut().expect("the work has begun");
                let ended = self.has_ended.load(Ordering::SeqCst);
                let safe = lock.upgrade().is_some_and(|lock| lock.check().is_ok());
                return json!({"told": timeout(Duration::ZERO, signal).await.is_ok(), "safe": safe, "ended": ended});
            }
        }
        json!({"ok": true})
    }
}

/// False if the call has ended first.
async fn give_up_on(call: impl Future<Output: Send> + Send + 'static, means: &str, trigger: &Semaphore) -> bool {
    if matches!(means, "abort" | "join-timeout") {
        let task = tokio::spawn(call);
        trigger.acquire().await.expect("open").forget();
        if means == "join-timeout" {
            return timeout(TIMEOUT, task).await.is_err();
        }
        task.abort();
        return task.await.is_err_and(|error| error.is_cancelled());
    }
    let mut call = pin!(call);
    tokio::select! {
        _ = &mut call => false,
        _ = trigger.acquire() => means == "select" || timeout(TIMEOUT, call).await.is_err(),
    }
}

fn request(step: &Value) -> Request {
    let request = match step["locks"].as_array() {
        Some(names) => Request::all(names.iter().filter_map(Value::as_str)),
        None => Request::new(step["lock"].as_str().unwrap_or_default()),
    };
    with_options(request, step)
}

fn with_options(mut request: Request, step: &Value) -> Request {
    if let Some(wait) = step["wait_ms"].as_u64() {
        request = request.wait(Duration::from_millis(wait));
    }
    if let Some(ttl) = step["ttl_ms"].as_u64() {
        request = request.ttl(Duration::from_millis(ttl));
    }
    if step["forever"] == true {
        request = request.wait(FOREVER);
    }
    if step["reentrant"] == true {
        request = request.reentrant();
    }
    if step["async_release"] == true {
        request = request.async_release();
    }
    let fields = step["fields"].as_object().into_iter().flatten();
    fields.fold(request, |request, (name, value)| match (name.as_str(), value.as_u64()) {
        ("max_hold_ms", Some(ms)) => request.max_hold(Duration::from_millis(ms)),
        _ => request.field(name, value.clone()),
    })
}

/// Takes a durable lock, and starts a task that renews it.
async fn keep(client: Client, name: String, ttl: Duration) -> Result<Arc<Lock>, LockError> {
    let lock = loop {
        match client.lock(Request::new(&name).ttl(ttl).field("durable", true)).await {
            Err(error) if error.retryable => tokio::time::sleep(RETRY).await,
            taken => break Arc::new(taken?),
        }
    };
    let held = lock.clone();
    tokio::spawn(async move {
        while held.check().is_ok() {
            let left = held.deadline().saturating_duration_since(Instant::now());
            tokio::time::sleep(left.saturating_sub(ttl * 2 / 3).max(RETRY)).await;
            held.renew(None).await.ok(); // after a failure, the deadline stands
        }
    });
    Ok(lock)
}

/// Blocks this thread and every worker, so that no task, socket or timer of the runtime makes progress.
fn block_runtime(time: Duration) {
    let workers = tokio::runtime::Handle::current().metrics().num_workers();
    let end = Arc::new(Barrier::new(workers + 1));
    for _ in 0..workers {
        let (end, (begin, begun)) = (end.clone(), mpsc::channel());
        tokio::spawn(async move {
            begin.send(()).expect("the driver waits");
            end.wait();
        });
        begun.recv().expect("a worker");
    }
    std::thread::sleep(time);
    end.wait();
}

fn refusal(error: LockError) -> Value {
    let holder = error.holder.as_deref();
    json!({
        "code": error.code,
        "retryable": error.retryable,
        "detail": error.detail,
        "message": error.to_string(),
        "trace_id": error.trace_id,
        "holder_owner": holder.map(|holder| &holder.owner),
        "holder_identity": holder.map(|holder| &holder.identity),
        "holder_program": holder.map(|holder| &holder.program),
    })
}

impl Driver {
    fn hold(&mut self, name: &str, held: Lock) -> Value {
        let lost = held.lost();
        // When it is told counts, not when that is asked for.
        let loss = tokio::spawn(async move { (lost.await, Instant::now()) });
        self.losses.insert(name.to_owned(), loss);
        let answer = json!({"ok": true, "token": held.tokens().values().max(), "names": held.tokens().keys().collect::<Vec<_>>()});
        self.ids.insert(name.to_owned(), held.claim_id().to_owned());
        self.held.insert(name.to_owned(), held);
        answer
    }

    async fn play(&mut self, step: &Value) -> Result<Value, LockError> {
        let name = step["as"].as_str().unwrap_or_default();
        let client = Client::new().url(step["url"].as_str().unwrap_or_default());
        let client = match step["token_file"].as_str() {
            Some(file) => client.token_file(file),
            None => client,
        };
        let client = client.holder_info(step["holder_info"] != false).trace_context(|headers| {
            headers.insert("traceparent".into(), TRACEPARENT.try_with(String::clone).unwrap_or_default());
        });
        let text = |field: &str| step[field].as_str().unwrap_or_default().to_owned();
        let ttl = step["ttl_ms"].as_u64().map(Duration::from_millis);
        match step["do"].as_str() {
            Some("lock") => {
                let held = TRACEPARENT.scope(text("traceparent"), client.lock(request(step))).await?;
                return Ok(self.hold(name, held));
            }
            Some("begin") => {
                let request = request(step);
                let waiting = tokio::spawn(async move { client.lock(request).await });
                self.begun.insert(name.to_owned(), waiting);
            }
            Some("try") => {
                let held = client.try_lock(request(step)).await?;
                return Ok(held.map_or(json!({"ok": true, "none": true}), |held| self.hold(name, held)));
            }
            Some("cancel") => {
                let waiting = self.begun.remove(name).expect("begun before");
                waiting.abort();
                if let Ok(Ok(held)) = waiting.await {
                    held.release().await?;
                }
            }
            Some("nest") => {
                let ((entered, token), go_on) = (oneshot::channel(), Arc::new(Semaphore::new(0)));
                let inner_token = tokio::spawn(nest(client, step.clone(), entered, go_on.clone()));
                let Ok(token) = token.await else { return inner_token.await.expect("no panic").map(Value::from) };
                self.nests.insert(name.to_owned(), Nest { go_on, inner_token });
                return Ok(json!({"ok": true, "token": token}));
            }
            Some("go-on") => self.nests[name].go_on.add_permits(1),
            Some("work") if step["way"].is_string() => {
                self.given_up.insert(name.to_owned(), GivenUp::start(client, step.clone()).await);
            }
            Some("stop" | "stopped" | "progress") if step["way"].is_string() => {
                return Ok(self.given_up.get_mut(name).expect("begun before").play(step).await);
            }
            Some("work") => drop(self.works.insert(name.to_owned(), Work::start(client, step.clone()).await?)),
            Some("stop" | "stopped" | "progress" | "worked" | "finished") => {
                return self.works.get_mut(name).expect("working").play(step).await;
            }
            Some("tasks") => {
                let work = Duration::from_millis(step["ms"].as_u64().unwrap_or_default());
                for _ in 0..step["count"].as_u64().unwrap_or_default() {
                    tokio::spawn(run_task(client.clone(), request(step), work, self.tally.clone()));
                }
            }
            Some("tally") => {
                let tally = self.tally.lock().expect("no panic");
                return Ok(json!({"worked": tally.worked, "succeeded": tally.succeeded, "errors": tally.errors}));
            }
            Some("many") => {
                for number in 0..step["count"].as_u64().unwrap_or_default() {
                    let held = client.lock(format!("{}/{number}", text("lock"))).await?;
                    self.many.entry(name.to_owned()).or_default().push(held);
                }
            }
            Some("release-many") => {
                for held in self.many.remove(name).expect("taken before") {
                    held.release().await?;
                }
            }
            Some("keep") => {
                let names = (0..step["count"].as_u64().unwrap_or_default()).map(|n| format!("{}/{n}", text("lock")));
                let start = |name| tokio::spawn(keep(client.clone(), name, ttl.expect("a lease")));
                for task in names.map(start).collect::<Vec<_>>() {
                    self.kept.push(task.await.expect("no panic")?);
                }
            }
            Some("kept") => {
                let lost = self.kept.iter().filter(|lock| lock.check().is_err()).count();
                return Ok(json!({"ok": true, "lost": lost}));
            }
            Some("read") => {
                let lock = client.read(&text("lock")).await?;
                let (token, value) = lock.holders.first().map(|holder| (holder.token, &holder.value)).unzip();
                let (state, queue) = (&lock.state, lock.queue_length);
                return Ok(json!({"ok": true, "state": state, "token": token, "value": value, "queue_length": queue}));
            }
            Some("verify") => {
                let token = step["fencing_token"].as_u64().expect("a token");
                return Ok(json!({"ok": true, "valid": client.verify(&text("lock"), token).await?}));
            }
            Some("campaign") => {
                let (election, value) = (Arc::new(client.election(text("lock"))), text("value"));
                self.elections.insert(name.to_owned(), election.clone());
                self.begun.insert(name.to_owned(), tokio::spawn(async move { election.campaign(&value).await }));
            }
            Some("resign") => self.elections[name].resign().await?,
            Some("leader") => return client.election(text("lock")).leader().await.map(leader),
            Some("observe") => drop(self.observers.insert(name.to_owned(), client.election(text("lock")).observe())),
            Some("observed") => return self.observers.get_mut(name).expect("observing").next().await.map(leader),
            Some("join") => {
                if let Some(nest) = self.nests.remove(name) {
                    return Ok(json!({"ok": true, "token": nest.inner_token.await.expect("no panic")?}));
                }
                let waiting = self.begun.remove(name).expect("begun before");
                let held = waiting.await.expect("no panic")?;
                return Ok(self.hold(name, held));
            }
            Some("check") => {
                self.held[name].check()?;
                let left = self.held[name].deadline().saturating_duration_since(Instant::now());
                let token = self.held[name].tokens().values().max();
                return Ok(json!({"ok": true, "safe_for_ms": left.as_millis() as u64, "token": token}));
            }
            Some("busy") => block_runtime(Duration::from_millis(step["ms"].as_u64().unwrap_or_default())),
            Some("renew") => self.held[name].renew(ttl).await?,
            Some("take-over") => {
                let id = &self.ids[step["of"].as_str().unwrap_or_default()];
                let held = client.renew(id, ttl).await?;
                return Ok(self.hold(name, held));
            }
            Some("leave") => drop(self.held.remove(name)),
            Some("release-by-id") => client.release(&self.ids[name]).await?,
            Some("spawn") => {
                let child = std::process::Command::new("sleep").arg("600").spawn().expect("a process");
                return Ok(json!({"pid": child.id()}));
            }
            Some("release") => self.held[name].try_release().await?,
            _ => {
                let (lost, at) = self.losses.remove(name).expect("held before").await.expect("no panic");
                let deadline = self.held[name].deadline();
                let late = at.saturating_duration_since(deadline).as_secs_f64()
                    - deadline.saturating_duration_since(at).as_secs_f64();
                return Ok(json!({"code": lost.code, "reason": lost.reason, "late_ms": late * 1000.0}));
            }
        }
        Ok(json!({"ok": true}))
    }
}

#[tokio::main]
async fn main() {
    let mut driver = Driver::default();
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    while let Some(line) = lines.next_line().await.expect("lines of text") {
        let step = serde_json::from_str(&line).expect("JSON");
        let answer = driver.play(&step).await;
        println!("{}", answer.unwrap_or_else(refusal));
    }
}
