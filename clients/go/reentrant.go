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
func (k *keeper) reenter(ctx context.Context, key reentryKey) (*Lock, error) {
	k.mutex.Lock()
	defer k.mutex.Unlock()
	c := k.reentrant[key]
	if c == nil {
		return nil, nil
	}
	if err := c.check(); err != nil {
		return nil, err
	}
	first, lock := c.locks[0], c.newLock(ctx)
	lock.Token, lock.Tokens = first.Token, maps.Clone(first.Tokens)
	return lock, nil
}
