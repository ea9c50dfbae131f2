//! The limits of the APIs, each with its unit and its reason. Limits of the lock table and of single components stand beside
//! their code. `docs/reference/limits.md` is generated from both.

use std::time::Duration;

use sidelock_table::apply::policy::WAITERS_MAX;
use sidelock_table::claim::CLAIM_LOCKS_MAX;
use sidelock_table::views::contention::CONTENDED_LOCKS_MAX;
use sidelock_table::views::diagnostics::DEADLOCKS_SHOWN_MAX;
use sidelock_table::views::locks;

/// Bytes of a request body. A claim for 64 locks with the longest names needs half of it.
pub const BODY_BYTES_MAX: usize = 64 * 1024;
/// The body of `PUT /v1/policies`. The largest set of policies fits, even if JSON escapes all of its text.
pub const POLICY_SET_BODY_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The body of `POST /v1/fleet/slots/{slot}/open`. The most `last_values` of a slot need three quarters of it.
pub const OPEN_SLOT_BODY_BYTES_MAX: usize = 256 * 1024;
/// Bytes of the request line and all headers: twice what browsers and proxies commonly send. A lock name of 512 bytes takes
/// 1.5 KiB of it when it is percent-encoded.
pub const HEAD_BYTES_MAX: usize = 16 * 1024;
/// Time that a client has to send the request line and all headers, counted from the first byte. Local clients need
/// microseconds.
pub const HEAD_READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Time that a client has to send the body, counted from the end of the headers. Local clients need microseconds.
pub const BODY_READ_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a connection may be idle between requests. Claims with common TTLs (10 s to 5 min) are renewed more often, so
/// clients keep their connection.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(180);
/// How often a connection checks its timeouts. They can be late by this much.
pub const TIMEOUT_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A client that has closed its sending side still gets a response that is ready within this time of its request. After that, it
/// counts as closed, because a closed connection looks the same as a half-closed one.
pub const HALF_CLOSED_GRACE: Duration = Duration::from_millis(100);
/// Bytes that a client may send while its previous request is processed. Behind more data, the server could not see that
/// the client has closed the connection, so it closes such a connection after two timeout checks.
pub const PIPELINED_BYTES_MAX: usize = 64 * 1024;
/// How often to send a keep-alive to a silent client on another machine.
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// Time before the server disconnects a remote client that does not respond to keep-alives. Together with the interval, the
/// server notices a dead client within 20 s.
pub const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(15);
/// After refusing a request that is still arriving, the server reads and drops the rest, for this long at most. Otherwise
/// the kernel would reset the connection before the client has read the response.
pub const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// Bytes that are read and dropped in that case.
pub const LINGER_BYTES_MAX: usize = 1024 * 1024;
/// Connections at the same time. Others wait in the kernel's backlog.
pub const CONNECTIONS_MAX: usize = 16_384;
/// Memory that each HTTP connection counts against a sidecar's memory budget: its buffers, and a waiting call or a stream.
pub const CONNECTION_BYTES: usize = 28 * 1024;
/// Memory that each Redis connection counts against that budget.
pub const REDIS_CONNECTION_BYTES: usize = 20 * 1024;
/// How long requests may continue after a shutdown has started.
pub const SHUTDOWN_GRACE: Duration = Duration::from_secs(2);

