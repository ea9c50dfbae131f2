package sidelock

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// lockSet is equal for the requests that can share a claim. It is also the key of that *claim in the context of its locks.
type lockSet struct {
	keeper *keeper
	locks  string // names and modes
}

// reentryKey is zero for a claim that is not re-entrant.
type reentryKey struct {
	lockSet
	goroutine goroutineID // only with the deprecated Request.Reentrant
}

// WithoutLocks returns a context that cannot re-enter the locks of ctx, but ends with ctx and has its other values. Pass it to
// a goroutine that must wait for these locks like any other caller. See Request.ReentrantByContext.
func WithoutLocks(ctx context.Context) context.Context { return withoutLocks{ctx} }

type withoutLocks struct{ context.Context }

func (c withoutLocks) Value(key any) any {
	if _, isLock := key.(lockSet); isLock {
		return nil
	}
	return c.Context.Value(key)
}

func (k *keeper) newReentryKey(caller goroutineID, request Request) (reentryKey, error) {
	key := reentryKey{lockSet: lockSet{k, locksAndModes(request)}}
	switch {
	case request.Durable:
		return key, &LockError{Code: CodeInvalidRequest, Detail: "a durable lock cannot be re-entrant"}
	case !request.Reentrant:
	case caller.isKnown():
		key.goroutine = caller
	default:
		detail := "Reentrant needs the number of the goroutine, which the stack dump of this runtime does not show: use ReentrantByContext"
		return key, &LockError{Code: CodeInvalidRequest, Detail: detail}
	}
	return key, nil
}

func locksAndModes(request Request) string {
	specs := request.Locks
	if len(specs) == 0 {
		specs = []LockSpec{{request.Lock, request.Mode, request.Limit, request.Permits}}
	}
	var locks []string
	for _, spec := range specs {
		mode := cmp.Or(spec.Mode, "exclusive")
		if spec.Limit != 0 {
			mode = fmt.Sprintf("%d/%d", cmp.Or(spec.Permits, 1), spec.Limit)
		}
		locks = append(locks, fmt.Sprintf("%q%q", spec.Name, mode))
	}
	slices.Sort(locks)
	return strings.Join(locks, "")
}

// reenter returns a further lock of the claim that the caller holds, or its loss, or nothing if there is no such claim.
func (k *keeper) reenter(ctx context.Context, key reentryKey, request Request) (*Lock, error) {
	var c *claim
	if request.ReentrantByContext {
		c, _ = ctx.Value(key.lockSet).(*claim)
	}
	k.mutex.Lock()
	defer k.mutex.Unlock()
	if c == nil || len(c.locks) == 0 {
		c = k.claimOfGoroutine(key)
	}
	if c == nil || request.Owner != "" && c.owner != "" && request.Owner != c.owner {
		return nil, nil
	}
	if err := c.lossForWork(); err != nil {
		return nil, err
	}
	first, lock := c.locks[0], c.newLock(ctx)
	lock.Token, lock.Tokens = first.Token, maps.Clone(first.Tokens)
	return lock, nil
}

// claimOfGoroutine returns the claim that a request with Reentrant shares, or nil. The caller holds the mutex.
//
// The same goroutine is necessary, but not sufficient: a server or a pool runs one task after the other on it, and the first may
// have handed its lock on. A lock whose context has ended outside of a block shows that, and so does another owner.
func (k *keeper) claimOfGoroutine(key reentryKey) *claim {
	if c := k.reentrant[key]; c != nil && (c.lossForWork() != nil || slices.ContainsFunc(c.locks, (*Lock).isInUse)) {
		return c
	}
	return nil
}

// isInUse reports whether work may still run under the lock. The caller holds the keeper's mutex.
func (l *Lock) isInUse() bool { return l.work != nil || l.ctx.Err() == nil }
