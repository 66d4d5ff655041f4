import java.io.ByteArrayOutputStream;
import java.io.File;
import java.io.IOException;
import java.net.DatagramPacket;
import java.net.DatagramSocket;
import java.net.Inet4Address;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.SocketAddress;
import java.net.UnknownHostException;
import java.nio.BufferUnderflowException;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.security.SecureRandom;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.Collections;
import java.util.Comparator;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentLinkedDeque;
import java.util.function.Function;
import java.util.function.Supplier;
import java.util.stream.Collectors;
import java.util.zip.CRC32;

/**
 * A client of Violet in one file. It needs Java 11 or later and nothing else.
 *
 * <pre>{@code
 * try (Violet violet = new Violet("127.0.0.1:4410,127.0.0.1:4411")) {
 *     violet.put("greeting", "hello");
 *     Optional<byte[]> value = violet.get("greeting");   // empty for a key that does not exist
 *     boolean wasThere = violet.remove("greeting");
 * }
 * }</pre>
 *
 * <p>Keys are bytes, or text that is sent as UTF-8; they have 1 to 32 bytes. Values have 0 to 10,000.
 *
 * <p>A request that gets no reply is sent again, to another server each time and with the same id, so that the
 * cluster executes it once. Any number of threads may use one client at the same time.
 *
 * <p>Every call throws a {@link VioletException} when it has no result, and a NullPointerException for null.
 */
public final class Violet implements AutoCloseable {
    public static final int KEY_BYTES_MAX = 32;
    public static final int VALUE_BYTES_MAX = 10_000;

    /** How long a reply is awaited after each attempt. As many attempts as waits. */
    private static final long[] WAITS_MS = {150, 450, 1350, 2500, 2000};
    /** The longest pause that an overloaded server can impose. */
    private static final int OVERLOAD_WAIT_MS_MAX = 5_000;
    /** How long to wait for one that does not say it, such as a node that starts with its data. */
    private static final int UNNAMED_WAIT_MS = 500;
    /** How often a request starts over after such a pause. */
    private static final int OVERLOAD_ROUNDS_MAX = 10;
    /** For so long a server that did not reply is asked after the others, unless it is heard again. */
    private static final long SILENT_FOR_MS = 10_000;

    static final int PUT = 1;
    static final int GET = 2;
    static final int REMOVE = 3;
    static final int BATCH = 0x29;
    private static final int ID_BYTES = 16;
    private static final int DATAGRAM_BYTES_MAX = 65_507;

    /** Servers take no more requests in one batch. */
    private static final int BATCH_REQUESTS_MAX = 64;
    /**
     * A batch that would be longer takes no more requests: it would save little, and one lost packet loses all of
     * them. Servers take 59,000 bytes, so a value of any length fits.
     */
    private static final int BATCH_BYTES_WANTED = 8 * 1024;
    /** How often a batch is sent. Servers of other kinds may be silent about it. */
    private static final int BATCH_ATTEMPTS = 2;
    /** Batches under way at once. Each reply may have 59,000 bytes, and a socket's buffer has room for three. */
    private static final int BATCHES_MAX = 3;
    /** Single requests under way at once. */
    private static final int SINGLES_MAX = 64;
    /** Requests that complete before the next ones start. This bounds the 16-bit lag in their session IDs. */
    private static final int WINDOW = 4096;

    private static final SecureRandom RANDOM = new SecureRandom();
    private static final long START = System.nanoTime();

    private final List<Server> servers;
    private final long[] waitsMs;
    /** Addresses of servers that did not reply, and until when they are asked after the others. */
    private final Map<SocketAddress, Long> silent = new ConcurrentHashMap<>();
    /** Each call takes a socket for itself and puts it back, so threads do not wait for each other. */
    private final ConcurrentLinkedDeque<Line> idle = new ConcurrentLinkedDeque<>();
    /** Sessions that no call is using. */
    private final ConcurrentLinkedDeque<Session> sessions = new ConcurrentLinkedDeque<>();
    private volatile boolean takesBatches = true;
    private volatile boolean isClosed;