/// Default lease of a claim, in milliseconds. It has room for three renewals, 3.3 s apart.
pub const TTL_MS_DEFAULT: u64 = 10_000;
/// Shortest lease of a claim, in milliseconds. With a shorter one, scheduling delays alone would lose claims.
pub const TTL_MS_MIN: u64 = 500;
/// Longest lease of a claim that is not durable, in milliseconds: one day. The lock of a dead app must not stay longer.
pub const TTL_MS_MAX: u64 = 86_400_000;
/// Longest lease and longest `min_hold_ms` of a durable claim, in milliseconds: 31 days, for a monthly job.
pub const DURABLE_TTL_MS_MAX: u64 = 2_678_400_000;
/// Default lease of a session. A dead sidecar keeps its locks for this time.
pub const SESSION_TTL_DEFAULT: Duration = Duration::from_secs(10);
/// Longest lease of a session. The cluster enforces the limit, too.
pub const SESSION_TTL_MAX: Duration = Duration::from_mins(5);
/// Bytes of a sidecar's name (`--identity`), which the cluster stores with the session and sends with each of the sidecar's
/// claims.
pub const SIDECAR_NAME_BYTES_MAX: usize = 256;
/// Tunnels that a node carries for one connection of a sidecar. A sidecar uses one, and tries several while it searches.
pub const TUNNELS_PER_CONNECTION_MAX: usize = 4;
/// Bytes of one message in a tunnel: about one TLS record. A node holds one such message for each direction.
pub const TUNNEL_CHUNK_BYTES: usize = 16 * 1024;
/// Tunnels (sidecar connections that a node relays) that `GET /v1/cluster` lists for each node. It counts all of them.
pub const TUNNELS_LISTED_MAX: usize = 100;
/// Users of a certificate authority that `GET /v1/cluster` lists for each node. It counts all of them.
pub const AUTHORITY_USERS_LISTED_MAX: usize = 20;
/// Addresses of present and former members in each of a node's caches. A full cache starts again empty.
pub const PEER_ADDRESSES_MAX: usize = 256;
/// The same for the IP addresses of nodes, in nodes and sidecars. The nodes of the largest fleet fit.
pub const NODE_NAMES_MAX: usize = 16_384;
/// Longest `wait_ms`: one hour. Proxies and people give up earlier; others send `wait_forever`.
pub const WAIT_MS_MAX: u64 = 3_600_000;
/// Longest `min_hold_ms` of a claim that is not durable: the longest lease, because the claim must live that long.
pub const MIN_HOLD_MS_MAX: u64 = TTL_MS_MAX;
/// Longest `max_hold_ms` of a claim or a policy: 30 days.
pub const MAX_HOLD_MS_MAX: u64 = 2_592_000_000;
/// How long a long poll waits if it sets `wait_revision` but not `wait_ms`, in milliseconds. Common HTTP clients give up after
/// 30 to 60 s.
pub const LONG_POLL_MS_DEFAULT: u64 = 25_000;
/// How long a cluster node waits for a change before it answers a read. The sidecar repeats the read for longer waits.
pub const NODE_LONG_POLL_MAX: Duration = Duration::from_secs(60);
/// Locks in one claim. Each takes a place in a wait queue and in the search for deadlocks.
pub const LOCKS_MAX: usize = CLAIM_LOCKS_MAX;
/// Claim ids in one `POST /v1/clients/{client_id}/renew`. So many ids of 32 characters fill half a body.
pub const CLIENT_RENEWAL_IDS_MAX: usize = 1_000;
/// Events that wait until a client reads its stream.
pub const CLIENT_EVENTS_MAX: usize = 256;
/// How long a further event waits for room. After that, the client learns of the end of its claim from a renewal.
pub const CLIENT_EVENT_TIMEOUT: Duration = Duration::from_secs(10);
/// Time that a waiting client has to repeat its request after a restart of the sidecar. Until then, it keeps its place.
pub const CLIENT_RESUME_TIMEOUT: Duration = Duration::from_secs(10);
/// Time that a waiting client has to repeat its request after its stream broke. The waiter of an app that has died behind a
/// proxy can block its lock for as long.
pub const CLIENT_RECONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Time after which a waiting claim of a client package gives its connection back. A direct response costs less than a 202 and an
/// event. With 100 ms, every wait in a busy queue paid for both and for a timer, which cost up to a tenth of the holds.
pub const CLIENT_CONNECTED_WAIT: Duration = Duration::from_secs(1);
/// Waiting claims of one client that keep their connections for that time. At most half of its `claim-connections` do.
pub const CLIENT_CONNECTED_WAITS_MAX: usize = 128;
/// Waiting claims of one client for one lock. They leave places in its queue for other programs, which may not repeat a refused claim.
/// The cluster would also need a commit to refuse each of this client's repetitions.
pub const CLIENT_WAITERS_MAX: usize = 9_000;
const _: () = assert!(CLIENT_WAITERS_MAX < WAITERS_MAX as usize);
/// Permits and limit of a semaphore.
pub const PERMITS_MAX: u64 = 1_000_000;
/// Entries in the metadata of a claim. Every node keeps them in memory.
pub const METADATA_ENTRIES_MAX: usize = 16;
/// Bytes of a metadata key.
pub const METADATA_KEY_BYTES_MAX: usize = 64;
/// Bytes of a metadata value.
pub const METADATA_VALUE_BYTES_MAX: usize = 256;
/// Bytes of a claim's `value`: enough for the address of an elected leader, or a small document.
pub const VALUE_BYTES_MAX: usize = 4096;
/// Bytes of the reason with which an operator breaks a lock. The history keeps it.
pub const REASON_BYTES_MAX: usize = 512;

