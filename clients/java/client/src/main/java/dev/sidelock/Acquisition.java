package dev.sidelock;

import dev.sidelock.Transport.Answer;
import java.time.Duration;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;

/**
 * One call for a lock. However it ends, the caller has the lock or nobody has. Each attempt has the steps {@link #takeSlot},
 * {@link #connect}, {@link #send}, {@link #readResponse} and {@link #receive}, so that a {@link PendingLock} can wait between them
 * without a thread.
 */
final class Acquisition {
    /** The first header of a campaign. */
    static final String CANDIDATE = "Prefer: candidate\r\n";
    /** A failed call waits so long until its claim is undone, because the process may exit next. A durable claim would outlive it. */
    private static final Duration GIVE_BACK_WAIT = Duration.ofMillis(100), DURABLE_GIVE_BACK_WAIT = Duration.ofSeconds(1);
    /** Nothing extends the deadline of a durable claim, so it may be early by this much only. */
    private static final Duration DURABLE_EARLY_MAX = Duration.ofMillis(100);

    /** After the end of the wait, until the sidecar counts as hanging. */
    private static final Duration OVERDUE_AFTER = Duration.ofSeconds(10);
    /** For a response that does not wait for the lock. Without one, the connection may be dead. */
    private static final Duration ACCEPT_MAX = Duration.ofSeconds(15);

    private final Keeper keeper;
    private final Request request;
    /** The fields that the client adds about the caller. */
    private final Map<String, Object> origin;
    private final String headers;
    /** Null unless the claim is re-entrant. */
    private final KeptClaim.ReentryKey reentry;
    /** The thread that gets the lock; null if a future gets it. */
    private final Thread owner;
    private final long waitMs;
    private final CompletableFuture<Void> testEnd;
    private long began = System.nanoTime();
    /** Null until the first attempt, and after the claim was given back. */
    private volatile KeptClaim claim;
    private final Outage outage = new Outage();
    private Duration pause;
    /** The present wait between two steps, or the last one. */
    private volatile CompletableFuture<Void> waiting;
    /** Null unless the call queues for a connection, or has one of the limited ones. */
    private CompletableFuture<Void> slot;
    private volatile boolean isQueued;
    /** The last response to another claim while this call was queued, or the beginning of the call. */
    private volatile long queueMovedAt = began;
    /** Of the last attempt. */
    private ClientStream stream;
    private volatile Transport.Exchange exchange;
    /** Null unless the response may still come on the stream. */
    private CompletableFuture<Map<String, Object>> outcome;
    private Answer answer;
    private long sent, requests;
    /** Whether the attempt names no stream, because the sidecar of the previous one did not know the stream. */
    private boolean omitsStream;
    /** Whether an earlier attempt or the queue has used up a part of the wait. */
    private boolean hasWaited;
    /** Whether the sidecar may have the claim, now and before the last attempt. */
    private boolean mayExist, existedBefore;
    /** Whether the sidecar may have a request that no closed connection cancels. */
    private volatile boolean mayWaitOnStream;

    Acquisition(Keeper keeper, Request request, Map<String, Object> origin, String headers, KeptClaim.ReentryKey reentry,
                Thread owner) {
        this.keeper = keeper;
        this.request = request;
        this.origin = origin;
        this.headers = headers;
        this.reentry = reentry;
        this.owner = owner;
        waitMs = request.waitMs();
        testEnd = keeper.whenTestEnds();
        testEnd.thenRun(this::hangUp);
    }

    private void hangUp() {
        var pending = exchange;
        if (pending != null) pending.abort();
        var wait = waiting;
        if (wait != null) wait.complete(null);
    }

    /** Completes with the event, or when the call has to end. */
    private CompletableFuture<?> until(CompletableFuture<?> event) {
        if (event.isDone()) return event;
        var wait = waiting = TimeLimit.until(event, this::nanosLeft);
        if (testEnd.isDone()) wait.complete(null);
        return wait;
    }

