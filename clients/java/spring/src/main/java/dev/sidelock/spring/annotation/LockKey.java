package dev.sidelock.spring.annotation;

/** The lock that one call wants, and in which mode. {@code limit} is 0 unless it is a semaphore. */
record LockKey(String name, boolean isShared, int limit, boolean isReentrant) {
    boolean isExclusive() { return !isShared && limit == 0; }

    boolean hasModeOf(LockKey other) { return isShared == other.isShared && limit == other.limit; }

    /** Whether a hold in this mode keeps out everybody that a hold in the other mode would. */
    boolean covers(LockKey other) { return isExclusive() || hasModeOf(other); }

    /** Whether a thread with this hold can never get the other one as well. */
    boolean blocks(LockKey other) { return !hasModeOf(other) || isExclusive() && !(isReentrant && other.isReentrant); }
}
