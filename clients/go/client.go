// Package sidelock takes distributed locks from the Sidelock sidecar on this host.
//
//	request := sidelock.Request{Lock: "orders/42", Wait: 5 * time.Second}
//	return sidelock.New("").WithLock(ctx, request, func(ctx context.Context, lock *sidelock.Lock) error {
//		return save(ctx, order, lock.Token) // the database refuses smaller tokens
//	})
//
// You hold the lock until you release it, and never renew it.
//
// Loss: the lock is certain until its Deadline, which moves on while the sidecar answers. At the deadline, or earlier if
// the sidecar reports a loss, the lock's Context ends. Stop your work then.
//
// A process that is frozen past the Deadline loses its locks. A longer TTL does not prevent that: see Request.TTL.
//
// Restart of the sidecar: the lock stays yours if the sidecar has a state directory and is back before the deadline.
package sidelock

import (
	"cmp"
	"context"
	"net/http"
	"os"
	"sync/atomic"
	"time"

	"sidelock.dev/go/internal/testhook"
)

// Client takes locks from one sidecar. Many goroutines can use it at once; set its fields before that. Clients with the same
// address and credentials share their connections, so a client is cheap, and closing it is optional.
type Client struct {
	// TokenFile has the token, if the sidecar requires one. New takes it from SIDELOCK_API_TOKEN_FILE. The file is read for
	// each request, so you can replace the token at any time.
	TokenFile string

	// APIToken is the token itself. New takes it from SIDELOCK_API_TOKEN. TokenFile takes precedence, unless it comes from the
	// environment and APIToken does not.
	APIToken string `json:"-"`

	// CAFile has the PEM certificates that an https address is verified against, in place of the system's roots. New takes it
	// from SIDELOCK_API_CA_FILE.
	CAFile string

	// NoHolderInfo stops claims from carrying the program, process id, goroutine and call site. New sets it if
	// SIDELOCK_HOLDER_INFO is 0.
	NoHolderInfo bool

	// InjectTrace writes the W3C trace context of ctx into header, which makes each claim part of your trace. Only
	// traceparent and tracestate are sent. With OpenTelemetry:
	//
	//	client.InjectTrace = func(ctx context.Context, header http.Header) {
	//		propagation.TraceContext{}.Inject(ctx, propagation.HeaderCarrier(header))
	//	}
	InjectTrace func(ctx context.Context, header http.Header)

	address           string
	fromEnvironment   credential
	hasUsedTestServer *atomic.Bool // nil if the app or its test has chosen the address
}

// New returns a client of the sidecar at http://HOST:PORT, https://HOST[:PORT] or unix:PATH. For "", that is SIDELOCK_URL, or else
// http://127.0.0.1:5625. While a server of sidelocktest.StartAsDefault runs, "" means that server. A path in an http or https
// address is the prefix of all routes.
func New(url string) *Client {
	client := &Client{
		TokenFile:    os.Getenv("SIDELOCK_API_TOKEN_FILE"),
		APIToken:     os.Getenv("SIDELOCK_API_TOKEN"),
		CAFile:       os.Getenv("SIDELOCK_API_CA_FILE"),
		NoHolderInfo: os.Getenv("SIDELOCK_HOLDER_INFO") == "0",
		address:      cmp.Or(url, os.Getenv("SIDELOCK_URL"), "http://127.0.0.1:5625"),
	}
	client.fromEnvironment = credential{client.TokenFile, client.APIToken}
	if url == "" && !testhook.HasTestSetURL() {
		client.hasUsedTestServer = new(atomic.Bool)
	}
	return client
}

// Lock claims one lock or several, and waits for them if the request says so. The end of ctx ends the wait. Later, it ends
// the lock's Context, but does not release the lock. After an error, no claim is left behind.
//
// You may hand the lock to another goroutine. So deadlocks are found only if you state an Owner, or use WithLock.
func (c *Client) Lock(ctx context.Context, request Request) (*Lock, error) {
	var caller goroutineID
	if request.Reentrant || !c.NoHolderInfo {
		caller = currentGoroutine()
	}
	return c.lock(ctx, request, caller, nil)
}