    /**
     * A client of these servers: the path of a file with a HOST:PORT a line, as {@code violet cluster} writes it, or
     * "HOST:PORT,HOST:PORT". A host without an address is left out, with a warning in the log.
     *
     * @param waits how long a reply is awaited after each attempt; if there are none, 6.45 s in five attempts
     * @throws ServersException if there are no servers, or one is badly written
     */
    public Violet(String servers, Duration... waits) {
        this(Servers.find(servers), waits);
    }

    /** A client of these servers, each a HOST:PORT. */
    public Violet(Collection<String> servers, Duration... waits) {
        this(Servers.find(servers), waits);
    }

    private Violet(List<Server> servers, Duration[] waits) {
        this.servers = servers;
        this.waitsMs = waits.length == 0 ? WAITS_MS : Arrays.stream(waits).mapToLong(Duration::toMillis).toArray();
    }

    /** The servers that have an address, as HOST:PORT. */
    public List<String> servers() {
        return servers.stream().map(server -> server.name).collect(Collectors.toList());
    }

    /** Returns the value of a key; empty when there is no such key. */
    public Optional<byte[]> get(String key) {
        return get(utf8(key));
    }

    /** Returns the value of a key; empty when there is no such key. */
    public Optional<byte[]> get(byte[] key) {
        return value(ask(new Request(GET, key, null)));
    }

    /** Stores a value under a key, in place of what is there. */
    public void put(String key, String value) {
        put(utf8(key), utf8(value));
    }

    /** Stores a value under a key, in place of what is there. */
    public void put(String key, byte[] value) {
        put(utf8(key), value);
    }

    /** Stores a value under a key, in place of what is there. */
    public void put(byte[] key, byte[] value) {
        succeed(ask(new Request(PUT, key, Objects.requireNonNull(value))));
    }

    /** Removes a key. Returns whether it was there. */
    public boolean remove(String key) {
        return remove(utf8(key));
    }

    /** Removes a key. Returns whether it was there. */
    public boolean remove(byte[] key) {
        return wasThere(ask(new Request(REMOVE, key, null)));
    }

    /**
     * Returns the values of many keys in their order.
     *
     * <p>The methods for many keys send many requests in one datagram. Each is executed by itself, and those for the
     * same key in the order given.
     *
     * @throws SomeFailedException if some have no result
     */
    public List<Optional<byte[]>> getMany(String... keys) {
        return getMany(utf8(keys));
    }

    /** As {@link #getMany(String...)}. */
    public List<Optional<byte[]>> getMany(byte[]... keys) {
        return askMany(requests(GET, keys), Violet::value);
    }

    /**
     * Stores many values under their keys.
     *
     * @throws SomeFailedException if some were not stored
     */
    public void putMany(Map<String, byte[]> values) {
        putMany(utf8(values.keySet().toArray(new String[0])), values.values().toArray(new byte[0][]));
    }

    /** Stores each value under the key in the same place. Of those with the same key the last one stays. */
    public void putMany(byte[][] keys, byte[][] values) {
        if (keys.length != values.length) {
            throw new IllegalArgumentException(keys.length + " keys and " + values.length + " values");
        }
        List<Request> requests = new ArrayList<>();
        for (int place = 0; place < keys.length; place++) {
            requests.add(new Request(PUT, keys[place], Objects.requireNonNull(values[place])));
        }
        askMany(requests, reply -> {
            succeed(reply);
            return true;
        });
    }

    /**
     * Removes many keys. Returns for each whether it was there.
     *
     * @throws SomeFailedException if some have no result
     */
    public List<Boolean> removeMany(String... keys) {
        return removeMany(utf8(keys));
    }

    /** As {@link #removeMany(String...)}. */
    public List<Boolean> removeMany(byte[]... keys) {
        return askMany(requests(REMOVE, keys), Violet::wasThere);
    }

    /** Closes the sockets. A closed client throws an IllegalStateException when it is asked. */
    @Override
    public void close() {
        isClosed = true;
        for (Line line = idle.poll(); line != null; line = idle.poll()) {
            line.socket.close();
        }
    }

    /** What all exceptions of this client are. */
    public static class VioletException extends RuntimeException {
        private static final long serialVersionUID = 1;

        VioletException(String message, Throwable cause) {
            super(message, cause);
        }
    }

    /** The list of servers has none, cannot be read, or has a line that is no server. */
    public static final class ServersException extends VioletException {
        private static final long serialVersionUID = 1;

