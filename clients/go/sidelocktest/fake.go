package sidelocktest

import (
	"maps"

	sidelock "sidelock.dev/go"
	"sidelock.dev/go/internal/testhook"
)

// FakeLock has a Lock without a server, for mocks of a client. The lock is held until its Release, or until Lose.
type FakeLock struct{ *sidelock.Lock }

// NewFakeLock takes the fencing token of each lock, by name.
func NewFakeLock(tokens map[string]int64) FakeLock {
	lock := &sidelock.Lock{ClaimID: "fake", Tokens: maps.Clone(tokens)}
	if len(tokens) == 1 {
		for _, token := range tokens {
			lock.Token = token
		}
	}
	return FakeLock{lock}
}

// Lose reports a loss with the reason broken.
func (f FakeLock) Lose() { testhook.LoseFake(f.Lock) }