    private void failIfTestHasEnded() {
        if (testEnd.isDone()) throw new LockException("draining", "the test has ended while this call waited", false);
    }

    /** Does all steps on this thread. */
    Lock run() throws InterruptedException {
        Lock lock = null;
        try {
            while (true) {
                Threads.await(takeSlot());
                Threads.await(connect());
                if (waitMs > 0 && prefersOutcome()) keeper.watchForInterrupt(this::cancelWait);
                send();
                // The hook takes over without a gap. It also throws after a grant, which the keeper may have abandoned.
                InterruptHook.await(readResponse(), this::cancelWait, this::stopWatching);
                lock = receive();
                if (lock != null) return lock;
                Thread.sleep(pause.toMillis());
            }
        } finally {
            if (lock == null) {
                stopWatching();
                Threads.await(giveBack(), giveBackWait());
            }
        }
    }

    private void stopWatching() {
        if (waitMs > 0) keeper.stopWatchingForInterrupt();
    }

    private boolean prefersOutcome() { return !omitsStream && stream.sendsOutcomes(); }

    /** Begins an attempt. The result completes when {@link #connect} can follow. */
    CompletableFuture<?> takeSlot() {
        answer = null;
        slot = keeper.sidecar.claims.enter();
        isQueued = !slot.isDone();
        hasWaited |= isQueued;
        return until(slot);
    }

    private void freeSlot() {
        if (slot != null) keeper.sidecar.claims.leave(slot, answer != null && answer.isResponse());
        slot = null;
    }

    /** The result completes when {@link #send} can follow. */
    CompletableFuture<?> connect() {
        failIfTestHasEnded();
        if (!slot.isDone()) throw timeout();
        queueMovedAt = queueMovedAt();
        isQueued = false;
        if (claim != null && claim.isLost()) giveClaimBack();
        if (claim == null) beginClaim();
        if (omitsStream) return CompletableFuture.completedFuture(null);
        stream = claim.chooseStream();
        return until(stream.whenOpen());
    }

    private void beginClaim() {
        claim = new KeptClaim(keeper, Sidecar.newId(), request, reentry);
        mayExist = mayWaitOnStream = false;
        keeper.add(claim, waitMs > 0);
    }

    void send() {
        failIfTestHasEnded();
        existedBefore = mayExist;
        try {
            stream.throwUnlessOpen();
            var path = Sidecar.claimPath(claim.id) + (omitsStream ? "" : "?client=" + stream.clientId());
            if (prefersOutcome()) {
                var requestId = claim.id + "-" + requests++;
                outcome = stream.outcomes.expect(requestId);
                var prefer = "Prefer: stream-outcome=" + requestId + ", claim-connections=" + keeper.sidecar.claims.size + "\r\n";
                mayWaitOnStream = true;
                put(path, prefer, Math.min(nanosLeft(), ACCEPT_MAX.toNanos()));
            } else {
                if (waitMs > 0) freeSlot(); // the request blocks, and must not hold up the holder's further claims
                put(path, "", nanosLeft());
            }
        } catch (LockException error) {
            answer = new Answer(Transport.NOT_SENT, null, error);
        }
    }

    private void put(String path, String preference, long patienceNanos) {
        sent = System.nanoTime();
        exchange = keeper.sidecar.transport.send("PUT", path, headers + preference, body(), patienceNanos);
        mayExist = true; // stays so after an interrupt
        if (testEnd.isDone()) hangUp();
    }

    /** Completes when {@link #readResponse} need not wait. */
    CompletableFuture<?> whenAnswered() { return exchange == null ? CompletableFuture.completedFuture(null) : exchange.whenAnswered(); }

    /** Gives the connection back. The result completes when {@link #receive} can follow. */
    CompletableFuture<?> readResponse() {
        try {
            if (exchange != null) answer = exchange.answer();
        } finally {
            exchange = null;
            freeSlot();
        }
        return outcome != null && answer.status() == 202 ? until(outcome) : CompletableFuture.completedFuture(null);
    }

