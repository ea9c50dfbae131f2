package sidelock

import (
	"cmp"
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
	term   atomic.Pointer[term] // the latest
}

// Election returns a new participant in the election on the lock with this name.
func (c *Client) Election(name string) *Election { return &Election{client: c, name: name} }

// CampaignOptions are the options of a Request that make sense for a campaign.
type CampaignOptions struct {
	Value    string        // what others can read while you lead, such as your address
	Priority int           // 0 to 9; higher goes first among those that wait, and never replaces a leader
	Wait     time.Duration // 0 means no limit
	TTL      time.Duration
	MinHold  time.Duration
	MaxHold  time.Duration
	Owner    string
	Metadata map[string]string

	AsyncRelease bool
}

// Campaign waits until this candidate leads, or ctx ends. Others can read value, such as your address. Lead until the
// Context of the lock ends.
//
// A candidate that leads or waits resigns first, as with Resign.
func (e *Election) Campaign(ctx context.Context, value string) (*Lock, error) {
	return e.CampaignWith(ctx, CampaignOptions{Value: value})
}

// CampaignWith is Campaign with more options.
func (e *Election) CampaignWith(ctx context.Context, options CampaignOptions) (*Lock, error) {
	ctx, current := newTerm(ctx)
	if former := e.term.Swap(current); former != nil {
		former.end() // if this fails, the former claim ends with its lease
	}
	return current.decide(e.client.Lock(ctx, Request{
		Lock:         e.name,
		Value:        options.Value,
		Priority:     options.Priority,
		Wait:         cmp.Or(options.Wait, Forever),
		TTL:          options.TTL,
		MinHold:      options.MinHold,
		MaxHold:      options.MaxHold,
		Owner:        options.Owner,
		Metadata:     options.Metadata,
		AsyncRelease: options.AsyncRelease,
		Candidate:    true,
	}))
}

// Resign gives up the lead, as Lock.Release does: the Context of the lock ends first, with the cause ErrReleased. If a campaign
// still waits, Resign withdraws it, and Campaign fails with CodeCampaignWithdrawn. You can campaign again afterwards.
func (e *Election) Resign() error {
	current := e.term.Load()
	if current == nil {
		return nil
	}
	err := current.end()
	if hasEnded(err) {
		e.term.CompareAndSwap(current, nil)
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
		sidecar := e.client.keeper().sidecar
		if events, err := sidecar.openEvents(ctx, path+"/events", nil); err == nil {
			if cause := readEvents(events.Body, handle); ctx.Err() == nil {
				sidecar.warnOfBreak(cause)
				sidecar.transport.CloseIdleConnections() // they may be dead, too
			}
		} else if !isRetryable(err) {
			return err
		}
		if !pause(ctx, reconnectEvery) {
			return context.Cause(ctx)
		}
	}
}