        ServersException(String message, Throwable cause) {
            super(message, cause);
        }
    }

    /** A key or a value has a length that no server takes. Nothing was sent. */
    public static final class LengthException extends VioletException {
        private static final long serialVersionUID = 1;

        LengthException(String message) {
            super(message, null);
        }
    }

    /** No server replied. Whether the request was executed is not known. */
    public static final class TimedOutException extends VioletException {
        private static final long serialVersionUID = 1;

        TimedOutException(String message, Throwable cause) {
            super(message, cause);
        }
    }

    /** The servers asked to wait more often than a client does, or not to come back. */
    public static final class OverloadedException extends VioletException {
        private static final long serialVersionUID = 1;

        OverloadedException(String message) {
            super(message, null);
        }
    }

    /** A server answered with an error. */
    public static final class RefusedException extends VioletException {
        private static final long serialVersionUID = 1;
        private final int code;

        RefusedException(String server, int code) {
            super(server + " answered: " + Status.name(code), null);
            this.code = code;
        }

        /** The number of the error; {@link Status} has names for those that Violet sends. */
        public int code() {
            return code;
        }
    }

    /** Of many keys some have no result. */
    public static final class SomeFailedException extends VioletException {
        private static final long serialVersionUID = 1;
        private final transient List<?> results;
        private final TreeMap<Integer, VioletException> errors;

        SomeFailedException(List<?> results, TreeMap<Integer, VioletException> errors) {
            super(errors.size() + " of " + results.size() + " keys failed; number " + (errors.firstKey() + 1) + ": "
                + errors.firstEntry().getValue().getMessage(), errors.firstEntry().getValue());
            this.results = results;
            this.errors = errors;
        }

        /** All results, and null in the places of those that failed. */
        public List<?> results() {
            return results;
        }

        /** The exceptions of those that failed by their places in what was asked for, counted from 0. */
        public Map<Integer, VioletException> errors() {
            return errors;
        }
    }

    /** How a server says that a request ended. */
    public static final class Status {
        public static final int SUCCESS = 0;
        public static final int NO_SUCH_KEY = 1;
        public static final int OUT_OF_SPACE = 2;
        public static final int OVERLOAD = 3;
        public static final int INTERNAL_FAILURE = 4;
        public static final int UNKNOWN_COMMAND = 5;
        public static final int INVALID_KEY = 6;
        public static final int INVALID_VALUE = 7;
        public static final int MALFORMED = 0x21;

        private static final String[] NAMES = {
            "success", "no such key", "out of space", "overload", "internal failure", "unknown command",
            "invalid key", "invalid value",
        };

        private Status() {}

        static String name(int code) {
            if (code == MALFORMED) {
                return "malformed";
            }
            return 0 <= code && code < NAMES.length ? NAMES[code] : "code " + Integer.toUnsignedString(code);
        }
    }

    private static byte[] utf8(String text) {
        return text.getBytes(StandardCharsets.UTF_8);
    }

    private static byte[][] utf8(String[] texts) {
        return Arrays.stream(texts).map(Violet::utf8).toArray(byte[][]::new);
    }

    private static List<Request> requests(int command, byte[][] keys) {
        return Arrays.stream(keys).map(key -> new Request(command, key, null)).collect(Collectors.toList());
    }

    private static void succeed(Reply reply) {
        if (reply.status != Status.SUCCESS) {
            throw new RefusedException(reply.server, reply.status);
        }
    }

    private static boolean wasThere(Reply reply) {
        if (reply.status == Status.NO_SUCH_KEY) {
            return false;
        }
        succeed(reply);
        return true;
    }

    private static Optional<byte[]> value(Reply reply) {
        return wasThere(reply) ? Optional.of(reply.value) : Optional.empty();
    }

    private Reply ask(Request request) {
        return inSession(List.of(request), () -> {
            Call call = new Call(turns(), request.id, request.payload, waitsMs);
            send(List.of(call));
            return call.result();
        });
    }

    /** Gives writes the IDs of a session that no other thread uses until the action ends. */
    private <T> T inSession(List<Request> requests, Supplier<T> action) {
        if (!requests.get(0).isWrite) {
            requests.forEach(request -> request.id = newId());
            return action.get();
        }
        Session session = Objects.requireNonNullElseGet(sessions.poll(), Session::new);
        for (int lag = 0; lag < requests.size(); lag++) {
            requests.get(lag).id = session.nextId(lag);
        }
        try {
            return action.get();
        } finally {
            sessions.push(session);
        }
    }

