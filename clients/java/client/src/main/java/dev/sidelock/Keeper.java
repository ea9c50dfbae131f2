package dev.sidelock;

import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;

/**
 * Keeps the claims of this process at one sidecar bound to a stream, and extends their deadlines in rounds. Its monitor also
 * guards the claims, and is never held during a request.
 */
final class Keeper {
    /** The API's limit of ids in one renewal. */
    private static final int BATCH_MAX = 1000;
    /** So many releases of asynchronous calls can wait for the cluster at once. */
    private static final int WORKERS_MAX = 16;
    /** So many asynchronous calls can connect at once. */
    private static final int SENDERS_MAX = 8;
    /** How long a release is repeated that nobody waits for. */
    private static final Duration CLEANUP_MAX = Duration.ofMinutes(1);
    /** How long a release waits for cancellations. A sidecar answers much sooner, unless it hangs or has no quorum. */
    static final Duration CANCELLATIONS_WAIT_MAX = Duration.ofMillis(250);
    private static final Duration CLOSE_WAIT_MAX = Duration.ofSeconds(1);
    private static final Duration RETIRED_CHECK_EVERY = Duration.ofSeconds(1);
    /** Many programs make a client for each lock. */
    private static final Map<Endpoint, Keeper> SHARED = new ConcurrentHashMap<>();

    final Endpoint endpoint;
    final Sidecar sidecar;
    /** For the short requests of asynchronous calls. Never runs code of the app. */
    final Pool workers = Pool.bounded(WORKERS_MAX);
    /** For their claims. Not the workers, because a holder must not wait until hundreds of waiters have connected. */
    final Pool senders = Pool.bounded(SENDERS_MAX);
    /** For undoing claims. Not the workers, because that goes on for a minute if the sidecar is away. */
    private final Pool cleaners = Pool.bounded(WORKERS_MAX);
    /** Requested or held, and not durable. */
    private final Map<String, KeptClaim> claims = new HashMap<>();
    /** Ids that the sidecar has yet to unbind, or whose waits it has yet to cancel. */
    private final Set<String> abandoned = new HashSet<>();
    /** By lock, those of these ids that may still wait for it. No set is empty. */
    private final Map<Object, Set<String>> cancelled = new HashMap<>();
    /** How to cancel the waits of threads that use a socket, and so can have no {@link InterruptHook}. */
    private final Map<Thread, Runnable> unhooked = new LinkedHashMap<>();
    /** By lock. */
    private final Map<Object, Demand> demands = new HashMap<>();
    /** The claims that need the stream: also a durable one that waits, and one whose release is on its way. */
    private final Set<KeptClaim> users = new HashSet<>();
    /** The claims that were granted during a test; null without a {@link TestServer}. */
    private List<KeptClaim> grantedInTest;
    /** Of the last test at this sidecar; null if there was none. */
    private volatile CompletableFuture<Void> testEnd;
    private long usedAt;
    /** Null if none is planned. */
    private Future<?> idleCheck;
    private ClientStream stream;
    /** The next round; null if none is planned. */
    private Future<?> wake;
    private long wakeAt;
    /** When the last round began. */
    private long roundAt = System.nanoTime();
    private boolean inRound;
    /** Completes at the end of the next round that begins; null unless a release waits for that. */
    private CompletableFuture<Void> awaitedRound;

    private Keeper(Endpoint endpoint) {
        this.endpoint = endpoint;
        sidecar = new Sidecar(new Transport(endpoint));
    }

    static Keeper shared(Endpoint endpoint) { return SHARED.computeIfAbsent(endpoint, Keeper::new); }

    static Keeper shared(String url, Path tokenFile) { return shared(Endpoint.of(url, tokenFile)); }

    /** Returns the stream, and begins to open one if there is none. */
    synchronized ClientStream stream() {
        if (stream == null) {
            var fresh = new ClientStream(this);
            fresh.start();
            stream = fresh;
        }
        return stream;
    }

    /** Discards a stream that has ended or never begun. That is not a loss: the next round binds the claims to a new one. */
    synchronized void disconnect(ClientStream broken) {
        broken.close();
        if (stream == broken) replaceStream();
    }

