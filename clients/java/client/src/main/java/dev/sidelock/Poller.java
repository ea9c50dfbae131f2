package dev.sidelock;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.channels.CancelledKeyException;
import java.nio.channels.SelectionKey;
import java.nio.channels.Selector;
import java.nio.channels.SocketChannel;
import java.util.List;
import java.util.concurrent.CompletableFuture;

/** The one thread that waits for the responses to all asynchronous claims. It starts with such a claim, and ends when idle. */
final class Poller {
    /** Null while no thread runs. Written under the monitor of the class. */
    private static volatile Poller current;

    private final Selector selector;
    private final CompletableFuture<Void> ended = new CompletableFuture<>();
    private volatile boolean endsEarly;

    private Poller() {
        try {
            selector = Selector.open();
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    /** Makes the socket non-blocking, and completes the event when it can be read. Callbacks of the event must not block. */
    static void watch(SocketChannel socket, CompletableFuture<Void> event) {
        try {
            register(socket, event).wakeup();
        } catch (IOException | CancelledKeyException closed) {
            event.complete(null); // the read reports it
        }
    }

    private static synchronized Selector register(SocketChannel socket, CompletableFuture<Void> event) throws IOException {
        if (current == null) {
            var poller = new Poller();
            Threads.POOL.execute(poller::run);
            current = poller;
        }
        return socket.configureBlocking(false).register(current.selector, SelectionKey.OP_READ, event).selector();
    }

    /** A selector does not report that a socket was closed here, and keeps its descriptor open until it wakes up. */
    static void closed(CompletableFuture<Void> event) {
        var poller = current;
        if (poller != null) poller.selector.wakeup();
        event.complete(null);
    }

    /** Ends the thread now, unless a call waits. The result completes when nothing is left to wait for. */
    static synchronized CompletableFuture<Void> endIfIdle() {
        if (current == null || current.isWatching()) return CompletableFuture.completedFuture(null);
        current.endsEarly = true;
        current.selector.wakeup();
        return current.ended;
    }

    private boolean isWatching() { return selector.keys().stream().anyMatch(SelectionKey::isValid); }

    private void run() {
        try (selector) {
            for (long usedAt = System.nanoTime(); !tryEnd(usedAt);) {
                selector.select(Threads.IDLE_MAX.toMillis());
                var ready = List.copyOf(selector.selectedKeys());
                if (!ready.isEmpty()) usedAt = System.nanoTime();
                ready.forEach(SelectionKey::cancel);
                selector.selectNow(); // removes the keys, so that their sockets can be watched again
                for (var key : ready) ((CompletableFuture<?>) key.attachment()).complete(null);
            }
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        } finally {
            synchronized (Poller.class) {
                if (current == this) current = null;
            }
            ended.complete(null);
        }
    }

    private boolean tryEnd(long usedAt) {
        if (!endsEarly && System.nanoTime() - usedAt < Threads.IDLE_MAX.toNanos()) return false;
        synchronized (Poller.class) {
            if (isWatching()) return false;
            current = null;
            return true;
        }
    }
}