    /** Completes requests. Returns false if no server replied to any of them. */
    private boolean askWindow(List<Request> requests) {
        while (takesBatches) {
            List<Request> some = nextOfEachKey(requests);
            if (some.size() < 2 || !askInBatches(some)) {
                break;
            }
        }
        for (List<Request> some = nextOfEachKey(requests); !some.isEmpty(); some = nextOfEachKey(requests)) {
            if (!askOneByOne(some)) {
                return requests.stream().anyMatch(request -> request.reply != null);
            }
        }
        return true;
    }

    private <T> List<T> askMany(List<Request> requests, Function<Reply, T> conclude) {
        for (int start = 0; start < requests.size(); start += WINDOW) {
            List<Request> window = requests.subList(start, Math.min(start + WINDOW, requests.size()));
            if (!inSession(window, () -> askWindow(window))) {
                // In an outage, each further window would wait as long again.
                break;
            }
        }
        requests.stream().filter(Request::isOpen)
            .forEach(request -> request.error = new TimedOutException("no server replied", null));
        List<T> results = new ArrayList<>();
        TreeMap<Integer, VioletException> errors = new TreeMap<>();
        for (Request request : requests) {
            try {
                if (request.error != null) {
                    throw request.error;
                }
                results.add(conclude.apply(request.reply));
            } catch (VioletException error) {
                errors.put(results.size(), error);
                results.add(null);
            }
        }
        if (!errors.isEmpty()) {
            throw new SomeFailedException(results, errors);
        }
        return results;
    }

    /** The first request without an answer for each key. Others for the same key wait for that answer. */
    private static List<Request> nextOfEachKey(List<Request> requests) {
        Map<ByteBuffer, Request> first = new LinkedHashMap<>();
        requests.stream().filter(Request::isOpen)
            .forEach(request -> first.putIfAbsent(ByteBuffer.wrap(request.key), request));
        return new ArrayList<>(first.values());
    }

    /** Sends requests in batches. Returns whether any of them was answered. */
    private boolean askInBatches(List<Request> requests) {
        List<List<Request>> batches = pack(requests);
        long[] waits = Arrays.copyOf(waitsMs, Math.min(waitsMs.length, BATCH_ATTEMPTS));
        for (int start = 0; start < batches.size(); start += BATCHES_MAX) {
            List<List<Request>> some = batches.subList(start, Math.min(start + BATCHES_MAX, batches.size()));
            List<Call> calls = some.stream()
                .map(batch -> new Call(turns(), newId(), Wire.payload(BATCH, null, Wire.batch(batch)), waits))
                .collect(Collectors.toList());
            send(calls);
            for (int place = 0; place < some.size(); place++) {
                Reply reply = calls.get(place).reply;
                if (reply != null) {
                    takesBatches &= reply.status != Status.UNKNOWN_COMMAND;
                    takeReplies(some.get(place), reply);
                }
            }
        }
        return !requests.stream().allMatch(Request::isOpen);
    }

    private static List<List<Request>> pack(List<Request> requests) {
        List<List<Request>> batches = new ArrayList<>();
        List<Request> batch = new ArrayList<>();
        int length = 0;
        for (Request request : requests) {
            boolean isFull = batch.size() == BATCH_REQUESTS_MAX || BATCH_BYTES_WANTED < length + request.payload.length;
            if (isFull && !batch.isEmpty()) {
                batches.add(batch);
                batch = new ArrayList<>();
                length = 0;
            }
            batch.add(request);
            length += request.payload.length;
        }
        batches.add(batch);
        return batches;
    }

    /** Gives the replies of a batch to their requests. Those that were left out are empty. */
    private static void takeReplies(List<Request> batch, Reply whole) {
        ByteBuffer value = ByteBuffer.wrap(whole.value).order(ByteOrder.LITTLE_ENDIAN);
        while (3 <= value.remaining()) {
            int place = value.get() & 0xff;
            byte[] datagram = new byte[Math.min(value.getShort() & 0xffff, value.remaining())];
            value.get(datagram);
            Reply reply = Wire.reply(datagram, datagram.length, whole.server);
            // An overloaded server is asked again for this request alone, which can wait as it wants.
            if (reply != null && place < batch.size() && Arrays.equals(reply.id, batch.get(place).id)
                && reply.status != Status.OVERLOAD) {
                batch.get(place).reply = reply;
            }
        }
    }

