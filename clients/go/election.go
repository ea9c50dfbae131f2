package sidelock

import (
	"context"
	"sync/atomic"
	"time"
)

// reconnectEvery is the pause of an observer whose stream has broken.
const reconnectEvery = 200 * time.Millisecond

// Election is one candidate in a leader election, or an observer of it. The leader is the holder of a lock.
type Election struct {
	client *Client
	name   string
	lead   atomic.Pointer[Lock]
}

// Election returns a new participant in the election on the lock with this name.
func (c *Client) Election(name string) *Election { return &Election{client: c, name: name} }

// Campaign waits until this candidate leads, or ctx ends. Others can read value, such as your address. Lead until the
// Context of the lock ends. A candidate that has led before resigns first.
func (e *Election) Campaign(ctx context.Context, value string) (*Lock, error) {
	e.Resign() // if this fails, the former claim ends with its lease
	lock, err := e.client.Lock(ctx, Request{Lock: e.name, Value: value, Wait: Forever})
	if err == nil {
		e.lead.Store(lock)
	}
	return lock, err
}

// Resign gives up the lead, and returns what Lock.Release returns. It does nothing unless a campaign was won.
func (e *Election) Resign() error {
	lock := e.lead.Load()
	if lock == nil {
		return nil
	}
	err := lock.Release()
	if hasEnded(err) {
		e.lead.CompareAndSwap(lock, nil)
	}
	return err
}

// Leader returns the current leader, or nil if there is none.
func (e *Election) Leader(ctx context.Context) (*Holder, error) {
	state, err := e.client.Read(ctx, e.name)
	if err != nil || len(state.Holders) == 0 {
		return nil, err
	}
	return &state.Holders[0], nil
}

// Observe calls changed with the current leader, and then after each change; nil means that nobody leads. It may skip a
// leader whose term was very short. Observe reconnects by itself, and returns only when ctx ends or the sidecar refuses it
// for good.
func (e *Election) Observe(ctx context.Context, changed func(leader *Holder)) error {
	path, err := lockPath(e.name)
	if err != nil {
		return err
	}
	token, value := int64(-1), "" // of the last call; the token of nobody is 0
	handle := func(state LockState) {
		switch {
		case state.Holders == nil || ctx.Err() != nil: // another kind of event, or one that nobody wants any more
		case len(state.Holders) == 0:
			if token != 0 {
				token = 0
				changed(nil)
			}
		case state.Holders[0].Token != token || state.Holders[0].Value != value:
			token, value = state.Holders[0].Token, state.Holders[0].Value
			changed(&state.Holders[0])
		}
	}
	for {
		if events, err := e.client.keeper().sidecar.openEvents(ctx, path+"/events"); err == nil {
			readEvents(events, handle)
		} else if !isRetryable(err) {
			return err
		}
		if !pause(ctx, reconnectEvery) {
			return context.Cause(ctx)
		}
	}
}
