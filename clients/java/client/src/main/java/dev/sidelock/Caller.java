package dev.sidelock;

import java.util.HashMap;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.regex.Pattern;

/** Describes the code that makes a claim, for people who look at the lock. */
final class Caller {
    /** The sidecar cuts longer texts anyway. */
    private static final int CHARS_MAX = 128;
    private static final Set<Class<?>> OWN_FRAMES = Set.of(Caller.class, Client.class, Block.class, Blocks.class, Election.class,
        Lease.class);
    /** The integrations, and what lies between them and the app. */
    private static final Pattern LIBRARY_FRAMES = Pattern.compile("(java|jdk|org\\.springframework|net\\.javacrumbs\\.shedlock)\\..*"
        + "|dev\\.sidelock\\..*\\.(SidelockLockProvider|SidelockLockRegistry|LockInterceptor|LockedCall)(\\$.*)?");
    /** Matches each class once, not for each claim. */
    private static final ClassValue<Boolean> IS_APP = new ClassValue<>() {
        @Override protected Boolean computeValue(Class<?> type) {
            return !OWN_FRAMES.contains(type) && !LIBRARY_FRAMES.matcher(type.getName()).matches();
        }
    };
    private static final StackWalker STACK = StackWalker.getInstance(StackWalker.Option.RETAIN_CLASS_REFERENCE);
    private static final Map<String, Object> PROCESS = describeProcess();

    private Caller() {}

    /** The field {@code app} of a claim. */
    static Map<String, Object> describe() {
        var app = new HashMap<>(PROCESS);
        var thread = Thread.currentThread();
        var name = thread.getName().isEmpty() ? thread.toString() : thread.getName(); // virtual threads have none
        app.put("thread", name.substring(0, Math.min(name.length(), CHARS_MAX)));
        STACK.walk(frames -> frames.filter(frame -> IS_APP.get(frame.getDeclaringClass())).findFirst())
            .flatMap(Caller::callSite).ifPresent(site -> app.put("call_site", site));
        return app;
    }

    private static Optional<String> callSite(StackWalker.StackFrame frame) {
        // A method that an annotation locks is not on the stack yet, but that of Spring's subclass is.
        if (frame.getClassName().contains("$$SpringCGLIB$$"))
            return Optional.of(frame.getDeclaringClass().getSuperclass().getSimpleName() + "." + frame.getMethodName());
        return Optional.ofNullable(frame.getFileName()).map(file -> file + ":" + frame.getLineNumber());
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
