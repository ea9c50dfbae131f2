package dev.sidelock.spring.annotation;

import dev.sidelock.Client;
import dev.sidelock.Lock;
import java.lang.reflect.Method;
import java.lang.reflect.UndeclaredThrowableException;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Supplier;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.springframework.aop.support.AopUtils;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.util.ReflectionUtils;

/** Runs a call of a method with {@link WithLock} in a block of the client. */
final class LockInterceptor implements MethodInterceptor {
    private final Supplier<Client> client;
    private final Map<Method, LockedMethod> methods = new ConcurrentHashMap<>();

    LockInterceptor(Supplier<Client> client) { this.client = client; }

    /** Null if the method has no annotation. */
    LockedMethod parse(Method method) {
        return methods.computeIfAbsent(method, unknown -> {
            var annotation = AnnotatedElementUtils.findMergedAnnotation(method, WithLock.class);
            return annotation == null ? null : new LockedMethod(method, annotation);
        });
    }

    @Override public Object invoke(MethodInvocation call) throws Exception {
        var method = parse(AopUtils.getMostSpecificMethod(call.getMethod(), AopUtils.getTargetClass(call.getThis())));
        var request = method.request(call.getArguments());
        if (method.isAsync()) return client.get().withLockAsync(request, lock -> stage(CurrentLock.proceed(call, lock)));
        var held = new AtomicReference<Lock>();
        try {
            var result = client.get().withLock(request, lock -> {
                held.set(lock);
                var returned = CurrentLock.proceed(call, lock);
                // The declared type may be Object. A future has begun its work, and the block waits for it.
                boolean isFuture = returned instanceof Future || returned instanceof CompletionStage;
                if (returned != null && !isFuture) method.refuseLazy(returned.getClass());
                return returned;
            });
            // A method that was asked to stop has no result, and a primitive cannot say so.
            var type = call.getMethod().getReturnType();
            if (result == null && type.isPrimitive() && type != void.class) held.get().check();
            return result;
        } catch (InterruptedException interrupted) {
            if (ReflectionUtils.declaresException(call.getMethod(), InterruptedException.class)) throw interrupted;
            Thread.currentThread().interrupt();
            throw new UndeclaredThrowableException(interrupted, "interrupted while waiting for the lock");
        }
    }

    @SuppressWarnings("unchecked")
    private static CompletionStage<Object> stage(Object returned) {
        return returned == null ? CompletableFuture.completedFuture(null) : (CompletionStage<Object>) returned;
    }
}
