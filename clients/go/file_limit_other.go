//go:build !unix

package sidelock

func fileLimit() int { return assumedFileLimit }
