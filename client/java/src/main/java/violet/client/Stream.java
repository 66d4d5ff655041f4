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
    /** Fills a jumbo frame, and fits TCP's initial window. */
    private static final int MTU_PROBE_BYTES = 9_000;
    private static final byte UNKNOWN_VERB = -1;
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
    /** Replies still to come, including those that no call awaits any more. */
    int unanswered;
    /** When it counts as stalled. */
    long dueMs;
    boolean isStalled;
    /** The socket buffer is full. */
    boolean isBlocked;
    private final Deque<ByteBuffer> output = new ArrayDeque<>();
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
        queue(ByteBuffer.wrap(MAGIC));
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
        return phase != Phase.READY || 0 < unanswered;
    }

    boolean canSend() {
        return phase == Phase.READY && !unsent.isEmpty() && !isBlocked && outputBytes < CHUNK_BYTES
            && unanswered < (Ordered.first(unsent).transfer.isLarge ? STREAM_LARGE_REQUESTS_MAX : STREAM_REQUESTS_MAX)
            && unanswered - sent.size() < STREAM_ABANDONED_MAX;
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

    private void queue(ByteBuffer frame) {
        output.add(frame);
        outputBytes += frame.remaining();
    }

    /** Writes as much as the socket takes, and returns the number of bytes. */
    int flush(ByteBuffer scratch) throws IOException {
        int before = outputBytes;
        isBlocked = false;
        while (0 < outputBytes && !isBlocked) {
            scratch.clear();
            for (ByteBuffer frame : output) {
                scratch.put(frame.array(), frame.position(), Math.min(frame.remaining(), scratch.remaining()));
            }
            discard(socket.write(scratch.flip()));
            isBlocked = scratch.hasRemaining();
        }
        key.interestOps(SelectionKey.OP_READ | (isBlocked ? SelectionKey.OP_WRITE : 0));
        return before - outputBytes;
    }

    private void discard(int bytes) {
        outputBytes -= bytes;
        while (0 < bytes && output.peek().remaining() <= bytes) {
            bytes -= output.remove().remaining();
        }
        if (0 < bytes) {
            output.peek().position(output.peek().position() + bytes);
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
        boolean isEncrypted = cipher != null && (phase == Phase.READY || phase == Phase.PROBING_MTU);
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
        queue(sign(new byte[HEAD_BYTES]));
    }

    void encrypt(Secret secret) {
        cipher = new StreamCipher(secret, greeting, Bytes.randomBytes(NONCE_BYTES));
        phase = Phase.PROVING;
        queue(ByteBuffer.wrap(cipher.opening));
    }

    /**
     * Sends a long request that the node rejects. Java cannot set TCP_MAXSEG, and nodes before 0.4.0 announce no
     * limit, so the path may drop full segments. A write that found this out could no longer move to datagrams.
     */
    void probeMtu() {
        byte[] command = new byte[(int) Math.min(MTU_PROBE_BYTES, valueBytesMax)];
        Arrays.fill(command, UNKNOWN_VERB);
        phase = Phase.PROBING_MTU;
        queueRequest(new byte[Protocol.ID_BYTES], greetedAtMs, command);
    }

    /** Appends a request to the output. */
    void send(Request request, long startByMs) {
        unsent.remove(request);
        sent.add(request);
        unanswered++;
        queueRequest(request.id.array(), startByMs, request.command.field);
    }

    private void queueRequest(byte[] id, long startByMs, byte[] command) {
        int length = Protocol.ID_BYTES + Integer.BYTES + command.length;
        ByteBuffer frame = Bytes.littleEndian(new byte[HEAD_BYTES + length]).putInt(length).position(HEAD_BYTES);
        frame.put(id).putInt((int) (startByMs - greetedAtMs)).put(command);
        queue(cipher == null ? sign(frame.array()) : cipher.encrypt(frame.array()));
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
