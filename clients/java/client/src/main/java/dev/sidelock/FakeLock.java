package dev.sidelock;

import java.util.List;
import java.util.Map;

/** Has a {@link Lock} without a server, for mocks of a client. The lock is held until its release or {@link #lose}. */
public final class FakeLock {
    private final KeptClaim claim = new KeptClaim(Keeper.shared("unix:/dev/null", null), "fake", Request.DEFAULTS, null);
    private final Lock lock;

    /** Takes the fencing token of each lock, by name. */
    public FakeLock(Map<String, Long> tokens) { lock = claim.startFake(Map.copyOf(tokens)); }

    /** {@return the lock for the mock to return} */
    public Lock lock() { return lock; }

    /** Reports a loss with the reason {@code broken}, and waits for the callbacks as {@link TestServer#lose} does. */
    public void lose() { KeptClaim.breakForTest(List.of(claim)); }
}
