package dev.sidelock;

import java.nio.file.Path;
import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.function.Consumer;
import java.util.function.Function;

/**
 * Takes locks from one sidecar. Many threads can use it at once. Clients with the same address and credentials share their
 * connections, so a client is cheap. Connections and threads end when they are idle, or with {@link #close}.
 */
public final class Client implements AutoCloseable {
    /** Codes that mean that others have the lock, or have died with it a moment ago. */
    private static final Set<String> TAKEN = Set.of("lock-held", "lock-delay", "wait-timeout");

    private final Keeper ownKeeper;
    /** Null if the app has stated the address. */
    private final DefaultAddress defaultAddress;
    /** Whether the app has passed the token file, and not the environment. */
    private final boolean hasStatedTokenFile;
    private final boolean sendsHolderInfo;
    private final Consumer<Map<String, String>> injectTrace;

    /** A client of the sidecar at {@code SIDELOCK_URL}, or else {@code http://127.0.0.1:5625}; or of the running {@link TestServer}. */
    public Client() { this(Endpoint.of(Endpoint.defaultUrl()), new DefaultAddress(), false); }

    /**
     * A client of the sidecar at {@code http://HOST:PORT}, {@code https://HOST[:PORT]} or {@code unix:PATH}. Its API token is in the
     * file {@code SIDELOCK_API_TOKEN_FILE}, or else in the variable {@code SIDELOCK_API_TOKEN}.
     */
    public Client(String url) { this(Endpoint.of(url), null, false); }

    /**
     * A client that shows the token in this file to the sidecar; null for no file. The file is read for each request, so you can
     * replace the token at any time.
     */
    public Client(String url, Path tokenFile) { this(Endpoint.of(url, tokenFile), null, tokenFile != null); }

    private Client(Endpoint endpoint, DefaultAddress defaultAddress, boolean hasStatedTokenFile) {
        this(endpoint, defaultAddress, hasStatedTokenFile, !"0".equals(System.getenv("SIDELOCK_HOLDER_INFO")), TraceContext.OPEN_TELEMETRY);
    }

    private Client(Endpoint endpoint, DefaultAddress defaultAddress, boolean hasStatedTokenFile, boolean sendsHolderInfo,
                   Consumer<Map<String, String>> injectTrace) {
        ownKeeper = Keeper.shared(endpoint);
        this.defaultAddress = defaultAddress;
        this.hasStatedTokenFile = hasStatedTokenFile;
        this.sendsHolderInfo = sendsHolderInfo;
        this.injectTrace = injectTrace;
    }

    /** Returns a client that sends this API token, whatever the environment says. A token file in the constructor takes precedence. */
    public Client apiToken(String token) {
        return hasStatedTokenFile ? this : at(ownKeeper.endpoint.withApiToken(Objects.requireNonNull(token)));
    }

    /**
     * Returns a client that trusts only the PEM certificates in this file, if its address is {@code https://}. The default is the file
     * {@code SIDELOCK_API_CA_FILE}, or else the JVM's trust store. The certificate and the host name are always verified.
     */
    public Client caFile(Path file) { return at(ownKeeper.endpoint.withCaFile(Objects.requireNonNull(file))); }

    private Client at(Endpoint endpoint) { return new Client(endpoint, defaultAddress, hasStatedTokenFile, sendsHolderInfo, injectTrace); }

    /**
     * Returns a client whose claims do or do not carry the program, process id, thread and call site. By default they do, unless
     * {@code SIDELOCK_HOLDER_INFO} is 0.
     */
    public Client holderInfo(boolean isOn) { return new Client(ownKeeper.endpoint, defaultAddress, hasStatedTokenFile, isOn, injectTrace); }

    /**
     * Returns a client that calls the hook for each claim, to put {@code traceparent} and {@code tracestate} into the map. The
     * default uses the current context of OpenTelemetry, if its API is on the class path.
     */
    public Client injectTrace(Consumer<Map<String, String>> hook) {
        return new Client(ownKeeper.endpoint, defaultAddress, hasStatedTokenFile, sendsHolderInfo, Objects.requireNonNull(hook));
    }

    /** Work under a lock, with a result. */
    @FunctionalInterface public interface Work<T, E extends Exception> {
        /** Must stop if the lock is lost. */
        T run(Lock lock) throws E, InterruptedException;
    }

    /** Work under a lock, without a result. */
    @FunctionalInterface public interface Action<E extends Exception> {
        /** Must stop if the lock is lost. */
        void run(Lock lock) throws E, InterruptedException;
    }

