package dev.sidelock.shedlock;

import dev.sidelock.Lock;
import dev.sidelock.LockException;
import java.time.Duration;

/** Renews the durable lock of a running task, until it is released or lost. */
final class Renewer {
    private static final long PAUSE_NANOS_MIN = 50_000_000;
    /** The shortest lease of the API. */
    private static final Duration TTL_MIN = Duration.ofMillis(500);

    private final Lock lock;
    private boolean isStopped;

    Renewer(Lock lock) {
        this.lock = lock;
        plan();
    }

    private void plan() {
        Timers.after(Duration.ofNanos(Math.max((lock.deadline() - System.nanoTime()) / 3, PAUSE_NANOS_MIN)), this::renewAgain);
    }

    private synchronized void renewAgain() {
        if (isStopped) return;
        renew(null);
        if (!isStopped) plan();
    }

    /** Lets the cluster keep the lock for this time. If it refuses, for example by a policy, the renewals go on. */
    synchronized void renewLast(Duration time) {
        if (renew(time.compareTo(TTL_MIN) < 0 ? TTL_MIN : time)) isStopped = true;
    }

    private boolean renew(Duration ttl) {
        try {
            lock.renew(ttl);
            return true;
        } catch (LockException error) {
            isStopped |= error.code.equals("claim-lost"); // also after a release
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
        }
        return false;
    }
}
