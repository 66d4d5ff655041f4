// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import static violet.client.Violet.LARGE_VALUE_BYTES_MAX;

import java.io.IOException;
import java.net.ProtocolException;
import java.net.StandardSocketOptions;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.channels.SelectionKey;
import java.nio.channels.Selector;
import java.nio.channels.SocketChannel;
import java.nio.channels.UnsupportedAddressTypeException;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Deque;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Objects;
import java.util.Set;
import javax.crypto.Mac;
import violet.client.Violet.Item;

/** One TCP connection, with its framing and its signatures or encryption. */
final class Stream {
    /** Unanswered requests on one stream. They fill a long path with values of a few kilobytes. */
    private static final int STREAM_REQUESTS_MAX = 512;
    /** The same limit for a large value. */
    private static final int STREAM_LARGE_REQUESTS_MAX = 64;
    /** With this many that no call awaits any more, further requests wait until the backlog shrinks. */
    private static final int STREAM_ABANDONED_MAX = 8;
    private static final byte[] MAGIC = {'V', 'l', 't', 'S'};
    private static final int NONCE_BYTES = 16;
    private static final int GREETING_BYTES = MAGIC.length + 1 + Integer.BYTES + NONCE_BYTES;
    private static final int MAC_BYTES = 16;
    static final int HEAD_BYTES = Integer.BYTES + MAC_BYTES;
    private static final int REPLY_BYTES_MAX = Protocol.ID_BYTES + 1 + Item.HEAD_BYTES + LARGE_VALUE_BYTES_MAX;
    /** The most that one system call reads or writes. */
    static final int CHUNK_BYTES = 128 << 10;
    /** Linux doubles it. */
    private static final int SEND_BUFFER_BYTES_MAX = 128 << 10;
    static final String CLOSED = "the connection was closed";
    /** Far below the 49 days after which a request's start limit would overflow. */
    static final long AGE_MS_MAX = 86_400_000;

    final Server server;
    final SocketChannel socket = SocketChannel.open();
    final Lane lane;
    final long openedAtMs = Clock.nowMs();
    final SelectionKey key;
    final Set<Request> unsent = new LinkedHashSet<>();
    final Set<Request> sent = new LinkedHashSet<>();
    Phase phase = Phase.CONNECTING;
    long valueBytesMax;
    long greetedAtMs = Clock.NEVER;
    /** Its last progress, or when it was reused after being idle. */
    long waitingSinceMs = Clock.nowMs();
    /** The requests whose replies are still to come, in order, including those that have ended or moved on. */
    final Deque<Request> unanswered = new ArrayDeque<>();
    /** It has answered a request, or was open and idle before the waiting calls began. */
    boolean isReused;
    /** It takes no new requests, and closes once no call awaits a reply on it. */
    boolean isDraining;
    private boolean hasLimitedBuffer;
    /** When it counts as stalled. */
    long dueMs;
    boolean isStalled;
    /** The socket buffer is full. */
    boolean isBlocked;
    private final Deque<Frame> output = new ArrayDeque<>();
    private int outputBytes;
    /** The size of what comes next: the greeting, a length or a reply. */
    private int inputBytes = GREETING_BYTES;
    /** Collects it if it spans reads; otherwise null. */
    private ByteBuffer input;
    byte[] greeting;
    private Mac mac;
    private long signed;
    /** Null unless the client encrypts. */
    private StreamCipher cipher;

    Stream(Server server, Traffic traffic, Selector selector) throws IOException {
        this.server = server;
        lane = new Lane(server, traffic);
        queue(ByteBuffer.wrap(MAGIC), null);
        try {
            socket.setOption(StandardSocketOptions.TCP_NODELAY, true).configureBlocking(false);
            boolean isConnected = socket.connect(server.address);
            key = socket.register(selector, isConnected ? SelectionKey.OP_WRITE : SelectionKey.OP_CONNECT);
        } catch (IOException | UnsupportedAddressTypeException error) {
            Sockets.closeQuietly(socket);
            throw new IOException(Objects.toString(error.getMessage(), "unsupported address"), error);
        }
    }

