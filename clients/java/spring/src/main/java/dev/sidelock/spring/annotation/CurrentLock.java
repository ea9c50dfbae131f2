package dev.sidelock.spring.annotation;

import dev.sidelock.Lock;
import java.lang.reflect.UndeclaredThrowableException;
import java.util.List;
import java.util.stream.Stream;

/** Gives a method with {@link WithLock} its lock, for the fencing token and to learn of a loss. */
public final class CurrentLock {
    /** Not inherited: another thread may outlive the method. */
    private static final ThreadLocal<List<Hold>> RUNNING = new ThreadLocal<>();

    private CurrentLock() {}

    /**
     * {@return the lock of the innermost locked method on this thread} Get it before you hand work to another thread.
     *
     * @throws IllegalStateException if there is none
     */
    public static Lock get() {
        var holds = RUNNING.get();
        if (holds == null) throw new IllegalStateException("this thread runs no method with @WithLock that was called through its bean");
        return holds.get(0).lock();
    }

    /** The holds of the locked methods that run on this thread, innermost first. */
    static List<Hold> running() {
        var holds = RUNNING.get();
        return holds == null ? List.of() : holds;
    }

    interface Body {
        Object run() throws Throwable;
    }

    static Object run(Hold hold, Body body) throws Exception {
        var outer = running();
        RUNNING.set(Stream.concat(Stream.of(hold), outer.stream()).toList());
        try {
            return body.run();
        } catch (Exception | Error error) {
            throw error;
        } catch (Throwable other) {
            throw new UndeclaredThrowableException(other);
        } finally {
            if (outer.isEmpty()) RUNNING.remove();
            else RUNNING.set(outer);
        }
    }
}
