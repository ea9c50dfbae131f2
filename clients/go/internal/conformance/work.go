package main

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	sidelock "sidelock.dev/go"
)

var works = map[string]*work{}

// work waits for the end of its context, and then takes a while to end.
type work struct {
	election        *sidelock.Election
	lock            *sidelock.Lock
	hasEnded        atomic.Bool
	result, stopped chan error
}

// startWork answers when the work runs.
func startWork(s step) (answer, error) {
	w := &work{election: s.client().Election(s.Lock), result: make(chan error, 1), stopped: make(chan error, 1)}
	works[s.As] = w
	running := make(chan *sidelock.Lock)
	go func() {
		w.result <- w.runInForm(s, func(ctx context.Context, lock *sidelock.Lock) error {
			running <- lock
			<-ctx.Done()
			time.Sleep(time.Duration(s.WindDownMs) * time.Millisecond)
			w.hasEnded.Store(true)
			return ctx.Err()
		})
	}()
	select {
	case w.lock = <-running:
		return answer{"ok": true}, nil
	case err := <-w.result:
		return nil, err
	}
}

func (w *work) runInForm(s step, body func(context.Context, *sidelock.Lock) error) (err error) {
	var lock *sidelock.Lock
	switch ctx := context.Background(); s.Form {
	case "block":
		return s.client().WithLock(ctx, s.request(), body)
	case "campaign":
		lock, err = w.election.CampaignWith(ctx, sidelock.CampaignOptions{Value: "value", TTL: s.ttl(), MaxHold: s.request().MaxHold})
	default:
		lock, err = s.lock(ctx)
	}
	if err != nil {
		return err
	}
	body(lock.Context(), lock)
	return lock.Release()
}

func (w *work) play(s step) (answer, error) {
	switch s.Do {
	case "stop":
		stop := w.lock.Release
		if s.By == "resign" {
			stop = w.election.Resign
		}
		go func() { w.stopped <- stop() }()
		return answer{"ok": true}, nil
	case "stopped":
		return answer{"ok": true}, <-w.stopped
	case "progress":
		return answer{"told": w.lock.Context().Err() != nil, "safe": w.lock.Check() == nil, "ended": w.hasEnded.Load()}, nil
	}
	outcome := answer{}
	if err := <-w.result; err != nil {
		outcome["code"] = sidelock.CodeOf(err)
	}
	var lost *sidelock.LockError
	if cause := context.Cause(w.lock.Context()); cause == sidelock.ErrReleased {
		outcome["reason"] = "released"
	} else if errors.As(cause, &lost) {
		outcome["reason"] = lost.Reason
	}
	return outcome, nil
}