    /**
     * Replaces a stream whose id a sidecar does not know. The address may lead to a new sidecar while the old one still has the
     * stream, so the stream stays open as long as a claim needs it.
     */
    synchronized void retireStream(ClientStream unknown) {
        if (stream != unknown) return;
        var wasGranted = new HashMap<KeptClaim, Boolean>();
        for (var claim : claims.values()) wasGranted.put(claim, claim.isGranted());
        replaceStream();
        closeWhenUnused(unknown, wasGranted);
    }

    /** Gets the claims from the time at which the stream was retired. A renewal may have bound each granted one to it. */
    private synchronized void closeWhenUnused(ClientStream retired, Map<KeptClaim, Boolean> wasGranted) {
        boolean isNeeded = retired.outcomes.arePending()
            || wasGranted.keySet().stream().anyMatch(it -> (wasGranted.get(it) || it.isBoundTo(retired)) && it.needsStream());
        if (!isNeeded || retired.isClosed()) retired.close();
        else Threads.TIMER.schedule(() -> closeWhenUnused(retired, wasGranted), RETIRED_CHECK_EVERY.toNanos(), TimeUnit.NANOSECONDS);
    }

    private void replaceStream() {
        stream = null;
        abandoned.clear();
        cancelled.clear();
        sidecar.transport.closeIdle();
        wakeBy(System.nanoTime() + Sidecar.RETRY.toNanos() / 10); // soon: a sidecar that still runs may have ended the claims
    }

    synchronized boolean isCurrent(ClientStream other) { return stream == other; }

    /** Call it before the claim is sent, because the event of its loss can overtake its grant. */
    synchronized void add(KeptClaim claim, boolean mayWait) {
        users.add(claim);
        if (!claim.isDurable) claims.put(claim.id, claim);
        if (mayWait) for (var lock : claim.names) demands.computeIfAbsent(lock, it -> new Demand()).newest = claim;
    }

    /** Can be repeated. */
    synchronized void endWait(KeptClaim claim) {
        for (var lock : claim.names) demands.computeIfPresent(lock, (it, demand) -> demand.newest == claim ? null : demand);
    }

    /** Ends the renewals of a claim. */
    synchronized void remove(KeptClaim claim) { claims.remove(claim.id, claim); }

    /** The claim needs the stream no more. Until then, the sidecar would take a close for the death of its holder. */
    synchronized void retire(KeptClaim claim) {
        if (!users.remove(claim) || !users.isEmpty()) return;
        usedAt = System.nanoTime();
        if (idleCheck == null) planIdleCheck(Threads.IDLE_MAX.toNanos());
    }

    private void planIdleCheck(long nanos) { idleCheck = Threads.TIMER.schedule(this::checkIdle, nanos, TimeUnit.NANOSECONDS); }

    private synchronized void checkIdle() {
        idleCheck = null;
        if (!users.isEmpty()) return;
        long left = isIdle() ? Threads.IDLE_MAX.toNanos() - (System.nanoTime() - usedAt) : Threads.IDLE_MAX.toNanos();
        if (left > 0) planIdleCheck(left);
        else closeStream();
    }

    private boolean isIdle() { return users.isEmpty() && abandoned.isEmpty() && !inRound; }

    private void closeStream() {
        if (stream != null) stream.close();
        sidecar.transport.closeSpare();
        if (wake != null) wake.cancel(false);
        if (idleCheck != null) idleCheck.cancel(false);
        stream = null;
        wake = idleCheck = null;
    }

    /** Does now what would follow after {@link Threads#IDLE_MAX}. Does nothing while a claim needs the stream. */
    void closeIfIdle() {
        ClientStream closed;
        synchronized (this) {
            if (!isIdle()) return;
            closed = stream;
            closeStream();
        }
        sidecar.transport.closeIdle();
        if (closed != null) closed.awaitEnd(CLOSE_WAIT_MAX);
        Threads.await(Poller.endIfIdle(), CLOSE_WAIT_MAX);
        Pool.endIdleThreads(List.of(workers, senders, cleaners, Threads.POOL, Threads.TIMER));
    }

