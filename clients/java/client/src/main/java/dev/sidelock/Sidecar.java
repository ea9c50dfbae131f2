package dev.sidelock;

import java.net.URLEncoder;
import java.nio.charset.StandardCharsets;
import java.security.SecureRandom;
import java.time.Duration;
import java.util.HexFormat;
import java.util.Map;

/** The API of the sidecar, as far as claims need it. */
final class Sidecar {
    /** For what is answered at once; the sidecar holds nothing back for longer than 3 s. */
    static final Duration ANSWER_MAX = Duration.ofSeconds(5);
    /** Between two requests about one claim, at least. */
    static final Duration RETRY = Duration.ofMillis(50);

    private static final SecureRandom RANDOM = new SecureRandom();

    final Transport transport;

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
        return ask(method, path, "", body, ANSWER_MAX);
    }

    private Map<String, Object> ask(String method, String path, String headers, String body, Duration patience)
            throws InterruptedException {
        long end = System.nanoTime() + patience.toNanos();
        var answer = transport.exchange(method, path, headers, body, patience.toNanos());
        long left = end - System.nanoTime();
        // The pooled connection may have been dead.
        if (answer.status() == Transport.NO_ANSWER && left > 0) answer = transport.exchange(method, path, headers, body, left);
        return answer.orThrow();
    }

    /** Gives the lock of a claim back. An interrupt does not stop it: it is short, and has to arrive. */
    void release(String path, String headers, Duration patience) {
        Threads.uninterruptibly(() -> retry(patience, () -> ask("DELETE", path, headers, "", patience)));
    }

    /** Shows a claim that holds its lock. Throws if it does not. */
    Claim show(String id) throws InterruptedException { return holding("GET", claimPath(id), ""); }

    /** Renews a claim for a time from now; null means for as long as before. */
    Claim renew(String id, Duration ttl) throws InterruptedException {
        var body = ttl == null ? "{}" : Json.write(Map.of("ttl_ms", Request.millis(ttl)));
        return holding("POST", claimPath(id) + "/renew", body);
    }

    /**
     * Reads a claim again, which waits for no disk. Without that, a slow renewal leaves too little time for the next one. After a
     * failure, the renewal stands.
     */
    Claim refresh(Claim renewed) throws InterruptedException {
        try {
            return renewed.extendedTo(show(renewed.id()).deadline());
        } catch (LockException error) {
            return renewed;
        }
    }

    private Claim holding(String method, String path, String body) throws InterruptedException {
        long sent = System.nanoTime();
        var claim = Claim.of(ask(method, path, body), sent);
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
