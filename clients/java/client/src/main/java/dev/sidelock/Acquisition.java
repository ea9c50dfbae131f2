package dev.sidelock;

import dev.sidelock.Transport.Answer;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;

/**
 * One call for a lock. However it ends, the caller has the lock or nobody has. After {@link #enterQueue}, each attempt has the steps
 * {@link #connect}, {@link #send} and {@link #receive}, so that a {@link PendingLock} can wait between them without a thread.
 */
final class Acquisition {
    /** The first header of a campaign. */
    static final String CANDIDATE = "Prefer: candidate\r\n";
    /** A failed call waits so long until its claim is undone, because the process may exit next. A durable claim would outlive it. */
    private static final Duration GIVE_BACK_WAIT = Duration.ofMillis(100), DURABLE_GIVE_BACK_WAIT = Duration.ofSeconds(1);
    /** Nothing extends the deadline of a durable claim, so it may be early by this much only. */
    private static final Duration DURABLE_EARLY_MAX = Duration.ofMillis(100);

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
    /** Null for a call without a wait, and after the wait. */
    private volatile WaitQueue.Ticket ticket;
    /** Null until the first attempt, and after the claim was given back. */
    private KeptClaim claim;
    private final Outage outage = new Outage();
    private Duration pause;
    /** Of the last attempt. */
    private ClientStream stream, opening;
    private volatile Transport.Exchange exchange;
    private LockException notSent;
    private long sent;
    /** Whether an earlier attempt or the queue has used up a part of the wait. */
    private boolean hasWaited;
    /** Whether the sidecar may have the claim, now and before the last attempt. */
    private boolean mayExist, existedBefore;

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
        var queued = ticket;
        if (queued != null) queued.turn().complete(null);
    }

    private void failIfTestHasEnded() {
        if (testEnd.isDone()) throw new LockException("draining", "the test has ended while this call waited", false);
    }

    /** Does all steps on this thread. */
    Lock run() throws InterruptedException {
        Lock lock = null;
        try {
            var turn = new CountDownLatch(1);
            enterQueue(Blocks.isInside()).thenRun(turn::countDown);
            turn.await();
            while (true) {
                connect();
                send();
                lock = receive();
                if (lock != null) return lock;
                Thread.sleep(pause.toMillis());
            }
        } finally {
            leaveQueue();
            if (lock == null) Threads.await(giveBack(), giveBackWait());
        }
    }

    /** The result completes when the call may go to the sidecar, or its wait is over. Call {@link #leaveQueue} in any case. */
    CompletableFuture<?> enterQueue(boolean isInBlock) {
        if (waitMs <= 0) return CompletableFuture.completedFuture(null);
        boolean mustReachSidecar = request.hasOwnerOrPriority() || headers.startsWith(CANDIDATE);
        ticket = WaitQueue.OF_PROCESS.enter(mustReachSidecar ? null : List.of(keeper, request.locksAndModes()), isInBlock);
        hasWaited |= !ticket.turn().isDone();
        if (testEnd.isDone()) hangUp();
        return Threads.completeAfter(ticket.turn(), TimeUnit.MILLISECONDS.toNanos(waitMs - millisSince(began)));
    }

    void leaveQueue() {
        if (ticket != null) WaitQueue.OF_PROCESS.leave(ticket);
        ticket = null;
    }

    /** Begins an attempt. The result completes when {@link #send} need not wait for the stream. */
    CompletableFuture<?> connect() {
        failIfTestHasEnded();
        if (ticket != null && !WaitQueue.OF_PROCESS.isAdmitted(ticket)) throw WaitQueue.OF_PROCESS.timeout();
        if (claim != null && claim.isLost()) giveBack();
        if (claim == null) beginClaim();
        notSent = null;
        opening = claim.chooseStream();
        return opening.whenOpen();
    }

    private void beginClaim() {
        claim = new KeptClaim(keeper, Sidecar.newId(), request, reentry);
        stream = null;
        mayExist = false;
        keeper.add(claim);
    }

    void send() throws InterruptedException {
        if (notSent != null) return;
        try {
            opening.awaitOpen(nanosLeft());
            stream = opening;
            var path = Sidecar.claimPath(claim.id) + "?client=" + stream.clientId();
            sent = System.nanoTime();
            exchange = keeper.sidecar.transport.send("PUT", path, headers, body(), nanosLeft());
            existedBefore = mayExist;
            mayExist = true; // stays so after an interrupt
            if (testEnd.isDone()) hangUp();
        } catch (LockException error) {
            notSent = error;
        }
    }

    /** Completes when {@link #receive} need not wait for the lock. */
    CompletableFuture<?> whenAnswered() { return exchange == null ? CompletableFuture.completedFuture(null) : exchange.whenAnswered(); }

    /** Ends an attempt. Returns null if another one is to follow, after {@link #pause}. */
    Lock receive() throws InterruptedException {
        var answer = readAnswer();
        failIfTestHasEnded();
        hasWaited = true;
        try {
            return claim.start(refresh(Claim.of(answer.orThrow(), sent)), stream, owner);
        } catch (LockException error) {
            if (nanosLeft() <= 0 && isLongWait())
                throw new LockException("wait-timeout", "the lock was not granted within " + waitMs + " ms", true);
            if (nanosLeft() <= 0 && answer.error() != null) throw LockException.silent();
            pause = prepareRepeat(answer.status(), error).orElseThrow(() -> error.isLoss() ? LockException.beforeGrant(error) : error);
            return null;
        }
    }

    Duration pause() { return pause; }

    private Answer readAnswer() throws InterruptedException {
        if (exchange == null) return new Answer(Transport.NOT_SENT, null, notSent);
        try {
            var answer = exchange.answer();
            // A proxy that reports an error may have passed the request on.
            boolean isInDoubt = answer.status() == Transport.NO_ANSWER || answer.status() >= 500 && answer.error().isUnreachable();
            if (answer.error() != null && !isInDoubt) mayExist = existedBefore;
            return answer;
        } finally {
            exchange = null;
        }
    }

    /** Returns the pause; empty if the call fails. The status is that of the PUT. */
    private Optional<Duration> prepareRepeat(int status, LockException error) {
        // A sidecar that has restarted may be unable to continue the claim.
        if (error.code.equals("claim-conflict") && mayExist) {
            Threads.await(giveBack(), giveBackWait());
            return Optional.of(Sidecar.RETRY);
        }
        if (!Outage.isOutage(error) || opening != null && opening.isBuffered()) return Optional.empty();
        if (status == Transport.NOT_SENT && error.isUnreachable()) {
            if (keeper.hasTestEnded()) return Optional.empty(); // a test server does not come back
            if (waitMs > 0) DefaultAddress.refuseWaitBeforeTestServer(keeper, error);
        }
        boolean streamIsGone = status == 404 && error.isNotFound();
        if (streamIsGone) keeper.retireStream(stream);
        // The error of an outage must come before the wait-timeout with which the client ends a long wait.
        long waitLeftMs = Math.max(waitMs, 0) - millisSince(began) - (isLongWait() ? Outage.PAUSE_MAX_MS : 0);
        var length = outage.pause(error, waitLeftMs, streamIsGone || status == Transport.NO_ANSWER);
        if (length.isEmpty() || streamIsGone) return length;
        boolean isFinal = Outage.FINAL_CODES.contains(error.code) && !request.isDurable();
        mayExist |= status != Transport.NOT_SENT && !isFinal;
        // Any other claim keeps its id, and so its place in the queue, or a grant whose response was lost.
        if (isFinal || error.isLoss()) giveBack();
        return length;
    }

    private boolean isLongWait() { return waitMs > Request.WAIT_MS_MAX; }

    /** Until the client itself ends the call. */
    long nanosLeft() {
        long limitMs = isLongWait() ? waitMs : Math.max(waitMs, 0) + 2 * Sidecar.ANSWER_MAX.toMillis();
        return TimeUnit.MILLISECONDS.toNanos(limitMs) - (System.nanoTime() - began);
    }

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
            var shown = request.isDurable() ? keeper.sidecar.show(granted.id()) : null;
            if (shown != null && shown.safeForNanos() > 0) return shown;
        } catch (LockException error) {
            if (!error.isOverloaded()) throw error;
        }
        return keeper.sidecar.renew(granted.id(), null); // a full sidecar of any release admits this
    }

    /** Undoes a claim that the caller does not get. If the DELETE overtakes the claim, the sidecar refuses the claim. */
    CompletableFuture<Void> giveBack() {
        var unused = claim;
        claim = null;
        hangUp();
        if (unused == null) return CompletableFuture.completedFuture(null);
        keeper.remove(unused);
        if (!mayExist) {
            keeper.retire(unused);
            return CompletableFuture.completedFuture(null);
        }
        return keeper.cleanUp(unused, "?unused=true");
    }

    /** The lock of the last claim was released, so a further attempt needs a new claim. */
    void forgetClaim() { claim = null; }

    void restartWait() { began = System.nanoTime(); }

    /** How long a failed call waits for {@link #giveBack}. */
    Duration giveBackWait() { return request.isDurable() ? DURABLE_GIVE_BACK_WAIT : GIVE_BACK_WAIT; }

    private static long millisSince(long nanoTime) { return TimeUnit.NANOSECONDS.toMillis(System.nanoTime() - nanoTime); }
}
