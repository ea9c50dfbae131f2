package sidelock

import (
	"context"
	"sync"
)

// term is one campaign, and the lead that it wins.
type term struct {
	cancel  context.CancelCauseFunc
	decided chan struct{} // closed when the campaign has its lock, or has given its claim back

	mutex     sync.Mutex
	lock      *Lock // nil unless the campaign is won
	withdrawn error
}

// newTerm also returns the context for the claim.
func newTerm(ctx context.Context) (context.Context, *term) {
	ctx, cancel := context.WithCancelCause(ctx)
	return ctx, &term{cancel: cancel, decided: make(chan struct{})}
}

// decide turns the result of the claim into that of the campaign. A withdrawal wins against a grant that is on its way.
func (t *term) decide(lock *Lock, err error) (*Lock, error) {
	defer close(t.decided)
	if err != nil {
		t.cancel(err)
		return nil, err
	}
	if err := t.win(lock); err != nil {
		lock.Release() // if this fails, the claim ends with its lease
		return nil, err
	}
	context.AfterFunc(lock.Context(), func() { t.cancel(nil) }) // else the caller's context keeps that of the term
	return lock, nil
}

func (t *term) win(lock *Lock) error {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	if t.withdrawn == nil {
		t.lock = lock
	}
	return t.withdrawn
}

// end withdraws the campaign, or releases the lock that it has won.
func (t *term) end() error {
	t.mutex.Lock()
	lock := t.lock
	if lock == nil {
		t.withdrawn = &LockError{Code: CodeCampaignWithdrawn, Detail: "the candidate has resigned, or begun another campaign"}
		t.cancel(t.withdrawn)
	}
	t.mutex.Unlock()
	if lock != nil {
		return lock.Release()
	}
	<-t.decided
	return nil
}
