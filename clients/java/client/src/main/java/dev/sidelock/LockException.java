package dev.sidelock;

import java.time.Duration;
import java.util.Map;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ExecutionException;

/** The sidecar refused a request or did not answer, or the lock was lost. */
public final class LockException extends RuntimeException {
    private static final long serialVersionUID = 1;

    /** What to decide by: lock-held, wait-timeout, claim-lost, ..., and sidecar-unreachable if nobody answers. */
    public final String code;
    /** For people. */
    public final String detail;
    /** Whether the same request may succeed later. */
    public final boolean retryable;
    /** When; null if that is not known. */
    public final Duration retryAfter;
    /**
     * Why a claim was lost, and otherwise null: a reason of the sidecar, deadline-passed, not-found (the sidecar restarted
     * and does not know the claim), or released or resigned (by another part of this program).
     */
    public final String reason;
    /** The lock whose work this exception asks to stop; null for all other exceptions. */
    private transient Lock signalled;

    private LockException(String code, String detail, boolean retryable, Duration retryAfter, String reason) {
        super(code + ": " + detail);
        this.code = code;
        this.detail = detail;
        this.retryable = retryable;
        this.retryAfter = retryAfter;
        this.reason = reason;
    }

    LockException(String code, String detail, boolean retryable) { this(code, detail, retryable, null, null); }

    static LockException lost(String reason) { return new LockException("claim-lost", reason, false, null, reason); }

    /** Asks the work under a lock to stop, because another part of the program gives the lock up. */
    static LockException signal(Lock lock, String reason) {
        var signal = lost(reason);
        signal.signalled = lock;
        return signal;
    }

    /** Whether work has thrown nothing but the signal of this lock, perhaps through a future. */
    static boolean isSignal(Throwable error, Lock lock) {
        var cause = error instanceof ExecutionException ? error.getCause() : unwrap(error);
        return cause instanceof LockException thrown && thrown.signalled == lock;
    }

    /** The error of a stage, without the wrapper that its dependents get. */
    static Throwable unwrap(Throwable error) {
        return error instanceof CompletionException && error.getCause() != null ? error.getCause() : error;
    }

    static LockException invalid(String detail) { return new LockException("invalid-request", detail, false); }

    static LockException unreachable(String detail) { return new LockException("sidecar-unreachable", detail, true); }

    static LockException silent() { return unreachable("the sidecar does not answer"); }

    /** The sidecar's answer to a request about a claim, if it is a refusal. */
    static LockException of(Map<String, Object> problem) {
        var code = (String) problem.get("code");
        // A sidecar that does not know the claim has restarted and forgotten it.
        if (code.equals("claim-lost") || code.equals("not-found")) return lost(Claim.why(problem));
        var after = problem.get("retry_after_ms") instanceof Long ms ? Duration.ofMillis(ms) : null;
        return new LockException(code, (String) problem.get("detail"), problem.get("retryable") == Boolean.TRUE, after, null);
    }

    boolean isLoss() { return reason != null; }

    boolean isNotFound() { return "not-found".equals(reason); }

    /** With the stack trace of this thread. */
    LockException copy() { return new LockException(code, detail, retryable, retryAfter, reason); }
}
