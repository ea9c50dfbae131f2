package dev.sidelock;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.regex.Pattern;

/** The process's limit on open files. Each connection counts against it. */
final class OpenFiles {
    /** For systems without /proc. On macOS, the JVM raises its limit to this number. */
    private static final int ASSUMED_LIMIT = 10_240;
    private static final Pattern SOFT_LIMIT = Pattern.compile("Max open files +(\\d{1,9})");

    private OpenFiles() {}

    static int limit() {
        try {
            var line = SOFT_LIMIT.matcher(Files.readString(Path.of("/proc/self/limits")));
            return line.find() ? Integer.parseInt(line.group(1)) : ASSUMED_LIMIT;
        } catch (IOException unknown) {
            return ASSUMED_LIMIT;
        }
    }

    /** Whether the error is EMFILE or ENFILE. Java shows only the text of the C library, and the second one is that of musl. */
    static boolean areExhausted(Object error) {
        return error.toString().contains("Too many open files") || error.toString().contains("No file descriptors available");
    }

    static LockException exhausted(Object error) {
        return LockException.unreachable("the limit on open files is reached (" + error + "): raise it, for example with `ulimit -n`");
    }
}
