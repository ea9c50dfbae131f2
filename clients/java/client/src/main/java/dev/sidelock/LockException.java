package dev.sidelock;

import java.time.Duration;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ExecutionException;

/** The sidecar refused a request or did not answer, or the lock was lost. */
public final class LockException extends RuntimeException {
    private static final long serialVersionUID = 1;
    /** A claim that ends for one of these reasons has held until its safe deadline. A lock that was broken by force has not. */
    private static final Set<String> EXPIRY_REASONS = Set.of(
        "deadline-passed", "ttl-expired", "max-hold", "session-expired", "session-lost", "cluster-restored", "not-found");

    /** What to decide by: lock-held, wait-timeout, claim-lost, ..., and sidecar-unreachable if nobody answers. */
    public final String code;
    /** For people. */
    public final String detail;
    /** Whether the same request may succeed later. If a block throws this, its work has not begun. */
    public final boolean retryable;
    /** When; null if that is not known. */
    public final Duration retryAfter;
    /**
     * Why a claim was lost, and otherwise null: a reason of the sidecar, deadline-passed, not-found (the sidecar restarted
     * and does not know the claim), or released or resigned (by another part of this program).
     */
    public final String reason;
    /** The trace of the refused request: log it. Null if the exception is not an answer of the sidecar. */
    public final String traceId;
    /** With lock-held and wait-timeout, a claim that holds the lock; null if the sidecar names none. */
    public final ClaimSummary holder;
    /** The lock whose work this exception asks to stop; null for all other exceptions. */
    private transient Lock signalled;
    private boolean isTlsFailure;

    /** Any error, for mocks of a client. The last four arguments may be null. */
    public LockException(String code, String detail, boolean retryable, Duration retryAfter, String reason, String traceId,
                         ClaimSummary holder) {
        super(code + ": " + detail + (traceId == null ? "" : " (trace " + traceId + ")"));
        this.code = code;
        this.detail = detail;
        this.retryable = retryable;
        this.retryAfter = retryAfter;
        this.reason = reason;
        this.traceId = traceId;
        this.holder = holder;
    }

    /** A refusal, for mocks of a client. */
    public LockException(String code, String detail, boolean retryable) { this(code, detail, retryable, null, null, null, null); }

    /** {@return a loss, for mocks of a client} */
    public static LockException lost(String reason) { return lost(reason, null); }

    private static LockException lost(String reason, String traceId) {
        return new LockException("claim-lost", reason, false, null, reason, traceId, null);
    }

    /** A caller that never had the lock has not lost it, and can try again. */
    static LockException beforeGrant(LockException loss) {
        var detail = "the claim ended before its grant arrived: " + loss.reason;
        return new LockException("sidecar-unreachable", detail, true, null, null, loss.traceId, null);
    }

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

    /** A repeat would only hide a wrong certificate or CA file. */
    static LockException tlsFailure(String detail) {
        var failure = new LockException("sidecar-unreachable", detail, false);
        failure.isTlsFailure = true;
        return failure;
    }

    /**
     * {@return what to throw in place of an exception that has ended work under a lock} A retryable {@code LockException}, as of a
     * nested call, becomes a copy that is not retryable, also inside the wrapper of a future. All other exceptions, and null, stay
     * as they are. {@link Client#withLock} does this by itself, but try-with-resources cannot.
     */
    @SuppressWarnings("unchecked") // a copy has the class of its original
    public static <E extends Throwable> E afterWork(E error) {
        Throwable copy;
        if (error instanceof LockException it && it.retryable) {
            copy = new LockException(it.code, it.detail, false, null, it.reason, it.traceId, it.holder);
        } else if (error != null && (error.getClass() == CompletionException.class || error.getClass() == ExecutionException.class)) {
            var cause = afterWork(error.getCause());
            if (cause == error.getCause()) return error;
            copy = error instanceof CompletionException ? new CompletionException(cause) : new ExecutionException(cause);
        } else {
            return error;
        }
        copy.setStackTrace(error.getStackTrace());
        for (var suppressed : error.getSuppressed()) copy.addSuppressed(suppressed);
        return (E) copy;
    }

    static LockException silent() { return unreachable("the sidecar does not answer"); }

    /** The sidecar's answer to a request about a claim, if it is a refusal. */
    static LockException of(Map<String, Object> problem) {
        var code = (String) problem.get("code");
        var traceId = (String) problem.get("trace_id");
        // A sidecar that does not know the claim has restarted and forgotten it.
        if (code.equals("claim-lost") || code.equals("not-found")) return lost(Claim.why(problem), traceId);
        var after = problem.get("retry_after_ms") instanceof Long ms ? Duration.ofMillis(ms) : null;
        var holder = problem.get("holder") instanceof Map<?, ?> claim ? ClaimSummary.of(Json.object(claim)) : null;
        boolean retryable = problem.get("retryable") == Boolean.TRUE;
        return new LockException(code, (String) problem.get("detail"), retryable, after, null, traceId, holder);
    }

    boolean isLoss() { return reason != null; }

    boolean isExpiry() { return isLoss() && EXPIRY_REASONS.contains(reason); }

    boolean isOverloaded() { return code.equals("overloaded"); }

    boolean isUnreachable() { return code.equals("sidecar-unreachable"); }

    /** For releases and observers, which also outlast the refusal of a proxy. */
    boolean isWorthRepeating() { return retryable || isUnreachable() && !isTlsFailure; }

    boolean isNotFound() { return "not-found".equals(reason); }

    /** With the stack trace of this thread. */
    LockException copy() {
        return isTlsFailure ? tlsFailure(detail) : new LockException(code, detail, retryable, retryAfter, reason, traceId, holder);
    }
}
