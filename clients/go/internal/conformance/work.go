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

	givesUp, finishes context.Context // ended by signals, at the step `stop`
	signals           map[string]func()
}

// startWork answers when the work runs.
func startWork(s step) (answer, error) {
	w := &work{election: s.client().Election(s.Lock), result: make(chan error, 1), stopped: make(chan error, 1)}
	works[s.As] = w
	running, run := make(chan *sidelock.Lock, 1), w.runInForm
	if s.Way != "" {
		run = w.giveUp
	}
	w.signals = map[string]func(){}
	w.givesUp, w.signals["give-up"] = context.WithCancel(context.Background())
	w.finishes, w.signals["finish"] = context.WithCancel(context.Background())
	go func() {
		w.result <- run(s, func(ctx context.Context, lock *sidelock.Lock) error {
			running <- lock
			select {
			case <-ctx.Done():
			case <-w.finishes.Done():
			}
			time.Sleep(time.Duration(s.WindDownMs) * time.Millisecond)
			w.hasEnded.Store(true)
			return ctx.Err()
		})
	}()
	if s.Waits {
		return answer{"ok": true}, nil
	}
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
		if signal := w.signals[s.By]; signal != nil {
			signal()
			return answer{"ok": true}, nil
		}
		stop := w.lock.Release
		if s.By == "resign" {
			stop = w.election.Resign
		}
		go func() { w.stopped <- stop() }()
		return answer{"ok": true}, nil
	case "stopped":
		if s.Way != "" {
			return answer{"gave_up": hasGivenUp(<-w.result)}, nil
		}
		return answer{"ok": true}, <-w.stopped
	case "finished":
		return answer{"ok": true}, <-w.result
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