    /** Sends each request alone, many at a time, and goes on while there are replies. Returns whether there were. */
    private boolean askOneByOne(List<Request> requests) {
        for (int start = 0; start < requests.size(); start += SINGLES_MAX) {
            List<Request> some = requests.subList(start, Math.min(start + SINGLES_MAX, requests.size()));
            List<Call> calls = some.stream()
                .map(request -> new Call(turns(), request.id, request.payload, waitsMs))
                .collect(Collectors.toList());
            send(calls);
            for (int place = 0; place < some.size(); place++) {
                try {
                    some.get(place).reply = calls.get(place).result();
                } catch (VioletException error) {
                    some.get(place).error = error;
                }
            }
            if (some.stream().allMatch(request -> request.error instanceof TimedOutException)) {
                return false;
            }
        }
        return true;
    }

    /** The servers in random order, those that were silent at the end. */
    private List<Server> turns() {
        List<Server> turns = new ArrayList<>(servers);
        Collections.shuffle(turns);
        long now = nowMs();
        silent.values().removeIf(until -> until <= now);
        // Other threads may change it while this one sorts.
        Set<SocketAddress> last = new HashSet<>(silent.keySet());
        turns.sort(Comparator.comparing(server -> last.contains(server.address)));
        return turns;
    }

    /** Sends calls, all at the same time, and returns when each has a reply or none in time. */
    private void send(List<Call> calls) {
        if (isClosed) {
            throw new IllegalStateException("the client is closed");
        }
        Line line = idle.poll();
        try {
            line = line == null ? new Line() : line;
            run(calls, line);
        } catch (IOException error) {
            throw new VioletException("cannot open a socket: " + error.getMessage(), error);
        } finally {
            if (line != null) {
                idle.add(line);
            }
            if (isClosed) {
                close();
            }
        }
    }

    private void run(List<Call> calls, Line line) throws IOException {
        while (true) {
            long now = nowMs();
            calls.forEach(call -> call.advance(now, line.socket));
            long due = calls.stream().filter(call -> !call.isDone).mapToLong(call -> call.dueMs).min().orElse(-1);
            if (due == -1) {
                return;
            }
            line.socket.setSoTimeout((int) Math.max(1, due - nowMs()));
            DatagramPacket packet = new DatagramPacket(line.buffer, line.buffer.length);
            try {
                line.socket.receive(packet);
            } catch (IOException nothing) {
                // Nothing came in time, or the network says that a server is not there.
                continue;
            }
            Reply reply = Wire.reply(packet.getData(), packet.getLength(), Servers.joined(packet));
            if (reply == null) {
                continue;
            }
            silent.remove(packet.getSocketAddress());
            // Any member may answer, so the id alone tells which call a reply belongs to.
            calls.stream().filter(call -> !call.isDone && Arrays.equals(call.id, reply.id))
                .forEach(call -> call.take(reply, nowMs()));
        }
    }

    private static byte[] newId() {
        byte[] id = new byte[ID_BYTES];
        RANDOM.nextBytes(id);
        return id;
    }

    /** Time since the class was loaded. */
    private static long nowMs() {
        return (System.nanoTime() - START) / 1_000_000;
    }

    /** A socket that hears any member, because it is connected to none, and room for what it hears. */
    private static final class Line {
        final DatagramSocket socket = new DatagramSocket();
        final byte[] buffer = new byte[DATAGRAM_BYTES_MAX];

        Line() throws IOException {}
    }

    /** Numbers writes, so that each ID acknowledges earlier replies and nodes can free their completion records. */
    static final class Session {
        private static final byte[] MAGIC = {(byte) 0xf5, 'V', 'S'};
        private final byte[] random = new byte[7];
        /** Unsigned. A new session starts whenever it is 0. */
        int sequence;

