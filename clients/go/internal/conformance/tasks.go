package main

import (
	"context"
	"slices"
	"sync"
	"time"

	sidelock "sidelock.dev/go"
)

// tally counts what has become of the blocks of the step `tasks`.
type tally struct {
	mutex             sync.Mutex
	worked, succeeded int
	errors            []string
}

var tasks = tally{errors: []string{}}

func (t *tally) start(s step) {
	client := s.client()
	work := func(context.Context, *sidelock.Lock) error {
		time.Sleep(time.Duration(s.Ms) * time.Millisecond)
		t.mutex.Lock()
		defer t.mutex.Unlock()
		t.worked++
		return nil
	}
	for range s.Count {
		go func() { t.end(client.WithLock(context.Background(), s.request(), work)) }()
	}
}

func (t *tally) end(err error) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	if err != nil {
		t.errors = append(t.errors, err.Error())
	} else {
		t.succeeded++
	}
}

func (t *tally) read() answer {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	return answer{"worked": t.worked, "succeeded": t.succeeded, "errors": slices.Clone(t.errors)}
}
