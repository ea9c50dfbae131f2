package sidelock

import (
	"encoding/json"
	"math"
	"time"
)

// Forever is a Wait without a time limit. The claim keeps its place in the queue. Only the context, or the max_wait_ms of a
// policy, ends the wait.
const Forever time.Duration = math.MaxInt64

// waitMax is the longest wait_ms of the API. The client times longer waits itself.
const waitMax = time.Hour

// Request is a claim on one lock (Lock), or on several (Locks): all or nothing.
type Request struct {
	Lock  string        `json:"lock,omitempty"`
	Locks []LockSpec    `json:"locks,omitempty"`
	Wait  time.Duration `json:"-"` // how long to wait for the lock; 0 tries once, and Forever has no limit

	// TTL is how long the sidecar keeps the lock without a renewal; 0 means the default of the lock's policy, or else 10 s.
	//
	// A long TTL does not cover a pause of your process or an outage, unless the lock is durable: the Deadline is never further
	// away than the sidecar's --session-ttl, by default 10 s. To stop at breakpoints, raise both.
	TTL time.Duration `json:"-"`

	Mode    string `json:"mode,omitempty"`    // exclusive (default), shared, or semaphore
	Limit   int    `json:"limit,omitempty"`   // how many permits the semaphore has
	Permits int    `json:"permits,omitempty"` // how many of them this claim takes; 0 means 1

	Owner    string            `json:"owner,omitempty"`    // the sequential party that this claim belongs to; deadlocks are found between owners. WithLock has a default
	Metadata map[string]string `json:"metadata,omitempty"` // text for people who look at the lock
	Value    string            `json:"value,omitempty"`    // what others can read while you hold the lock, such as the address of a leader
	Priority int               `json:"priority,omitempty"` // 0 to 9; higher goes first
	MinHold  time.Duration     `json:"-"`                  // how long the lock stays closed, even if you release it earlier
	MaxHold  time.Duration     `json:"-"`                  // how long after the grant the lock is lost, even if the work goes on; 500 ms to 30 days, and 0 means no limit

	// Durable locks outlive this process and its sidecar. They end with Release, or if nobody calls Renew in time.
	Durable bool `json:"durable,omitempty"`

	// ReentrantByContext lets a call take locks again if its context derives from the Context of a Lock that has them, in the
	// same modes and with this option. It gets the same claim, which ends with the last Release. A request that states another
	// Owner does not re-enter, and a durable lock cannot be re-entrant.
	//
	// Whoever has the context counts as the holder, on any goroutine. Give WithoutLocks(ctx) to goroutines that must wait.
	ReentrantByContext bool `json:"-"`

	// Reentrant lets a goroutine take locks again that it took with Reentrant, in the same modes. It gets the same claim,
	// which ends with the last Release. A durable lock belongs to no goroutine, and cannot be re-entrant.
	//
	// A request that states another Owner does not re-enter, nor does any request once the Context of a plain Lock has ended.
	// If you hand a re-entrant lock to another goroutine, state an Owner for each task: else the next task of this goroutine
	// can enter, too.
	//
	// Deprecated: Use ReentrantByContext. Go does not promise a way to tell goroutines apart, so Reentrant reads a stack dump,
	// and the request fails with CodeInvalidRequest if that has another format.
	Reentrant bool `json:"-"`

	// AsyncRelease makes the release return without waiting for the cluster. Another pod may find the lock held just
	// afterwards, and the release reports only a loss that the sidecar knows of. The release of a durable lock always waits.
	AsyncRelease bool `json:"-"`

	// Candidate marks a claim in a leader election, whose wait does not count as contention. Campaign sets it.
	Candidate bool `json:"-"`

	// Fields has further fields, by their names in the API. A typed field that is set takes precedence.
	//
	// Deprecated: Use the typed fields.
	Fields map[string]any `json:"-"`
}

// LockSpec is one lock of a claim on several.
type LockSpec struct {
	Name    string `json:"name"`
	Mode    string `json:"mode,omitempty"`
	Limit   int    `json:"limit,omitempty"`
	Permits int    `json:"permits,omitempty"`
}

func (r Request) lockNames() []string {
	if len(r.Locks) == 0 {
		return []string{r.Lock}
	}
	names := make([]string, len(r.Locks))
	for i, lock := range r.Locks {
		names[i] = lock.Name
	}
	return names
}

// origin is what the client adds to a request about the code that makes it.
type origin struct {
	ImplicitOwner string `json:"implicit_owner,omitempty"`
	App           *App   `json:"app,omitempty"`
}

// body has no defaults, so that those of a policy apply.
func (r Request) body(from origin) []byte {
	forever := r.Wait > waitMax
	if forever {
		r.Wait = 0
	}
	body, _ := json.Marshal(struct { // nothing in it can fail
		Request
		origin
		WaitForever bool  `json:"wait_forever,omitempty"`
		WaitMs      int64 `json:"wait_ms,omitempty"`
		TTLMs       int64 `json:"ttl_ms,omitempty"`
		MinHoldMs   int64 `json:"min_hold_ms,omitempty"`
		MaxHoldMs   int64 `json:"max_hold_ms,omitempty"`
	}{r, from, forever, millis(r.Wait), millis(r.TTL), millis(r.MinHold), millis(r.MaxHold)})
	return r.addFields(body)
}

// millis counts a fraction of a millisecond as one: a wait of 0 would try once.
func millis(time time.Duration) int64 { return (min(time, Forever-999_999) + 999_999).Milliseconds() }
