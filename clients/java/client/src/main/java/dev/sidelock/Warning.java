package dev.sidelock;

import java.lang.System.Logger.Level;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;

/** What the package logs, because no caller could be given an exception. */
enum Warning {
    FUTURE_NOT_LOCKED("withLock releases before its future is complete, because a thread of its work waits for the lock"),
    SHORT_LEASE("a policy or the sidecar allows a shorter lease or hold than requested, so the lock can end while its work runs"),
    WORK_OUTLASTS_RELEASE("a release frees the lock while its work runs, because the work has not returned in time"),
    RELEASE_FAILED("the work has ended in time, but the release failed; the lock ends with its lease at the latest"),
    STREAM_BROKEN("an event stream from the sidecar has broken, and is opened again when needed"),
    OUTAGE("waiting for an outage to end"),
    LOST("the lock was lost while its work runs");

    private static final System.Logger LOG = System.getLogger("dev.sidelock");
    private static final long REPEAT_AFTER_NANOS = TimeUnit.MINUTES.toNanos(1);

    private final String text;
    private volatile boolean wasLogged;
    private final AtomicLong silentUntil = new AtomicLong(System.nanoTime());

    Warning(String text) { this.text = text; }

    /** For a cause that repeats with each call. */
    void logOnce(Lock lock) {
        if (wasLogged) return;
        wasLogged = true;
        log(lock, "logged only once");
    }

    /** Logs at most once a minute, for all calls of the process. */
    void logRarely(String detail) {
        long now = System.nanoTime(), due = silentUntil.get();
        if (now - due >= 0 && silentUntil.compareAndSet(due, now + REPEAT_AFTER_NANOS)) LOG.log(Level.WARNING, text + ": " + detail);
    }

    void log(Lock lock, String detail) { LOG.log(Level.WARNING, text + " " + lock.tokens().keySet() + " (" + detail + ")"); }
}