    synchronized boolean keeps(String id) { return claims.containsKey(id); }

    synchronized List<Lock> locksOf(String id) { return keeps(id) ? claims.get(id).locks() : List.of(); }

    void onEvent(Map<String, Object> event) {
        if (event.get("claim_id") instanceof String id && Claim.hasEnded(event)) lose(id, LockException.lost(Claim.why(event)));
    }

    synchronized void lose(String id, LockException loss) {
        if (keeps(id)) claims.get(id).lose(loss);
    }

    synchronized void beginTest() {
        grantedInTest = new ArrayList<>();
        testEnd = new CompletableFuture<>();
    }

    /** Never completes unless a test runs now. */
    CompletableFuture<Void> whenTestEnds() { return testEnd == null || testEnd.isDone() ? new CompletableFuture<>() : testEnd; }

    boolean hasTestEnded() { return testEnd != null && testEnd.isDone(); }

    synchronized void recordGrant(KeptClaim claim) {
        endWait(claim);
        if (grantedInTest != null) grantedInTest.add(claim);
    }

    synchronized List<KeptClaim> grantedInTest(String name, List<Long> tokens) {
        return grantedInTest.stream().filter(claim -> tokens.contains(claim.tokens().getOrDefault(name, 0L))).toList();
    }

    synchronized void endTest() {
        testEnd.complete(null);
        for (var claim : grantedInTest) claim.lose(LockException.lost("broken"));
        grantedInTest = null;
    }

    private synchronized void extend(String id, ClientStream boundTo, long deadline) {
        if (keeps(id)) claims.get(id).extend(boundTo, deadline);
    }

    /** Deletes a claim in the background. If that fails, the claim ends with its lease. */
    CompletableFuture<Void> cleanUp(KeptClaim claim, String query) {
        return CompletableFuture.runAsync(() -> {
            try {
                sidecar.release(Sidecar.claimPath(claim.id) + query, "", CLEANUP_MAX);
                recordDeletion(claim);
            } catch (LockException error) {
                if (!error.isLoss()) abandon(claim);
            } finally {
                retire(claim);
            }
        }, cleaners);
    }

    /** A deletion cancels a wait too, and is usually sooner than the next round. */
    private synchronized void recordDeletion(KeptClaim claim) {
        for (var lock : claim.names) cancelled.computeIfPresent(lock, (it, ids) -> ids.remove(claim.id) && ids.isEmpty() ? null : ids);
    }

    /** Lets a claim end with its lease. */
    void abandon(KeptClaim claim) {
        if (!claim.isDurable) cancelWait(claim);
    }

    /** Ends a request whose outcome is still to come. Faster than the deletion, because one renewal ends a thousand. */
    synchronized void cancelWait(KeptClaim claim) {
        if (stream == null) return;
        abandoned.add(claim.id);
        for (var lock : claim.names) cancelled.computeIfAbsent(lock, it -> new HashSet<>()).add(claim.id);
        wakeBy(roundAt + Sidecar.RETRY.toNanos()); // steady cancellations share rounds
    }

    /** Until this thread stops that, a release that finds it interrupted cancels its wait. */
    synchronized void watchForInterrupt(Runnable cancel) { unhooked.put(Thread.currentThread(), cancel); }

    synchronized void stopWatchingForInterrupt() { unhooked.remove(Thread.currentThread()); }

    private void cancelInterruptedWaits() {
        unhooked.entrySet().removeIf(wait -> {
            if (!wait.getKey().isInterrupted()) return false;
            wait.getValue().run();
            return true;
        });
    }