    /** Ends an attempt. Returns null if another one is to follow, after {@link #pause}. */
    Lock receive() throws InterruptedException {
        // A broken stream does not show that the sidecar hangs. It also breaks if a frozen process leaves its buffers full.
        boolean hasStreamBroken = answer.status() == 202 && outcome != null && outcome.isDone() && outcome.join() == null;
        if (outcome != null) takeOutcome();
        // A proxy that reports an error may have passed the request on.
        boolean isInDoubt = answer.status() == Transport.NO_ANSWER || answer.status() >= 500 && answer.error().isUnreachable();
        if (answer.isResponse() && !isInDoubt) mayWaitOnStream = false;
        if (answer.error() != null && !isInDoubt) mayExist = existedBefore;
        failIfTestHasEnded();
        hasWaited = true;
        try {
            return claim.start(refresh(Claim.of(answer.orThrow(), sent)), stream, owner);
        } catch (LockException error) {
            if (nanosLeft() <= 0 && (isLongWait() || !answer.isResponse() && !hasStreamBroken)) throw timeout();
            pause = prepareRepeat(answer.status(), error).orElseThrow(() -> error.isLoss() ? LockException.beforeGrant(error) : error);
            return null;
        }
    }

    Duration pause() { return pause; }

    /** An outcome also counts if its 202 was lost. */
    private void takeOutcome() {
        var event = stopExpectingOutcome();
        if (event != null) {
            int status = ((Long) event.get("status")).intValue();
            var body = Json.object(event.get("body"));
            answer = status < 300 ? new Answer(status, body, null) : new Answer(status, null, LockException.of(body));
        } else if (answer.status() == 202) {
            var detail = "the event stream from the sidecar at " + keeper.endpoint + " broke during the wait";
            answer = new Answer(Transport.NO_ANSWER, null, LockException.unreachable(detail));
        }
    }

    /** Returns the event if it has come. */
    private Map<String, Object> stopExpectingOutcome() {
        var expected = outcome;
        outcome = null;
        expected.complete(null);
        return expected.join();
    }

    private LockException timeout() {
        if (!isLongWait()) return LockException.silent();
        return new LockException("wait-timeout", "the lock was not granted within " + waitMs + " ms", true);
    }

    /** Returns the pause; empty if the call fails. The status is that of the PUT. */
    private Optional<Duration> prepareRepeat(int status, LockException error) {
        // A load balancer may have chosen another sidecar, and any sidecar can serve a durable claim.
        omitsStream = status == 404 && error.isNotFound() && request.isDurable() && !omitsStream;
        if (omitsStream) return Optional.of(Duration.ZERO);
        // A sidecar that has restarted may be unable to continue the claim.
        if (error.code.equals("claim-conflict") && mayExist) {
            Threads.await(giveBack(), giveBackWait());
            return Optional.of(Sidecar.RETRY);
        }
        if (!Outage.isOutage(error) || stream.isBuffered()) return Optional.empty();
        if (status == Transport.NOT_SENT && error.isUnreachable()) {
            if (keeper.hasTestEnded()) return Optional.empty(); // a test server does not come back
            if (waitMs > 0) DefaultAddress.refuseWaitBeforeTestServer(keeper, error);
        }
        boolean streamIsGone = status == 404 && error.isNotFound();
        if (streamIsGone) keeper.retireStream(stream);
        // The error of an outage must come before the wait-timeout with which the client ends a long wait.
        long waitLeftMs = Math.max(waitMs, 0) - millisSince(began) - (isLongWait() ? Outage.PAUSE_MAX_MS : 0);
        // Nobody renews a grant that lies unread, as in a frozen process.
        boolean hasExpiredUnread = "ttl-expired".equals(error.reason) && !request.isDurable();
        var length = outage.pause(error, waitLeftMs, streamIsGone || status == Transport.NO_ANSWER || hasExpiredUnread);
        if (length.isEmpty() || streamIsGone) return length;
        boolean isFinal = Outage.FINAL_CODES.contains(error.code) && !request.isDurable();
        mayExist |= status != Transport.NOT_SENT && !isFinal;
        // Any other claim keeps its id, and so its place in the queue, or a grant whose response was lost.
        if (isFinal || error.isLoss()) giveBack();
        return length;
    }