        /** The next ID. The {@code lag} requests before it may still be retried. */
        byte[] nextId(int lag) {
            if (sequence == 0) {
                RANDOM.nextBytes(random);
            }
            short ownLag = (short) Math.min(lag, Integer.toUnsignedLong(sequence));
            return ByteBuffer.allocate(ID_BYTES).put(MAGIC).put(random).putInt(sequence++).putShort(ownLag).array();
        }
    }

    /** A request for one key, and what came of it. It keeps its id however it travels, so it is executed once. */
    private static final class Request {
        final byte[] key;
        final byte[] payload;
        final boolean isWrite;
        byte[] id;
        Reply reply;
        VioletException error;

        Request(int command, byte[] key, byte[] value) {
            if (key.length < 1 || KEY_BYTES_MAX < key.length) {
                throw new LengthException("the key has " + key.length + " bytes; 1 to 32 are allowed");
            }
            if (value != null && VALUE_BYTES_MAX < value.length) {
                throw new LengthException("the value has " + value.length + " bytes; at most 10000 are allowed");
            }
            this.key = key;
            isWrite = command != GET;
            payload = Wire.payload(command, key, value);
        }

        boolean isOpen() {
            return reply == null && error == null;
        }
    }

    /** A reply, and the server that sent it. */
    static final class Reply {
        final byte[] id;
        int status = Status.SUCCESS;
        /** Some servers leave an empty value out. */
        byte[] value = {};
        /** Null when the server does not say. */
        Integer overloadWaitMs;
        final String server;

        Reply(byte[] id, String server) {
            this.id = id;
            this.server = server;
        }
    }

    /** A request that is under way, with its repeats. */
    private final class Call {
        final List<Server> servers;
        final byte[] payload;
        final long[] waits;
        byte[] id;
        byte[] datagram;
        long dueMs;
        boolean isDone;
        Reply reply;
        private int attempt;
        private int sent;
        private boolean isPausing;
        private int pauses;
        private VioletException error;
        private IOException failure;

        Call(List<Server> servers, byte[] id, byte[] payload, long[] waits) {
            this.servers = servers;
            this.id = id;
            this.payload = payload;
            this.waits = waits;
            datagram = Wire.envelope(id, payload);
        }

        /** Sends the next attempt when it is due. The call ends when there is none. */
        void advance(long now, DatagramSocket socket) {
            if (isDone || now < dueMs) {
                return;
            }
            if (isPausing) {
                isPausing = false;
                // The server may have cached "overloaded" under the old ID.
                id = newId();
                datagram = Wire.envelope(id, payload);
                attempt = 0;
            } else if (0 < sent) {
                silent.put(server().address, now + SILENT_FOR_MS);
            }
            if (attempt == waits.length) {
                isDone = true;
                return;
            }
            sent++;
            try {
                socket.send(new DatagramPacket(datagram, datagram.length, server().address));
            } catch (IOException lost) {
                // The next attempt sees to it.
                failure = lost;
            }
            dueMs = now + waits[attempt];
            attempt++;
        }

        /** The server that was asked last. */
        private Server server() {
            return servers.get((sent - 1) % servers.size());
        }

        /** Takes a reply to this request. */
        void take(Reply taken, long now) {
            int waitMs = taken.overloadWaitMs == null ? UNNAMED_WAIT_MS : taken.overloadWaitMs;
            if (taken.status != Status.OVERLOAD) {
                reply = taken;
                isDone = true;
            } else if (isPausing) {
                // Another copy of what it waits for already.
                return;
            } else if (waitMs < 0 || pauses == OVERLOAD_ROUNDS_MAX) {
                error = new OverloadedException(taken.server + " is overloaded");
                isDone = true;
            } else {
                isPausing = true;
                pauses++;
                dueMs = now + Math.min(waitMs, OVERLOAD_WAIT_MS_MAX);
            }
        }

        /** Returns the reply, or throws what kept it away. */
        Reply result() {
            if (reply != null) {
                return reply;
            }
            if (error != null) {
                throw error;
            }
            String asked = servers.stream().limit(sent).map(server -> server.name).collect(Collectors.joining(", "));
            String why = failure == null ? "" : " (" + failure.getMessage() + ")";
            String times = sent == 1 ? "1 attempt" : sent + " attempts";
            throw new TimedOutException("no reply from " + asked + " after " + times + why, failure);
        }
    }

