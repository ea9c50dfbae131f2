package dev.sidelock;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.channels.CancelledKeyException;
import java.nio.channels.SelectionKey;
import java.nio.channels.Selector;
import java.nio.channels.SocketChannel;
import java.util.List;
import java.util.concurrent.CompletableFuture;

/** The one thread that waits for the answers to all asynchronous calls. It starts with the first of them. */
final class Poller {
    private static final Selector SELECTOR = open();

    static {
        Threads.POOL.execute(Poller::run);
    }

    private Poller() {}

    private static Selector open() {
        try {
            return Selector.open();
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    /** Makes the socket non-blocking, and completes the event when it can be read. Callbacks of the event must not block. */
    static void watch(SocketChannel socket, CompletableFuture<Void> event) {
        try {
            socket.configureBlocking(false).register(SELECTOR, SelectionKey.OP_READ, event);
            SELECTOR.wakeup();
        } catch (IOException | CancelledKeyException closed) {
            event.complete(null); // the read reports it
        }
    }

    /** A selector does not report that a socket was closed here, and keeps its descriptor open until it wakes up. */
    static void closed(CompletableFuture<Void> event) {
        SELECTOR.wakeup();
        event.complete(null);
    }

    private static void run() {
        try {
            while (true) {
                SELECTOR.select();
                var ready = List.copyOf(SELECTOR.selectedKeys());
                ready.forEach(SelectionKey::cancel);
                SELECTOR.selectNow(); // removes the keys, so that their sockets can be watched again
                for (var key : ready) ((CompletableFuture<?>) key.attachment()).complete(null);
            }
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }
}