    boolean isIdle() {
        return unsent.isEmpty() && sent.isEmpty();
    }

    boolean awaitsInput() {
        return phase != Phase.READY || !unanswered.isEmpty();
    }

    boolean isDrained() {
        return isDraining && isIdle() && unanswered.stream().noneMatch(one -> one.isOpen && one.transfer != null);
    }

    boolean canSend() {
        return phase == Phase.READY && !unsent.isEmpty() && !isBlocked && outputBytes < CHUNK_BYTES
            && unanswered.size()
                < (Ordered.first(unsent).transfer.isLarge ? STREAM_LARGE_REQUESTS_MAX : STREAM_REQUESTS_MAX)
            && unanswered.size() - sent.size() < STREAM_ABANDONED_MAX;
    }

    Workload workload() {
        return lane.traffic.isWrite() ? Workload.STREAM_WRITE : Workload.STREAM_READ;
    }

    List<Request> requests() {
        List<Request> requests = new ArrayList<>(sent);
        requests.addAll(unsent);
        return requests;
    }

    /** Returns whether it is connected. */
    boolean finishConnect() throws IOException {
        if (phase == Phase.CONNECTING && socket.finishConnect()) {
            phase = Phase.GREETING;
        }
        return phase != Phase.CONNECTING;
    }

    private void queue(ByteBuffer bytes, Request request) {
        output.add(new Frame(bytes, request));
        outputBytes += bytes.remaining();
    }

    /** Removes the output from the first unwanted write on, and returns it. Nothing may be queued after a cut. */
    List<Frame> cut() {
        List<Frame> removed = new ArrayList<>();
        for (var frames = output.iterator(); frames.hasNext();) {
            Frame frame = frames.next();
            if (!removed.isEmpty() || frame.isUnwanted()) {
                frames.remove();
                unanswered.pollLast();
                outputBytes -= frame.bytes.remaining();
                removed.add(frame);
            }
        }
        return removed;
    }

    /**
     * Keeps the kernel from taking a long upload at once, which would hide its progress. Java can neither set
     * TCP_NOTSENT_LOWAT nor see the send queue. On a slow link, the kernel's own choice is smaller.
     */
    private void limitSendBuffer() throws IOException {
        if (!hasLimitedBuffer && CHUNK_BYTES <= outputBytes
                && SEND_BUFFER_BYTES_MAX < socket.getOption(StandardSocketOptions.SO_SNDBUF)) {
            socket.setOption(StandardSocketOptions.SO_SNDBUF, SEND_BUFFER_BYTES_MAX);
            hasLimitedBuffer = true;
        }
    }

    /** Resets the connection if the kernel may still hold requests, so that it does not deliver them later. */
    void close() {
        try (socket) {
            if (isDraining || !unanswered.isEmpty()) {
                socket.setOption(StandardSocketOptions.SO_LINGER, 0);
            }
        } catch (IOException ignored) {
            // No result depends on it.
        }
    }

    /** Writes as much as the socket takes, and returns the number of bytes. */
    int flush(ByteBuffer scratch, boolean isNear) throws IOException {
        int before = outputBytes;
        isBlocked = false;
        while (0 < outputBytes && !isBlocked) {
            if (isNear) {
                limitSendBuffer();
            }
            scratch.clear();
            for (Frame frame : output) {
                ByteBuffer bytes = frame.bytes;
                scratch.put(bytes.array(), bytes.position(), Math.min(bytes.remaining(), scratch.remaining()));
            }
            discard(socket.write(scratch.flip()));
            isBlocked = scratch.hasRemaining();
        }
        key.interestOps(SelectionKey.OP_READ | (isBlocked ? SelectionKey.OP_WRITE : 0));
        return before - outputBytes;
    }

