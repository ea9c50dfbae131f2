package dev.sidelock.spring.annotation;

import java.lang.annotation.Documented;
import java.lang.annotation.ElementType;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.lang.annotation.Target;

/**
 * Runs a method of a Spring bean under a lock, as {@link dev.sidelock.Client#withLock} does. Needs a {@link WithLockPostProcessor}.
 * <pre>
 * &#64;WithLock(value = "orders/#{#order.id}", waitFor = "5s")
 * public void ship(Order order) { save(order, CurrentLock.get().token()); }
 * </pre>
 * The call throws a {@link dev.sidelock.LockException} if it does not get the lock, or has lost it. The method learns of a loss
 * from {@link CurrentLock}. The lock lies inside {@code @Async} and Spring Security, and encloses retries, caching and a
 * transaction of the method. As with those annotations, a call on {@code this} bypasses it. An aspect that states an order runs
 * outside the lock: with {@code @EnableCaching(order = 0)}, a cache hit needs no lock, and with {@code @EnableRetry(order = 0)},
 * each attempt takes the lock anew.
 * <p>
 * A call inside a transaction keeps the lock until the commit or rollback, and later calls in that transaction share it. A lost lock
 * rolls back that transaction, and each one that has begun inside the method. The latter needs a transaction manager that is a bean.
 * A method with {@code REQUIRES_NEW} or {@code NOT_SUPPORTED} is not part of its caller's transaction, and releases its lock when
 * it returns.
 * <p>
 * A call that would wait for its own thread throws an {@code IllegalStateException}: a transaction asks for a lock as exclusive
 * that it holds as shared, or for a lock of a suspended transaction. Use the same mode in both calls. If that mode is exclusive,
 * also make both calls {@link #reentrant}.
 * <p>
 * A method that returns a {@code CompletableFuture} or {@code CompletionStage} holds the lock until that is complete. The caller
 * does not wait for the lock, so the method runs on another thread, without the caller's thread-locals. With {@code @Async}, and
 * inside a transaction, it stays on its thread instead. Other results whose work comes later, such as {@code Future},
 * {@code Stream} or {@code Mono}, are refused, and so are private, static and final methods.
 * <p>
 * Each {@code ${...}} in the name or in a duration is a property of the app. One without a value fails the start.
 */
@Documented
@Retention(RetentionPolicy.RUNTIME)
@Target(ElementType.METHOD)
public @interface WithLock {
    /**
     * {@return the name of the lock} Each {@code #{...}} in it is an expression of Spring over the arguments: {@code #p0} is the
     * first, and with {@code javac -parameters} each also has its name. An expression that yields null fails the call.
     */
    String value();

    /** {@return how long to wait for the lock: {@code 500ms}, {@code 5s}, {@code PT1M} or {@code forever}} By default, it tries once. */
    String waitFor() default "";

    /** {@return how long the lock outlives a frozen process or a broken connection} See {@link dev.sidelock.Request#ttl}. */
    String ttl() default "";

    /** {@return how long the lock stays closed, even if the method returns earlier} */
    String minHold() default "";

    /** {@return how long after the grant the lock is lost, even if the method still runs} See {@link dev.sidelock.Request#maxHold}. */
    String maxHold() default "";

    /** {@return whether other shared holders may run at the same time} */
    boolean shared() default false;

    /** {@return how many calls may run at the same time} With 0, the lock is not a semaphore. */
    int limit() default 0;

    /** {@return 0 to 9; higher goes first} */
    int priority() default 0;

    /** {@return whether a thread may enter if it took the same lock with this option} Not for methods that return a future. */
    boolean reentrant() default false;
}