/// Bytes of a request of a Redis client. Scripts of lock libraries have less than 4 KiB.
pub const REDIS_REQUEST_BYTES_MAX: usize = BODY_BYTES_MAX;
/// Arguments of a request of a Redis client, or of all requests between `MULTI` and `EXEC`.
pub const REDIS_ARGUMENTS_MAX: usize = 1_024;
/// Memory for the commands that one Redis connection runs concurrently (or a quarter of the sidecar's memory budget, if that is
/// less). Further commands wait in the socket.
pub const REDIS_PIPELINE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Databases for Redis clients, as in Redis.
pub const REDIS_DATABASES: i64 = 16;
/// Channels and patterns to which one Redis connection subscribes.
pub const REDIS_SUBSCRIPTIONS_MAX: usize = 1_024;
/// Redis clients of a sidecar that wait in `BLPOP`.
pub const REDIS_BLOCKED_CLIENTS_MAX: usize = 1_024;
/// Locks that a sidecar watches, so that it can wake waiting Redis clients without delay. It reads further locks once a second.
pub const REDIS_WATCHED_LOCKS_MAX: usize = 4_096;
/// Cursors of `SCAN` that a sidecar remembers. The oldest is forgotten first.
pub const REDIS_CURSORS_MAX: usize = 1_024;
/// Bytes of a pattern of `SCAN` or `KEYS`.
pub const REDIS_PATTERN_BYTES_MAX: usize = 1_024;
/// Locks that one `KEYS` command examines.
pub const REDIS_LISTED_KEYS_MAX: usize = 10_000;

/// Bytes of a file with settings, access rules, policies, certificates or an authentication token, after YAML aliases are
/// expanded. Twice as much as a Kubernetes ConfigMap holds.
pub const FILE_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Bytes of log lines that wait for the reader of stderr, about 1,000 lines. Beyond that, the oldest ones are dropped.
pub const LOG_QUEUE_BYTES_MAX: usize = 256 * 1024;
/// Levels of nesting in a YAML file. Policies have five.
pub const YAML_DEPTH_MAX: usize = 32;
/// Keys and values in a YAML file: 200 for each of the most policies that a cluster can have.
pub const YAML_VALUES_MAX: usize = 200_000;

/// Default number of items in one page of a list.
pub const PAGE_DEFAULT: u64 = 100;
/// Most items in one page of a list. A page of locks with full queues has some megabytes.
pub const PAGE_MAX: u64 = locks::PAGE_MAX as u64;
/// The default and the maximum, for the code that parses queries.
pub const PAGE_LIMITS: (u64, u64) = (PAGE_DEFAULT, PAGE_MAX);
/// Default number of deadlocks in a response: they fit on a screen.
pub const DEADLOCKS_DEFAULT: u32 = 20;
/// Most deadlocks in a response. The lock table returns no more.
pub const DEADLOCKS_MAX: u32 = DEADLOCKS_SHOWN_MAX as u32;

/// Default number of contended locks in a response: they fit on a screen.
pub const CONTENDED_DEFAULT: u32 = 20;
/// Most contended locks in a response.
pub const CONTENDED_MAX: u32 = CONTENDED_LOCKS_MAX as u32;

/// The longest time for which history can be kept. The nodes remember for a day more when they applied which entry.
pub const HISTORY_AGE_MAX: Duration = Duration::from_hours(30 * 24);

/// Series of refused tries, and waits that ended at a sidecar, that the leader keeps for the timeline.
pub const ATTEMPTS_KEPT_MAX: usize = 10_000;
/// Series of refused tries in one message of a sidecar. Further ones count only in the contention of that sidecar.
pub const ATTEMPTS_REPORTED_MAX: usize = 128;
/// The longest pause between refused tries that count as one series.
pub const TRY_SERIES_GAP_MAX: Duration = Duration::from_secs(5);

/// Web pages (`/ui`) that are updated live at the same time. Each reads the whole lock table several times per second.
pub const LIVE_PAGES_MAX: usize = 16;

/// How often an event stream sends a comment, so that both sides notice a broken connection. Some HTTP libraries close a stream
/// after 5 s of silence.
pub const SSE_COMMENT_INTERVAL: Duration = Duration::from_secs(2);
