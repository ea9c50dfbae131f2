package dev.sidelock;

import dev.sidelock.Transport.Answer;
import java.time.Duration;
import java.util.Map;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;

/** One call of {@link Client#lock}. However it ends, the caller has the lock or nobody has. */
final class Acquisition {
    /** How long a claim waits for a sidecar that restarts, unless its lease is shorter. */
    private static final Duration RESTART_MAX = Duration.ofSeconds(10);
    /** How long the client tries to undo a failed claim, in the background. */
    private static final Duration GIVE_BACK_MAX = Duration.ofMinutes(1);
    /** A failed call waits so long for that, because the process may exit next. A durable claim would outlive it. */
    private static final Duration GIVE_BACK_WAIT = Duration.ofMillis(100), DURABLE_GIVE_BACK_WAIT = Duration.ofSeconds(1);
    /** Nothing extends the deadline of a durable claim, so it may be early by this much only. */
    private static final Duration DURABLE_EARLY_MAX = Duration.ofMillis(100);

    private final Keeper keeper;
    private final Request request;
    /** The fields that the client adds about the caller. */
    private final Map<String, Object> origin;
    private final String traceHeaders;
    private final long began = System.nanoTime(), waitMs;
    /** Of the last attempt. */
    private ClientStream stream;
    private long sent;
    private boolean isRepeat;
    /** Whether the sidecar may have the claim. */
    private boolean mayExist;

    Acquisition(Keeper keeper, Request request, Map<String, Object> origin, String traceHeaders) {
        this.keeper = keeper;
        this.request = request;
        this.origin = origin;
        this.traceHeaders = traceHeaders;
        waitMs = request.waitMs();
    }

    Lock run(KeptClaim.ReentryKey reentry) throws InterruptedException {
        while (true) {
            try {
                return claim(new KeptClaim(keeper, Sidecar.newId(), request, reentry));
            } catch (LockException error) {
                if (nanosLeft() <= 0 && isLongWait())
                    throw new LockException("wait-timeout", "the lock was not granted within " + waitMs + " ms", true);
                if (error.isLoss()) throw LockException.unreachable("the claim ended before its grant arrived: " + error.reason);
                if (!needsNewClaim(error)) throw error;
            }
        }
    }

    private boolean needsNewClaim(LockException error) {
        return switch (error.code) {
            case "claim-conflict" -> mayExist; // the sidecar has restarted, and cannot continue the claim
            case "wait-timeout" -> isLongWait() && stream.isOld(); // an old sidecar ends each wait after an hour
            default -> false;
        };
    }

    private boolean isLongWait() { return waitMs > Request.WAIT_MS_MAX; }

    /** Until the client itself ends the call. */
    private long nanosLeft() {
        long limitMs = isLongWait() ? waitMs : Math.max(waitMs, 0) + 2 * Sidecar.ANSWER_MAX.toMillis();
        return TimeUnit.MILLISECONDS.toNanos(limitMs) - (System.nanoTime() - began);
    }

    private Lock claim(KeptClaim claim) throws InterruptedException {
        stream = null;
        mayExist = false;
        if (!claim.isDurable) keeper.add(claim);
        Lock lock = null;
        try {
            var granted = refresh(awaitGrant(claim.id));
            lock = claim.start(granted, stream);
            return lock;
        } finally {
            if (lock == null) giveBack(claim);
        }
    }

    /** Sends the claim, and repeats it while the sidecar restarts. */
    private Claim awaitGrant(String id) throws InterruptedException {
        long patienceMs = Math.min(request.number("ttl_ms", Long.MAX_VALUE), RESTART_MAX.toMillis());
        Long broke = null;
        while (true) {
            var answer = send(id);
            var error = answer.error();
            if (error == null) return Claim.of(answer.body(), sent);
            if (nanosLeft() <= 0) throw LockException.silent();
            if (answer.status() == Transport.NO_ANSWER) {
                broke = System.nanoTime();
            } else if (error.isNotFound() && !stream.isOld()) {
                keeper.disconnect(stream);
                if (broke == null) broke = System.nanoTime();
            } else if (broke == null || !error.retryable || answer.status() != Transport.NOT_SENT && answer.status() != 503) {
                throw error;
            }
            if (millisSince(broke) > patienceMs) throw error;
            Thread.sleep(Sidecar.RETRY.toMillis());
        }
    }

    private Answer send(String id) throws InterruptedException {
        try {
            // A repeat must have the same fields, even if the sidecar was upgraded meanwhile.
            if (stream == null || !stream.isOld()) stream = keeper.connect(nanosLeft());
        } catch (LockException error) {
            return new Answer(Transport.NOT_SENT, null, error);
        }
        var path = Sidecar.claimPath(id) + (stream.isOld() ? "" : "?client=" + stream.clientId);
        var body = body();
        boolean existedBefore = mayExist;
        isRepeat = mayExist = true; // stays so after an interrupt
        sent = System.nanoTime();
        var answer = keeper.sidecar.transport.exchange("PUT", path, traceHeaders, body, nanosLeft());
        if (answer.error() != null && answer.status() != Transport.NO_ANSWER) mayExist = existedBefore;
        return answer;
    }

    private String body() {
        var fields = request.fields();
        fields.remove("queue"); // the client decides how it waits
        if (!stream.isOld()) fields.putAll(origin);
        if (isLongWait() && stream.isOld()) {
            fields.put("wait_ms", Request.WAIT_MS_MAX);
        } else if (isLongWait()) {
            fields.remove("wait_ms");
            fields.put("wait_forever", true);
        } else if (waitMs > 0) {
            fields.put("wait_ms", isRepeat ? Math.max(waitMs - millisSince(began), 1) : waitMs);
        }
        return Json.write(fields);
    }

    /** Asks again after a wait: the times of the answer count from the grant, and nobody knows when that was. */
    private Claim refresh(Claim granted) throws InterruptedException {
        long earlyMax = Math.min(granted.safeForNanos() / 3, request.isDurable() ? DURABLE_EARLY_MAX.toNanos() : Long.MAX_VALUE);
        if (granted.isGranted() && System.nanoTime() - granted.sent() < earlyMax) return granted;
        return Sidecar.retry(RESTART_MAX, () -> {
            var now = keeper.sidecar.show(granted.id());
            // A sidecar that has restarted since the grant promises nothing for a durable claim.
            return request.isDurable() && now.safeForNanos() == 0 ? keeper.sidecar.renew(now.id(), null) : now;
        });
    }

    /** Undoes a claim that the caller does not get. If the DELETE overtakes the claim, the sidecar refuses the claim. */
    private void giveBack(KeptClaim claim) {
        keeper.remove(claim);
        if (!mayExist) return;
        var path = Sidecar.claimPath(claim.id) + (stream.isOld() ? "" : "?unused=true");
        var done = new CountDownLatch(1);
        Threads.POOL.execute(() -> {
            try {
                keeper.sidecar.release(path, false, GIVE_BACK_MAX);
            } catch (LockException error) {
                if (!error.isLoss()) keeper.abandon(claim);
            } finally {
                done.countDown();
            }
        });
        var wait = claim.isDurable ? DURABLE_GIVE_BACK_WAIT : GIVE_BACK_WAIT;
        Threads.uninterruptibly(() -> done.await(wait.toNanos(), TimeUnit.NANOSECONDS));
    }

    private static long millisSince(long nanoTime) { return TimeUnit.NANOSECONDS.toMillis(System.nanoTime() - nanoTime); }
}
