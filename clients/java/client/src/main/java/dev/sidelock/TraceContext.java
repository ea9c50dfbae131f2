package dev.sidelock;

import java.lang.reflect.Proxy;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.function.Consumer;

/** Turns the app's current trace into the headers of W3C Trace Context. */
final class TraceContext {
    /** Where OpenTelemetry's agent keeps its own copy of the API. The name is internal to the agent, so AgentTest checks it. */
    private static final String AGENT_PREFIX = "io.opentelemetry.javaagent.shaded.";

    /** Uses the API of OpenTelemetry if the app or its agent has it. By reflection, so that this package needs no dependency. */
    static final Consumer<Map<String, String>> OPEN_TELEMETRY =
        findOpenTelemetry("").or(() -> findOpenTelemetry(AGENT_PREFIX)).orElse(carrier -> {});

    /** The length of tracestate that the standard asks everybody to pass on. */
    private static final int CHARS_MAX = 512;

    private TraceContext() {}

    /** Drops invalid values: a broken trace must not fail a claim. */
    static String headers(Consumer<Map<String, String>> inject) {
        var carrier = new HashMap<String, String>();
        inject.accept(carrier);
        var headers = new StringBuilder();
        for (var name : List.of("traceparent", "tracestate")) {
            var value = carrier.get(name);
            if (value != null && value.length() <= CHARS_MAX && value.chars().noneMatch(Character::isISOControl))
                headers.append(name).append(": ").append(value).append("\r\n");
        }
        return headers.toString();
    }

    private static Optional<Consumer<Map<String, String>>> findOpenTelemetry(String prefix) {
        try {
            var context = Class.forName(prefix + "io.opentelemetry.context.Context");
            var setterType = Class.forName(prefix + "io.opentelemetry.context.propagation.TextMapSetter");
            var w3c = Class.forName(prefix + "io.opentelemetry.api.trace.propagation.W3CTraceContextPropagator");
            var propagator = w3c.getMethod("getInstance").invoke(null);
            var current = context.getMethod("current");
            var inject = w3c.getMethod("inject", context, Object.class, setterType);
            // The propagator only calls set(carrier, name, value).
            var setter = Proxy.newProxyInstance(setterType.getClassLoader(), new Class<?>[] {setterType},
                (proxy, method, arguments) -> Json.object(arguments[0]).put((String) arguments[1], arguments[2]));
            return Optional.of(carrier -> {
                try {
                    inject.invoke(propagator, current.invoke(null), carrier, setter);
                } catch (ReflectiveOperationException failed) { /* the claim starts its own trace */ }
            });
        } catch (ReflectiveOperationException | LinkageError absent) {
            return Optional.empty();
        }
    }
}
