// Package testhook connects the packages sidelock and sidelocktest, without making that part of their API.
package testhook

import (
	"context"
	"os"
	"slices"
	"strings"
	"sync"
)

// TurnLock is the lock with which the tests of all kits take turns at a shared server.
const TurnLock = "sidelock-test/turn"

// Package sidelock sets these.
var (
	// ReportBreak ends this process's locks at a server, chosen by their fencing tokens.
	ReportBreak func(url string, isBroken func(tokens map[string]int64) bool)
	// LoseFake ends a *sidelock.Lock that has no claim.
	LoseFake func(lock any)
)

// use is the time for which one test has a server.
type use struct {
	url             string
	isDefault       bool   // clients without an address go there
	variableAtStart string // SIDELOCK_URL
	running         context.Context
	waits           sync.WaitGroup
}

var (
	mutex   sync.RWMutex
	uses    []*use // the newest first
	wasUsed = map[string]bool{}
)

// Add registers a test server. The result removes it, and returns when the calls that wait there have failed with cause.
func Add(url string, isDefault bool) (remove func(cause error)) {
	running, end := context.WithCancelCause(context.Background())
	added := &use{url: url, isDefault: isDefault, variableAtStart: os.Getenv("SIDELOCK_URL"), running: running}
	mutex.Lock()
	defer mutex.Unlock()
	uses, wasUsed[url] = slices.Insert(uses, 0, added), true
	return func(cause error) {
		mutex.Lock()
		uses = slices.DeleteFunc(uses, func(u *use) bool { return u == added })
		mutex.Unlock()
		end(cause)
		added.waits.Wait()
	}
}

// find returns nil unless a test has that server. The caller holds the mutex.
func find(url string) *use {
	for _, u := range uses {
		if u.url == strings.TrimRight(url, "/") {
			return u
		}
	}
	return nil
}

// BeginWait returns a context that also ends with the test that has the server at url.
func BeginWait(ctx context.Context, url, lock string) (waiting context.Context, done func()) {
	mutex.RLock()
	defer mutex.RUnlock()
	u := find(url)
	if u == nil || lock == TurnLock {
		return ctx, func() {}
	}
	u.waits.Add(1)
	waiting, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(u.running, func() { cancel(context.Cause(u.running)) })
	return waiting, func() {
		stop()
		cancel(nil)
		u.waits.Done()
	}
}

// HasEnded reports whether url is a test server that no test has any more.
func HasEnded(url string) bool {
	mutex.RLock()
	defer mutex.RUnlock()
	return wasUsed[url] && find(url) == nil
}

// Defaults returns the servers for clients without an address, and whether such a client's own address is a running test server.
func Defaults(own string) (urls []string, isOwnRunning bool) {
	mutex.RLock()
	defer mutex.RUnlock()
	for _, u := range uses {
		if u.isDefault {
			urls = append(urls, u.url)
		}
	}
	return urls, find(own) != nil
}

// HasTestSetURL reports whether a running test has set SIDELOCK_URL to something other than a test server, such as a proxy.
func HasTestSetURL() bool {
	mutex.RLock()
	defer mutex.RUnlock()
	now := os.Getenv("SIDELOCK_URL")
	return now != "" && find(now) == nil && slices.ContainsFunc(uses, func(u *use) bool { return u.isDefault && u.variableAtStart != now })
}