    private boolean isLongWait() { return waitMs > Request.WAIT_MS_MAX; }

    /** Until the client itself ends the call. */
    private long nanosLeft() {
        long waitNanos = TimeUnit.MILLISECONDS.toNanos(Math.max(waitMs, 0)), passed = System.nanoTime() - began;
        return isLongWait() ? waitNanos - passed : Math.max(waitNanos, queueMovedAt() - began) + OVERDUE_AFTER.toNanos() - passed;
    }

    private long queueMovedAt() { return isQueued ? keeper.sidecar.claims.answeredAt() : queueMovedAt; }

    private String body() {
        var fields = request.fields();
        fields.remove("queue"); // the client decides how it waits
        fields.putAll(origin);
        if (isLongWait()) {
            fields.remove("wait_ms");
            fields.put("wait_forever", true);
        } else if (waitMs > 0) {
            fields.put("wait_ms", hasWaited ? Math.max(waitMs - millisSince(began), 1) : waitMs);
        }
        return Json.write(fields);
    }

    /** Asks again after a wait: the times of the answer count from the grant, and nobody knows when that was. */
    private Claim refresh(Claim granted) throws InterruptedException {
        long earlyMax = Math.min(granted.safeForNanos() / 3, request.isDurable() ? DURABLE_EARLY_MAX.toNanos() : Long.MAX_VALUE);
        if (granted.isGranted() && System.nanoTime() - granted.sent() < earlyMax) return granted;
        try {
            // A durable renewal would cost a commit. But a sidecar that has restarted since the grant promises nothing without one.
            var shown = request.isDurable() ? keeper.sidecar.showGrant(granted.id()) : null;
            if (shown != null && shown.safeForNanos() > 0) return shown;
        } catch (LockException error) {
            if (!error.isOverloaded()) throw error;
        }
        return keeper.sidecar.renewGrant(granted.id()); // a full sidecar of any release admits this
    }

    /** Any thread may call this before {@link #giveBack}, so that the caller's next release comes after the cancellation. */
    void cancelWait() {
        var unused = claim;
        if (unused == null) return;
        keeper.endWait(unused);
        if (mayWaitOnStream) keeper.cancelWait(unused);
    }

    /** Ends the attempt, and undoes a claim that the caller does not get. */
    CompletableFuture<Void> giveBack() {
        hangUp();
        freeSlot();
        if (outcome != null) stopExpectingOutcome();
        return giveClaimBack();
    }

    /** If the DELETE overtakes the claim, the sidecar refuses the claim. */
    private CompletableFuture<Void> giveClaimBack() {
        var unused = claim;
        claim = null;
        if (unused == null) return CompletableFuture.completedFuture(null);
        keeper.remove(unused);
        keeper.endWait(unused);
        if (!mayExist) {
            keeper.retire(unused);
            return CompletableFuture.completedFuture(null);
        }
        if (mayWaitOnStream) keeper.cancelWait(unused);
        return keeper.cleanUp(unused, "?unused=true");
    }

    /** The lock of the last claim was released, so a further attempt needs a new claim. */
    void forgetClaim() { claim = null; }

    void restartWait() { began = System.nanoTime(); }

    /** How long a failed call waits for {@link #giveBack}. */
    Duration giveBackWait() { return request.isDurable() ? DURABLE_GIVE_BACK_WAIT : GIVE_BACK_WAIT; }

    private static long millisSince(long nanoTime) { return TimeUnit.NANOSECONDS.toMillis(System.nanoTime() - nanoTime); }
}
