package sidelock

import (
	"cmp"
	"encoding/json"
	"errors"
	"net/http"
	"time"
)

// LockError is a refusal of the sidecar, or the loss of a lock.
type LockError struct {
	Code       string        // what to decide by: CodeLockHeld, CodeWaitTimeout, CodeClaimLost, ...
	Detail     string        // for people
	Retryable  bool          // whether the same request may succeed later
	RetryAfter time.Duration // when; 0 if that is not known
	Reason     string        // why a claim was lost: a reason of the sidecar, deadline-passed or not-found (the sidecar restarted and does not know the claim)

	// Deprecated: Use RetryAfter.
	RetryAfterMs int64 `json:"-"`
}

func (e *LockError) Error() string {
	return "sidelock: " + e.Code + ": " + cmp.Or(e.Reason, e.Detail)
}

// CodeOf returns the code of a LockError, and "" for any other error.
func CodeOf(err error) string {
	if found := (*LockError)(nil); errors.As(err, &found) {
		return found.Code
	}
	return ""
}

func refusal(answer *http.Response) *LockError {
	var problem struct {
		Code, Detail, State, Reason string
		Retryable                   bool
		RetryAfterMs                int64 `json:"retry_after_ms"`
	}
	if json.NewDecoder(answer.Body).Decode(&problem); problem.Code == "" {
		return unreachable(answer.Status + " without a problem: is this a sidecar?")
	}
	if problem.Code == CodeClaimLost {
		return lost(cmp.Or(problem.Reason, problem.State))
	}
	after := time.Duration(problem.RetryAfterMs) * time.Millisecond
	return &LockError{problem.Code, problem.Detail, problem.Retryable, after, "", problem.RetryAfterMs}
}

func unreachable(detail string) *LockError {
	return &LockError{Code: CodeSidecarUnreachable, Detail: detail, Retryable: true}
}

func lost(reason string) *LockError { return &LockError{Code: CodeClaimLost, Reason: reason} }

func isRetryable(err error) bool {
	var refused *LockError
	return errors.As(err, &refused) && refused.Retryable
}

// claimError is the error of a request about a claim: a sidecar that does not know the claim has restarted and forgotten it.
func claimError(err error) error {
	if CodeOf(err) == CodeNotFound {
		return lost("not-found")
	}
	return err
}