    /** Datagrams: ../proto/violet.proto describes them. */
    static final class Wire {
        private Wire() {}

        static byte[] payload(int command, byte[] key, byte[] value) {
            ByteArrayOutputStream out = new ByteArrayOutputStream();
            out.write(1 << 3);
            varint(out, command);
            if (key != null) {
                bytes(out, 2, key);
            }
            if (value != null) {
                bytes(out, 3, value);
            }
            if (command == PUT) {
                // The version, which this client does not use.
                out.write(4 << 3);
                out.write(0);
            }
            return out.toByteArray();
        }

        static byte[] envelope(byte[] id, byte[] payload) {
            ByteArrayOutputStream out = new ByteArrayOutputStream(payload.length + 40);
            bytes(out, 1, id);
            bytes(out, 2, payload);
            out.write(3 << 3 | 1);
            long checksum = checksum(id, payload);
            for (int shift = 0; shift < 64; shift += 8) {
                out.write((int) (checksum >> shift));
            }
            return out.toByteArray();
        }

        static byte[] batch(List<Request> requests) {
            ByteArrayOutputStream out = new ByteArrayOutputStream();
            for (Request request : requests) {
                byte[] datagram = envelope(request.id, request.payload);
                out.write(datagram.length);
                out.write(datagram.length >> 8);
                out.write(datagram, 0, datagram.length);
            }
            return out.toByteArray();
        }

        private static long checksum(byte[] id, byte[] payload) {
            CRC32 checksum = new CRC32();
            checksum.update(id);
            checksum.update(payload);
            return checksum.getValue();
        }

        private static void bytes(ByteArrayOutputStream out, int field, byte[] bytes) {
            out.write(field << 3 | 2);
            varint(out, bytes.length);
            out.write(bytes, 0, bytes.length);
        }

        /** A number as protobuf writes it: seven bits a byte, the lowest first. */
        private static void varint(ByteArrayOutputStream out, int number) {
            while (0x80 <= number) {
                out.write(number & 0x7f | 0x80);
                number >>= 7;
            }
            out.write(number);
        }

        /** Reads a reply; null when the datagram is damaged or something else. */
        static Reply reply(byte[] datagram, int length, String server) {
            try {
                Map<Long, Object> envelope = fields(ByteBuffer.wrap(datagram, 0, length));
                byte[] id = (byte[]) envelope.get(1L);
                byte[] payload = (byte[]) envelope.getOrDefault(2L, new byte[0]);
                if (id == null || checksum(id, payload) != (Long) envelope.getOrDefault(3L, 0L)) {
                    return null;
                }
                Map<Long, Object> fields = fields(ByteBuffer.wrap(payload));
                Reply reply = new Reply(id, server);
                reply.status = ((Long) fields.getOrDefault(1L, 0L)).intValue();
                reply.value = (byte[]) fields.getOrDefault(2L, reply.value);
                Long wait = (Long) fields.get(5L);
                reply.overloadWaitMs = wait == null ? null : wait.intValue();
                return reply;
            } catch (BufferUnderflowException | ClassCastException foreign) {
                return null;
            }
        }

        /** The fields of a protobuf message by their numbers. The last of a number counts. */
        private static Map<Long, Object> fields(ByteBuffer message) {
            message.order(ByteOrder.LITTLE_ENDIAN);
            Map<Long, Object> fields = new HashMap<>();
            while (message.hasRemaining()) {
                long tag = readVarint(message);
                fields.put(tag >>> 3, content(message, (int) tag & 7));
            }
            return fields;
        }

        private static Object content(ByteBuffer message, int kind) {
            switch (kind) {
                case 0:
                    return readVarint(message);
                case 1:
                    return message.getLong();
                case 2:
                    long length = readVarint(message);
                    if (length < 0 || message.remaining() < length) {
                        throw new BufferUnderflowException();
                    }
                    byte[] bytes = new byte[(int) length];
                    message.get(bytes);
                    return bytes;
                case 5:
                    return (long) message.getInt();
                default:
                    // No field of the protocol has this type.
                    throw new BufferUnderflowException();
            }
        }

        private static long readVarint(ByteBuffer message) {
            long number = 0;
            for (int shift = 0; shift < 70; shift += 7) {
                byte next = message.get();
                number |= (long) (next & 0x7f) << shift;
                if (0 <= next) {
                    return number;
                }
            }
            throw new BufferUnderflowException();
        }
    }

