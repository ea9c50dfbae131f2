package sidelocktest_test

import (
	"context"
	"testing"

	sidelock "sidelock.dev/go"
	"sidelock.dev/go/sidelocktest"
)

// One goroutine runs two tasks, as net/http does for the requests of a connection. The first has handed its lock on.
func TestTheNextTaskOfAGoroutineDoesNotReenter(t *testing.T) {
	client := sidelocktest.Start(t).Client
	request := sidelock.Request{Lock: "by context", Reentrant: true}
	task, endTask := context.WithCancel(background)
	defer must(client.Lock(task, request)).Release()
	endTask()
	if must(client.TryLock(background, request)) != nil {
		t.Error("a later task has entered")
	}

	request.Lock, request.Owner = "by owner", "first"
	defer must(client.Lock(background, request)).Release()
	must(0, must(client.Lock(background, request)).Release())
	request.Owner = "second"
	if must(client.TryLock(background, request)) != nil {
		t.Error("another owner has entered")
	}
}

func TestACancelledBlockReentersToCleanUp(t *testing.T) {
	client := sidelocktest.Start(t).Client
	request := sidelock.Request{Lock: "a", Reentrant: true}
	task, endTask := context.WithCancel(background)
	must(0, client.WithLock(task, request, func(ctx context.Context, _ *sidelock.Lock) error {
		endTask()
		return client.WithLock(context.WithoutCancel(ctx), request, func(context.Context, *sidelock.Lock) error { return nil })
	}))
}
