package dev.sidelock;

import java.net.URLEncoder;
import java.nio.charset.StandardCharsets;
import java.security.SecureRandom;
import java.time.Duration;
import java.util.HexFormat;
import java.util.Map;
import java.util.function.LongSupplier;

/** The API of the sidecar, as far as claims need it. */
final class Sidecar {
    /** For what is answered at once; the sidecar holds nothing back for over 3 s unless the nodes' disks are slow. */
    static final Duration ANSWER_MAX = Duration.ofSeconds(5);
    /** Between two requests about one claim, at least. */
    static final Duration RETRY = Duration.ofMillis(50);

    private static final SecureRandom RANDOM = new SecureRandom();

    final Transport transport;
    /** The requests that come in bursts. Each kind has its own limit, so that a holder never waits behind new claims. */
    final ConnectionLimit claims = new ConnectionLimit(256);
    private final ConnectionLimit deadlines = new ConnectionLimit(256), releases = new ConnectionLimit(1024);

    Sidecar(Transport transport) { this.transport = transport; }

    /** An id for a claim, a stream or an owner, which nobody can guess. */
    static String newId() {
        var bytes = new byte[16];
        RANDOM.nextBytes(bytes);
        return HexFormat.of().formatHex(bytes);
    }

    static String claimPath(String id) { return "/v1/claims/" + encode(id); }

    static String lockPath(String name) {
        if (name.isEmpty()) throw new LockException("invalid-request", "the name of a lock must not be empty", false);
        return "/v1/locks/" + encode(name);
    }

    static String encode(String text) { return URLEncoder.encode(text, StandardCharsets.UTF_8).replace("+", "%20"); }

    /** For requests that wait for no lock, and can be repeated. Returns an empty object if the answer has no body. */
    Map<String, Object> ask(String method, String path, String body) throws InterruptedException {
        return ask(method, path, "", body, ANSWER_MAX.toNanos());
    }

    private Map<String, Object> ask(String method, String path, String headers, String body, long patienceNanos)
            throws InterruptedException {
        long end = System.nanoTime() + patienceNanos;
        var answer = transport.exchange(method, path, headers, body, patienceNanos);
        long left = end - System.nanoTime();
        // The pooled connection may have been dead.
        if (answer.status() == Transport.NO_ANSWER && left > 0) answer = transport.exchange(method, path, headers, body, left);
        return answer.orThrow();
    }

    /** The request gets the time that is left when it has a slot. */
    private static <T> T inSlot(ConnectionLimit limit, Duration patience, TimedCall<T> request) throws InterruptedException {
        long entered = System.nanoTime();
        LongSupplier nanosLeft = () -> patience.toNanos() - (System.nanoTime() - entered) + Math.max(limit.answeredAt() - entered, 0);
        var slot = limit.enter();
        boolean wasAnswered = false;
        try {
            Threads.await(TimeLimit.until(slot, nanosLeft));
            if (!slot.isDone()) throw LockException.silent();
            var result = request.run(nanosLeft.getAsLong());
            wasAnswered = true;
            return result;
        } catch (LockException error) {
            wasAnswered = !error.isUnreachable();
            throw error;
        } finally {
            limit.leave(slot, wasAnswered);
        }
    }

    private interface TimedCall<T> {
        T run(long patienceNanos) throws InterruptedException;
    }

    /** Gives the lock of a claim back. An interrupt does not stop it: it is short, and has to arrive. */
    void release(String path, String headers, Duration patience) {
        Threads.uninterruptibly(() -> retry(patience, () -> inSlot(releases, patience, left -> ask("DELETE", path, headers, "", left))));
    }

    /** Shows a claim that was just granted. Throws if it does not hold its lock. */
    Claim showGrant(String id) throws InterruptedException {
        return inSlot(deadlines, ANSWER_MAX, left -> holding("GET", claimPath(id), "", left));
    }

    /** Like {@link #showGrant}, but starts the lease anew. */
    Claim renewGrant(String id) throws InterruptedException {
        return inSlot(deadlines, ANSWER_MAX, left -> holding("POST", claimPath(id) + "/renew", "{}", left));
    }

    /** Renews a claim for a time from now; null means for as long as before. */
    Claim renew(String id, Duration ttl) throws InterruptedException {
        var body = ttl == null ? "{}" : Json.write(Map.of("ttl_ms", Request.millis(ttl)));
        return holding("POST", claimPath(id) + "/renew", body, ANSWER_MAX.toNanos());
    }

    /**
     * Reads a claim again, which waits for no disk. Without that, a slow renewal leaves too little time for the next one. After a
     * failure, the renewal stands.
     */
    Claim refresh(Claim renewed) throws InterruptedException {
        try {
            return renewed.extendedTo(holding("GET", claimPath(renewed.id()), "", ANSWER_MAX.toNanos()).deadline());
        } catch (LockException error) {
            return renewed;
        }
    }

    private Claim holding(String method, String path, String body, long patienceNanos) throws InterruptedException {
        long sent = System.nanoTime();
        var claim = Claim.of(ask(method, path, "", body, patienceNanos), sent);
        if (claim.state().equals("jeopardy")) throw new LockException("jeopardy", "the sidecar cannot reach the cluster", true);
        if (!claim.isGranted()) throw LockException.lost(claim.why());
        return claim;
    }

    /** Repeats a request about a claim while a sidecar that restarts cannot answer it. */
    static <T> T retry(Duration patience, Threads.Call<T> request) throws InterruptedException {
        long began = System.nanoTime();
        while (true) {
            try {
                return request.run();
            } catch (LockException error) {
                var passed = Duration.ofNanos(System.nanoTime() - began);
                if (!error.isWorthRepeating() || passed.compareTo(patience) >= 0) throw error;
                Thread.sleep(Math.max(RETRY.toMillis(), passed.toMillis() / 20));
            }
        }
    }
}
