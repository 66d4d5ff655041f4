// SPDX-License-Identifier: MIT OR Apache-2.0

import java.io.ByteArrayOutputStream;
import java.io.File;
import java.io.FileInputStream;
import java.io.IOException;
import java.io.InputStream;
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
import java.nio.charset.CharacterCodingException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.SecureRandom;
import java.time.Duration;
import java.time.temporal.ChronoUnit;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.Collections;
import java.util.Comparator;
import java.util.Deque;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.OptionalLong;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentLinkedDeque;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import java.util.zip.CRC32;
import javax.crypto.Mac;
import javax.crypto.spec.SecretKeySpec;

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
 * <p>The item methods, {@code getItem} to {@code decrement}, need record format 2. They take keys of up to 250 bytes
 * and values of up to 59,000; a key of up to 32 bytes is the same as for {@code get} and {@code put}. Conditional
 * writes, {@code touch} and counters always fail on a key that {@code putWithContext} wrote.
 *
 * <p>A request without a reply is retried under the same ID, so that the cluster executes it once: first at the same
 * server, which gets through NAT, and then at the others. A client is safe to share between threads.
 *
 * <p>A host name stands for all of its addresses. After a timeout, names are resolved again on a background thread.
 * The JVM caches lookups for {@code networkaddress.cache.ttl} seconds, 30 by default, which delays that.
 *
 * <p>Every call throws a {@link VioletException} when it has no result, and a NullPointerException for null.
 */
public final class Violet implements AutoCloseable {
    public static final int KEY_BYTES_MAX = 32;
    public static final int VALUE_BYTES_MAX = 10_000;
    public static final int ITEM_KEY_BYTES_MAX = 250;
    public static final int ITEM_VALUE_BYTES_MAX = 59_000;
    /** The TTL of an item that does not expire. */
    public static final Duration NO_EXPIRY = ChronoUnit.FOREVER.getDuration();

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
    /**
     * A write is never resent later than this after its first attempt. Nodes deduplicate for 10 s, and a request can
     * spend 2 s in their queues.
     */
    private static final long RESEND_AGE_MS_MAX = 7_600;
    /** The shortest time between two rounds of host name lookups. */
    private static final long REFRESH_INTERVAL_MS = 1_000;
    /** A long list is refreshed less often: at most 20 entries per second. */
    private static final long REFRESH_INTERVAL_PER_HOST_MS = 50;
    /** How often a call that waits for a silent server checks for new addresses. */
    private static final long REFRESH_POLL_INTERVAL_MS = 50;
    private static final long NEVER = Long.MAX_VALUE;

    static final int PUT = 1;
    static final int GET = 2;
    static final int REMOVE = 3;
    static final int PUT_WITH_CONTEXT = 0x25;
    static final int GET_SIBLINGS = 0x26;
    static final int BATCH = 0x29;
    static final int ITEM = 0x2b;
    private static final int CONTEXT_BYTES_MAX = 1_000;
    private static final int ID_BYTES = 16;
    private static final int DATAGRAM_BYTES_MAX = 65_507;

    /** Servers take no more requests in one batch. */
    private static final int BATCH_REQUESTS_MAX = 64;
    /** The limit of servers on a batch, and on all parts of its reply together. */
    private static final int BATCH_BYTES_MAX = 59_000;
    /** Servers do not split replies into smaller datagrams. */
    private static final int BATCH_BYTES_MIN = 512;
    /** Fits the smallest IPv6 MTU, so it needs no IP fragments. */
    private static final int NETWORK_DATAGRAM_BYTES = 1_232;
    /** Below macOS's default limit of 9,216 bytes. */
    private static final int LOOPBACK_DATAGRAM_BYTES = 8_192;
    /** The most that a batch adds to its entries. */
    private static final int BATCH_OVERHEAD_BYTES = 37;
    /** The most that an entry of a batch reply adds to its value. */
    private static final int REPLY_OVERHEAD_BYTES = 49;
    /** How long to avoid batches after a server answered only single requests. It may just have been starting. */
    private static final long BATCH_RETRY_INTERVAL_MS = 10_000;

    private static final int SOCKET_BUFFER_BYTES = 1 << 20;
    private static final int WINDOW_BYTES_MIN = 32 << 10;
    /** The largest congestion window. It fits a node's receive buffer at Linux's default limit. */
    private static final int WINDOW_BYTES_MAX = 128 << 10;
    /** About what the kernel charges a socket buffer per datagram, beyond the payload. */
    private static final int DATAGRAM_OVERHEAD_BYTES = 1_024;
    /** Unanswered datagrams of one call. Course servers have short queues. */
    private static final int FLIGHTS_MAX = 64;
    /** Unanswered requests of one call until a batch is answered. All may have to be resent alone in time. */
    private static final int FIRST_PENDING_MAX = 256;
    private static final int PENDING_MAX = 1_024;
    /** The lag in a session ID has 16 bits. */
    private static final int LAG_MAX = 0xffff;
    /** Datagrams that are read before overdue timers run, so that a flood cannot block them. */
    private static final int DRAIN_MAX = 1_024;

    private static final byte[] SPLIT_MAGIC = {(byte) 0xf5, 'V', 'B', 't', 'c', 'h'};
    private static final byte[] SEAL_MAGIC = {(byte) 0xf5, 'V', 'A', 'u', 't', 'h', 6};
    private static final int SEAL_BYTES = 49;
    private static final int COOKIE_BYTES = 16;
    /** Half the time for which a node accepts a cookie. */
    private static final long COOKIE_USED_FOR_MS = 60_000;
    /** Immediate resends of one attempt with a new cookie. */
    private static final int CHALLENGES_MAX = 3;
    private static final int CLIENT_KEY_BYTES_MIN = 16;
    private static final int CLIENT_KEY_BYTES_MAX = 4_096;
    private static final int SOURCE_UNVERIFIED = 0x30;
    private static final int CLIENT_KEY_REQUIRED = 0x31;
    /** The status codes of access control. */
    private static final Map<Integer, String> REFUSALS = Map.of(
        SOURCE_UNVERIFIED, "the source address is not verified (verify-source)",
        CLIENT_KEY_REQUIRED, "the client key is required (client-key-file)",
        0x32, "the cluster key is required (admin-commands=key)",
        0x33, "the source address is not in allow-clients",
        0x34, "wrong client key",
        0x35, "wrong cluster key",
        0x36, "the command is disabled (admin-commands=off, or WIPEOUT in strict mode)");

    private static final SecureRandom RANDOM = new SecureRandom();
    private static final long START = System.nanoTime();

    /** Not private, for tests. A lookup replaces the list, and never changes it in place. */
    volatile List<Server> servers;
    private final List<Host> hosts;
    private final boolean hasNames;
    private final Resolver resolver;
    /** When the next round of lookups may start; never while one is running. */
    private final AtomicLong refreshFromMs = new AtomicLong();
    private final long[] waitsMs;
    private final long deadlineMs;
    private final int datagramBytes;
    private final byte[] clientKey;
    /** Addresses of servers that did not reply, and until when they are asked after the others. */
    private final Map<SocketAddress, Long> silent = new ConcurrentHashMap<>();
    /** Each call takes a channel and puts it back, so threads do not wait for each other. */
    private final ConcurrentLinkedDeque<Channel> idle = new ConcurrentLinkedDeque<>();
    /** When batches may be tried next; never if the servers reject them. */
    private final AtomicLong batchesFromMs = new AtomicLong();
    /** Tests lower it. */
    long resendAgeMsMax = RESEND_AGE_MS_MAX;
    private volatile boolean isClosed;

    /**
     * A client of these servers: the path of a file with a HOST:PORT a line, as {@code violet cluster} writes it, or
     * "HOST:PORT,HOST:PORT". A host without an address is left out, with a warning in the log.
     *
     * @param waits how long a reply is awaited after each attempt; if there are none, 6.45 s in five attempts
     * @throws ServersException if there are no servers, or one is badly written
     */
    public Violet(String servers, Duration... waits) {
        this(servers, new Options().waits(waits));
    }

    /** A client of these servers, each a HOST:PORT. */
    public Violet(Collection<String> servers, Duration... waits) {
        this(servers, new Options().waits(waits));
    }

    /** As {@link #Violet(String, Duration...)}, with more options. */
    public Violet(String servers, Options options) {
        this(options, Servers.find(servers, options.resolver, Violet::warn));
    }

    /** As {@link #Violet(Collection, Duration...)}, with more options. */
    public Violet(Collection<String> servers, Options options) {
        this(options, Servers.find(servers, options.resolver, Violet::warn));
    }

