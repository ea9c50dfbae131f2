package sidelock

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"
)

type waitingCall struct {
	admitted <-chan struct{}
	leave    func()
}

// queueOfEightFiles is crowded with four calls, and full with six.
func queueOfEightFiles() *waitQueue { return newWaitQueue(func() int { return 8 }) }

func joinEach(q *waitQueue, requests ...Request) (calls []waitingCall) {
	for _, request := range requests {
		admitted, leave := q.join(nil, request)
		calls = append(calls, waitingCall{admitted, leave})
	}
	return calls
}

// expectAdmitted takes + for each call that was admitted, and - for each other.
func expectAdmitted(t *testing.T, calls []waitingCall, want string) {
	t.Helper()
	got := ""
	for _, call := range calls {
		select {
		case <-call.admitted:
			got += "+"
		default:
			got += "-"
		}
	}
	if got != want {
		t.Fatalf("got %s, want %s", got, want)
	}
}

func TestACrowdQueuesInOrderAndDelaysNoOtherLock(t *testing.T) {
	q, a := queueOfEightFiles(), Request{Lock: "a"}
	calls := joinEach(q, a, a, a, a, a, a, a)
	expectAdmitted(t, calls, "++++---")
	for _, request := range []Request{{Lock: "b"}, {Lock: "a", Owner: "me"}, {Lock: "a", Priority: 1}, {Lock: "a", Candidate: true}} {
		other := joinEach(q, request)
		expectAdmitted(t, other, "+")
		other[0].leave()
	}
	calls[4].leave()
	calls[0].leave()
	expectAdmitted(t, calls, "++++-+-")
	for _, index := range []int{1, 2, 3, 5, 6} {
		calls[index].leave()
	}
	if q.all.inside != 0 || len(q.byLocks) != 0 {
		t.Fatal("the queue has kept a call")
	}
}

func TestNearTheFileLimitOnlyNestedCallsPass(t *testing.T) {
	q := queueOfEightFiles()
	var calls []waitingCall
	for number := range 8 {
		calls = append(calls, joinEach(q, Request{Lock: fmt.Sprint(number), Priority: number % 2})...)
	}
	calls[0].leave()
	expectAdmitted(t, calls, "+++++++-")
	err := q.await(context.Background(), calls[7].admitted, Request{Wait: time.Millisecond})
	if CodeOf(err) != CodeWaitTimeout || !strings.Contains(err.Error(), "open files (8)") {
		t.Fatal(err)
	}
	blockStacks.Store(currentGoroutine(), &blockStack{locks: []*Lock{{}}})
	defer blockStacks.Delete(currentGoroutine())
	expectAdmitted(t, joinEach(q, Request{Lock: "2"}), "+")
}
