package dev.sidelock;

import java.time.Duration;
import java.util.Arrays;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/** A claim on one lock, or on several: all or nothing. A request never changes: each method returns a new one. */
public final class Request {
    /** States nothing, so that the defaults of a policy apply. */
    static final Request DEFAULTS = new Request(Map.of(), false, false);
    /** The longest {@code wait_ms} of the API. The client times longer waits itself. */
    static final long WAIT_MS_MAX = 3_600_000;

    private final Map<String, Object> body;
    private final boolean isReentrant, isAsyncRelease;

    private Request(Map<String, Object> body, boolean isReentrant, boolean isAsyncRelease) {
        this.body = body;
        this.isReentrant = isReentrant;
        this.isAsyncRelease = isAsyncRelease;
    }

    /** A request for the locks of these names, which tries once. */
    public static Request of(String... names) {
        if (names.length == 0) throw new IllegalArgumentException("a request needs the name of a lock");
        return names.length == 1 ? DEFAULTS.with("lock", names[0])
            : DEFAULTS.with("locks", Arrays.stream(names).map(name -> Map.of("name", name)).toList());
    }

    /** How long to wait for the lock. ({@code wait} is a method of every object in Java.) */
    public Request waitFor(Duration time) { return with("wait_ms", millis(time)); }

    /** Waits without a time limit, and keeps its place. Only an interrupt, or a policy's {@code max_wait_ms}, ends the wait. */
    public Request waitForever() { return with("wait_ms", Long.MAX_VALUE); }

    /**
     * How long the lock stays closed to others after this process has frozen, or its connection has broken. The default is that of
     * the lock's policy, or else 10 s. A long time does not let your work survive a long pause: {@link Lock#deadline} is also
     * limited by the sidecar's {@code --session-ttl}, by default 10 s. A durable lock ends this long after its last renewal.
     */
    public Request ttl(Duration time) { return with("ttl_ms", millis(time)); }

    /** {@code exclusive}, {@code shared}, or {@code semaphore} with a {@link #limit}. The default is exclusive. */
    public Request mode(String mode) { return with("mode", mode); }

    /** How many permits the semaphore has. */
    public Request limit(int limit) { return with("limit", limit); }

    /** How many permits of the semaphore to take. The default is 1. */
    public Request permits(int permits) { return with("permits", permits); }

    /** The sequential party that this claim belongs to. Deadlocks are found between owners. */
    public Request owner(String owner) { return with("owner", owner); }

    /** Text for people who look at the lock. */
    public Request metadata(Map<String, String> metadata) { return with("metadata", metadata); }

    /** What others can read while you hold the lock, such as the address of a leader. */
    public Request value(String value) { return with("value", value); }

    /** 0 to 9; higher goes first. */
    public Request priority(int priority) { return with("priority", priority); }

    /** How long the lock stays closed, even if you release it earlier. */
    public Request minHold(Duration time) { return with("min_hold_ms", millis(time)); }

    /** How long after the grant the lock is lost, even if the work goes on: 500 ms to 30 days. A policy's shorter limit counts. */
    public Request maxHold(Duration time) { return with("max_hold_ms", millis(time)); }

    /** The lock outlives this process and its sidecar. It ends with {@link Lock#release}, or if nobody renews it in time. */
    public Request durable() { return with("durable", true); }

    /**
     * Lets a thread take locks again that it took with this option, in the same modes. It gets the same claim, which ends with the
     * last release. A durable lock belongs to no thread, and cannot be re-entrant. Do not hand a re-entrant lock to another
     * thread: the next task of the first thread could still enter it.
     */
    public Request reentrant() { return new Request(body, true, isAsyncRelease); }

    /**
     * The release does not wait for the cluster. Another pod may find the lock held just afterwards, and the release reports only a
     * loss that the sidecar knows of. The release of a durable lock always waits.
     */
    public Request asyncRelease() { return new Request(body, isReentrant, true); }

    /** Any other field of the API, by its name there. The value is a string, number, boolean, list or map. */
    public Request with(String field, Object value) {
        var changed = new LinkedHashMap<>(body);
        changed.put(field, value);
        return new Request(changed, isReentrant, isAsyncRelease);
    }

    Map<String, Object> fields() { return new LinkedHashMap<>(body); }
    boolean isDurable() { return Boolean.TRUE.equals(body.get("durable")); }
    boolean isReentrant() { return isReentrant; }
    boolean isAsyncRelease() { return isAsyncRelease; }
    long number(String field, long absent) { return body.get(field) instanceof Number number ? number.longValue() : absent; }
    long waitMs() { return number("wait_ms", Boolean.TRUE.equals(body.get("queue")) ? WAIT_MS_MAX : 0); }

    List<?> names() {
        if (!(body.get("locks") instanceof List<?> locks)) return Stream.ofNullable(body.get("lock")).toList();
        return locks.stream().map(lock -> lock instanceof Map<?, ?> fields ? fields.get("name") : lock).toList();
    }

    /** Whether this asks for nothing but the lock of this name, and for itself alone. */
    boolean isExclusiveOn(String name) { return locksAndModes().equals(Set.of(List.of(name, "exclusive"))); }

    /** Equal for requests of the same locks in the same modes. */
    Set<List<Object>> locksAndModes() {
        if (!(body.get("locks") instanceof List<?> locks)) return Set.of(withMode(body.get("lock"), body));
        return locks.stream().map(Json::object).map(lock -> withMode(lock.get("name"), lock)).collect(Collectors.toSet());
    }

    private static List<Object> withMode(Object name, Map<String, Object> lock) {
        if (lock.containsKey("limit")) return Arrays.asList(name, lock.getOrDefault("permits", 1) + "/" + lock.get("limit"));
        return Arrays.asList(name, lock.getOrDefault("mode", "exclusive"));
    }

    /** A fraction of a millisecond is one: a wait of 0 would try once. */
    static long millis(Duration time) {
        return time.getSeconds() >= Long.MAX_VALUE / 1000 ? Long.MAX_VALUE : time.plusNanos(999_999).toMillis();
    }
}
