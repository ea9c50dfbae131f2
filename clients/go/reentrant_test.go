package sidelock

import (
	"context"
	"strings"
	"testing"
)

func TestReentrantFailsWithTheReasonIfTheGoroutineIsUnknown(t *testing.T) {
	if !currentGoroutine().isKnown() {
		t.Error("the stack dump of this runtime has another format")
	}
	caller := goroutineOf([]byte("task #7 [running]:"))
	_, err := New("unix:"+t.TempDir()+"/none").lock(context.Background(), Request{Lock: "a", Reentrant: true}, caller, nil)
	if CodeOf(err) != CodeInvalidRequest || !strings.Contains(err.Error(), "ReentrantByContext") {
		t.Error(err)
	}
}
