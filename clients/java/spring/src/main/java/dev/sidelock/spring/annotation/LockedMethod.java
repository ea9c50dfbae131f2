package dev.sidelock.spring.annotation;

import dev.sidelock.Request;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.time.Duration;
import java.time.temporal.ChronoUnit;
import java.util.Arrays;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.function.UnaryOperator;
import org.springframework.context.expression.MethodBasedEvaluationContext;
import org.springframework.core.DefaultParameterNameDiscoverer;
import org.springframework.core.KotlinDetector;
import org.springframework.core.ParameterNameDiscoverer;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.expression.Expression;
import org.springframework.expression.ParserContext;
import org.springframework.expression.common.CompositeStringExpression;
import org.springframework.expression.spel.standard.SpelExpressionParser;
import org.springframework.format.datetime.standard.DurationFormatterUtils;
import org.springframework.scheduling.annotation.Async;
import org.springframework.util.StringValueResolver;

/** The parsed {@link WithLock} of one method. */
final class LockedMethod {
    private static final ParameterNameDiscoverer PARAMETER_NAMES = new DefaultParameterNameDiscoverer();
    /** Results whose work comes after the return. By name, because the app need not have their libraries. */
    private static final Set<String> LAZY_TYPES = Set.of(
        "java.util.concurrent.Future", "java.util.concurrent.CompletionStage", "java.util.concurrent.Callable",
        "java.util.concurrent.Flow$Publisher", "java.util.stream.BaseStream", "org.reactivestreams.Publisher",
        "io.reactivex.rxjava3.core.ObservableSource", "io.reactivex.rxjava3.core.SingleSource",
        "io.reactivex.rxjava3.core.MaybeSource", "io.reactivex.rxjava3.core.CompletableSource",
        "io.smallrye.mutiny.Uni", "kotlinx.coroutines.flow.Flow", "kotlinx.coroutines.Job", "kotlin.sequences.Sequence",
        "org.springframework.web.context.request.async.DeferredResult", "org.springframework.web.context.request.async.WebAsyncTask",
        "org.springframework.web.servlet.mvc.method.annotation.ResponseBodyEmitter",
        "org.springframework.web.servlet.mvc.method.annotation.StreamingResponseBody");
    private static final ClassValue<Boolean> IS_LAZY = new ClassValue<>() {
        @Override protected Boolean computeValue(Class<?> type) {
            return LAZY_TYPES.contains(type.getName()) || type.getSuperclass() != null && get(type.getSuperclass())
                || Arrays.stream(type.getInterfaces()).anyMatch(this::get);
        }
    };

    private final Method method;
    private final WithLock annotation;
    private final StringValueResolver properties;
    private final List<Expression> nameParts;
    /** Null if the annotation states none. */
    private final Duration wait;
    private final UnaryOperator<Request> options;

    /** Throws if the lock could not cover the method's whole run. */
    LockedMethod(Method method, WithLock annotation, StringValueResolver properties) {
        this.method = method;
        this.annotation = annotation;
        this.properties = properties;
        if ((method.getModifiers() & (Modifier.PRIVATE | Modifier.STATIC | Modifier.FINAL)) != 0)
            throw refusal("Spring cannot intercept a private, static or final method");
        if (KotlinDetector.isSuspendingFunction(method)) throw refusal("a suspending function would run on after the release");
        if (!returnsFuture()) refuseLazy(method.getReturnType());
        if (returnsFuture() && annotation.reentrant()) throw refusal("only a thread can re-enter a lock, not a future");
        if (annotation.shared() && annotation.limit() != 0) throw refusal("a lock is either shared or has a limit");
        var name = new SpelExpressionParser().parseExpression(resolve(annotation.value()), ParserContext.TEMPLATE_EXPRESSION);
        nameParts = name instanceof CompositeStringExpression parts ? List.of(parts.getExpressions()) : List.of(name);
        wait = resolve(annotation.waitFor()).equals("forever") ? ChronoUnit.FOREVER.getDuration() : duration(annotation.waitFor());
        options = options();
    }

    /** Without Spring Boot, a context leaves an unknown property as text, which would name another lock than intended. */
    private String resolve(String text) {
        var resolved = properties.resolveStringValue(text);
        if (resolved == null || resolved.contains("${") && !text.contains("\\${")) throw refusal("a property in " + text + " has no value");
        return resolved;
    }

    private UnaryOperator<Request> options() {
        Duration ttl = duration(annotation.ttl()), minHold = duration(annotation.minHold()), maxHold = duration(annotation.maxHold());
        return request -> {
            if (wait != null) request = request.waitFor(wait);
            if (ttl != null) request = request.ttl(ttl);
            if (minHold != null) request = request.minHold(minHold);
            if (maxHold != null) request = request.maxHold(maxHold);
            if (annotation.shared()) request = request.mode("shared");
            if (annotation.limit() != 0) request = request.limit(annotation.limit());
            if (annotation.priority() != 0) request = request.priority(annotation.priority());
            return annotation.reentrant() ? request.reentrant() : request;
        };
    }

    private Duration duration(String attribute) {
        var text = resolve(attribute);
        return text.isEmpty() ? null : DurationFormatterUtils.detectAndParse(text);
    }

    /** How long a call waits for its lock. */
    Duration patience() { return wait == null ? Duration.ZERO : wait; }

    boolean returnsFuture() { return method.getReturnType() == CompletableFuture.class || method.getReturnType() == CompletionStage.class; }

    /** Whether {@code @Async} applies to the method in a bean of this type. */
    boolean hasExecutor(Class<?> type) {
        return AnnotatedElementUtils.hasAnnotation(method, Async.class) || AnnotatedElementUtils.hasAnnotation(type, Async.class);
    }

    /** Evaluates the parts one by one: a template leaves out a null, such as a mistyped argument, and so names another lock. */
    LockKey key(Object[] arguments) {
        var context = new MethodBasedEvaluationContext(null, method, arguments, PARAMETER_NAMES);
        var name = new StringBuilder();
        for (var part : nameParts) {
            var text = part.getValue(context, String.class);
            if (text == null)
                throw refusal(part.getExpressionString() + " is null; arguments have names only with javac -parameters, or else use #p0");
            name.append(text);
        }
        return new LockKey(name.toString(), annotation.shared(), annotation.limit(), annotation.reentrant());
    }

    Request request(LockKey key) { return options.apply(Request.of(key.name())); }

    void refuseLazy(Class<?> result) {
        if (IS_LAZY.get(result))
            throw refusal("the work of a " + result.getName() + " would run after the release; "
                + "return a value, or declare a CompletableFuture");
    }

    IllegalStateException refusal(String why) {
        return new IllegalStateException("@WithLock on " + method.getDeclaringClass().getName() + "." + method.getName() + ": " + why);
    }
}