    /**
     * Takes the lock, returns the result of the work, and releases the lock in any case. Only a durable lock stays.
     * <p>
     * Work that ends before the {@link Lock#deadline} succeeds, and a release that fails is logged. Once the work has begun, no
     * exception is retryable: see {@link LockException#afterWork}.
     * <p>
     * Nested calls on one thread share an owner. So if threads or processes wait for each other, one of them gets an exception with
     * the code {@code deadlock}, which shows the cycle.
     * <p>
     * If the lock is released from elsewhere, and the work ends by the exception that {@link Lock#check} then throws, the result
     * is null.
     * <p>
     * If the work returns an incomplete future, the lock stays until that is complete. For a {@code CompletableFuture}, you get one
     * that behaves as in {@link #withLockAsync}. But if a thread that the work has made waits in a block for this lock, that would
     * deadlock: then {@link Lock#lost} completes, and the lock is released. A publisher is refused. Read streams and iterators
     * inside the work.
     *
     * @throws LockException if you do not get the lock, or it was lost during work that threw nothing
     */
    public <T, E extends Exception> T withLock(Request request, Work<T, E> work) throws E, InterruptedException {
        return Blocks.run(this, request, work);
    }

    /** Like {@link #withLock}, for work without a result. */
    public <E extends Exception> void runWithLock(Request request, Action<E> action) throws E, InterruptedException {
        this.<Void, E>withLock(request, lock -> {
            action.run(lock);
            return null;
        });
    }

    /**
     * Claims one lock or several, and waits for them if the request says so. Release the lock, best by
     * {@code try (var lock = client.lock(request))}. After an exception, no claim is left behind.
     * <p>
     * You may hand the lock to another thread. So deadlocks are found only if you state an owner, or use {@link #withLock}.
     *
     * @throws LockException if you do not get the lock
     * @throws InterruptedException if the thread was interrupted while it waited
     */
    public Lock lock(Request request) throws InterruptedException { return lock(request, null); }

    /** Like {@link #lock}, but returns nothing if others have the lock until the end of the wait. */
    public Optional<Lock> tryLock(Request request) throws InterruptedException {
        try {
            return Optional.of(lock(request));
        } catch (LockException error) {
            if (TAKEN.contains(error.code)) return Optional.empty();
            throw error;
        }
    }

    Lock lock(Request request, String implicitOwner) throws InterruptedException {
        Threads.throwIfInterrupted();
        KeptClaim.ReentryKey reentry = null;
        if (request.isReentrant()) {
            if (request.isDurable()) throw LockException.invalid("a durable lock cannot be re-entrant");
            reentry = new KeptClaim.ReentryKey(keeper(), Thread.currentThread(), request.locksAndModes());
            var lock = KeptClaim.reenter(reentry);
            if (lock != null) return lock;
        }
        return acquisition(request, implicitOwner, reentry, Thread.currentThread(), "").run();
    }

    /**
     * Like {@link #lock}, but no thread waits. To end the wait, cancel this future itself, or give it a timeout: the claim is then
     * deleted. Callbacks run on daemon threads of this package, without the caller's thread-locals, and may block.
     * <p>
     * If you give up on the dependent stages instead, or on {@code get}, a grant that nobody waits for is given back. The future
     * stays incomplete. If you use it again within a minute, it claims again; after that, it fails with {@code wait-timeout}. Once
     * your code has got the lock, only your code releases it. A timeout can skip the stage that does, so prefer {@link #withLockAsync}.
     * The lock also stays held after a timeout on a future that wraps this call, such as the result of {@code allOf}.
     * <p>
     * No thread owns the lock, so the request cannot be re-entrant. Release it with {@link Lock#releaseAsync} or
     * {@link Lock#close}; {@link Lock#release} counts as a release from elsewhere.
     */
    public CompletableFuture<Lock> lockAsync(Request request) { return startAsync(request, Delivery::of); }

    /** Like {@link #tryLock}, in the way of {@link #lockAsync}. */
    public CompletableFuture<Optional<Lock>> tryLockAsync(Request request) {
        return startAsync(request, pending -> Delivery.of(pending, Optional::of,
            error -> error instanceof LockException refusal && TAKEN.contains(refusal.code) ? Optional.<Lock>empty() : null));
    }

