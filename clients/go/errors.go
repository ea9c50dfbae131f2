package sidelock

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"reflect"
	"strings"
	"sync"
	"time"
)

// LockError is a refusal of the sidecar, or the loss of a lock.
type LockError struct {
	Code       string        // what to decide by: CodeLockHeld, CodeWaitTimeout, CodeClaimLost, ...
	Detail     string        // for people
	Retryable  bool          // whether to repeat the call. Never set in an error of WithLock once the work has begun
	RetryAfter time.Duration // when; 0 if that is not known
	Reason     string        // why a claim was lost: a reason of the sidecar, deadline-passed or not-found (the sidecar restarted and does not know the claim)

	// Deprecated: Use RetryAfter.
	RetryAfterMs int64 `json:"-"`

	TraceID string        `json:",omitempty"` // of the refused request: log it. Empty if the error is not an answer of the sidecar
	Holder  *ClaimSummary `json:",omitempty"` // with CodeLockHeld and CodeWaitTimeout; nil if the sidecar names none
}

// ClaimSummary is a claim and the code that has made it. A field is empty if it is unknown, or if access rules hide it.
type ClaimSummary struct {
	ClaimID  string `json:"claim_id"`
	Owner    string `json:"owner"`
	Identity string `json:"identity"` // of its sidecar: a host or pod name
	TraceID  string `json:"trace_id"` // of the request that has made the claim
	App      `json:"app"`
}

func (e *LockError) Error() string {
	text := "sidelock: " + e.Code + ": " + cmp.Or(e.Reason, e.Detail)
	if e.TraceID != "" {
		text += " (trace " + e.TraceID + ")"
	}
	return text
}

// Is lets errors.Is find a retryable error of a block's work in the copy that WithLock returns for it.
func (e *LockError) Is(target error) bool {
	original, _ := target.(*LockError)
	return e != nil && original != nil && original.Retryable && *e == *original.withoutRetry()
}

func (e LockError) withoutRetry() *LockError {
	e.Retryable, e.RetryAfter, e.RetryAfterMs = false, 0, 0
	return &e
}

// afterWorkMutex lets several blocks return the same error.
var afterWorkMutex sync.Mutex

// afterWork is the error of a block whose work has returned err. It leaves err unchanged if it can, because other goroutines may
// share it.
func afterWork(err error) error {
	var inner *LockError
	if !errors.As(err, &inner) || inner == nil {
		return err
	}
	afterWorkMutex.Lock()
	defer afterWorkMutex.Unlock()
	switch {
	case !inner.Retryable:
		return err
	case err == error(inner):
		return inner.withoutRetry()
	case reflect.TypeOf(err) == errorfType:
		return &workError{err, inner.withoutRetry()}
	}
	// The caller may assert the type of err, so no wrapper can stand between errors.As and inner.
	inner.Retryable, inner.RetryAfter, inner.RetryAfterMs = false, 0, 0
	return err
}

// errorfType is the type of the result of fmt.Errorf with one %w. It is private, so no caller asserts it.
var errorfType = reflect.TypeOf(fmt.Errorf("%w", ErrReleased))

// workError makes errors.As find final in place of the retryable LockError that the work has wrapped.
type workError struct {
	error
	final *LockError
}

func (e *workError) Unwrap() error { return e.error }

func (e *workError) As(target any) bool { return errors.As(e.final, target) }

// CodeOf returns the code of a LockError, and "" for any other error.
func CodeOf(err error) string {
	if found := (*LockError)(nil); errors.As(err, &found) {
		return found.Code
	}
	return ""
}

func refusal(status int, body io.Reader) *LockError {
	var problem struct {
		Code, Detail, State, Reason string
		Retryable                   bool
		RetryAfterMs                int64  `json:"retry_after_ms"`
		TraceID                     string `json:"trace_id"`
		Holder                      *ClaimSummary
	}
	if json.NewDecoder(body).Decode(&problem); problem.Code == "" {
		detail := fmt.Sprintf("%d %s without a problem: is this a sidecar?", status, http.StatusText(status))
		return &LockError{Code: CodeSidecarUnreachable, Detail: detail, Retryable: status >= 500 || status == http.StatusTooManyRequests}
	}
	if problem.Code == CodeClaimLost {
		return lost(cmp.Or(problem.Reason, problem.State)).inTrace(problem.TraceID)
	}
	after := time.Duration(problem.RetryAfterMs) * time.Millisecond
	return &LockError{problem.Code, problem.Detail, problem.Retryable, after, "", problem.RetryAfterMs, problem.TraceID, problem.Holder}
}

func (e *LockError) inTrace(id string) *LockError {
	e.TraceID = id
	return e
}

func unreachable(detail string) *LockError {
	return &LockError{Code: CodeSidecarUnreachable, Detail: detail, Retryable: true}
}

func lost(reason string) *LockError { return &LockError{Code: CodeClaimLost, Reason: reason} }

// isEarlyLoss reports whether the lock may have ended before its safe deadline, as after a forced break.
func isEarlyLoss(err error) bool {
	var loss *LockError
	if !errors.As(err, &loss) || loss.Code != CodeClaimLost {
		return false
	}
	switch loss.Reason {
	case "deadline-passed", "ttl-expired", "max-hold", "session-expired", "session-lost", "cluster-restored", "not-found":
		return false
	}
	return true
}

// isRetryable is for releases and observers, which also outlast the refusal of a proxy.
func isRetryable(err error) bool {
	var refused *LockError
	return errors.As(err, &refused) && (refused.Retryable || refused.Code == CodeSidecarUnreachable && !strings.HasPrefix(refused.Detail, tlsFailed))
}

// claimError is the error of a request about a claim: a sidecar that does not know the claim has restarted and forgotten it.
func claimError(err error) error {
	if refused := (*LockError)(nil); errors.As(err, &refused) && refused.Code == CodeNotFound {
		return lost("not-found").inTrace(refused.TraceID)
	}
	return err
}