    private void discard(int bytes) {
        outputBytes -= bytes;
        while (0 < bytes && output.peek().bytes.remaining() <= bytes) {
            bytes -= output.remove().bytes.remaining();
        }
        if (0 < bytes) {
            output.peek().bytes.position(output.peek().bytes.position() + bytes);
        }
    }

    /** Reads what has arrived, and returns the number of bytes. */
    int fill(ByteBuffer scratch) throws IOException {
        if (socket.read(scratch.clear()) < 0) {
            throw new IOException(CLOSED);
        }
        return scratch.flip().remaining();
    }

    /** Consumes some of these bytes. Returns the greeting or a reply without its length; null while incomplete. */
    ByteBuffer nextMessage(ByteBuffer arrived) throws IOException {
        int bytes = Math.min(arrived.remaining(), input == null ? inputBytes : input.remaining());
        ByteBuffer message = arrived.slice().limit(bytes).order(ByteOrder.LITTLE_ENDIAN);
        arrived.position(arrived.position() + bytes);
        if (bytes < inputBytes) {
            input = input == null ? Bytes.littleEndian(new byte[inputBytes]) : input;
            if (input.put(message).hasRemaining()) {
                return null;
            }
            message = input.flip();
            input = null;
        }
        // The reply to the opening is the last plaintext.
        boolean isEncrypted = cipher != null && phase == Phase.READY;
        if (inputBytes != Integer.BYTES) {
            inputBytes = Integer.BYTES;
            return isEncrypted ? cipher.decrypt(Bytes.take(message, message.remaining())) : message;
        }
        int length = message.getInt();
        if (length <= Protocol.ID_BYTES || REPLY_BYTES_MAX < length) {
            throw new ProtocolException("it sent a malformed reply");
        }
        inputBytes = (isEncrypted ? Gcm.TAG_BYTES : 0) + length;
        return null;
    }

    /** Returns the greeting's status. */
    int acceptGreeting(ByteBuffer message) throws IOException {
        if (!Arrays.equals(Bytes.take(message, MAGIC.length), MAGIC)) {
            throw new ProtocolException("another program has this TCP port");
        }
        int status = message.get() & 0xff;
        valueBytesMax = Integer.toUnsignedLong(message.getInt());
        greeting = Bytes.take(message.rewind(), GREETING_BYTES);
        greetedAtMs = Clock.nowMs();
        return status;
    }

    void prove(Mac clientKey) {
        mac = clientKey;
        phase = Phase.PROVING;
        queue(sign(new byte[HEAD_BYTES]), null);
    }

    void encrypt(Secret secret) {
        cipher = new StreamCipher(secret, greeting, Bytes.randomBytes(NONCE_BYTES));
        phase = Phase.PROVING;
        queue(ByteBuffer.wrap(cipher.opening), null);
    }

    /** Appends a request to the output. */
    void send(Request request, long startByMs) {
        unsent.remove(request);
        sent.add(request);
        unanswered.add(request);
        queue(encode(request.id.array(), startByMs, request.command.field), request);
    }

    private ByteBuffer encode(byte[] id, long startByMs, byte[] command) {
        int length = Protocol.ID_BYTES + Integer.BYTES + command.length;
        ByteBuffer frame = Bytes.littleEndian(new byte[HEAD_BYTES + length]).putInt(length).position(HEAD_BYTES);
        frame.put(id).putInt((int) Math.max(0, startByMs - greetedAtMs)).put(command);
        return cipher == null ? sign(frame.array()) : cipher.encrypt(frame.array());
    }

    private ByteBuffer sign(byte[] frame) {
        if (mac != null) {
            mac.update(MAGIC);
            mac.update(greeting, GREETING_BYTES - NONCE_BYTES, NONCE_BYTES);
            mac.update(Bytes.littleEndian(new byte[Long.BYTES]).putLong(signed++).array());
            mac.update(frame, HEAD_BYTES, frame.length - HEAD_BYTES);
            System.arraycopy(mac.doFinal(), 0, frame, Integer.BYTES, MAC_BYTES);
        }
        return ByteBuffer.wrap(frame);
    }
}