    /**
     * Like {@link #withLock}, in the way of {@link #lockAsync}. Holds the lock until the stage that the work returns is complete.
     * The result completes after the release. The work starts with the caller's context class loader, but without its thread-locals.
     * <p>
     * If you cancel the result or give it a timeout, {@link Lock#lost} completes, and the lock stays until the stage is complete.
     * The same on the stage itself hides the end of the work. Then {@link Lock#lost} and the result complete at once, and the lock
     * stays for 5 seconds. A stage that {@code completeOnTimeout} completes counts as timed out, so use {@code delayedExecutor}
     * for a mere delay.
     * <p>
     * The call shares no owner with other blocks, so deadlocks are found only if you state one.
     */
    public <T> CompletableFuture<T> withLockAsync(Request request, Work<? extends CompletionStage<T>, ?> work) {
        return startAsync(request, pending -> AsyncBlock.run(pending.resultOnWorker(), work));
    }

    private <T> CompletableFuture<T> startAsync(Request request, Function<PendingLock, CompletableFuture<T>> resultOf) {
        if (request.isReentrant())
            return CompletableFuture.failedFuture(LockException.invalid("only a thread can re-enter a lock: pass the Lock on instead"));
        var pending = pendingLock(request, null);
        var result = resultOf.apply(pending);
        pending.start();
        return result;
    }

    PendingLock pendingLock(Request request, Thread owner) {
        return new PendingLock(acquisition(request, null, null, owner, ""), keeper());
    }

    PendingLock pendingCampaign(Request request, Thread owner) {
        return new PendingLock(acquisition(request, null, null, owner, Acquisition.CANDIDATE), keeper());
    }

    /** Call it on the app's thread, which has the call site and the trace. */
    private Acquisition acquisition(Request request, String implicitOwner, KeptClaim.ReentryKey reentry, Thread owner, String headers) {
        var origin = new HashMap<String, Object>();
        if (implicitOwner != null) origin.put("implicit_owner", implicitOwner);
        if (sendsHolderInfo) origin.put("app", Caller.describe());
        return new Acquisition(keeper(), request, origin, headers + TraceContext.headers(injectTrace), reentry, owner);
    }

    /**
     * Takes over a durable lock, which any process may have taken. Renews it for a time from now; null means for as long as
     * before.
     *
     * @throws LockException if the lock was lost or released
     * @throws InterruptedException if the thread was interrupted
     */
    public Lock renew(String claimId, Duration ttl) throws InterruptedException {
        var claim = new KeptClaim(keeper(), claimId, Request.DEFAULTS.durable(), null);
        var renewed = keeper().sidecar.renew(claimId, ttl);
        return claim.start(renewed.isEarly() ? keeper().sidecar.refresh(renewed) : renewed, null, Thread.currentThread());
    }

    /**
     * Gives a durable lock back, which any process may have taken. You can repeat it.
     * <p>
     * A block of this process that holds the claim is stopped first, as by {@link Lock#release}. Unless the lock is durable, the
     * block then fails with {@code claim-lost}.
     */
    public void release(String claimId) { ReleaseById.run(keeper(), claimId); }

    /** {@return who holds a lock} The read is linearizable, so it fails while the cluster cannot be reached. */
    public LockState read(String name) throws InterruptedException {
        return LockState.of(keeper().sidecar.ask("GET", Sidecar.lockPath(name) + "?consistency=linearizable", ""));
    }

    /** {@return whether the claim with this fencing token holds the lock now} The answer is linearizable. */
    public boolean verify(String name, long token) throws InterruptedException {
        var status = keeper().sidecar.ask("POST", Sidecar.lockPath(name) + "/verify", Json.write(Map.of("token", token)));
        return Boolean.TRUE.equals(status.get("current")) && Boolean.TRUE.equals(status.get("held"));
    }

    /** {@return a new participant in the election on the lock with this name} */
    public Election election(String name) { return new Election(this, name); }

    /**
     * Closes the connections to the sidecar and ends the package's idle threads now, unless a claim of any client still needs them.
     * Otherwise that happens about 15 seconds after their last use.
     * <p>
     * This ends no lock and no wait, so release your locks first. A later call connects again. Spring closes a bean by itself, while
     * other beans may still work under their locks.
     */
    @Override public void close() { ownKeeper.closeIfIdle(); }

    Keeper keeper() { return defaultAddress == null ? ownKeeper : defaultAddress.resolve(ownKeeper); }

    static Optional<String> variable(String name) {
        return Optional.ofNullable(System.getenv(name)).filter(value -> !value.isEmpty());
    }
}
