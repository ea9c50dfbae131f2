package sidelock

// The codes of the sidecar, for LockError.Code and CodeOf. docs/reference/errors.md explains each. A newer sidecar may have more.
const (
	CodeInvalidRequest       = "invalid-request"
	CodeUnauthorized         = "unauthorized"
	CodeForbidden            = "forbidden"
	CodeNotFound             = "not-found"
	CodeMethodNotAllowed     = "method-not-allowed"
	CodeNotAcceptable        = "not-acceptable"
	CodeRequestTimeout       = "request-timeout"
	CodeLockHeld             = "lock-held"
	CodeWaitTimeout          = "wait-timeout"
	CodeLockDelay            = "lock-delay"
	CodeDeadlock             = "deadlock"
	CodeLockOrder            = "lock-order"
	CodeConsentDenied        = "consent-denied"
	CodeConsentTimeout       = "consent-timeout"
	CodeClaimConflict        = "claim-conflict"
	CodeSemaphoreLimit       = "semaphore-limit"
	CodeSpansClusters        = "spans-clusters"
	CodeClaimLost            = "claim-lost"
	CodeTooLarge             = "too-large"
	CodeHeadersTooLarge      = "headers-too-large"
	CodeUnsupportedMediaType = "unsupported-media-type"
	CodeQuotaExceeded        = "quota-exceeded"
	CodeTableFull            = "table-full"
	CodeOverloaded           = "overloaded"
	CodeInternal             = "internal"
	CodeClosed               = "closed"
	CodeNoQuorum             = "no-quorum"
	CodeCoreUnreachable      = "core-unreachable"
	CodeCredentialsRefused   = "credentials-refused"
	CodeDelegateUnreachable  = "delegate-unreachable"
	CodeStale                = "stale"
	CodeJeopardy             = "jeopardy"
	CodeSessionLost          = "session-lost"
	CodeDraining             = "draining"
)

// The codes that this package adds.
const (
	CodeSidecarUnreachable = "sidecar-unreachable" // nobody answers at the sidecar's address
	CodeCampaignWithdrawn  = "campaign-withdrawn"  // Resign, or a later Campaign, has ended the wait
)