    private Violet(Options options, List<Host> hosts) {
        this.hosts = hosts;
        servers = Host.serversOf(hosts);
        hasNames = hosts.stream().anyMatch(Host::isName);
        resolver = options.resolver;
        waitsMs = options.waitsMs;
        deadlineMs = options.deadlineMs;
        datagramBytes = options.datagramBytes;
        clientKey = options.clientKey;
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

    /** As {@link #getMany(String...)}. */
    public List<Optional<byte[]>> getMany(Collection<String> keys) {
        return getMany(keys.toArray(new String[0]));
    }

    /**
     * Stores many values under their keys. Each value is a {@code byte[]} or a {@code String}; type erasure rules out
     * an overload for each.
     *
     * @throws IllegalArgumentException if a value has another type; nothing was sent
     * @throws SomeFailedException if some were not stored
     */
    public void putMany(Map<String, ?> values) {
        List<Request> requests = new ArrayList<>();
        values.forEach((key, value) -> {
            if (!(value instanceof byte[] || value instanceof String)) {
                throw new IllegalArgumentException("values are byte[] or String, not " + value.getClass().getName());
            }
            requests.add(new Request(PUT, utf8(key), value instanceof String ? utf8((String) value) : (byte[]) value));
        });
        askMany(requests, Violet::succeed);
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
        askMany(requests, Violet::succeed);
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

    /** As {@link #removeMany(String...)}. */
    public List<Boolean> removeMany(Collection<String> keys) {
        return removeMany(keys.toArray(new String[0]));
    }

    /** Returns a value with its flags, token and remaining TTL; empty if the key does not exist. */
    public Optional<Item> getItem(String key) {
        return getItem(utf8(key));
    }

    /** As {@link #getItem(String)}. */
    public Optional<Item> getItem(byte[] key) {
        Reply reply = ask(new ItemCommand(Verb.GET).request(key));
        return wasThere(reply) ? Optional.of(new Item(reply)) : Optional.empty();
    }

    /** Stores an item, such as {@code Value.of("text").ttl(Duration.ofMinutes(5))}, and returns its token. */
    public long set(String key, Value value) {
        return set(utf8(key), value);
    }

    /** As {@link #set(String, Value)}. */
    public long set(byte[] key, Value value) {
        return new Item(ask(new ItemCommand(Verb.SET).value(value).request(key))).token;
    }

    /** Stores an item unless the key exists. Returns its token; empty if nothing was stored. */
    public OptionalLong add(String key, Value value) {
        return add(utf8(key), value);
    }

    /** As {@link #add(String, Value)}. */
    public OptionalLong add(byte[] key, Value value) {
        Reply reply = ask(new ItemCommand(Verb.ADD).value(value).request(key));
        return reply.status == Status.CONFLICT ? OptionalLong.empty() : OptionalLong.of(new Item(reply).token);
    }

    /** Stores an item if the key exists. Returns its token; empty if nothing was stored. */
    public OptionalLong replace(String key, Value value) {
        return replace(utf8(key), value);
    }

    /** As {@link #replace(String, Value)}. */
    public OptionalLong replace(byte[] key, Value value) {
        Reply reply = ask(new ItemCommand(Verb.REPLACE).value(value).request(key));
        return wasThere(reply) ? OptionalLong.of(new Item(reply).token) : OptionalLong.empty();
    }

    /** Stores an item if the key still has this token. Returns the new token; empty if nothing was stored. */
    public OptionalLong compareAndSet(String key, Value value, long token) {
        return compareAndSet(utf8(key), value, token);
    }

    /** As {@link #compareAndSet(String, Value, long)}. */
    public OptionalLong compareAndSet(byte[] key, Value value, long token) {
        Reply reply = ask(new ItemCommand(Verb.SET).value(value).token(token).request(key));
        return hasMatched(reply) ? OptionalLong.of(new Item(reply).token) : OptionalLong.empty();
    }

    /** Removes an item. Returns whether it was there. */
    public boolean removeItem(String key) {
        return removeItem(utf8(key));
    }

    /** As {@link #removeItem(String)}. */
    public boolean removeItem(byte[] key) {
        return wasThere(ask(new ItemCommand(Verb.REMOVE).request(key)));
    }

    /** Removes an item if it still has this token. Returns whether it was removed. */
    public boolean removeItem(String key, long token) {
        return removeItem(utf8(key), token);
    }

    /** As {@link #removeItem(String, long)}. */
    public boolean removeItem(byte[] key, long token) {
        return hasMatched(ask(new ItemCommand(Verb.REMOVE).token(token).request(key)));
    }

    /** Gives an item a new TTL, or {@link #NO_EXPIRY}, and keeps its token. Returns whether it exists. */
    public boolean touch(String key, Duration ttl) {
        return touch(utf8(key), ttl);
    }

    /** As {@link #touch(String, Duration)}. */
    public boolean touch(byte[] key, Duration ttl) {
        return wasThere(ask(new ItemCommand(Verb.TOUCH).ttl(ttl).request(key)));
    }

    /**
     * Adds to a decimal number, modulo 2^64. Returns the result, which is unsigned; empty if the key does not exist.
     *
     * @throws IllegalArgumentException if the delta is negative
     * @throws RefusedException with {@link Status#CONFLICT} if the value is not a number
     * @throws NumberLostException if the counter was changed, but the result was lost
     */
    public OptionalLong increment(String key, long delta) {
        return increment(utf8(key), delta);
    }

    /** As {@link #increment(String, long)}. */
    public OptionalLong increment(byte[] key, long delta) {
        Reply reply = ask(new ItemCommand(Verb.INCREMENT).delta(delta).request(key));
        return wasThere(reply) ? OptionalLong.of(number(reply)) : OptionalLong.empty();
    }

    /**
     * As {@link #increment(String, long)}, but a missing key is created with the initial value and the TTL (or
     * {@link #NO_EXPIRY}), and the delta is not applied. An existing key keeps its expiry.
     */
    public long increment(String key, long delta, long initial, Duration ttl) {
        return increment(utf8(key), delta, initial, ttl);
    }

    /** As {@link #increment(String, long, long, Duration)}. */
    public long increment(byte[] key, long delta, long initial, Duration ttl) {
        return number(ask(new ItemCommand(Verb.INCREMENT).delta(delta).initial(initial).ttl(ttl).request(key)));
    }

    /** As {@link #increment(String, long)}, but subtracts, and stops at 0. */
    public OptionalLong decrement(String key, long delta) {
        return decrement(utf8(key), delta);
    }

    /** As {@link #decrement(String, long)}. */
    public OptionalLong decrement(byte[] key, long delta) {
        Reply reply = ask(new ItemCommand(Verb.DECREMENT).delta(delta).request(key));
        return wasThere(reply) ? OptionalLong.of(number(reply)) : OptionalLong.empty();
    }

    /** As {@link #increment(String, long, long, Duration)}, but subtracts, and stops at 0. */
    public long decrement(String key, long delta, long initial, Duration ttl) {
        return decrement(utf8(key), delta, initial, ttl);
    }

    /** As {@link #decrement(String, long, long, Duration)}. */
    public long decrement(byte[] key, long delta, long initial, Duration ttl) {
        return number(ask(new ItemCommand(Verb.DECREMENT).delta(delta).initial(initial).ttl(ttl).request(key)));
    }

    /** Returns the concurrent values of a key, which are none if it does not exist, and their context. */
    public Siblings getSiblings(String key) {
        return getSiblings(utf8(key));
    }

    /** As {@link #getSiblings(String)}. */
    public Siblings getSiblings(byte[] key) {
        Reply reply = ask(new Request(GET_SIBLINGS, key, null));
        return wasThere(reply) ? Siblings.of(reply) : new Siblings(List.of(), new byte[0]);
    }

    /**
     * Replaces the values that the context covers, and keeps the others as siblings. An empty context covers none. The
     * value and the context together have at most 9,998 bytes.
     *
     * @return a context for this write alone, which may be empty after a retry
     */
    public byte[] putWithContext(String key, byte[] value, byte[] context) {
        return putWithContext(utf8(key), value, context);
    }

    /** As {@link #putWithContext(String, byte[], byte[])}. */
    public byte[] putWithContext(byte[] key, byte[] value, byte[] context) {
        checkLength("context", context, CONTEXT_BYTES_MAX);
        checkLength("value", value, VALUE_BYTES_MAX - 2 - context.length);
        ByteBuffer field = littleEndian(new byte[2 + context.length + value.length]);
        field.putShort((short) context.length).put(context).put(value);
        Reply reply = ask(new Request(PUT_WITH_CONTEXT, key, field.array()));
        succeed(reply);
        return reply.value.length == 0 ? new byte[0] : Siblings.of(reply).context;
    }

    /** Closes the sockets. A closed client throws an IllegalStateException when it is asked. */
    @Override
    public void close() {
        isClosed = true;
        for (Channel channel = idle.poll(); channel != null; channel = idle.poll()) {
            channel.socket.close();
        }
    }

    /** The command line: {@code java Violet.java --servers LIST get KEY}. */
    public static void main(String[] arguments) {
        System.exit(CommandLine.run(arguments));
    }

    /** The settings of a client, which copies them when it is created. */
    public static final class Options {
        private long[] waitsMs = WAITS_MS;
        private long deadlineMs = NEVER;
        private int datagramBytes;
        private byte[] clientKey;
        /** Tests replace it. */
        Resolver resolver = InetAddress::getAllByName;

        /** The defaults. */
        public Options() {}

        /** How long a reply is awaited after each attempt; if there are none, 6.45 s in five attempts. */
        public Options waits(Duration... waits) {
            waitsMs = waits.length == 0 ? WAITS_MS : Arrays.stream(waits).mapToLong(Options::millis).toArray();
            return this;
        }

        /** A hard limit on each call, including failover, overload pauses and all keys of a multi-key call. */
        public Options deadline(Duration limit) {
            if (limit.isNegative() || limit.isZero()) {
                throw new IllegalArgumentException("the deadline is " + limit + "; it must be positive");
            }
            deadlineMs = Math.max(1, millis(limit));
            return this;
        }

        /** Limits batches and their replies. The default is 1,232, which needs no IP fragments; 8,192 on loopback. */
        public Options datagramBytes(int bytes) {
            if (bytes < BATCH_BYTES_MIN || BATCH_BYTES_MAX < bytes) {
                throw new IllegalArgumentException(
                    "datagramBytes is " + bytes + "; allowed: " + BATCH_BYTES_MIN + " to " + BATCH_BYTES_MAX);
            }
            datagramBytes = bytes;
            return this;
        }

        /**
         * The key for nodes that have a client-key-file.
         *
         * @throws ClientKeyException if the file cannot be read, or the key is too short or too long
         */
        public Options clientKeyFile(Path path) {
            try {
                return clientKey(read(path.toString(), 2 * CLIENT_KEY_BYTES_MAX), path + ": ");
            } catch (IOException error) {
                throw new ClientKeyException("cannot read client key " + path + ": " + reason(error), error);
            }
        }

        /** As {@link #clientKeyFile}, from the contents of the file. */
        public Options clientKey(byte[] contents) {
            return clientKey(contents, "");
        }

        /** A UTF-8 byte order mark and trailing whitespace are no part of a key. */
        private Options clientKey(byte[] contents, String place) {
            int start = startsWith(contents, utf8("\ufeff")) ? 3 : 0;
            int end = contents.length;
            while (start < end && 0 <= " \t\n\f\r".indexOf(contents[end - 1])) {
                end--;
            }
            if (end - start < CLIENT_KEY_BYTES_MIN || CLIENT_KEY_BYTES_MAX < end - start) {
                throw new ClientKeyException(place + "the client key has " + (end - start) + " bytes; allowed: "
                    + CLIENT_KEY_BYTES_MIN + " to " + CLIENT_KEY_BYTES_MAX, null);
            }
            clientKey = Arrays.copyOfRange(contents, start, end);
            return this;
        }

        /** Capped at 24 days, so that sums cannot overflow. */
        private static long millis(Duration duration) {
            return duration.compareTo(Duration.ofDays(24)) < 0 ? duration.toMillis() : Integer.MAX_VALUE;
        }
    }

    /** A value to store as an item. It has no expiry and flags 0 unless they are given; each method returns a copy. */
    public static final class Value {
        private final byte[] bytes;
        private final Duration ttl;
        private final int flags;

        private Value(byte[] bytes, Duration ttl, int flags) {
            this.bytes = Objects.requireNonNull(bytes);
            this.ttl = Objects.requireNonNull(ttl);
            this.flags = flags;
        }

        /** These bytes, which are not copied. */
        public static Value of(byte[] bytes) {
            return new Value(bytes, NO_EXPIRY, 0);
        }

        /** This text as UTF-8. */
        public static Value of(String text) {
            return of(utf8(text));
        }

        /** The item expires this long after the write. */
        public Value ttl(Duration ttl) {
            return new Value(bytes, ttl, flags);
        }

        /** 32 bits that are stored with the value, as in memcached. */
        public Value flags(int flags) {
            return new Value(bytes, ttl, flags);
        }
    }

    /** A stored value and its metadata. */
    public static final class Item {
        private static final int HEAD_BYTES = 20;
        private final long token;
        private final long ttlMs;
        private final int flags;
        private final byte[] value;

        private Item(Reply reply) {
            succeed(reply);
            if (reply.value.length < HEAD_BYTES) {
                throw malformed(reply);
            }
            ByteBuffer field = littleEndian(reply.value);
            token = field.getLong();
            ttlMs = field.getLong();
            flags = field.getInt();
            value = take(field, field.remaining());
        }

        /** The stored bytes. */
        public byte[] value() {
            return value;
        }

        /** The flags that were stored with the value. */
        public int flags() {
            return flags;
        }

        /** Identifies this value for a conditional write. Each new value gets a new token. */
        public long token() {
            return token;
        }

        /** The time left; empty if the item does not expire. */
        public Optional<Duration> ttl() {
            // The field is unsigned.
            return ttlMs == 0 ? Optional.empty() : Optional.of(Duration.ofMillis(ttlMs < 0 ? Long.MAX_VALUE : ttlMs));
        }
    }

    /** The concurrent values of a key. */
    public static final class Siblings {
        private final List<byte[]> values;
        private final byte[] context;

        private Siblings(List<byte[]> values, byte[] context) {
            this.values = values;
            this.context = context;
        }

        private static Siblings of(Reply reply) {
            ByteBuffer field = littleEndian(reply.value);
            try {
                byte[] context = take(field, field.getShort() & 0xffff);
                List<byte[]> values = new ArrayList<>();
                for (int count = field.get() & 0xff; 0 < count; count--) {
                    int length = field.getShort() & 0xffff;
                    // The version, which this client does not use.
                    field.getInt();
                    values.add(take(field, length));
                }
                return new Siblings(List.copyOf(values), context);
            } catch (BufferUnderflowException truncated) {
                throw malformed(reply);
            }
        }

        /** The values, newest first. */
        public List<byte[]> values() {
            return values;
        }

        /** The context with which a write replaces these values. */
        public byte[] context() {
            return context;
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
            super(shown(message), cause);
        }
    }

    /** The client key cannot be read, or is too short or too long. */
    public static final class ClientKeyException extends VioletException {
        private static final long serialVersionUID = 1;

        ClientKeyException(String message, Throwable cause) {
            super(shown(message), cause);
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

    /** A counter was changed, but its new value was lost. Repeating the call would count twice. */
    public static final class NumberLostException extends VioletException {
        private static final long serialVersionUID = 1;

        NumberLostException(String server) {
            super(server + " applied the change, but the counter's new value was lost", null);
        }
    }

    /** A server answered with an error. */
    public static final class RefusedException extends VioletException {
        private static final long serialVersionUID = 1;
        private final int code;

        RefusedException(String server, int code) {
            super(server + " answered: " + REFUSALS.getOrDefault(code, Status.name(code)), null);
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
        /** The stored item does not allow the command. */
        public static final int CONFLICT = 0x40;
        /** The cluster has not activated record format 2, which items need. */
        public static final int NOT_ACTIVATED = 0x41;

        private static final String[] NAMES = {
            "success", "no such key", "out of space", "overload", "internal failure", "unknown command",
            "invalid key", "invalid value",
        };

        private Status() {}

        static String name(int code) {
            if (code == MALFORMED) {
                return "malformed";
            }
            if (code == CONFLICT) {
                return "conflict: the key has siblings, or a counter's value is not a number";
            }
            if (code == NOT_ACTIVATED) {
                return "record format 2 is not active; run `violet-client activate`, or set format=2";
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

    private static boolean succeed(Reply reply) {
        if (reply.status != Status.SUCCESS) {
            throw new RefusedException(reply.server, reply.status);
        }
        return true;
    }

    private static boolean wasThere(Reply reply) {
        return reply.status != Status.NO_SUCH_KEY && succeed(reply);
    }

    private static Optional<byte[]> value(Reply reply) {
        return wasThere(reply) ? Optional.of(reply.value) : Optional.empty();
    }

    private static boolean hasMatched(Reply reply) {
        return reply.status != Status.CONFLICT && wasThere(reply);
    }

    private static long number(Reply reply) {
        succeed(reply);
        byte[] digits = reply.value.length == 0 ? reply.value : new Item(reply).value;
        if (digits.length == 0) {
            throw new NumberLostException(reply.server);
        }
        try {
            return Long.parseUnsignedLong(new String(digits, StandardCharsets.US_ASCII));
        } catch (NumberFormatException notDecimal) {
            throw malformed(reply);
        }
    }

    private static VioletException malformed(Reply reply) {
        return new VioletException(reply.server + " sent a malformed reply", null);
    }

    private static void checkKey(byte[] key, int bytesMax) {
        if (key.length < 1 || bytesMax < key.length) {
            throw new LengthException("the key has " + key.length + " bytes; 1 to " + bytesMax + " are allowed");
        }
    }

    private static void checkLength(String what, byte[] bytes, int bytesMax) {
        if (bytesMax < bytes.length) {
            String allowed = "at most " + bytesMax + " are allowed";
            throw new LengthException("the " + what + " has " + bytes.length + " bytes; " + allowed);
        }
    }

    private static ByteBuffer littleEndian(byte[] bytes) {
        return ByteBuffer.wrap(bytes).order(ByteOrder.LITTLE_ENDIAN);
    }

    private static byte[] take(ByteBuffer buffer, int length) {
        byte[] bytes = new byte[length];
        buffer.get(bytes);
        return bytes;
    }

    private Reply ask(Request request) {
        run(List.of(request));
        return request.result();
    }

    private <T> List<T> askMany(List<Request> requests, Function<Reply, T> conclude) {
        if (!requests.isEmpty()) {
            run(requests);
        }
        List<T> results = new ArrayList<>();
        TreeMap<Integer, VioletException> errors = new TreeMap<>();
        for (Request request : requests) {
            try {
                results.add(conclude.apply(request.result()));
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

    /** Starts a round of lookups, unless one is running or the last began too recently. Returns its thread, or null. */
    Thread refresh(long now) {
        long from = refreshFromMs.get();
        if (now < from || !refreshFromMs.compareAndSet(from, NEVER)) {
            return null;
        }
        long next = now + Math.max(REFRESH_INTERVAL_MS, REFRESH_INTERVAL_PER_HOST_MS * hosts.size());
        Thread lookup = new Thread(() -> {
            try {
                resolveAgain();
            } finally {
                refreshFromMs.set(next);
            }
        }, "violet-lookup");
        lookup.setDaemon(true);
        try {
            lookup.start();
        } catch (OutOfMemoryError noThread) {
            // The next round tries again.
            refreshFromMs.set(next);
        }
        return lookup;
    }

    private void resolveAgain() {
        for (Host host : hosts) {
            try {
                if (host.isName()) {
                    host.lookUp(resolver);
                }
            } catch (UnknownHostException failed) {
                // The name keeps its addresses.
            }
        }
        List<Server> found = Host.serversOf(hosts);
        if (!addresses(found).equals(addresses(servers))) {
            servers = found;
        }
    }

    private static Set<SocketAddress> addresses(List<Server> servers) {
        return servers.stream().map(server -> server.address).collect(Collectors.toSet());
    }

    /** Gives each request its reply or an error. */
    private void run(List<Request> requests) {
        if (isClosed) {
            throw new IllegalStateException("the client is closed");
        }
        Channel channel = idle.poll();
        try {
            channel = channel == null ? new Channel(clientKey) : channel;
            new Call(channel, requests).run();
        } catch (IOException error) {
            throw new VioletException("cannot open a socket: " + error.getMessage(), error);
        } finally {
            if (channel != null) {
                idle.push(channel);
            }
            if (isClosed) {
                close();
            }
        }
    }

    private static boolean startsWith(byte[] bytes, byte[] prefix) {
        return prefix.length <= bytes.length && Arrays.equals(bytes, 0, prefix.length, prefix, 0, prefix.length);
    }

    /** Reads a file of limited size; "-" is standard input. */
    private static byte[] read(String path, int bytesMax) throws IOException {
        try (InputStream file = path.equals("-") ? null : new FileInputStream(path)) {
            byte[] bytes = (file == null ? System.in : file).readNBytes(bytesMax + 1);
            if (bytesMax < bytes.length) {
                throw new IOException("exceeds the size limit of " + (bytesMax >> 10) + " KiB");
            }
            return bytes;
        }
    }

    /** The message of a file error without the path, which Java writes as "PATH (REASON)". */
    private static String reason(IOException error) {
        return String.valueOf(error.getMessage()).replaceFirst("(?s).* \\((.*)\\)$", "$1");
    }

    /** Escapes the characters that would control a terminal. */
    private static String shown(String text) {
        StringBuilder shown = new StringBuilder();
        for (char one : text.toCharArray()) {
            boolean isBidirectional = 0x202a <= one && one <= 0x202e || 0x2066 <= one && one <= 0x2069;
            boolean isControl = Character.isISOControl(one) || isBidirectional;
            shown.append(isControl ? "\\u{" + Integer.toHexString(one) + "}" : String.valueOf(one));
        }
        return shown.toString();
    }

    private static void warn(String text) {
        System.getLogger(Violet.class.getName()).log(System.Logger.Level.WARNING, text);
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

    /** A socket with its session and its cookies. One call uses it at a time, so no counter is shared. */
    private static final class Channel {
        /** It is not connected, because any member may reply. */
        final DatagramSocket socket = new DatagramSocket();
        final byte[] buffer = new byte[DATAGRAM_BYTES_MAX];
        final Session session = new Session();
        final Map<SocketAddress, Grant> grants = new HashMap<>();
        final int windowBytes;
        private final Mac clientKey;

        Channel(byte[] clientKey) throws IOException {
            this.clientKey = clientKey == null ? null : Wire.mac(clientKey);
            try {
                socket.setReceiveBufferSize(SOCKET_BUFFER_BYTES);
                socket.setSendBufferSize(SOCKET_BUFFER_BYTES);
            } catch (IOException refused) {
                // Some systems refuse a size that Linux would cap.
                socket.setReceiveBufferSize(DATAGRAM_BYTES_MAX);
                socket.setSendBufferSize(DATAGRAM_BYTES_MAX);
            }
            // The kernel's bookkeeping also takes room. On Linux, Java reports only half of the buffer.
            windowBytes = Math.min(socket.getReceiveBufferSize() / 2, WINDOW_BYTES_MAX);
        }

        /** Sends a datagram, sealed if the server has issued a cookie. */
        void send(byte[] datagram, Server server, long now) throws IOException {
            Grant grant = grants.get(server.address);
            if (grant != null && now - grant.receivedAtMs < COOKIE_USED_FOR_MS) {
                int ageMs = (int) (now - grant.receivedAtMs);
                datagram = Wire.seal(grant.key, ++grant.counter, ageMs, grant.cookie, datagram);
            }
            socket.send(new DatagramPacket(datagram, datagram.length, server.address));
        }

        /** Keeps the cookie of a refusal if this client has the proof that it asks for. Returns whether to resend. */
        boolean accept(Reply refusal, Server server, long now) {
            Mac key = refusal.status == CLIENT_KEY_REQUIRED ? clientKey : null;
            if (refusal.value.length != COOKIE_BYTES || key == null && refusal.status != SOURCE_UNVERIFIED) {
                grants.remove(server.address);
                return false;
            }
            Grant grant = grants.get(server.address);
            // A duplicated refusal must not reset the counter.
            if (grant == null || !Arrays.equals(grant.cookie, refusal.value)) {
                grants.put(server.address, new Grant(refusal.value, key, now));
            }
            return true;
        }
    }

    /** A node's cookie, and the key to seal with if the node asked for one. */
    private static final class Grant {
        final byte[] cookie;
        final Mac key;
        final long receivedAtMs;
        int counter;

        Grant(byte[] cookie, Mac key, long receivedAtMs) {
            this.cookie = cookie;
            this.key = key;
            this.receivedAtMs = receivedAtMs;
        }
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

    /** What an item command does, in the order of the codes. */
    private enum Verb { GET, SET, ADD, REPLACE, APPEND, PREPEND, REMOVE, TOUCH, INCREMENT, DECREMENT }

    /** Checks the arguments of an item command and builds its request. */
    private static final class ItemCommand {
        private static final int HEAD_BYTES = 39;
        private static final int HAS_INITIAL = 1;
        private static final int HAS_TTL = 2;
        /** 1,000 years. */
        private static final Duration TTL_MAX = Duration.ofDays(365_000);

        private final Verb verb;
        private byte[] bytes = {};
        private int options;
        private int flags;
        private long ttlMs;
        private long token;
        private long delta;
        private long initial;

        ItemCommand(Verb verb) {
            this.verb = verb;
        }

        ItemCommand value(Value value) {
            checkLength("value", value.bytes, ITEM_VALUE_BYTES_MAX);
            bytes = value.bytes;
            flags = value.flags;
            return ttl(value.ttl);
        }

        ItemCommand ttl(Duration ttl) {
            if (ttl.equals(NO_EXPIRY)) {
                return this;
            }
            if (ttl.isNegative() || ttl.isZero() || 0 < ttl.compareTo(TTL_MAX)) {
                throw new IllegalArgumentException(
                    "the TTL is " + ttl + "; it must be positive and at most 365000 days, or NO_EXPIRY");
            }
            options |= HAS_TTL;
            ttlMs = Math.max(1, ttl.toMillis());
            return this;
        }

        ItemCommand token(long token) {
            // On the wire, 0 would make the write unconditional.
            if (token == 0) {
                throw new IllegalArgumentException("the token is 0, which no item has");
            }
            this.token = token;
            return this;
        }

        ItemCommand delta(long delta) {
            this.delta = notNegative("delta", delta);
            return this;
        }

        ItemCommand initial(long initial) {
            options |= HAS_INITIAL;
            this.initial = notNegative("initial value", initial);
            return this;
        }

        Request request(byte[] key) {
            checkKey(key, ITEM_KEY_BYTES_MAX);
            ByteBuffer field = littleEndian(new byte[HEAD_BYTES + key.length + bytes.length]);
            field.put((byte) verb.ordinal()).put((byte) options).put((byte) key.length).putInt(flags);
            field.putLong(ttlMs).putLong(token).putLong(delta).putLong(initial).put(key).put(bytes);
            return new Request(key, field.array(), verb);
        }

        /** The server would read a negative number as a very large one. */
        private static long notNegative(String name, long number) {
            if (number < 0) {
                throw new IllegalArgumentException("the " + name + " is " + number + "; it must not be negative");
            }
            return number;
        }
    }

    /** A request for one key. It keeps its ID in and out of batches, so that it is executed once. */
    private static final class Request {
        final byte[] key;
        final byte[] payload;
        final boolean isWrite;
        /** Only Violet has this command. */
        final boolean isExtension;
        ByteBuffer id;
        byte[] datagram;
        Reply reply;
        VioletException error;
        /** The next write of the same key, which waits for this one. */
        Request successor;
        Flight flight;
        /** The servers in the order in which they are tried. */
        List<Server> servers;
        int turn;
        /** Timeouts since it was first sent alone, or since the last overload pause. */
        int timeouts;
        int sent;
        int pauses;
        long sendByMs = NEVER;
        boolean isAlone;
        /** It is a write with an attempt that timed out. */
        boolean mayHaveExecuted;
        boolean wasInSilentBatch;
        /** It was resent early because the server list changed. */
        boolean wasRedirected;

        Request(int command, byte[] key, byte[] value) {
            checkKey(key, KEY_BYTES_MAX);
            if (value != null) {
                checkLength("value", value, VALUE_BYTES_MAX);
            }
            this.key = key;
            isWrite = command != GET && command != GET_SIBLINGS;
            isExtension = REMOVE < command;
            payload = Wire.payload(command, key, value);
        }

        /** An item command, whose key is inside the value field. */
        Request(byte[] key, byte[] field, Verb verb) {
            this.key = key;
            isWrite = verb != Verb.GET;
            isExtension = true;
            payload = Wire.payload(ITEM, null, field);
        }

        boolean isOpen() {
            return reply == null && error == null;
        }

        Server server() {
            return servers.get(turn % servers.size());
        }

        Reply result() {
            if (error != null) {
                throw error;
            }
            return reply;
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

    /** One attempt: a datagram that awaits replies. It is a batch if it has several requests. */
    private static final class Flight {
        final ByteBuffer id;
        final byte[] datagram;
        final List<Request> requests;
        final Server server;
        final int cost;
        int unanswered;
        int challenges;
        long dueMs;

        Flight(ByteBuffer id, byte[] datagram, List<Request> requests, int cost) {
            this.id = id;
            this.datagram = datagram;
            this.requests = requests;
            this.cost = cost;
            server = requests.get(0).server();
            unanswered = requests.size();
        }

        boolean isBatch() {
            return 1 < requests.size();
        }

        List<Request> remaining() {
            return requests.stream().filter(request -> request.flight == this).collect(Collectors.toList());
        }
    }

    /**
     * Runs requests of one command through a sliding window.
     *
     * <p>A request waits in the queue, leaves in a flight, and returns to the front of the queue if that times out.
     * Replies are matched by the request's own ID, so a late one still counts.
     */
    private final class Call {
        private final Channel channel;
        private final List<Request> requests;
        private final Deque<Request> queue = new ArrayDeque<>();
        /** Requests with an ID and no answer. */
        private final Map<ByteBuffer, Request> pending = new HashMap<>();
        /** All requests with an ID, from the oldest pending one on. */
        private final Deque<Request> unacknowledged = new ArrayDeque<>();
        private final Map<ByteBuffer, Flight> flights = new LinkedHashMap<>();
        /** Requests that wait for an overloaded server, and until when. */
        private final Map<Request, Long> paused = new LinkedHashMap<>();
        /** Servers that have missed a retry as well. */
        private final Set<SocketAddress> unresponsive = new HashSet<>();
        private final long endMs = deadlineMs == NEVER ? NEVER : nowMs() + deadlineMs;
        /** The time for one batch and one retry schedule. */
        private final long patienceMs = waitsMs[0] + Arrays.stream(waitsMs).sum();
        /** The client's list as this call last saw it. */
        private List<Server> listed = servers;
        /** The list has names, and nothing was answered since the last timeout. */
        private boolean isStalled;
        private long answeredAtMs;
        /** No flight or pause ends before this. */
        private long timerMs = NEVER;
        private int unfinished;
        private int inFlightBytes;
        private int windowBytes;
        /** A decaying maximum of the size of a reply; 0 while it is unknown. */
        private int replyBytes;
        private boolean hasBatchReply;
        private String overloadedServer;
        private IOException sendError;

        Call(Channel channel, List<Request> requests) {
            this.channel = channel;
            this.requests = requests;
            unfinished = requests.size();
            windowBytes = channel.windowBytes;
            replyBytes = requests.get(0).isWrite ? REPLY_OVERHEAD_BYTES : 0;
            Map<ByteBuffer, Request> last = new HashMap<>();
            for (Request request : requests) {
                Request before = request.isWrite ? last.put(ByteBuffer.wrap(request.key), request) : null;
                if (before == null) {
                    queue.add(request);
                } else {
                    before.successor = request;
                }
            }
            answeredAtMs = nowMs();
        }

        void run() {
            while (0 < unfinished) {
                long now = nowMs();
                if (Math.min(endMs, outageAtMs()) <= now) {
                    VioletException error = endMs <= now
                        ? timedOut("no reply within the deadline of " + deadlineMs + " ms") : outage();
                    requests.stream().filter(Request::isOpen).forEach(request -> request.error = error);
                    return;
                }
                if (timerMs <= now) {
                    onTimer(now);
                }
                if (listed != servers) {
                    onNewServers();
                }
                if (isStalled) {
                    refresh(now);
                }
                transmit();
                long wakeMs = isStalled ? Math.min(endMs, now + REFRESH_POLL_INTERVAL_MS) : endMs;
                // Replies that have already arrived are read before any timer runs, in case this process was paused.
                for (int count = 0; count < DRAIN_MAX && 0 < unfinished; count++) {
                    if (!receive(Math.min(dueMs(), wakeMs)) || nowMs() < dueMs() || endMs <= nowMs()) {
                        break;
                    }
                }
            }
        }

        /** Moves pending requests to the new list. Those that wait for a removed or silent server are resent now. */
        private void onNewServers() {
            Set<SocketAddress> old = addresses(listed);
            listed = servers;
            Set<SocketAddress> current = addresses(listed);
            channel.grants.keySet().retainAll(current);
            boolean hasGained = !old.containsAll(current);
            List<Server> turns = turns();
            for (Request request : pending.values()) {
                request.servers = turns;
                request.turn = 0;
                request.wasInSilentBatch = false;
                Flight flight = request.flight;
                // Resending restarts the timer, so a list that keeps changing could prevent the timeout.
                if (flight != null && !request.wasRedirected && hasGained
                        && (!current.contains(flight.server.address) || 0 < request.timeouts)) {
                    request.wasRedirected = true;
                    requeue(List.of(request), request.isAlone);
                }
            }
        }

        /** When a multi-key call gives up. A lone request ends by itself. */
        private long outageAtMs() {
            return 1 < requests.size() ? answeredAtMs + patienceMs : NEVER;
        }

        private long dueMs() {
            return Math.min(timerMs, outageAtMs());
        }

        /** Sends queued requests while the window has room. */
        private void transmit() {
            while (!queue.isEmpty() && flights.size() < FLIGHTS_MAX && inFlightBytes < windowBytes) {
                Request first = queue.peek();
                if (!first.isOpen()) {
                    queue.poll();
                } else if (first.sendByMs < nowMs()) {
                    timeOut(first);
                } else if (first.id != null || hasRoom()) {
                    launch(select());
                } else {
                    return;
                }
            }
        }

        /** Whether a whole batch of new requests may start. Starting fewer would shrink the batches. */
        private boolean hasRoom() {
            int pendingMax = hasBatchReply ? PENDING_MAX : FIRST_PENDING_MAX;
            return BATCH_REQUESTS_MAX <= Math.min(pendingMax - pending.size(), LAG_MAX - unacknowledged.size());
        }

        /** Takes the requests for one datagram off the queue, and chooses their server. */
        private List<Request> select() {
            boolean hasRoom = hasRoom();
            long now = nowMs();
            Request first = queue.poll();
            start(first);
            first.servers = first.servers == null ? turns() : first.servers;
            for (int turn = first.turn; turn < first.turn + first.servers.size(); turn++) {
                if (!unresponsive.contains(first.servers.get(turn % first.servers.size()).address)) {
                    first.turn = turn;
                    break;
                }
            }
            List<Request> selected = new ArrayList<>(List.of(first));
            if (first.isAlone || now < batchesFromMs.get()) {
                return selected;
            }
            // The seal is always allowed for, because a refused batch is resent as it is.
            int room = datagramBytes(first.server()) - SEAL_BYTES - BATCH_OVERHEAD_BYTES - 2 - first.datagram.length;
            int repliesMax = Math.min(BATCH_BYTES_MAX, windowBytes) / Math.max(replyBytes, 1);
            while (!queue.isEmpty() && selected.size() < Math.min(BATCH_REQUESTS_MAX, repliesMax)) {
                Request request = queue.peek();
                if (!request.isOpen() || request.isAlone || request.sendByMs < now || request.id == null && !hasRoom) {
                    break;
                }
                start(request);
                room -= 2 + request.datagram.length;
                if (room < 0) {
                    break;
                }
                request.servers = first.servers;
                request.turn = first.turn;
                selected.add(queue.poll());
            }
            return selected;
        }

        private int datagramBytes(Server server) {
            boolean isLoopback = server.address.getAddress().isLoopbackAddress();
            return 0 < datagramBytes ? datagramBytes : isLoopback ? LOOPBACK_DATAGRAM_BYTES : NETWORK_DATAGRAM_BYTES;
        }

        /** Gives a request its ID, unless it has one. */
        private void start(Request request) {
            if (request.id == null) {
                identify(request, request.isWrite ? channel.session.nextId(unacknowledged.size()) : newId());
                unacknowledged.add(request);
            }
        }

        private void identify(Request request, byte[] id) {
            pending.remove(request.id);
            request.id = ByteBuffer.wrap(id);
            request.datagram = Wire.envelope(id, request.payload);
            pending.put(request.id, request);
        }

        private void launch(List<Request> selected) {
            Request first = selected.get(0);
            ByteBuffer id = first.id;
            byte[] datagram = first.datagram;
            if (1 < selected.size()) {
                id = ByteBuffer.wrap(newId()).put(SPLIT_MAGIC).putShort((short) datagramBytes(first.server())).rewind();
                datagram = Wire.envelope(id.array(), Wire.payload(BATCH, null, Wire.batch(selected)));
            }
            int expected = selected.size() * (replyBytes == 0 ? VALUE_BYTES_MAX : replyBytes);
            int cost = Math.max(datagram.length, Math.min(expected, BATCH_BYTES_MAX)) + DATAGRAM_OVERHEAD_BYTES;
            Flight flight = new Flight(id, datagram, selected, cost);
            flights.put(id, flight);
            inFlightBytes += cost;
            long now = nowMs();
            for (Request request : selected) {
                request.flight = flight;
                if (++request.sent == 1 && request.isWrite) {
                    request.sendByMs = now + resendAgeMsMax;
                }
            }
            send(flight, flight.server);
            // The previous server got the request only once. It relays the reply to a second copy, which gets through NAT.
            if (2 < first.timeouts && 0 < first.turn && 1 < first.servers.size() && first.flight == flight) {
                send(flight, first.servers.get((first.turn - 1) % first.servers.size()));
            }
            // A schedule of two attempts would otherwise never reach a second server.
            if (waitsMs.length == 2 && first.timeouts == 1 && 1 < servers.size() && first.flight == flight) {
                first.turn++;
                send(flight, first.server());
            }
        }

        /** Sends a flight's datagram unless it has a write that is too old, and starts its timer. */
        private void send(Flight flight, Server server) {
            long sendByMs = flight.requests.stream().mapToLong(request -> request.sendByMs).min().orElse(NEVER);
            long now = nowMs();
            flight.dueMs = now + waitsMs[flight.requests.get(0).timeouts];
            timerMs = Math.min(timerMs, flight.dueMs);
            try {
                if (now <= sendByMs) {
                    channel.send(flight.datagram, server, now);
                }
            } catch (IOException error) {
                // Java shows EMSGSIZE only as text: that of Unix, musl or Windows.
                if (!String.valueOf(error.getMessage()).matches("(?is).*message (too l|is larger).*")) {
                    // Treat it as packet loss: the next attempt may succeed.
                    sendError = error;
                } else if (flight.isBatch()) {
                    requeue(flight.remaining(), true);
                } else {
                    String what = "cannot send " + flight.datagram.length + " bytes to " + server.name;
                    fail(flight.requests.get(0), new VioletException(what + ": " + error.getMessage(), error));
                }
            }
        }

        /** Handles one datagram. Returns false if none arrived in time. */
        private boolean receive(long untilMs) {
            DatagramPacket packet = new DatagramPacket(channel.buffer, channel.buffer.length);
            try {
                channel.socket.setSoTimeout((int) Math.min(Math.max(1, untilMs - nowMs()), Integer.MAX_VALUE));
                channel.socket.receive(packet);
            } catch (IOException nothing) {
                // A timeout, or Windows reports an ICMP error.
                return false;
            }
            SocketAddress sender = packet.getSocketAddress();
            if (packet.getLength() == ID_BYTES + 1 && startsWith(channel.buffer, SEAL_MAGIC)) {
                // "Unknown command" from a node without access control.
                channel.grants.remove(sender);
                return true;
            }
            Reply reply = Wire.reply(packet.getData(), packet.getLength(), Servers.joined(packet));
            if (reply != null) {
                onReply(reply, sender);
            }
            return true;
        }

        private void onReply(Reply reply, SocketAddress sender) {
            Flight flight = flights.get(ByteBuffer.wrap(reply.id));
            Request request = pending.get(ByteBuffer.wrap(reply.id));
            // Any member may reply on behalf of the server that was asked.
            SocketAddress asked = flight != null && flight.isBatch() ? flight.server.address : sender;
            for (SocketAddress address : List.of(sender, asked)) {
                unresponsive.remove(address);
                // A server that needed a retry stays last. Behind NAT, this favours those that relay replies already.
                if (request == null || request.timeouts == 0) {
                    silent.remove(address);
                }
            }
            if (REFUSALS.containsKey(reply.status)) {
                if (flight != null) {
                    onRefusal(flight, reply, sender);
                }
            } else if (request != null) {
                if (request.wasInSilentBatch && request.turn == 0 && !hasBatchReply) {
                    batchesFromMs.accumulateAndGet(nowMs() + BATCH_RETRY_INTERVAL_MS, Math::max);
                }
                onAnswer(request, reply);
            } else if (startsWith(reply.id, SPLIT_MAGIC)) {
                onBatchReply(flight, reply);
            }
        }

        private void onRefusal(Flight flight, Reply refusal, SocketAddress sender) {
            // The refusal may be for an earlier attempt, and a host with several addresses may reply from another one.
            Server server = servers.stream().filter(one -> one.address.equals(sender)).findAny().orElse(flight.server);
            if (flight.challenges < CHALLENGES_MAX && channel.accept(refusal, server, nowMs())) {
                flight.challenges++;
                send(flight, server);
            } else {
                flight.remaining().forEach(request -> onAnswer(request, refusal));
            }
        }

        /** Handles a batch reply, or one part of it. The flight is null if it has timed out. */
        private void onBatchReply(Flight flight, Reply whole) {
            Map<Integer, byte[]> entries = whole.status == Status.SUCCESS ? Wire.entries(whole.value) : Map.of();
            int before = unfinished;
            for (byte[] datagram : entries.values()) {
                Reply reply = Wire.reply(datagram, datagram.length, whole.server);
                Request request = reply == null ? null : pending.get(ByteBuffer.wrap(reply.id));
                if (request != null) {
                    hasBatchReply = true;
                    batchesFromMs.set(0);
                    onAnswer(request, reply);
                }
            }
            if (whole.status == Status.UNKNOWN_COMMAND) {
                batchesFromMs.set(NEVER);
            }
            if (flight != null) {
                List<Request> omitted = new ArrayList<>();
                for (int place = 0; place < flight.requests.size(); place++) {
                    Request request = flight.requests.get(place);
                    if (request.flight == flight && (entries.isEmpty() || entries.containsKey(place))) {
                        omitted.add(request);
                    }
                }
                // Without progress, another batch could loop forever.
                requeue(omitted, before == unfinished);
            }
        }

        private void onAnswer(Request request, Reply reply) {
            if (reply.status == Status.OVERLOAD) {
                onOverload(request, reply);
                return;
            }
            answeredAtMs = nowMs();
            overloadedServer = null;
            isStalled = false;
            int bytes = REPLY_OVERHEAD_BYTES + reply.value.length;
            replyBytes = Math.max(replyBytes - replyBytes / 16, bytes);
            windowBytes = Math.min(windowBytes + (request.datagram.length + bytes) / 4, channel.windowBytes);
            request.reply = reply;
            release(request);
        }

        private void onOverload(Request request, Reply reply) {
            if (request.flight == null) {
                // A retry is already scheduled.
                return;
            }
            overloadedServer = reply.server;
            int waitMs = reply.overloadWaitMs == null ? UNNAMED_WAIT_MS : reply.overloadWaitMs;
            long until = nowMs() + Math.min(waitMs, OVERLOAD_WAIT_MS_MAX);
            if (waitMs < 0 || request.pauses == OVERLOAD_ROUNDS_MAX || request.sendByMs < until) {
                fail(request, new OverloadedException(reply.server + " is overloaded"));
                return;
            }
            detach(request);
            request.pauses++;
            paused.put(request, until);
            timerMs = Math.min(timerMs, until);
        }

        private void onTimer(long now) {
            for (Request request : new ArrayList<>(paused.keySet())) {
                if (paused.get(request) <= now) {
                    onPauseEnd(request);
                }
            }
            List<Flight> expired = new ArrayList<>(flights.values());
            expired.removeIf(flight -> now < flight.dueMs);
            if (!expired.isEmpty()) {
                windowBytes = Math.min(Math.max(windowBytes / 2, WINDOW_BYTES_MIN), channel.windowBytes);
            }
            Collections.reverse(expired);
            expired.forEach(flight -> onFlightTimeout(flight, now));
            timerMs = flights.values().stream().mapToLong(flight -> flight.dueMs).min().orElse(NEVER);
            timerMs = paused.values().stream().reduce(timerMs, Math::min);
        }

        private void onPauseEnd(Request request) {
            paused.remove(request);
            request.turn++;
            request.timeouts = 0;
            // Servers other than Violet may have cached the overload reply under the old ID. An extension keeps its
            // ID, because a new one could execute it twice. So does a write that another server may have executed.
            if (!hasBatchReply && !request.isExtension && !request.mayHaveExecuted) {
                identify(request, newId());
            }
            requeue(List.of(request), true);
        }

        private void onFlightTimeout(Flight flight, long now) {
            silent.put(flight.server.address, now + SILENT_FOR_MS);
            isStalled = hasNames;
            List<Request> remaining = flight.remaining();
            requeue(remaining, true);
            remaining.forEach(request -> request.mayHaveExecuted = request.isWrite);
            if (flight.isBatch()) {
                remaining.forEach(request -> request.wasInSilentBatch = true);
                return;
            }
            Request request = remaining.get(0);
            if (++request.timeouts == waitsMs.length || request.sendByMs < now) {
                timeOut(request);
            } else if (1 < request.timeouts) {
                // The first retry went to the same server, which then relays the reply itself: that gets through NAT.
                unresponsive.add(flight.server.address);
                request.turn++;
            }
        }

        private void requeue(List<Request> some, boolean isAlone) {
            for (int place = some.size() - 1; 0 <= place; place--) {
                Request request = some.get(place);
                detach(request);
                request.isAlone = isAlone;
                queue.push(request);
            }
        }

        /** Takes a request out of its flight. The last one ends the flight. */
        private void detach(Request request) {
            Flight flight = request.flight;
            request.flight = null;
            if (flight != null && --flight.unanswered == 0) {
                flights.remove(flight.id);
                inFlightBytes -= flight.cost;
            }
        }

        private void timeOut(Request request) {
            String asked =
                request.servers.stream().limit(request.turn + 1).map(one -> one.name).collect(Collectors.joining(", "));
            String times = request.sent == 1 ? "1 attempt" : request.sent + " attempts";
            fail(request, timedOut("no reply from " + asked + " after " + times));
        }

        private void fail(Request request, VioletException error) {
            request.error = error;
            release(request);
        }

        /** Forgets a finished request, and queues the write that waited for it. */
        private void release(Request request) {
            detach(request);
            paused.remove(request);
            pending.remove(request.id);
            request.datagram = null;
            unfinished--;
            while (!unacknowledged.isEmpty() && !unacknowledged.peek().isOpen()) {
                unacknowledged.poll();
            }
            if (request.successor != null) {
                queue.add(request.successor);
            }
        }

        private VioletException outage() {
            return overloadedServer == null ? timedOut("no server replied for " + patienceMs + " ms")
                : new OverloadedException(overloadedServer + " is overloaded");
        }

        private TimedOutException timedOut(String what) {
            String why = sendError == null ? "" : " (" + sendError.getMessage() + ")";
            return new TimedOutException(what + why, sendError);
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
                byte[] datagram = request.datagram;
                out.write(datagram.length);
                out.write(datagram.length >> 8);
                out.write(datagram, 0, datagram.length);
            }
            return out.toByteArray();
        }

        /** The replies of a batch by the places of their requests. Omitted ones are empty; 0xff starts padding. */
        static Map<Integer, byte[]> entries(byte[] value) {
            Map<Integer, byte[]> entries = new LinkedHashMap<>();
            ByteBuffer rest = ByteBuffer.wrap(value).order(ByteOrder.LITTLE_ENDIAN);
            while (3 <= rest.remaining() && value[rest.position()] != (byte) 0xff) {
                int place = rest.get() & 0xff;
                byte[] datagram = new byte[Math.min(rest.getShort() & 0xffff, rest.remaining())];
                rest.get(datagram);
                entries.put(place, datagram);
            }
            return entries;
        }

        static Mac mac(byte[] key) {
            try {
                Mac mac = Mac.getInstance("HmacSHA256");
                mac.init(new SecretKeySpec(key, "HmacSHA256"));
                return mac;
            } catch (GeneralSecurityException error) {
                throw new ClientKeyException("cannot use the client key: " + error.getMessage(), error);
            }
        }

        /** Prefixes a request with the header that proves its source address and, unless it is null, the client key. */
        static byte[] seal(Mac key, int counter, int ageMs, byte[] cookie, byte[] request) {
            ByteBuffer out = ByteBuffer.allocate(SEAL_BYTES + request.length).put(SEAL_MAGIC);
            out.put((byte) (key == null ? 0 : 1)).putInt(counter).putInt(ageMs).put((byte) 0x2a).put(cookie);
            if (key != null) {
                key.update(out.array(), 0, out.position());
                out.put(key.doFinal(request), 0, SEAL_BYTES - out.position());
            }
            return out.position(SEAL_BYTES).put(request).array();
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
    static final class Server {
        final String name;
        final InetSocketAddress address;

        Server(String name, InetSocketAddress address) {
            this.name = name;
            this.address = address;
        }
    }

    /** Looks up the addresses of a host. */
    interface Resolver {
        InetAddress[] addresses(String host) throws UnknownHostException;
    }

    /** An entry of the list, and its addresses at the last successful lookup. */
    private static final class Host {
        private final String name;
        private final String host;
        private final int port;
        private volatile List<Server> servers = List.of();

        Host(String name, String host, int port) {
            this.name = name;
            this.host = host;
            this.port = port;
        }

        boolean isName() {
            return !host.contains(":") && !host.matches("[0-9.]+");
        }

        void lookUp(Resolver resolver) throws UnknownHostException {
            // Some JDKs accept other digits than ASCII ones in an address.
            if (host.chars().anyMatch(one -> 0x7f < one && Character.isDigit(one))) {
                throw new UnknownHostException();
            }
            List<InetAddress> all = Arrays.asList(resolver.addresses(host));
            // "localhost" is often both, and servers mostly listen on IPv4.
            boolean hasIpv4 = all.stream().anyMatch(one -> one instanceof Inet4Address);
            List<InetAddress> kept = all.stream().filter(one -> !hasIpv4 || one instanceof Inet4Address).distinct()
                .sorted(Comparator.comparing(InetAddress::getAddress, Arrays::compareUnsigned))
                .collect(Collectors.toList());
            Function<InetAddress, Server> server = one ->
                new Server(kept.size() == 1 ? name : Servers.joined(one, port), new InetSocketAddress(one, port));
            servers = kept.stream().map(server).collect(Collectors.toList());
        }

        /** One server per address. A name yields only those that no IP address and no earlier name provides. */
        static List<Server> serversOf(List<Host> hosts) {
            Set<SocketAddress> listed = new HashSet<>();
            hosts.stream().filter(host -> !host.isName()).forEach(host -> listed.addAll(addresses(host.servers)));
            List<Server> servers = new ArrayList<>();
            for (Host host : hosts) {
                for (Server server : host.servers) {
                    if (!host.isName() || listed.add(server.address)) {
                        servers.add(server);
                    }
                }
            }
            return servers;
        }
    }

    /** Lists of servers. */
    private static final class Servers {
        /** The port of all servers in a file that names none. */
        private static final int DEFAULT_PORT = 4410;
        private static final int FILE_BYTES_MAX = 4 << 20;
        private static final Pattern SPACE = Pattern.compile("(?U)\\s");
        /** A part of what a resolver may take for an IPv4 address in decimal, octal, hex or short form. */
        private static final Pattern NUMBER = Pattern.compile("[0-9]*|0[xX][0-9a-fA-F]*");

        private final List<Host> found = new ArrayList<>();
        private final List<String> unknown = new ArrayList<>();
        private final Resolver resolver;

        private Servers(Resolver resolver) {
            this.resolver = resolver;
        }

        static List<Host> find(String given, Resolver resolver, Consumer<String> warn) {
            if (given.equals("-") || new File(given).exists()) {
                return inFile(given, resolver, warn);
            }
            if (!given.isEmpty() && !given.contains(":")) {
                throw new ServersException("\"" + given + "\" is neither an existing file nor HOST:PORT", null);
            }
            return find(Arrays.asList(given.split(",")), resolver, warn);
        }

        static List<Host> find(Collection<String> given, Resolver resolver, Consumer<String> warn) {
            Servers servers = new Servers(resolver);
            given.stream().map(entry -> String.join(" ", columns(entry))).filter(entry -> !entry.isEmpty())
                .forEach(entry -> servers.add(entry, entry, "server \"" + entry + "\""));
            return servers.all("the server list is empty", warn);
        }

        private static List<Host> inFile(String path, Resolver resolver, Consumer<String> warn) {
            String[] lines = text(path).split("\r\n|\r|\n");
            // One line without a port among others is a mistake.
            boolean hasPorts = Arrays.stream(lines).anyMatch(line -> line.split("#", 2)[0].contains(":"));
            Servers servers = new Servers(resolver);
            for (int number = 1; number <= lines.length; number++) {
                String[] columns = columns(lines[number - 1].split("#", 2)[0]);
                if (columns.length == 0) {
                    continue;
                }
                String place = path + " line " + number + ": \"" + lines[number - 1].strip() + "\"";
                // The second column names the site of a server.
                if (2 < columns.length || columns.length == 2 && columns[1].contains(":")) {
                    throw wrong(place, "write one HOST:PORT and at most one SITE (without a colon)");
                }
                servers.add(columns[0], hasPorts ? columns[0] : columns[0] + ":" + DEFAULT_PORT, place);
            }
            return servers.all("server list " + path + " has no servers in it", warn);
        }

        private static String[] columns(String line) {
            return SPACE.splitAsStream(line).filter(column -> !column.isEmpty()).toArray(String[]::new);
        }

        private static String text(String path) {
            try {
                byte[] bytes = read(path, FILE_BYTES_MAX);
                if (startsWith(bytes, new byte[] {-1, -2}) || startsWith(bytes, new byte[] {-2, -1})) {
                    ByteBuffer units = ByteBuffer.wrap(bytes, 0, bytes.length & ~1);
                    return StandardCharsets.UTF_16.newDecoder().decode(units).toString();
                }
                // Invalid UTF-8 is harmless in a comment, and an error of its line elsewhere.
                return new String(bytes, StandardCharsets.UTF_8).replaceFirst("^\ufeff", "");
            } catch (IOException error) {
                boolean isInvalid = error instanceof CharacterCodingException;
                String why = isInvalid ? "invalid UTF-16; save the file as UTF-8" : reason(error);
                throw new ServersException("cannot read server list " + path + ": " + why, error);
            }
        }

        /** Splits HOST:PORT and looks the host up. */
        private void add(String name, String entry, String place) {
            int colon = entry.lastIndexOf(':');
            if (colon < 0) {
                throw wrong(place, "no port; write HOST:PORT");
            }
            String host = entry.substring(0, colon);
            String port = entry.substring(colon + 1);
            if (!port.matches("0*[1-9][0-9]{0,4}") || 65_535 < Integer.parseInt(port)) {
                throw wrong(place, "port \"" + port + "\" is not a number from 1 to 65535");
            }
            if (host.startsWith("[") && host.endsWith("]")) {
                host = host.substring(1, host.length() - 1);
            } else if (host.contains(":")) {
                throw wrong(place, "an IPv6 address needs brackets: [ADDRESS]:PORT");
            }
            if (host.isEmpty() || SPACE.matcher(host).find()) {
                throw wrong(place, "no host; write one HOST:PORT");
            }
            String canonical = canonicalHost(host);
            if (canonical == null) {
                String advice = "write a name, or an IPv4 address as four decimal numbers";
                throw wrong(place, "\"" + host + "\" is not a valid host; " + advice);
            }
            Host parsed = new Host(name, canonical, Integer.parseInt(port));
            found.add(parsed);
            try {
                parsed.lookUp(resolver);
            } catch (UnknownHostException error) {
                unknown.add(place + ": cannot look up the host");
            }
        }

        /** Drops the leading zeros of an IPv4 address, which a resolver reads as octal. Null for other numbers. */
        private static String canonicalHost(String host) {
            if (!shown(host).equals(host)) {
                return null;
            }
            // An IPv6 address may end in an IPv4 one.
            String prefix = host.substring(0, host.lastIndexOf(':') + 1);
            String tail = host.substring(prefix.length());
            String[] parts = tail.split("\\.", -1);
            if (!Arrays.stream(parts).allMatch(NUMBER.asMatchPredicate()) || !prefix.isEmpty() && parts.length == 1) {
                return host;
            }
            if (!tail.matches("[0-9]{1,3}(\\.[0-9]{1,3}){3}")) {
                return null;
            }
            List<Integer> octets = Arrays.stream(parts).map(Integer::valueOf).collect(Collectors.toList());
            if (255 < Collections.max(octets) || octets.get(0) == 0 && 0 < Collections.max(octets)) {
                return null;
            }
            return prefix + octets.stream().map(String::valueOf).collect(Collectors.joining("."));
        }

        private List<Host> all(String ifEmpty, Consumer<String> warn) {
            if (found.size() == unknown.size()) {
                throw new ServersException(unknown.isEmpty() ? ifEmpty : unknown.get(0), null);
            }
            unknown.forEach(text -> warn.accept("left out: " + shown(text)));
            return found;
        }

        private static ServersException wrong(String place, String why) {
            return new ServersException(place + ": " + why, null);
        }

        static String joined(DatagramPacket packet) {
            return joined(packet.getAddress(), packet.getPort());
        }

        static String joined(InetAddress address, int port) {
            String host = address.getHostAddress();
            return (host.contains(":") ? "[" + host + "]" : host) + ":" + port;
        }
    }

    /** The command line, with the exit codes of violet-client. */
    private static final class CommandLine {
        private static final String USAGE = String.join("\n",
            "Usage: java Violet.java [OPTIONS] get KEY | put KEY [VALUE] | remove KEY",
            "  --servers LIST          a file, or HOST:PORT,HOST:PORT [VIOLET_SERVERS]",
            "  --client-key-file FILE  the key for nodes that have a client-key-file [VIOLET_CLIENT_KEY_FILE]",
            "  --deadline-ms N         hard time limit of the call, in milliseconds",
            "Without a VALUE, put reads standard input.",
            "Exit codes: 0 done, 1 no such key, 2 bad argument or file, 3 no answer, 4 refused.");

        private final Map<String, String> flags = new HashMap<>(Map.of(
            "--servers", System.getenv().getOrDefault("VIOLET_SERVERS", ""),
            "--client-key-file", System.getenv().getOrDefault("VIOLET_CLIENT_KEY_FILE", "")));
        private final List<String> words = new ArrayList<>();

        static int run(String[] arguments) {
            try {
                return new CommandLine().execute(new ArrayDeque<>(Arrays.asList(arguments)));
            } catch (IllegalArgumentException | IOException | ServersException | ClientKeyException
                    | LengthException error) {
                return complain(error.getMessage(), 2);
            } catch (VioletException error) {
                return complain(error.getMessage(), error instanceof RefusedException ? 4 : 3);
            }
        }

        private int execute(Deque<String> arguments) throws IOException {
            if (!parse(arguments)) {
                System.out.println(USAGE);
                return 0;
            }
            String command = words.isEmpty() ? "" : words.get(0);
            boolean isPut = command.equals("put");
            require(command.matches("get|put|remove") && (words.size() == 2 || isPut && words.size() == 3),
                "write get KEY, put KEY [VALUE] or remove KEY; see --help");
            require(!flags.get("--servers").isEmpty(), "name the servers with --servers or in VIOLET_SERVERS");
            int inputs = Collections.frequency(flags.values(), "-") + (isPut && words.size() == 2 ? 1 : 0);
            require(inputs <= 1, "standard input can be read only once");
            byte[] key = bytes(words.get(1));
            List<Host> hosts =
                Servers.find(flags.get("--servers"), InetAddress::getAllByName, text -> complain(text, 0));
            try (Violet client = new Violet(options(), hosts)) {
                if (isPut) {
                    client.put(key, words.size() == 3 ? bytes(words.get(2)) : System.in.readAllBytes());
                    return 0;
                }
                Optional<byte[]> value = command.equals("get") ? client.get(key)
                    : Optional.ofNullable(client.remove(key) ? new byte[0] : null);
                if (value.isEmpty()) {
                    return complain("no such key", 1);
                }
                System.out.write(value.get());
                return System.out.checkError() ? complain("cannot write to standard output", 2) : 0;
            }
        }

        /** Returns false for --help. */
        private boolean parse(Deque<String> arguments) {
            while (!arguments.isEmpty()) {
                String argument = arguments.poll();
                String[] flag = argument.split("=", 2);
                if (argument.equals("--help") || argument.equals("-h")) {
                    return false;
                } else if (argument.equals("--")) {
                    words.addAll(arguments);
                    arguments.clear();
                } else if (argument.startsWith("--")) {
                    require(flag[0].matches("--(servers|client-key-file|deadline-ms)"), "unknown option " + flag[0]);
                    require(flag.length == 2 || !arguments.isEmpty(), flag[0] + " needs a value");
                    flags.put(flag[0], flag.length == 2 ? flag[1] : arguments.poll());
                } else {
                    words.add(argument);
                }
            }
            return true;
        }

        private Options options() {
            Options options = new Options();
            if (!flags.get("--client-key-file").isEmpty()) {
                options.clientKeyFile(Path.of(flags.get("--client-key-file")));
            }
            String deadline = flags.get("--deadline-ms");
            if (deadline != null) {
                int limit = deadline.matches("[0-9]{1,9}") ? Integer.parseInt(deadline) : 0;
                require(1 <= limit && limit <= 86_400_000, "--deadline-ms takes 1 to 86400000");
                options.deadline(Duration.ofMillis(limit));
            }
            return options;
        }

        /** The JVM replaces bytes that the locale cannot decode, which would change a key silently. */
        private static byte[] bytes(String argument) {
            require(argument.indexOf(0xfffd) < 0, "an argument is not valid text in this locale; set LC_ALL=C.UTF-8");
            return utf8(argument);
        }

        private static void require(boolean condition, String message) {
            if (!condition) {
                throw new IllegalArgumentException(message);
            }
        }

        private static int complain(String message, int exitCode) {
            System.err.println("Violet: " + shown(message));
            return exitCode;
        }
    }
}
