//! The scenarios of the benchmark.

mod bench;
mod clusters;
mod distance;
mod expiry;
mod failover;
mod fifo;
pub mod fleet;
mod footprint;
mod form;
mod give_up;
mod gray;
mod greedy;
mod held;
mod hot;
mod hot_lock;
mod idle;
mod jeopardy;
mod join;
mod long;
mod names;
mod options;
mod overload;
mod pairs;
mod redis_waking;
mod renewals;
mod shapes;
mod single;
mod startup;
mod tracing;
mod used;
mod watchers;
mod weight;

use futures::future::LocalBoxFuture;

pub use bench::Bench;
pub use form::Form;
pub use options::ScenarioOptions;

pub struct Scenario {
    pub name: &'static str,
    pub about: &'static str,
    /// The smallest form that includes the scenario.
    pub from: Form,
    pub run: for<'a> fn(&'a mut Bench) -> LocalBoxFuture<'a, anyhow::Result<()>>,
}

/// Deprecated names, which select `distance`.
pub const PARTS_OF_DISTANCE: [&str; 3] = ["hand-over", "ping-pong", "locality"];

/// All scenarios, in the order in which they run.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "single",
        about: "one uncontended acquire now and then",
        from: Form::Smoke,
        run: |bench| Box::pin(single::run(bench)),
    },
    Scenario {
        name: "pairs",
        about: "acquire and release of locks that no other worker uses",
        from: Form::Smoke,
        run: |bench| Box::pin(pairs::run(bench)),
    },
    Scenario {
        name: "new-names",
        about: "acquire and release of locks that were never used",
        from: Form::Full,
        run: |bench| Box::pin(pairs::run_new_names(bench)),
    },
    Scenario {
        name: "steady",
        about: "latency at 2,000 pairs a second, beside the baseline",
        from: Form::Full,
        run: |bench| Box::pin(pairs::run_steady(bench)),
    },
    Scenario {
        name: "hot",
        about: "one lock that all workers claim",
        from: Form::Smoke,
        run: |bench| Box::pin(hot::run(bench)),
    },
    Scenario {
        name: "fifo",
        about: "the order in which waiters are granted",
        from: Form::Quick,
        run: |bench| Box::pin(fifo::run(bench)),
    },
    Scenario {
        name: "failover",
        about: "the leader is killed",
        from: Form::Quick,
        run: |bench| Box::pin(failover::run(bench)),
    },
    Scenario {
        name: "distance",
        about: "an ordinary deployment: several pods, and links and disks that take time",
        from: Form::Quick,
        run: |bench| Box::pin(distance::run(bench)),
    },
    Scenario {
        name: "startup",
        about: "from start to ready, idle memory",
        from: Form::Quick,
        run: |bench| Box::pin(startup::run(bench)),
    },
    Scenario {
        name: "redis-waking",
        about: "a Redis client that waits at another pod gets a released lock",
        from: Form::Quick,
        run: |bench| Box::pin(redis_waking::run(bench)),
    },
    Scenario {
        name: "popular",
        about: "one lock with a queue in an ordinary deployment, beside Postgres and Redis",
        from: Form::Full,
        run: |bench| Box::pin(distance::popular::run(bench)),
    },
    Scenario {
        name: "gray",
        about: "packet filters, slow disks and full logs, beside etcd",
        from: Form::Full,
        run: |bench| Box::pin(gray::run(bench)),
    },
    Scenario {
        name: "clusters",
        about: "one to three clusters with one namespace",
        from: Form::Full,
        run: |bench| Box::pin(clusters::run(bench)),
    },
    Scenario {
        name: "greedy",
        about: "one pod with eight workers, seven with one",
        from: Form::Full,
        run: |bench| Box::pin(greedy::run(bench)),
    },
    Scenario {
        name: "shapes",
        about: "shared, counted, several at once",
        from: Form::Full,
        run: |bench| Box::pin(shapes::run(bench)),
    },
    Scenario {
        name: "weight",
        about: "memory and processor share of a sidecar",
        from: Form::Full,
        run: |bench| Box::pin(weight::run(bench)),
    },
    Scenario {
        name: "tracing",
        about: "what traces cost",
        from: Form::Full,
        run: |bench| Box::pin(tracing::run(bench)),
    },
    Scenario {
        name: "overload",
        about: "three times the capacity",
        from: Form::Full,
        run: |bench| Box::pin(overload::run(bench)),
    },
    Scenario {
        name: "queue",
        about: "hand-overs among four pods, and their log entries",
        from: Form::Full,
        run: |bench| Box::pin(hot::run_queue(bench)),
    },
    Scenario {
        name: "goodput",
        about: "one lock at up to ten times its capacity",
        from: Form::Full,
        run: |bench| Box::pin(overload::run_goodput(bench)),
    },
    Scenario {
        name: "burst",
        about: "one lock after a burst of jobs that retry",
        from: Form::Full,
        run: |bench| Box::pin(overload::run_burst(bench)),
    },
    Scenario {
        name: "watchers",
        about: "one lock that 200 event streams follow",
        from: Form::Full,
        run: |bench| Box::pin(watchers::run(bench)),
    },
    Scenario {
        name: "join",
        about: "a claim joins a queue of 10,000",
        from: Form::Full,
        run: |bench| Box::pin(join::run(bench)),
    },
    Scenario {
        name: "give-up",
        about: "one lock whose waiters give up",
        from: Form::Full,
        run: |bench| Box::pin(give_up::run(bench)),
    },
    Scenario {
        name: "renewals",
        about: "100,000 claims renewed by their apps",
        from: Form::Full,
        run: |bench| Box::pin(renewals::run(bench)),
    },
    Scenario {
        name: "durable",
        about: "100,000 durable claims renewed by their apps",
        from: Form::Full,
        run: |bench| Box::pin(renewals::run_durable(bench)),
    },
    Scenario {
        name: "expiry",
        about: "100,000 claims expire at once",
        from: Form::Full,
        run: |bench| Box::pin(expiry::run(bench)),
    },
    Scenario {
        name: "held",
        about: "a million held locks",
        from: Form::Full,
        run: |bench| Box::pin(held::run(bench)),
    },
    Scenario {
        name: "names",
        about: "memory and disk after a million names",
        from: Form::Full,
        run: |bench| Box::pin(names::run(bench)),
    },
    Scenario {
        name: "idle",
        about: "the cost of up to 10,000 idle sidecars",
        from: Form::Full,
        run: |bench| Box::pin(idle::run(bench)),
    },
    Scenario {
        name: "jeopardy",
        about: "sidecars over TLS, the leader is killed",
        from: Form::Smoke,
        run: |bench| Box::pin(jeopardy::run(bench)),
    },
    Scenario {
        name: "footprint",
        about: "floods under the default memory limits",
        from: Form::Smoke,
        run: |bench| Box::pin(footprint::run(bench)),
    },
    Scenario {
        name: "long",
        about: "new names, and sidecars that come and go, for a long time",
        from: Form::Full,
        run: |bench| Box::pin(long::run(bench)),
    },
];