// TryLock is like Lock, but returns nil and no error if others have the lock until the end of the wait.
func (c *Client) TryLock(ctx context.Context, request Request) (*Lock, error) {
	lock, err := c.Lock(ctx, request)
	switch CodeOf(err) {
	case CodeLockHeld, CodeLockDelay, CodeWaitTimeout:
		return nil, nil
	}
	return lock, err
}

// lock gets the blocks of the caller, or nil if the claim is not for a block.
func (c *Client) lock(ctx context.Context, request Request, caller goroutineID, stack *blockStack) (*Lock, error) {
	request, err := request.resolveFields()
	if err = cmp.Or(err, context.Cause(ctx)); err != nil {
		return nil, err
	}
	call := acquisition{keeper: c.keeper(), request: request}
	if stack != nil {
		call.origin.ImplicitOwner = "stack." + stack.owner // the prefix states that no outer block can end while this one waits
	}
	// Only a wait without a limit gets CodeDeadlock if a block asks for the lock of its outer block.
	if stack == nil || len(stack.locks) == 0 || request.Wait <= waitMax {
		call.callerDeadline, _ = ctx.Deadline()
	}
	if request.ReentrantByContext || request.Reentrant {
		if call.reentry, err = call.keeper.newReentryKey(caller, request); err != nil {
			return nil, err
		}
		if lock, err := call.keeper.reenter(ctx, call.reentry, request); lock != nil || err != nil {
			return lock, err
		}
	}
	if !c.NoHolderInfo {
		call.origin.App = describeCaller(caller)
	}
	if c.InjectTrace != nil {
		call.trace = http.Header{}
		c.InjectTrace(ctx, call.trace)
	}
	return call.run(ctx)
}

// Renew takes over a durable lock, which any process may have taken. It renews the lock for ttl from now; 0 means for as
// long as before.
func (c *Client) Renew(ctx context.Context, claimID string, ttl time.Duration) (*Lock, error) {
	keeper := c.keeper()
	granted, err := keeper.sidecar.renew(ctx, claimID, ttl)
	if err != nil {
		return nil, err
	}
	if granted.isEarly() {
		granted = keeper.sidecar.refresh(ctx, granted)
	}
	taken := &claim{keeper: keeper, id: claimID, durable: true}
	for _, lock := range granted.Locks {
		taken.lockNames = append(taken.lockNames, lock.Name)
	}
	return taken.start(ctx, granted, nil)
}

// Release gives a durable lock back, which any process may have taken. You can repeat it.
//
// If this process has a Lock of the claim, its Context ends first, with CodeClaimLost and the reason released. Release waits
// for the work of WithLock as Lock.Release does.
func (c *Client) Release(claimID string) error {
	keeper := c.keeper()
	locks := keeper.stopClaim(claimID)
	awaitWork(locks...)
	var names []string
	if len(locks) > 0 {
		names = locks[0].claim.lockNames
	}
	keeper.awaitCancellations(names)
	return keeper.pool.release(claimPath(claimID), false)
}

// Get reads any other route of the sidecar's API, such as /v1/locks/orders%2F42, into a struct.
func (c *Client) Get(ctx context.Context, path string, into any) error {
	return c.keeper().sidecar.ask(ctx, "GET", path, nil, into)
}

// Close ends the connections and goroutines that no claim needs, for example before a test looks for leaked goroutines. They
// also end by themselves, 10 seconds after their last use. No lock and no wait ends, and the client stays usable. The
// result is always nil.
func (c *Client) Close() error {
	c.CloseIdleConnections()
	return nil
}

// CloseIdleConnections is Close without a result.
func (c *Client) CloseIdleConnections() { c.keeper().closeUnused() }

// String omits the API token.
func (c Client) String() string { return "sidelock.Client(" + c.address + ")" }

// GoString omits the API token.
func (c Client) GoString() string { return c.String() }

func (c *Client) keeper() *keeper { return sharedKeeper(c.endpoint()) }
