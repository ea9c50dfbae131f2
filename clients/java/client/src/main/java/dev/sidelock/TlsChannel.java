package dev.sidelock;

import java.io.EOFException;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.channels.ByteChannel;
import java.nio.channels.SocketChannel;
import javax.net.ssl.SSLEngine;
import javax.net.ssl.SSLEngineResult.HandshakeStatus;
import javax.net.ssl.SSLEngineResult.Status;
import javax.net.ssl.SSLException;

/** TLS on a socket, for one thread at a time. Not an {@code SSLSocket}, on which a call cannot wait without a thread. */
final class TlsChannel implements ByteChannel {
    private final SocketChannel socket;
    private final SSLEngine engine;
    /** Each is ready to be read. */
    private final ByteBuffer incoming, decrypted, outgoing;

    private TlsChannel(SocketChannel socket, SSLEngine engine) {
        this.socket = socket;
        this.engine = engine;
        incoming = ByteBuffer.allocate(engine.getSession().getPacketBufferSize()).flip();
        decrypted = ByteBuffer.allocate(engine.getSession().getApplicationBufferSize()).flip();
        outgoing = ByteBuffer.allocate(incoming.capacity()).flip();
    }

    /** Does the handshake on a connected, blocking socket. Throws an {@link SSLException} only if a side refuses the other. */
    static TlsChannel open(SocketChannel socket, SSLEngine engine) throws IOException {
        var channel = new TlsChannel(socket, engine);
        engine.beginHandshake();
        channel.continueHandshake();
        while (engine.getHandshakeStatus() != HandshakeStatus.NOT_HANDSHAKING)
            if (channel.receive() < 0) throw new EOFException("the connection was closed during the TLS handshake");
        return channel;
    }

    /** Does the steps that need nothing from the peer. A key update brings such steps at any time. */
    private void continueHandshake() throws IOException {
        while (true) {
            switch (engine.getHandshakeStatus()) {
                case NEED_TASK -> engine.getDelegatedTask().run();
                case NEED_WRAP -> write(ByteBuffer.allocate(0));
                default -> { return; }
            }
        }
    }

    /** Decrypts a record, or reads more of one. Returns -1 at the end, and 0 if a non-blocking socket has no data. */
    private int receive() throws IOException {
        Status status;
        try {
            status = engine.unwrap(incoming, decrypted.compact()).getStatus();
        } finally {
            decrypted.flip();
        }
        if (status == Status.CLOSED) return -1;
        if (status == Status.OK) {
            continueHandshake();
            return 1;
        }
        if (status == Status.BUFFER_OVERFLOW || incoming.remaining() == incoming.capacity()) throw new SSLException("a record is too long");
        try {
            return socket.read(incoming.compact());
        } finally {
            incoming.flip();
        }
    }

    @Override public int read(ByteBuffer to) throws IOException {
        while (!decrypted.hasRemaining()) {
            int progress = receive();
            if (progress <= 0) return progress;
        }
        int count = Math.min(to.remaining(), decrypted.remaining());
        to.put(decrypted.array(), decrypted.position(), count);
        decrypted.position(decrypted.position() + count);
        return count;
    }

    @Override public int write(ByteBuffer from) throws IOException {
        var result = engine.wrap(from, outgoing.clear());
        if (result.getStatus() != Status.OK) throw new EOFException("the TLS connection has ended: " + result.getStatus());
        for (outgoing.flip(); outgoing.hasRemaining();) socket.write(outgoing);
        return result.bytesConsumed();
    }

    @Override public boolean isOpen() { return socket.isOpen(); }

    /** Sends no {@code close_notify}, which could block. Each request states its length, so the peer notices a truncation. */
    @Override public void close() throws IOException { socket.close(); }
}
