package dev.sidelock;

import java.util.HashMap;
import java.util.Map;
import java.util.Set;

/** Describes the code that makes a claim, for people who look at the lock. */
final class Caller {
    /** The sidecar cuts longer texts anyway. */
    private static final int CHARS_MAX = 128;
    private static final Set<Class<?>> OWN_FRAMES = Set.of(Caller.class, Client.class, Blocks.class, Election.class);
    private static final StackWalker STACK = StackWalker.getInstance(StackWalker.Option.RETAIN_CLASS_REFERENCE);
    private static final Map<String, Object> PROCESS = describeProcess();

    private Caller() {}

    /** The field {@code app} of a claim. */
    static Map<String, Object> describe() {
        var app = new HashMap<>(PROCESS);
        var thread = Thread.currentThread();
        var name = thread.getName().isEmpty() ? thread.toString() : thread.getName(); // virtual threads have none
        app.put("thread", name.substring(0, Math.min(name.length(), CHARS_MAX)));
        STACK.walk(frames -> frames.filter(frame -> !OWN_FRAMES.contains(frame.getDeclaringClass())).findFirst())
            .filter(frame -> frame.getFileName() != null)
            .ifPresent(frame -> app.put("call_site", frame.getFileName() + ":" + frame.getLineNumber()));
        return app;
    }

    private static Map<String, Object> describeProcess() {
        var app = new HashMap<String, Object>();
        // The main class or jar, without its folder, and without the arguments, which may have secrets.
        app.put("program", System.getProperty("sun.java.command", "java").split(" ", 2)[0].replaceAll(".*[/\\\\]", ""));
        app.put("pid", ProcessHandle.current().pid());
        Client.variable("OTEL_SERVICE_NAME").ifPresent(service -> app.put("service", service));
        return app;
    }
}
