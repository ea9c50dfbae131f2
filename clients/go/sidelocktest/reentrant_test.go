package sidelocktest_test

import (
	"context"
	"testing"

	sidelock "sidelock.dev/go"
	"sidelock.dev/go/sidelocktest"
)

func TestTheContextOfALockReentersOnAnyGoroutine(t *testing.T) {
	client := sidelocktest.Start(t).Client
	request := sidelock.Request{Lock: "a", ReentrantByContext: true}
	must(0, client.WithLock(background, request, func(ctx context.Context, outer *sidelock.Lock) error {
		other := must(client.Lock(ctx, sidelock.Request{Lock: "b", ReentrantByContext: true}))
		defer other.Release()
		must(0, <-inBackground(func() error {
			return client.WithLock(other.Context(), request, func(_ context.Context, inner *sidelock.Lock) error {
				if inner.ClaimID != outer.ClaimID {
					t.Error("the inner block has another claim")
				}
				return nil
			})
		}))
		if isFree(client, "a") {
			t.Error("the inner block has freed the lock")
		}
		return outer.Check()
	}))
	if !isFree(client, "a") {
		t.Error("the lock is still held")
	}
}

func TestOnlyTheContextOfAHeldLockReenters(t *testing.T) {
	client := sidelocktest.Start(t).Client
	request := sidelock.Request{Lock: "a", Owner: "first", ReentrantByContext: true}
	former := must(client.Lock(background, request))
	must(0, former.Release())
	held := must(client.Lock(background, request))
	defer held.Release()
	for name, ctx := range map[string]context.Context{
		"the next task of the goroutine": background,
		"a context without locks":        sidelock.WithoutLocks(held.Context()),
		"the context of a released lock": context.WithoutCancel(former.Context()),
	} {
		if must(client.TryLock(ctx, request)) != nil {
			t.Errorf("%s has entered", name)
		}
	}
	for name, other := range map[string]sidelock.Request{
		"another owner":                {Lock: "a", Owner: "second", ReentrantByContext: true},
		"another mode":                 {Lock: "a", Mode: "shared", ReentrantByContext: true},
		"a request without the option": {Lock: "a"},
	} {
		if lock, _ := client.TryLock(held.Context(), other); lock != nil {
			t.Errorf("%s has entered", name)
		}
	}
}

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
