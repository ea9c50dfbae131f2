package dev.sidelock;

import java.nio.file.Path;
import java.time.Duration;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.function.Supplier;

/**
 * A {@link Client} with the names of release 0.1.
 *
 * @deprecated Use {@link Client}.
 */
@Deprecated(since = "0.2.0")
public final class Sidelock {
    private final Client client;

    /** See {@link Client#Client()}. */
    public Sidelock() { this(Client::new); }

    /** See {@link Client#Client(String)}. */
    public Sidelock(String url) { this(() -> new Client(url)); }

    /** See {@link Client#Client(String, Path)}. */
    public Sidelock(String url, Path tokenFile) { this(() -> new Client(url, tokenFile)); }

    private Sidelock(Supplier<Client> create) {
        try {
            client = create.get();
        } catch (dev.sidelock.LockException error) {
            throw new LockException(error);
        }
    }

    /** See {@link Client#lock}. */
    public Lock lock(Want want) throws InterruptedException {
        try {
            return new Lock(client.lock(want.request));
        } catch (dev.sidelock.LockException error) {
            throw new LockException(error);
        }
    }

    /** A {@link Request} whose methods change it in place. */
    public static final class Want {
        private Request request = Request.DEFAULTS;

        /** Without a lock: name it by {@link #with}. */
        public Want() {}

        /** See {@link Request#of}. Without names, pass the field {@code locks} to {@link #with}. */
        public static Want of(String... names) { return names.length == 0 ? new Want() : new Want().set(Request.of(names)); }

        /** See {@link Request#waitFor}. */
        public Want waiting(Duration time) { return set(request.waitFor(time)); }

        /** See {@link Request#ttl}. */
        public Want ttl(Duration time) { return set(request.ttl(time)); }

        /** See {@link Request#with}. */
        public Want with(String field, Object value) { return set(request.with(field, value)); }

        private Want set(Request changed) {
            request = changed;
            return this;
        }
    }

    /** See {@link dev.sidelock.LockException}. */
    public static final class LockException extends RuntimeException {
        private static final long serialVersionUID = 1;

        public final String code, reason;
        public final boolean retryable;
        /** Null if the delay is not known. */
        public final Long retryAfterMs;

        private LockException(dev.sidelock.LockException error) {
            super(error.getMessage()); // without a cause: programs unwrap a CompletionException by looking for one
            code = error.code;
            reason = error.reason;
            retryable = error.retryable;
            retryAfterMs = error.retryAfter == null ? null : error.retryAfter.toMillis();
        }
    }

    /** See {@link dev.sidelock.Lock}. */
    public final class Lock implements AutoCloseable {
        private final dev.sidelock.Lock lock;
        private final CompletableFuture<LockException> lost;

        private Lock(dev.sidelock.Lock lock) {
            this.lock = lock;
            lost = lock.lost().thenApply(LockException::new);
        }

        public String claimId() { return lock.claimId(); }
        /** {@return the fencing token; for a claim on several locks, that of the first} */
        public long token() { return lock.firstToken(); }
        public Map<String, Long> tokens() { return lock.tokens(); }
        public long deadline() { return lock.deadline(); }
        public CompletableFuture<LockException> lost() { return lost; }
        public void check() { translateErrors(lock::check); }
        @Override public void close() { translateErrors(lock::close); }
    }

    private static void translateErrors(Runnable call) {
        try {
            call.run();
        } catch (dev.sidelock.LockException error) {
            throw new LockException(error);
        }
    }
}
