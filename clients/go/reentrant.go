package sidelock

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// reentryKey is equal for the requests that share a re-entrant claim.
type reentryKey struct {
	goroutine goroutineID
	locks     string
}

func newReentryKey(caller goroutineID, request Request) reentryKey {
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
	return reentryKey{caller, strings.Join(locks, "")}
}

// reenter returns a further lock of the claim with this key, or its loss, or nothing if there is no such claim.
//
// The same goroutine is necessary, but not sufficient: a server or a pool runs one task after the other on it, and the first may
// have handed its lock on. Another owner shows that, and so does a lock whose context has ended outside of a block.
func (k *keeper) reenter(ctx context.Context, key reentryKey, owner string) (*Lock, error) {
	k.mutex.Lock()
	defer k.mutex.Unlock()
	c := k.reentrant[key]
	if c == nil || owner != "" && c.owner != "" && owner != c.owner {
		return nil, nil
	}
	if err := c.check(); err != nil {
		return nil, err
	}
	if !slices.ContainsFunc(c.locks, (*Lock).isInUse) {
		return nil, nil
	}
	first, lock := c.locks[0], c.newLock(ctx)
	lock.Token, lock.Tokens = first.Token, maps.Clone(first.Tokens)
	return lock, nil
}

// isInUse reports whether work may still run under the lock. The caller holds the keeper's mutex.
func (l *Lock) isInUse() bool { return l.work != nil || l.ctx.Err() == nil }