    /** One server of the list. */
    private static final class Server {
        final String name;
        final InetSocketAddress address;

        Server(String name, InetSocketAddress address) {
            this.name = name;
            this.address = address;
        }
    }

    /** Lists of servers. */
    private static final class Servers {
        private final List<Server> found = new ArrayList<>();
        private final List<String> unknown = new ArrayList<>();

        static List<Server> find(String given) {
            if (new File(given).exists()) {
                return inFile(given);
            }
            if (!given.isEmpty() && !given.contains(":")) {
                throw wrong("\"" + given + "\"", "neither an existing file nor HOST:PORT");
            }
            return find(Arrays.asList(given.split(",")));
        }

        static List<Server> find(Collection<String> given) {
            Servers servers = new Servers();
            given.stream().map(String::strip).filter(entry -> !entry.isEmpty())
                .forEach(entry -> servers.add(entry, "server \"" + entry + "\""));
            return servers.all();
        }

        private static List<Server> inFile(String path) {
            String text;
            try {
                // What is no UTF-8 can only be in a comment, or is an error of its line.
                text = new String(Files.readAllBytes(new File(path).toPath()), StandardCharsets.UTF_8);
            } catch (IOException error) {
                throw new ServersException("cannot read server list " + path + ": " + error.getMessage(), error);
            }
            String[] lines = (text.startsWith("\ufeff") ? text.substring(1) : text).split("\n");
            Servers servers = new Servers();
            for (int number = 1; number <= lines.length; number++) {
                String line = lines[number - 1].strip();
                String[] columns = line.split("#", 2)[0].strip().split("\\s+");
                if (columns[0].isEmpty()) {
                    continue;
                }
                String place = path + " line " + number + ": \"" + line + "\"";
                // The second column names the site of a server.
                if (2 < columns.length || columns.length == 2 && columns[1].contains(":")) {
                    throw wrong(place, "write one HOST:PORT and at most one SITE (without a colon)");
                }
                servers.add(columns[0], place);
            }
            return servers.all();
        }

        /** Takes HOST:PORT apart and looks the host up. */
        private void add(String entry, String place) {
            int colon = entry.lastIndexOf(':');
            if (colon < 0) {
                throw wrong(place, "no port; write HOST:PORT");
            }
            String host = entry.substring(0, colon);
            String port = entry.substring(colon + 1);
            if (!port.matches("[0-9]{1,9}") || Integer.parseInt(port) < 1 || 65_535 < Integer.parseInt(port)) {
                throw wrong(place, "port \"" + port + "\" is not a number from 1 to 65535");
            }
            if (host.startsWith("[") && host.endsWith("]")) {
                host = host.substring(1, host.length() - 1);
            } else if (host.contains(":")) {
                throw wrong(place, "an IPv6 address needs brackets: [ADDRESS]:PORT");
            }
            if (host.isEmpty() || host.matches(".*\\s.*")) {
                throw wrong(place, "no host; write HOST:PORT");
            }
            try {
                InetAddress[] addresses = InetAddress.getAllByName(host);
                // "localhost" is often both, and servers mostly listen on IPv4.
                InetAddress address = Arrays.stream(addresses).filter(one -> one instanceof Inet4Address).findFirst()
                    .orElse(addresses[0]);
                found.add(new Server(entry, new InetSocketAddress(address, Integer.parseInt(port))));
            } catch (UnknownHostException error) {
                unknown.add(place + ": cannot look up the host");
            }
        }

        private List<Server> all() {
            if (found.isEmpty()) {
                throw new ServersException(unknown.isEmpty() ? "the server list is empty" : unknown.get(0), null);
            }
            for (String text : unknown) {
                System.getLogger(Violet.class.getName()).log(System.Logger.Level.WARNING, "left out: " + text);
            }
            return found;
        }

        private static ServersException wrong(String place, String why) {
            return new ServersException(place + ": " + why, null);
        }

        static String joined(DatagramPacket packet) {
            String host = packet.getAddress().getHostAddress();
            return (host.contains(":") ? "[" + host + "]" : host) + ":" + packet.getPort();
        }
    }
}
