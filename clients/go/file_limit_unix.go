//go:build unix

package sidelock

import (
	"math"
	"syscall"
)

// fileLimit is the soft limit on open files, which the app can change at any time.
func fileLimit() int {
	var limit syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit) != nil {
		return assumedFileLimit
	}
	return int(min(uint64(limit.Cur), math.MaxInt32))
}
