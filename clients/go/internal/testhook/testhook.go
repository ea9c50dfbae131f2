// Package testhook connects the packages sidelock and sidelocktest, without making that part of their API.
package testhook

import (
	"os"
	"sync"
)

// Package sidelock sets these.
var (
	// ReportBreak ends this process's locks that have one of the fencing tokens.
	ReportBreak func(url, name string, tokens []int64)
	// LoseFake ends a *sidelock.Lock that has no claim.
	LoseFake func(lock any)
)

// servers has the running test servers by URL, each with the value that SIDELOCK_URL had at its start.
var servers sync.Map

// Add registers a test server until the result is called.
func Add(url string) (remove func()) {
	servers.Store(url, os.Getenv("SIDELOCK_URL"))
	return func() { servers.Delete(url) }
}

// URLs returns the addresses of the running test servers.
func URLs() (urls []string) {
	servers.Range(func(url, _ any) bool {
		urls = append(urls, url.(string))
		return true
	})
	return urls
}

// HasTestSetURL reports whether a running test has set SIDELOCK_URL itself, for example to a proxy.
func HasTestSetURL() (hasSet bool) {
	now := os.Getenv("SIDELOCK_URL")
	servers.Range(func(_, atStart any) bool {
		hasSet = now != "" && now != atStart
		return !hasSet
	})
	return hasSet
}
