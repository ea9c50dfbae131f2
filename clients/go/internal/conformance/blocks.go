package main

import (
	"cmp"
	"context"

	sidelock "sidelock.dev/go"
)

// paused has the channel on which each outer block waits for `go-on`.
var paused = map[string]chan struct{}{}

// nest answers from inside the outer block.
func nest(s step) (answer, error) {
	goOn, entered, done := make(chan struct{}, 2), make(chan int64), make(chan func() (answer, error), 1)
	paused[s.As], begun[s.As] = goOn, done
	result, innerEnded := answer{"ok": true}, make(chan error, 1)
	inner := func(ctx context.Context) error {
		request := s.request()
		request.Lock = s.Inner
		return s.client().WithLock(ctx, request, func(_ context.Context, lock *sidelock.Lock) error {
			result["token"] = lock.Token
			return nil
		})
	}
	go func() {
		hasChild := false
		err := s.client().WithLock(context.Background(), s.request(), func(ctx context.Context, lock *sidelock.Lock) error {
			entered <- lock.Token
			<-goOn
			if !s.Parallel {
				return inner(ctx)
			}
			hasChild = true
			go func() { innerEnded <- inner(sidelock.WithoutLocks(context.WithoutCancel(ctx))) }()
			<-goOn
			return nil
		})
		if hasChild {
			err = cmp.Or(<-innerEnded, err)
		}
		done <- func() (answer, error) { return result, err }
	}()
	select {
	case token := <-entered:
		return answer{"ok": true, "token": token}, nil
	case failed := <-done:
		return failed()
	}
}
