package main

import (
	"context"
	"errors"
	"strings"
	"time"

	sidelock "sidelock.dev/go"
)

const timeout = 50 * time.Millisecond

// giveUp makes a call on which the app gives up, in one of the ways of ways.json. It returns what the app gets then.
func (w *work) giveUp(s step, body func(context.Context, *sidelock.Lock) error) error {
	call, means, _ := strings.Cut(s.Way, ".")
	request := s.request()
	request.Wait = sidelock.Forever
	ctx := w.contextThatEndsBy(means)
	switch {
	case call == "Lock":
		_, err := s.client().Lock(ctx, request)
		return err
	case call == "goroutine":
		return s.client().WithLock(ctx, request, func(ctx context.Context, lock *sidelock.Lock) error {
			return w.selectOn(func() error { return body(ctx, lock) })
		})
	case means == "select":
		return w.selectOn(func() error { return s.client().WithLock(ctx, request, body) })
	}
	return s.client().WithLock(ctx, request, body)
}

// lateDeadline is a context whose deadline is set only when the app gives up.
type lateDeadline struct {
	context.Context
	passed chan struct{}
}

func (c lateDeadline) Done() <-chan struct{} { return c.passed }

func (c lateDeadline) Err() error {
	select {
	case <-c.passed:
		return context.DeadlineExceeded
	default:
		return nil
	}
}

func (w *work) contextThatEndsBy(means string) context.Context {
	switch means {
	case "cancel":
		return w.givesUp
	case "deadline":
		ctx := lateDeadline{context.Background(), make(chan struct{})}
		context.AfterFunc(w.givesUp, func() { time.AfterFunc(timeout, func() { close(ctx.passed) }) })
		return ctx
	}
	return context.Background()
}

// selectOn leaves the goroutine of the call behind.
func (w *work) selectOn(call func() error) error {
	result := make(chan error, 1)
	go func() { result <- call() }()
	<-w.givesUp.Done()
	select {
	case err := <-result:
		return err
	case <-time.After(timeout):
		return context.DeadlineExceeded
	}
}

func hasGivenUp(err error) bool {
	return errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded)
}
