package dev.sidelock.spring.annotation;

import dev.sidelock.Request;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.time.Duration;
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
import org.springframework.expression.Expression;
import org.springframework.expression.ParserContext;
import org.springframework.expression.common.CompositeStringExpression;
import org.springframework.expression.spel.standard.SpelExpressionParser;
import org.springframework.format.datetime.standard.DurationFormatterUtils;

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
    private final List<Expression> nameParts;
    private final UnaryOperator<Request> options;

    /** Throws if the lock could not cover the method's whole run. */
    LockedMethod(Method method, WithLock annotation) {
        this.method = method;
        if ((method.getModifiers() & (Modifier.PRIVATE | Modifier.STATIC | Modifier.FINAL)) != 0)
            throw refusal("Spring cannot intercept a private, static or final method");
        if (KotlinDetector.isSuspendingFunction(method)) throw refusal("a suspending function would run on after the release");
        if (!isAsync()) refuseLazy(method.getReturnType());
        if (isAsync() && annotation.reentrant()) throw refusal("only a thread can re-enter a lock, not a future");
        if (annotation.shared() && annotation.limit() != 0) throw refusal("a lock is either shared or has a limit");
        var name = new SpelExpressionParser().parseExpression(annotation.value(), ParserContext.TEMPLATE_EXPRESSION);
        nameParts = name instanceof CompositeStringExpression parts ? List.of(parts.getExpressions()) : List.of(name);
        options = options(annotation);
    }

    private static UnaryOperator<Request> options(WithLock annotation) {
        boolean isForever = annotation.waitFor().equals("forever");
        Duration wait = isForever ? null : duration(annotation.waitFor());
        Duration ttl = duration(annotation.ttl()), minHold = duration(annotation.minHold()), maxHold = duration(annotation.maxHold());
        return request -> {
            if (isForever) request = request.waitForever();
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

    private static Duration duration(String text) { return text.isEmpty() ? null : DurationFormatterUtils.detectAndParse(text); }

    boolean isAsync() { return method.getReturnType() == CompletableFuture.class || method.getReturnType() == CompletionStage.class; }

    /** Evaluates the parts one by one: a template leaves out a null, such as a mistyped argument, and so names another lock. */
    Request request(Object[] arguments) {
        var context = new MethodBasedEvaluationContext(null, method, arguments, PARAMETER_NAMES);
        var name = new StringBuilder();
        for (var part : nameParts) {
            var text = part.getValue(context, String.class);
            if (text == null)
                throw refusal(part.getExpressionString() + " is null; arguments have names only with javac -parameters, or else use #p0");
            name.append(text);
        }
        return options.apply(Request.of(name.toString()));
    }

    void refuseLazy(Class<?> result) {
        if (IS_LAZY.get(result))
            throw refusal("the work of a " + result.getName() + " would run after the release; "
                + "return a value, or declare a CompletableFuture");
    }

    private IllegalStateException refusal(String why) {
        return new IllegalStateException("@WithLock on " + method.getDeclaringClass().getName() + "." + method.getName() + ": " + why);
    }
}
