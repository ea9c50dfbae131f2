package dev.sidelock.spring.annotation;

import dev.sidelock.Lock;
import java.lang.reflect.UndeclaredThrowableException;
import org.aopalliance.intercept.MethodInvocation;

/** Gives a method with {@link WithLock} its lock, for the fencing token and to learn of a loss. */
public final class CurrentLock {
    /** Not inherited: another thread may outlive the method. */
    private static final ThreadLocal<Lock> CURRENT = new ThreadLocal<>();

    private CurrentLock() {}

    /**
     * {@return the lock of the innermost locked method on this thread} Get it before you hand work to another thread.
     *
     * @throws IllegalStateException if there is none
     */
    public static Lock get() {
        var lock = CURRENT.get();
        if (lock == null) throw new IllegalStateException("this thread runs no method with @WithLock that was called through its bean");
        return lock;
    }

    static Object proceed(MethodInvocation call, Lock lock) throws Exception {
        var outer = CURRENT.get();
        CURRENT.set(lock);
        try {
            return call.proceed();
        } catch (Exception | Error error) {
            throw error;
        } catch (Throwable other) {
            throw new UndeclaredThrowableException(other);
        } finally {
            if (outer == null) CURRENT.remove();
            else CURRENT.set(outer);
        }
    }
}