    /**
     * A release that overtook a cancellation would give its lock to a caller that has gone. A release that knows only a claim id
     * passes no names, which stands for all locks.
     */
    void awaitCancellations(List<?> names) {
        CompletableFuture<?>[] rounds;
        synchronized (this) {
            cancelInterruptedWaits();
            if (cancelled.isEmpty()) return;
            rounds = (names.isEmpty() ? cancelled.keySet().stream() : names.stream()).filter(cancelled::containsKey).map(demands::get)
                    .map(demand -> demand == null ? hurryRound() : demand.roundToAwait(this::hurryRound))
                    .toArray(CompletableFuture<?>[]::new);
        }
        Threads.await(CompletableFuture.allOf(rounds), CANCELLATIONS_WAIT_MAX);
    }

    /** Completes at the end of the next round, which begins as soon as it can. */
    private synchronized CompletableFuture<Void> hurryRound() {
        if (awaitedRound == null) awaitedRound = new CompletableFuture<>();
        var round = awaitedRound;
        wakeBy(System.nanoTime());
        return round;
    }

    /** Plans a round, unless one comes earlier. */
    synchronized void wakeBy(long at) {
        if (inRound || wake != null && at - wakeAt >= 0) return;
        if (wake != null) wake.cancel(false);
        wakeAt = at;
        wake = Threads.TIMER.schedule(this::beginRound, at - System.nanoTime(), TimeUnit.NANOSECONDS);
    }

    private synchronized void beginRound() {
        wake = null;
        if (inRound || claims.isEmpty() && abandoned.isEmpty()) return;
        var awaited = awaitedRound;
        Threads.POOL.execute(() -> round(awaited));
        roundAt = System.nanoTime();
        awaitedRound = null;
        inRound = true;
    }

    private void round(CompletableFuture<Void> awaited) {
        try {
            var current = stream();
            Threads.await(current.whenOpen(), Sidecar.ANSWER_MAX);
            current.throwUnlessOpen();
            var due = takeDue(current);
            sendBatches(current, "claims", due.renewed());
            sendBatches(current, "abandon", due.abandoned());
            synchronized (this) {
                due.abandoned().forEach(abandoned::remove);
                cancelled.values().forEach(ids -> ids.retainAll(abandoned));
                cancelled.values().removeIf(Set::isEmpty);
            }
            if (!current.isClosed()) sidecar.transport.openSpare();
        } catch (InterruptedException | LockException failed) {
            // The deadlines stand until the next round.
        } finally {
            endRound(awaited);
        }
    }

    private synchronized void endRound(CompletableFuture<Void> awaited) {
        inRound = false;
        if (awaited != null) awaited.complete(null);
        if (awaitedRound != null && abandoned.isEmpty()) {
            awaitedRound.complete(null);
            awaitedRound = null;
        }
        if (awaitedRound != null) wakeBy(System.nanoTime());
        long now = System.nanoTime(), pause = abandoned.isEmpty() ? Long.MAX_VALUE : 0;
        for (var claim : claims.values()) pause = Math.min(pause, claim.nanosUntilDue(stream, now));
        if (pause != Long.MAX_VALUE) wakeBy(now + Math.max(pause, Sidecar.RETRY.toNanos()));
    }

    private record Due(List<String> renewed, List<String> abandoned) {}

    private synchronized Due takeDue(ClientStream current) {
        var renewed = new ArrayList<String>();
        long now = System.nanoTime();
        for (var claim : List.copyOf(claims.values()))
            if (claim.joinRound(current, now)) renewed.add(claim.id);
        return new Due(renewed, List.copyOf(abandoned));
    }

    private void sendBatches(ClientStream current, String field, List<String> ids) throws InterruptedException {
        for (int from = 0; from < ids.size(); from += BATCH_MAX) {
            var body = Json.write(Map.of(field, ids.subList(from, Math.min(from + BATCH_MAX, ids.size()))));
            long sent = System.nanoTime();
            try {
                var answer = sidecar.ask("POST", "/v1/clients/" + current.clientId() + "/renew", body);
                Json.object(answer.get("ended")).forEach((id, reason) -> lose(id, LockException.lost((String) reason)));
                Json.object(answer.get("safe_for_ms")).forEach((id, ms) -> extend(id, current, sent + Claim.nanos(ms)));
            } catch (LockException error) {
                if (error.isNotFound()) retireStream(current);
                throw error;
            }
        }
    }
}
