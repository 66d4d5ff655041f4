// SPDX-License-Identifier: MIT OR Apache-2.0
// Generated from client/java/src/main/java/violet/client in Violet's repository. DO NOT EDIT it there:
// change those sources and run `make single-files`.

import java.io.ByteArrayOutputStream;
import java.io.Closeable;
import java.io.File;
import java.io.FileInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.lang.invoke.MethodHandle;
import java.lang.invoke.MethodHandles;
import java.lang.invoke.MethodType;
import java.lang.ref.Cleaner;
import java.net.Inet4Address;
import java.net.Inet6Address;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.ProtocolException;
import java.net.ProtocolFamily;
import java.net.SocketAddress;
import java.net.StandardProtocolFamily;
import java.net.StandardSocketOptions;
import java.net.UnknownHostException;
import java.nio.BufferUnderflowException;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.channels.DatagramChannel;
import java.nio.channels.SelectionKey;
import java.nio.channels.Selector;
import java.nio.channels.SocketChannel;
import java.nio.channels.UnsupportedAddressTypeException;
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
import java.util.BitSet;
import java.util.Collection;
import java.util.Collections;
import java.util.Comparator;
import java.util.Deque;
import java.util.EnumMap;
import java.util.HashMap;
import java.util.HashSet;
import java.util.IdentityHashMap;
import java.util.Iterator;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.NoSuchElementException;
import java.util.Objects;
import java.util.Optional;
import java.util.OptionalLong;
import java.util.Set;
import java.util.SplittableRandom;
import java.util.TreeMap;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentLinkedDeque;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ForkJoinPool;
import java.util.concurrent.Semaphore;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BiFunction;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.function.Supplier;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import java.util.zip.CRC32;
import javax.crypto.AEADBadTagException;
import javax.crypto.Cipher;
import javax.crypto.Mac;
import javax.crypto.spec.GCMParameterSpec;
import javax.crypto.spec.SecretKeySpec;

/**
 * A client of Violet. It needs Java 11 or later and nothing else.
 *
 * <pre>{@code
 * try (Violet violet = new Violet("127.0.0.1:4410,127.0.0.1:4411")) {
 *     violet.set("greeting", Violet.Value.of("hello").ttl(Duration.ofMinutes(5)));
 *     Optional<byte[]> value = violet.get("greeting");   // empty for a key that does not exist
 *     boolean wasThere = violet.remove("greeting");
 * }
 * }</pre>
 *
 * <p>Keys are bytes, or text that is sent as UTF-8; they have 1 to 250 bytes. Values have up to 1 MiB.
 *
 * <p>{@code get}, {@code put} and {@code remove} work on a course server with keys of up to 32 bytes and values of up
 * to 10,000. Longer ones, TTLs, tokens and counters need Violet. Conditional writes, {@code touch} and counters
 * always fail on a key that {@code putWithContext} wrote.
 *
 * <p>A request without a reply is retried at other servers under the same ID, so that the cluster executes it once.
 * A client is safe to share between threads. {@link #async} has the same calls with futures.
 *
 * <p>A host name stands for all of its addresses. A background thread resolves names again every 30 s, and after a
 * timeout. The JVM caches lookups for {@code networkaddress.cache.ttl} seconds, 30 by default, which delays that.
 *
 * <p>The {@link System.Logger} "violet" reports suspected servers, broken streams and fallbacks at level DEBUG.
 *
 * <p>Every call throws a {@link VioletException} when it has no result, and a NullPointerException for null.
 */
public final class Violet implements AutoCloseable {
    /** The longest key of a plain command, which every server has. */
    public static final int KEY_BYTES_MAX = 32;
    /** The longest value of a plain command. */
    public static final int VALUE_BYTES_MAX = 10_000;
    /** The longest key. */
    public static final int ITEM_KEY_BYTES_MAX = 250;
    /** The longest value that can travel without TCP. */
    public static final int ITEM_VALUE_BYTES_MAX = 59_000;
    /** The longest value. */
    public static final int LARGE_VALUE_BYTES_MAX = 1 << 20;
    /** The TTL of an item that does not expire. */
    public static final Duration NO_EXPIRY = ChronoUnit.FOREVER.getDuration();

    /**
     * A write is never resent later than this after its first attempt. Nodes deduplicate for 10 s, and a request can
     * spend 2 s in their queues.
     */
    private static final long RESEND_AGE_MS_MAX = 7_600;

    static final SecureRandom RANDOM = new SecureRandom();
    static final Cleaner CLEANER = Cleaner.create();

    /** A lookup replaces the list, and never changes it in place. */
    volatile List<Server> servers;
    volatile Set<SocketAddress> listedAddresses;
    volatile boolean isLoopback;
    final boolean hasNames;
    final Names names;
    final Outage outage;
    final Log log = new Log();
    final Session session = new Session();
    final Timeouts timeouts;
    final long deadlineMs;
    final int datagramBytes;
    final byte[] clientKey;
    /** Null unless the client encrypts. */
    final Secret secret;
    /** What a cluster tag and a seal or encryption add to a request. */
    final int protectionBytes;
    /** The payload of a hello; null unless the client has a key and does not encrypt. */
    final byte[] hello;
    final Router router;
    final Transports transports = new Transports(this);
    final Async async = new Async(new EventLoop(this));
    /** Runs the blocking calls that use streams, must wait, or get no engine of their own. */
    final EventLoop blockingLoop = new EventLoop(this);
    final Set<Engine> engines = ConcurrentHashMap.newKeySet();
    private final EnginePool pool = new EnginePool(this);
    /** A batch was answered, so the servers are Violet nodes. */
    volatile boolean hasBatchReply;
    /** The last item command was understood. */
    volatile boolean hasItems;
    /** When batches may be sent in pieces again. */
    volatile long piecesFromMs;
    /** When a get that has a fallback may try a stream again, which takes only item commands. */
    volatile long itemsFromMs;
    /** When a value that fits a datagram may try a stream again; 0 unless streams have failed. */
    volatile long streamsFromMs;
    /** When batches may be tried next; never if the servers reject them. */
    final AtomicLong batchesFromMs = new AtomicLong();
    /** Tests lower it. */
    long resendAgeMsMax = RESEND_AGE_MS_MAX;
    /** An encryption session ends after this many datagrams, so its counter never wraps. Tests lower it. */
    int sessionDatagramsMax = Integer.MAX_VALUE;
    volatile boolean isClosed;

    /**
     * A client of these servers: the path of a file with a HOST:PORT a line, as {@code violet cluster} writes it, or
     * "HOST:PORT,HOST:PORT". A host without an address is left out, with a warning in the log.
     *
     * @param waits how long a reply is awaited after each attempt; by default this adapts, for 6.45 s in total
     * @throws ServersException if there are no servers, or one is badly written
     */
    public Violet(String servers, Duration... waits) {
        this(servers, new Options().waits(waits));
    }

    /** A client of these servers, each a HOST:PORT. */
    public Violet(Collection<String> servers, Duration... waits) {
        this(servers, new Options().waits(waits));
    }

    /**
     * As {@link #Violet(String, Duration...)}, with more options.
     *
     * @throws ClientKeyException if the options ask for encryption and have no client key
     */
    public Violet(String servers, Options options) {
        this(options, Servers.find(servers, options.resolver, Violet::warn));
    }

    /** As {@link #Violet(Collection, Duration...)}, with more options. */
    public Violet(Collection<String> servers, Options options) {
        this(options, Servers.find(servers, options.resolver, Violet::warn));
    }

    Violet(Options options, List<Host> hosts) {
        Host.chooseFamily(hosts);
        list(Host.serversOf(hosts));
        hasNames = hosts.stream().anyMatch(Host::isName);
        names = new Names(this, hosts, options.resolver);
        outage = new Outage(this, options.failsFast);
        timeouts = new Timeouts(options.waitsMs, options.deadlineMs);
        router = new Router(this, options.isRouting);
        deadlineMs = options.deadlineMs;
        datagramBytes = options.datagramBytes;
        clientKey = options.clientKey;
        if (options.isEncrypting && clientKey == null) {
            throw new ClientKeyException(
                "encryption needs a client key; use Options.clientKeyFile or --client-key-file", null);
        }
        secret = options.isEncrypting ? new Secret(clientKey) : null;
        hello = clientKey == null || secret != null ? null : new Secret(clientKey).hello(Protocol.SEALING_KIND);
        if (secret != null) {
            // Loading the cipher takes longer than a first timeout, so it must not happen during a call.
            new Gcm(new byte[32]).encrypt(0, new byte[0], new byte[0]);
        }
        protectionBytes = Protocol.TAG_HEADER_BYTES
            + (options.isEncrypting ? Encryption.REQUEST_OVERHEAD_BYTES : Protocol.SEAL_BYTES);
    }

    /** The servers that have an address, as HOST:PORT. */
    public List<String> servers() {
        return servers.stream().map(server -> server.name).collect(Collectors.toList());
    }

    /** Returns the value of a key; empty when there is no such key. */
    public Optional<byte[]> get(String key) {
        return get(Bytes.utf8(key));
    }

    /** Returns the value of a key; empty when there is no such key. */
    public Optional<byte[]> get(byte[] key) {
        return ask(Operation.get(key));
    }

    /** Stores a value under a key, in place of what is there. */
    public void put(String key, String value) {
        put(Bytes.utf8(key), Bytes.utf8(value));
    }

    /** Stores a value under a key, in place of what is there. */
    public void put(String key, byte[] value) {
        put(Bytes.utf8(key), value);
    }

    /** Stores a value under a key, in place of what is there. */
    public void put(byte[] key, byte[] value) {
        ask(Operation.put(key, value));
    }

    /** Removes a key. Returns whether it was there. */
    public boolean remove(String key) {
        return remove(Bytes.utf8(key));
    }

    /** Removes a key. Returns whether it was there. */
    public boolean remove(byte[] key) {
        return ask(Operation.remove(key));
    }

    /**
     * Returns the values of many keys in their order.
     *
     * <p>The methods for many keys send many requests in one packet. Each is executed by itself, and those for the
     * same key in the order given.
     *
     * @throws SomeFailedException if some have no result
     */
    public List<Optional<byte[]>> getMany(String... keys) {
        return getMany(Bytes.utf8(keys));
    }

    /** As {@link #getMany(String...)}. */
    public List<Optional<byte[]>> getMany(byte[]... keys) {
        return askMany(Arguments.forKeys(keys, Operation::get));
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
        askMany(Arguments.forEntries(values, Operation::put));
    }

    /** Stores each value under the key in the same place. Of those with the same key the last one stays. */
    public void putMany(byte[][] keys, byte[][] values) {
        askMany(Arguments.forEntries(keys, values, Operation::put));
    }

    /** As {@link #putMany(Map)}, with a TTL or {@link #NO_EXPIRY}. Returns the tokens in the order of the entries. */
    public List<Long> setMany(Map<String, ?> values, Duration ttl) {
        return askMany(Arguments.forEntries(values, Arguments.setter(ttl)));
    }

    /** As {@link #setMany(Map, Duration)}. */
    public List<Long> setMany(byte[][] keys, byte[][] values, Duration ttl) {
        return askMany(Arguments.forEntries(keys, values, Arguments.setter(ttl)));
    }

    /** Runs any mix of operations. Each succeeds or fails by itself, and those for one key run in the order given. */
    public Results batch(List<? extends Operation<?>> operations) {
        return run(List.copyOf(operations));
    }

    /** As {@link #batch(List)}. */
    public Results batch(Operation<?>... operations) {
        return batch(Arrays.asList(operations));
    }

    /**
     * Lists the keys that start with a prefix, in no particular order. Every key that exists throughout appears at
     * least once, or the iterator throws. It fetches a page at a time, each with its own deadline, and can be used
     * again after an exception.
     */
    public Iterable<byte[]> scan(String prefix) {
        return scan(Bytes.utf8(prefix));
    }

    /** As {@link #scan(String)}. */
    public Iterable<byte[]> scan(byte[] prefix) {
        Iterable<Page> pages = scanPages(prefix);
        return () -> new ScanIterator(pages.iterator());
    }

    /** The pages of {@link #scan(String)}, each with the unreachable members that could have further keys. */
    public Iterable<Page> scanPages(String prefix) {
        return scanPages(Bytes.utf8(prefix));
    }

    /** As {@link #scanPages(String)}. */
    public Iterable<Page> scanPages(byte[] prefix) {
        Operation<Page> firstPage = Page.operation(prefix.clone(), new byte[0]);
        return () -> new PageIterator(this, firstPage);
    }

    /**
     * Removes many keys. Returns for each whether it was there.
     *
     * @throws SomeFailedException if some have no result
     */
    public List<Boolean> removeMany(String... keys) {
        return removeMany(Bytes.utf8(keys));
    }

    /** As {@link #removeMany(String...)}. */
    public List<Boolean> removeMany(byte[]... keys) {
        return askMany(Arguments.forKeys(keys, Operation::remove));
    }

    /** As {@link #removeMany(String...)}. */
    public List<Boolean> removeMany(Collection<String> keys) {
        return removeMany(keys.toArray(new String[0]));
    }

    /** Returns a value with its flags, token and remaining TTL; empty if the key does not exist. */
    public Optional<Item> getItem(String key) {
        return getItem(Bytes.utf8(key));
    }

    /** As {@link #getItem(String)}. */
    public Optional<Item> getItem(byte[] key) {
        return ask(Operation.getItem(key));
    }

    /** Stores an item, such as {@code Value.of("text").ttl(Duration.ofMinutes(5))}, and returns its token. */
    public long set(String key, Value value) {
        return set(Bytes.utf8(key), value);
    }

    /** As {@link #set(String, Value)}. */
    public long set(byte[] key, Value value) {
        return ask(Operation.set(key, value));
    }

    /** Stores an item unless the key exists. Returns its token; empty if nothing was stored. */
    public OptionalLong add(String key, Value value) {
        return add(Bytes.utf8(key), value);
    }

    /** As {@link #add(String, Value)}. */
    public OptionalLong add(byte[] key, Value value) {
        return ask(Operation.add(key, value));
    }

    /** Stores an item if the key exists. Returns its token; empty if nothing was stored. */
    public OptionalLong replace(String key, Value value) {
        return replace(Bytes.utf8(key), value);
    }

    /** As {@link #replace(String, Value)}. */
    public OptionalLong replace(byte[] key, Value value) {
        return ask(Operation.replace(key, value));
    }

    /** Stores an item if the key still has this token. The result tells a changed key from a missing one. */
    public CasResult cas(String key, Value value, long token) {
        return cas(Bytes.utf8(key), value, token);
    }

    /** As {@link #cas(String, Value, long)}. */
    public CasResult cas(byte[] key, Value value, long token) {
        return ask(Operation.cas(key, value, token));
    }

    /** Stores an item if the key still has this token. Returns the new token; empty if nothing was stored. */
    public OptionalLong compareAndSet(String key, Value value, long token) {
        return compareAndSet(Bytes.utf8(key), value, token);
    }

    /** As {@link #compareAndSet(String, Value, long)}. */
    public OptionalLong compareAndSet(byte[] key, Value value, long token) {
        return cas(key, value, token).token();
    }

    /** Removes an item. Returns whether it was there. */
    public boolean removeItem(String key) {
        return removeItem(Bytes.utf8(key));
    }

    /** As {@link #removeItem(String)}. */
    public boolean removeItem(byte[] key) {
        return Replies.wasThere(ask(new ItemCommand(Verb.REMOVE).build(key)));
    }

    /** Removes an item if it still has this token. Returns whether it was removed. */
    public boolean removeItem(String key, long token) {
        return removeItem(Bytes.utf8(key), token);
    }

    /** As {@link #removeItem(String, long)}. */
    public boolean removeItem(byte[] key, long token) {
        return Replies.hasMatched(ask(new ItemCommand(Verb.REMOVE).token(token).build(key)));
    }

    /** Gives an item a new TTL, or {@link #NO_EXPIRY}, and keeps its token. Returns whether it exists. */
    public boolean touch(String key, Duration ttl) {
        return touch(Bytes.utf8(key), ttl);
    }

    /** As {@link #touch(String, Duration)}. */
    public boolean touch(byte[] key, Duration ttl) {
        return ask(Operation.touch(key, ttl));
    }

    /**
     * Adds to a decimal number, modulo 2^64. Returns the result, which is unsigned; empty if the key does not exist.
     *
     * @throws IllegalArgumentException if the delta is negative
     * @throws RefusedException with {@link Status#CONFLICT} if the value is not a number
     * @throws NumberLostException if the counter was changed, but the result was lost
     */
    public OptionalLong increment(String key, long delta) {
        return increment(Bytes.utf8(key), delta);
    }

    /** As {@link #increment(String, long)}. */
    public OptionalLong increment(byte[] key, long delta) {
        return ask(Operation.increment(key, delta));
    }

    /**
     * As {@link #increment(String, long)}, but a missing key is created with the initial value and the TTL (or
     * {@link #NO_EXPIRY}), and the delta is not applied. An existing key keeps its expiry.
     */
    public long increment(String key, long delta, long initial, Duration ttl) {
        return increment(Bytes.utf8(key), delta, initial, ttl);
    }

    /** As {@link #increment(String, long, long, Duration)}. */
    public long increment(byte[] key, long delta, long initial, Duration ttl) {
        return ask(Operation.increment(key, delta, initial, ttl));
    }

    /** As {@link #increment(String, long)}, but subtracts, and stops at 0. */
    public OptionalLong decrement(String key, long delta) {
        return decrement(Bytes.utf8(key), delta);
    }

    /** As {@link #decrement(String, long)}. */
    public OptionalLong decrement(byte[] key, long delta) {
        return ask(Operation.decrement(key, delta));
    }

    /** As {@link #increment(String, long, long, Duration)}, but subtracts, and stops at 0. */
    public long decrement(String key, long delta, long initial, Duration ttl) {
        return decrement(Bytes.utf8(key), delta, initial, ttl);
    }

    /** As {@link #decrement(String, long, long, Duration)}. */
    public long decrement(byte[] key, long delta, long initial, Duration ttl) {
        return ask(Operation.decrement(key, delta, initial, ttl));
    }

    /**
     * Takes the lock with this key, and holds it for at least {@code ttl}. Use it in a try-with-resources statement.
     *
     * <p>{@code timeout} is checked between calls, and zero means one attempt. Waiters are served in no order, and the
     * lock is not reentrant.
     *
     * @throws LockTimeoutException if the lock was not free in time
     */
    public Lock lock(String key, Duration ttl, Duration timeout) {
        return lock(Bytes.utf8(key), ttl, timeout);
    }

    /** As {@link #lock(String, Duration, Duration)}. */
    public Lock lock(byte[] key, Duration ttl, Duration timeout) {
        Lease lease = new Lease(this, key);
        lease.acquire(ttl, timeout);
        return new Lock(lease);
    }

    /** Returns the concurrent values of a key, which are none if it does not exist, and their context. */
    public Siblings getSiblings(String key) {
        return getSiblings(Bytes.utf8(key));
    }

    /** As {@link #getSiblings(String)}. */
    public Siblings getSiblings(byte[] key) {
        Reply reply = ask(Command.plain(Protocol.GET_SIBLINGS, key, null));
        return Replies.wasThere(reply) ? Siblings.of(reply) : new Siblings(List.of(), new byte[0]);
    }

    /**
     * Replaces the values that the context covers, and keeps the others as siblings. An empty context covers none. The
     * value and the context together have at most 9,998 bytes.
     *
     * @return a context for this write alone, which may be empty after a retry
     */
    public byte[] putWithContext(String key, byte[] value, byte[] context) {
        return putWithContext(Bytes.utf8(key), value, context);
    }

    /** As {@link #putWithContext(String, byte[], byte[])}. */
    public byte[] putWithContext(byte[] key, byte[] value, byte[] context) {
        Arguments.checkLength("context", context, Protocol.CONTEXT_BYTES_MAX);
        Arguments.checkLength("value", value, VALUE_BYTES_MAX - 2 - context.length);
        ByteBuffer field = Bytes.littleEndian(new byte[2 + context.length + value.length]);
        field.putShort((short) context.length).put(context).put(value);
        Reply reply = ask(Command.plain(Protocol.PUT_WITH_CONTEXT, key, field.array()));
        Replies.succeed(reply);
        return reply.value.length == 0 ? new byte[0] : Siblings.of(reply).context;
    }

    /** The same calls with futures. They share this client's settings and end with it. */
    public Async async() {
        return async;
    }

    /** Closes the sockets. Running and later calls fail with an IllegalStateException. */
    @Override
    public void close() {
        isClosed = true;
        pool.closeIdle();
        for (Engine busy : engines) {
            busy.selector.wakeup();
        }
    }

    /** The command line: {@code java Violet.java --servers LIST get KEY}. */
    public static void main(String[] arguments) {
        System.exit(CommandLine.run(arguments));
    }

    /**
     * The calls of a client with futures. One I/O thread serves all of them and batches concurrent ones. Operations
     * on one key run in the order of their calls. Callbacks run on a separate pool, with the context class loader
     * of the thread that made the call.
     *
     * <p>Invalid arguments throw at once; any other failure completes the future. Nothing more is sent of a write
     * whose future is cancelled, but one that was already sent may still take effect.
     */
    public static final class Async {
        /**
         * Beyond this many unfinished operations, a call fails with {@link QueueFullException} unless it is alone. For
         * a call on idle keys, up to as many do not count while they wait for earlier operations on their own keys.
         */
        public static final int QUEUED_OPERATIONS_MAX = 16_384;
        /** The same limit for the bytes of their requests. */
        public static final int QUEUED_BYTES_MAX = 64 << 20;

        final EventLoop loop;

        private Async(EventLoop loop) {
            this.loop = loop;
        }

        /** As {@link Violet#get(String)}. */
        public CompletableFuture<Optional<byte[]>> get(String key) {
            return ask(Operation.get(key));
        }

        /** As {@link Violet#get(String)}. */
        public CompletableFuture<Optional<byte[]>> get(byte[] key) {
            return ask(Operation.get(key));
        }

        /** As {@link Violet#getItem(String)}. */
        public CompletableFuture<Optional<Item>> getItem(String key) {
            return ask(Operation.getItem(key));
        }

        /** As {@link Violet#getItem(String)}. */
        public CompletableFuture<Optional<Item>> getItem(byte[] key) {
            return ask(Operation.getItem(key));
        }

        /** As {@link Violet#set(String, Value)}. */
        public CompletableFuture<Long> set(String key, Value value) {
            return ask(Operation.set(key, value));
        }

        /** As {@link Violet#set(String, Value)}. */
        public CompletableFuture<Long> set(byte[] key, Value value) {
            return ask(Operation.set(key, value));
        }

        /** As {@link Violet#add(String, Value)}. */
        public CompletableFuture<OptionalLong> add(String key, Value value) {
            return ask(Operation.add(key, value));
        }

        /** As {@link Violet#add(String, Value)}. */
        public CompletableFuture<OptionalLong> add(byte[] key, Value value) {
            return ask(Operation.add(key, value));
        }

        /** As {@link Violet#replace(String, Value)}. */
        public CompletableFuture<OptionalLong> replace(String key, Value value) {
            return ask(Operation.replace(key, value));
        }

        /** As {@link Violet#replace(String, Value)}. */
        public CompletableFuture<OptionalLong> replace(byte[] key, Value value) {
            return ask(Operation.replace(key, value));
        }

        /** As {@link Violet#cas(String, Value, long)}. */
        public CompletableFuture<CasResult> cas(String key, Value value, long token) {
            return ask(Operation.cas(key, value, token));
        }

        /** As {@link Violet#cas(String, Value, long)}. */
        public CompletableFuture<CasResult> cas(byte[] key, Value value, long token) {
            return ask(Operation.cas(key, value, token));
        }

        /** As {@link Violet#touch(String, Duration)}. */
        public CompletableFuture<Boolean> touch(String key, Duration ttl) {
            return ask(Operation.touch(key, ttl));
        }

        /** As {@link Violet#touch(String, Duration)}. */
        public CompletableFuture<Boolean> touch(byte[] key, Duration ttl) {
            return ask(Operation.touch(key, ttl));
        }

        /** As {@link Violet#increment(String, long)}. */
        public CompletableFuture<OptionalLong> increment(String key, long delta) {
            return ask(Operation.increment(key, delta));
        }

        /** As {@link Violet#increment(String, long)}. */
        public CompletableFuture<OptionalLong> increment(byte[] key, long delta) {
            return ask(Operation.increment(key, delta));
        }

        /** As {@link Violet#increment(String, long, long, Duration)}. */
        public CompletableFuture<Long> increment(String key, long delta, long initial, Duration ttl) {
            return ask(Operation.increment(key, delta, initial, ttl));
        }

        /** As {@link Violet#increment(String, long, long, Duration)}. */
        public CompletableFuture<Long> increment(byte[] key, long delta, long initial, Duration ttl) {
            return ask(Operation.increment(key, delta, initial, ttl));
        }

        /** As {@link Violet#decrement(String, long)}. */
        public CompletableFuture<OptionalLong> decrement(String key, long delta) {
            return ask(Operation.decrement(key, delta));
        }

        /** As {@link Violet#decrement(String, long)}. */
        public CompletableFuture<OptionalLong> decrement(byte[] key, long delta) {
            return ask(Operation.decrement(key, delta));
        }

        /** As {@link Violet#decrement(String, long, long, Duration)}. */
        public CompletableFuture<Long> decrement(String key, long delta, long initial, Duration ttl) {
            return ask(Operation.decrement(key, delta, initial, ttl));
        }

        /** As {@link Violet#decrement(String, long, long, Duration)}. */
        public CompletableFuture<Long> decrement(byte[] key, long delta, long initial, Duration ttl) {
            return ask(Operation.decrement(key, delta, initial, ttl));
        }

        /** As {@link Violet#remove(String)}. */
        public CompletableFuture<Boolean> remove(String key) {
            return ask(Operation.remove(key));
        }

        /** As {@link Violet#remove(String)}. */
        public CompletableFuture<Boolean> remove(byte[] key) {
            return ask(Operation.remove(key));
        }

        /** As {@link Violet#put(String, byte[])}. */
        public CompletableFuture<Void> put(String key, byte[] value) {
            return ask(Operation.put(key, value));
        }

        /** As {@link Violet#put(String, byte[])}. */
        public CompletableFuture<Void> put(byte[] key, byte[] value) {
            return ask(Operation.put(key, value));
        }

        /** As {@link Violet#getMany(String...)}. */
        public CompletableFuture<List<Optional<byte[]>>> getMany(String... keys) {
            return getMany(Bytes.utf8(keys));
        }

        /** As {@link Violet#getMany(String...)}. */
        public CompletableFuture<List<Optional<byte[]>>> getMany(byte[]... keys) {
            return askMany(Arguments.forKeys(keys, Operation::get));
        }

        /** As {@link Violet#getMany(String...)}. */
        public CompletableFuture<List<Optional<byte[]>>> getMany(Collection<String> keys) {
            return getMany(keys.toArray(new String[0]));
        }

        /** As {@link Violet#removeMany(String...)}. */
        public CompletableFuture<List<Boolean>> removeMany(String... keys) {
            return removeMany(Bytes.utf8(keys));
        }

        /** As {@link Violet#removeMany(String...)}. */
        public CompletableFuture<List<Boolean>> removeMany(byte[]... keys) {
            return askMany(Arguments.forKeys(keys, Operation::remove));
        }

        /** As {@link Violet#removeMany(String...)}. */
        public CompletableFuture<List<Boolean>> removeMany(Collection<String> keys) {
            return removeMany(keys.toArray(new String[0]));
        }

        /** As {@link Violet#setMany(Map, Duration)}. */
        public CompletableFuture<List<Long>> setMany(Map<String, ?> values, Duration ttl) {
            return askMany(Arguments.forEntries(values, Arguments.setter(ttl)));
        }

        /** As {@link Violet#setMany(Map, Duration)}. */
        public CompletableFuture<List<Long>> setMany(byte[][] keys, byte[][] values, Duration ttl) {
            return askMany(Arguments.forEntries(keys, values, Arguments.setter(ttl)));
        }

        /** As {@link Violet#batch(List)}. */
        public CompletableFuture<Results> batch(List<? extends Operation<?>> operations) {
            return loop.submit(List.copyOf(operations), results -> results);
        }

        /** As {@link Violet#batch(List)}. */
        public CompletableFuture<Results> batch(Operation<?>... operations) {
            return batch(Arrays.asList(operations));
        }

        /** Fetches the first page of {@link Violet#scan(String)}. */
        public CompletableFuture<Page> scan(String prefix) {
            return scan(Bytes.utf8(prefix));
        }

        /** As {@link #scan(String)}. */
        public CompletableFuture<Page> scan(byte[] prefix) {
            return ask(Page.operation(prefix.clone(), new byte[0]));
        }

        /**
         * Fetches the page after this one.
         *
         * @throws NoSuchElementException if it was the last
         */
        public CompletableFuture<Page> nextPage(Page page) {
            if (!page.hasNext()) {
                throw new NoSuchElementException("the scan has ended");
            }
            return ask(page.next);
        }

        private <T> CompletableFuture<T> ask(Operation<T> operation) {
            return loop.submit(List.of(operation), results -> results.conclude(operation, 0));
        }

        private <T> CompletableFuture<List<T>> askMany(List<Operation<T>> operations) {
            return loop.submit(operations, results -> results.all(operations));
        }
    }

    /** An entry of a batch, whose result has type T. It is checked when it is created, and copies its arguments. */
    public static final class Operation<T> {
        static final Function<Reply, Optional<byte[]>> VALUE = Replies::value;

        final Command command;
        final Function<Reply, T> conclude;

        private Operation(Command command, Function<Reply, T> conclude) {
            this.command = command;
            this.conclude = conclude;
        }

        /** As {@link Violet#get(String)}. */
        public static Operation<Optional<byte[]>> get(String key) {
            return get(Bytes.utf8(key));
        }

        /** As {@link Violet#get(String)}. */
        public static Operation<Optional<byte[]>> get(byte[] key) {
            return new Operation<>(new ItemCommand(Verb.GET).fallback(Protocol.GET).build(key), VALUE);
        }

        /** As {@link Violet#getItem(String)}. */
        public static Operation<Optional<Item>> getItem(String key) {
            return getItem(Bytes.utf8(key));
        }

        /** As {@link Violet#getItem(String)}. */
        public static Operation<Optional<Item>> getItem(byte[] key) {
            return new Operation<>(new ItemCommand(Verb.GET).build(key), Replies::item);
        }

        /** As {@link Violet#set(String, Value)}. */
        public static Operation<Long> set(String key, Value value) {
            return set(Bytes.utf8(key), value);
        }

        /** As {@link Violet#set(String, Value)}. */
        public static Operation<Long> set(byte[] key, Value value) {
            return new Operation<>(new ItemCommand(Verb.SET).value(value).build(key), reply -> new Item(reply).token);
        }

        /** As {@link Violet#add(String, Value)}. */
        public static Operation<OptionalLong> add(String key, Value value) {
            return add(Bytes.utf8(key), value);
        }

        /** As {@link Violet#add(String, Value)}. */
        public static Operation<OptionalLong> add(byte[] key, Value value) {
            Command command = new ItemCommand(Verb.ADD).value(value).build(key);
            return new Operation<>(command, reply -> Replies.tokenUnless(Status.CONFLICT, reply));
        }

        /** As {@link Violet#replace(String, Value)}. */
        public static Operation<OptionalLong> replace(String key, Value value) {
            return replace(Bytes.utf8(key), value);
        }

        /** As {@link Violet#replace(String, Value)}. */
        public static Operation<OptionalLong> replace(byte[] key, Value value) {
            Command command = new ItemCommand(Verb.REPLACE).value(value).build(key);
            return new Operation<>(command, reply -> Replies.tokenUnless(Status.NO_SUCH_KEY, reply));
        }

        /** As {@link Violet#cas(String, Value, long)}. */
        public static Operation<CasResult> cas(String key, Value value, long token) {
            return cas(Bytes.utf8(key), value, token);
        }

        /** As {@link Violet#cas(String, Value, long)}. */
        public static Operation<CasResult> cas(byte[] key, Value value, long token) {
            return new Operation<>(new ItemCommand(Verb.SET).value(value).token(token).build(key), CasResult::new);
        }

        /** As {@link Violet#touch(String, Duration)}. */
        public static Operation<Boolean> touch(String key, Duration ttl) {
            return touch(Bytes.utf8(key), ttl);
        }

        /** As {@link Violet#touch(String, Duration)}. */
        public static Operation<Boolean> touch(byte[] key, Duration ttl) {
            return new Operation<>(new ItemCommand(Verb.TOUCH).ttl(ttl).build(key), Replies::wasThere);
        }

        /** As {@link Violet#increment(String, long)}. */
        public static Operation<OptionalLong> increment(String key, long delta) {
            return increment(Bytes.utf8(key), delta);
        }

        /** As {@link Violet#increment(String, long)}. */
        public static Operation<OptionalLong> increment(byte[] key, long delta) {
            return new Operation<>(new ItemCommand(Verb.INCREMENT).delta(delta).build(key), Replies::numberIfThere);
        }

        /** As {@link Violet#increment(String, long, long, Duration)}. */
        public static Operation<Long> increment(String key, long delta, long initial, Duration ttl) {
            return increment(Bytes.utf8(key), delta, initial, ttl);
        }

        /** As {@link Violet#increment(String, long, long, Duration)}. */
        public static Operation<Long> increment(byte[] key, long delta, long initial, Duration ttl) {
            Command command = new ItemCommand(Verb.INCREMENT).delta(delta).initial(initial).ttl(ttl).build(key);
            return new Operation<>(command, Replies::number);
        }

        /** As {@link Violet#decrement(String, long)}. */
        public static Operation<OptionalLong> decrement(String key, long delta) {
            return decrement(Bytes.utf8(key), delta);
        }

        /** As {@link Violet#decrement(String, long)}. */
        public static Operation<OptionalLong> decrement(byte[] key, long delta) {
            return new Operation<>(new ItemCommand(Verb.DECREMENT).delta(delta).build(key), Replies::numberIfThere);
        }

        /** As {@link Violet#decrement(String, long, long, Duration)}. */
        public static Operation<Long> decrement(String key, long delta, long initial, Duration ttl) {
            return decrement(Bytes.utf8(key), delta, initial, ttl);
        }

        /** As {@link Violet#decrement(String, long, long, Duration)}. */
        public static Operation<Long> decrement(byte[] key, long delta, long initial, Duration ttl) {
            Command command = new ItemCommand(Verb.DECREMENT).delta(delta).initial(initial).ttl(ttl).build(key);
            return new Operation<>(command, Replies::number);
        }

        /** As {@link Violet#remove(String)}. */
        public static Operation<Boolean> remove(String key) {
            return remove(Bytes.utf8(key));
        }

        /** As {@link Violet#remove(String)}. */
        public static Operation<Boolean> remove(byte[] key) {
            Command command = new ItemCommand(Verb.REMOVE).fallback(Protocol.REMOVE).build(key);
            return new Operation<>(command, Replies::wasThere);
        }

        /** As {@link Violet#put(String, byte[])}. */
        public static Operation<Void> put(String key, byte[] value) {
            return put(Bytes.utf8(key), value);
        }

        /** As {@link Violet#put(String, byte[])}. */
        public static Operation<Void> put(byte[] key, byte[] value) {
            Command command = value.length <= VALUE_BYTES_MAX && isPlainKey(key)
                ? Command.plain(Protocol.PUT, key, value)
                : new ItemCommand(Verb.SET).value(Value.of(value)).build(key);
            return new Operation<>(command, reply -> {
                Replies.succeed(reply);
                return null;
            });
        }

        private static boolean isPlainKey(byte[] key) {
            Arguments.checkKey(key, ITEM_KEY_BYTES_MAX);
            return key.length <= KEY_BYTES_MAX;
        }
    }

    /** The result or error of each operation of a batch. */
    public static final class Results {
        private final List<? extends Operation<?>> operations;
        private final List<Request> requests;
        /** Built on first use. */
        private Map<Operation<?>, Integer> places;

        Results(List<? extends Operation<?>> operations, Call call) {
            if (call.failure != null) {
                throw call.failure;
            }
            this.operations = operations;
            requests = call.requests;
        }

        /** The number of operations. */
        public int size() {
            return operations.size();
        }

        /** Returns the result of an operation, or throws its error. If it was given twice, the last one counts. */
        public synchronized <T> T get(Operation<T> operation) {
            if (places == null) {
                places = new IdentityHashMap<>();
                for (int place = 0; place < size(); place++) {
                    places.put(operations.get(place), place);
                }
            }
            if (!places.containsKey(operation)) {
                throw new IllegalArgumentException("the operation is not in this batch");
            }
            return conclude(operation, places.get(operation));
        }

        /** Returns the result at this place, counted from 0, or throws its error. */
        public Object get(int place) {
            return conclude(operations.get(place), place);
        }

        /** The error at this place; empty if the operation has a result. */
        public Optional<VioletException> error(int place) {
            try {
                get(place);
                return Optional.empty();
            } catch (VioletException error) {
                return Optional.of(error);
            }
        }

        private <T> T conclude(Operation<T> operation, int place) {
            return operation.conclude.apply(requests.get(place).result());
        }

        private <T> List<T> all(List<Operation<T>> typed) {
            List<T> results = new ArrayList<>();
            TreeMap<Integer, VioletException> errors = new TreeMap<>();
            for (Operation<T> operation : typed) {
                try {
                    results.add(conclude(operation, results.size()));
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
    }

    /** How a compare-and-set ended. */
    public static final class CasResult {
        /** The value was stored, the key has another token, or the key does not exist. */
        public enum Outcome { STORED, CHANGED, MISSING }

        private final Outcome outcome;
        private final OptionalLong token;

        private CasResult(Reply reply) {
            outcome = reply.status == Status.CONFLICT ? Outcome.CHANGED
                : Replies.wasThere(reply) ? Outcome.STORED : Outcome.MISSING;
            token = outcome == Outcome.STORED ? OptionalLong.of(new Item(reply).token) : OptionalLong.empty();
        }

        /** What happened. */
        public Outcome outcome() {
            return outcome;
        }

        /** The new token; empty if nothing was stored. */
        public OptionalLong token() {
            return token;
        }
    }

    /** A part of a scan. */
    public static final class Page {
        final List<byte[]> keys = new ArrayList<>();
        final Operation<Page> next;
        private final List<String> unreachable;

        private Page(byte[] prefix, Reply reply) {
            Replies.succeed(reply);
            ByteBuffer field = ByteBuffer.wrap(reply.value);
            try {
                byte[] cursor = Bytes.take(field, field.get() & 0xff);
                next = cursor.length == 0 ? null : operation(prefix, cursor);
                while (field.hasRemaining() && field.get(field.position()) != 0) {
                    keys.add(Bytes.take(field, field.get() & 0xff));
                }
                unreachable = field.hasRemaining() ? readReport(reply, field) : null;
            } catch (BufferUnderflowException truncated) {
                throw Replies.malformed(reply);
            }
        }

        private static List<String> readReport(Reply reply, ByteBuffer field) {
            byte[] head = Bytes.take(field, 3);
            if (head[1] != 1) {
                throw Replies.malformed(reply);
            }
            List<String> members = new ArrayList<>();
            while (field.hasRemaining()) {
                members.add(new String(Bytes.take(field, field.get() & 0xff), StandardCharsets.UTF_8));
            }
            if (head[2] != 0) {
                reply.status = Status.SCAN_INCOMPLETE;
                throw new RefusedException(reply, "unreachable: " + members);
            }
            return members;
        }

        private static Operation<Page> operation(byte[] prefix, byte[] cursor) {
            Arguments.checkLength("prefix", prefix, ITEM_KEY_BYTES_MAX);
            ByteBuffer field = ByteBuffer.allocate(1 + cursor.length + prefix.length);
            field.put((byte) cursor.length).put(cursor).put(prefix);
            Command command = new Command(Protocol.SCAN, new byte[0], field.array(), false);
            return new Operation<>(command, reply -> new Page(prefix, reply));
        }

        /** The keys, which may be none even if more pages follow. */
        public List<byte[]> keys() {
            return keys;
        }

        /**
         * The "IP:PORT" of the members that did not answer. Behind a network partition they may have further keys.
         * Absent if the reply does not tell.
         */
        public Optional<List<String>> unreachable() {
            return Optional.ofNullable(unreachable);
        }

        /** Whether {@link Async#nextPage} has more. */
        public boolean hasNext() {
            return next != null;
        }
    }

    /** The settings of a client, which copies them when it is created. */
    public static final class Options {
        private long[] waitsMs = {};
        private boolean isRouting = true;
        private long deadlineMs = Clock.NEVER;
        private int datagramBytes;
        private byte[] clientKey;
        private boolean isEncrypting;
        private boolean failsFast;
        /** Tests replace it. */
        Resolver resolver = InetAddress::getAllByName;

        /** The defaults. */
        public Options() {}

        /** How long a reply is awaited after each attempt; by default this adapts, for 6.45 s in total. */
        public Options waits(Duration... waits) {
            waitsMs = Arrays.stream(waits).mapToLong(Options::millis).toArray();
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

        /**
         * Whether calls throw {@link TimedOutException} at once while all servers are known to be down, until one
         * answers a probe. Off by default, so that calls wait through a restart.
         */
        public Options failFast(boolean isOn) {
            failsFast = isOn;
            return this;
        }

        /** Whether requests go straight to their key's coordinator, and fail over to unlisted members. On by default. */
        public Options routing(boolean isOn) {
            isRouting = isOn;
            return this;
        }

        /**
         * Limits batches, item writes and replies. The default is 1,232, which needs no IP fragments. On loopback it
         * is 8,192, and applies only to batches. Longer items use TCP if they can.
         */
        public Options datagramBytes(int bytes) {
            if (bytes < Protocol.BATCH_BYTES_MIN || Protocol.BATCH_BYTES_MAX < bytes) {
                throw new IllegalArgumentException(
                    "datagramBytes is " + bytes + "; allowed: " + Protocol.BATCH_BYTES_MIN
                        + " to " + Protocol.BATCH_BYTES_MAX);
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
                return clientKey(Input.read(path.toString(), 2 * Protocol.CLIENT_KEY_BYTES_MAX), path + ": ");
            } catch (IOException error) {
                throw new ClientKeyException("cannot read client key " + path + ": " + Input.reason(error), error);
            }
        }

        /** As {@link #clientKeyFile}, from the contents of the file. */
        public Options clientKey(byte[] contents) {
            return clientKey(contents, "");
        }

        /**
         * Whether requests and replies are encrypted, which needs the client key. Off by default. There is no fallback
         * to plaintext: a node that cannot encrypt causes a {@link RefusedException} with code 0x39.
         */
        public Options encrypt(boolean isOn) {
            isEncrypting = isOn;
            return this;
        }

        /** A UTF-8 byte order mark and trailing whitespace are no part of a key. */
        private Options clientKey(byte[] contents, String place) {
            int start = Bytes.startsWith(contents, Bytes.utf8("\ufeff")) ? 3 : 0;
            int end = contents.length;
            while (start < end && 0 <= " \t\n\f\r".indexOf(contents[end - 1])) {
                end--;
            }
            if (end - start < Protocol.CLIENT_KEY_BYTES_MIN || Protocol.CLIENT_KEY_BYTES_MAX < end - start) {
                throw new ClientKeyException(place + "the client key has " + (end - start) + " bytes; allowed: "
                    + Protocol.CLIENT_KEY_BYTES_MIN + " to " + Protocol.CLIENT_KEY_BYTES_MAX, null);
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
        final byte[] bytes;
        final Duration ttl;
        final int flags;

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
            return of(Bytes.utf8(text));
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
        static final int HEAD_BYTES = 20;
        final long token;
        private final long ttlMs;
        private final int flags;
        final byte[] value;

        Item(Reply reply) {
            Replies.succeed(reply);
            if (reply.value.length < HEAD_BYTES) {
                throw Replies.malformed(reply);
            }
            ByteBuffer field = Bytes.littleEndian(reply.value);
            token = field.getLong();
            ttlMs = field.getLong();
            flags = field.getInt();
            value = Bytes.take(field, field.remaining());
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
            ByteBuffer field = Bytes.littleEndian(reply.value);
            try {
                byte[] context = Bytes.take(field, field.getShort() & 0xffff);
                List<byte[]> values = new ArrayList<>();
                for (int count = field.get() & 0xff; 0 < count; count--) {
                    int length = field.getShort() & 0xffff;
                    // The version, which this client does not use.
                    field.getInt();
                    values.add(Bytes.take(field, length));
                }
                return new Siblings(List.copyOf(values), context);
            } catch (BufferUnderflowException truncated) {
                throw Replies.malformed(reply);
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

    /** A held lock; see {@link Violet#lock(String, Duration, Duration)}. Any thread may extend or close it. */
    public static final class Lock implements AutoCloseable {
        private final Lease lease;

        private Lock(Lease lease) {
            this.lease = lease;
        }

        /** Holds the lock for at least this long from now. Throws {@link LockLostException} if it is not held. */
        public synchronized void extend(Duration ttl) {
            lease.extend(ttl);
        }

        /**
         * Frees the lock, also on an interrupted thread, and in the background if no server answers. Throws {@link
         * LockLostException} if it was not held.
         */
        @Override
        public synchronized void close() {
            lease.release();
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
            super(Input.shown(message), cause);
        }
    }

    /** The client key cannot be read, is too short or too long, or is missing although encryption is on. */
    public static final class ClientKeyException extends VioletException {
        private static final long serialVersionUID = 1;

        ClientKeyException(String message, Throwable cause) {
            super(Input.shown(message), cause);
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

    /** The servers kept shedding the request, or lack the members that an item needs. */
    public static final class OverloadedException extends VioletException {
        private static final long serialVersionUID = 1;

        OverloadedException(String message) {
            super(message, null);
        }
    }

    /** Another holder had the lock until the timeout. */
    public static final class LockTimeoutException extends VioletException {
        private static final long serialVersionUID = 1;

        LockTimeoutException(Duration timeout) {
            super("the lock was not free within " + timeout.toMillis() + " ms", null);
        }
    }

    /** The lock has expired or was removed, so another holder may have had it. */
    public static final class LockLostException extends VioletException {
        private static final long serialVersionUID = 1;

        LockLostException() {
            super("the lock has expired or was removed", null);
        }
    }

    /** The thread was interrupted, and keeps its interrupt status. A write may still take effect. */
    public static final class InterruptedCallException extends VioletException {
        private static final long serialVersionUID = 1;

        InterruptedCallException() {
            super("the call was interrupted", null);
        }
    }

    /** Too many asynchronous calls are unfinished. Nothing of this one was sent. */
    public static final class QueueFullException extends VioletException {
        private static final long serialVersionUID = 1;

        QueueFullException(int operations, long bytes) {
            super("the queue is full: " + operations + " operations with " + bytes + " bytes are unfinished", null);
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
            super(Replies.answered(server, code), null);
            this.code = code;
        }

        RefusedException(Reply reply, String cause) {
            super(reply.server + " answered: " + Status.name(reply.status) + "; " + cause, null);
            code = reply.status;
        }

        RefusedException(int code, String cause) {
            super(Protocol.REFUSALS.get(code) + "; " + cause, null);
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
        /** Reserved. No node sends it. */
        public static final int NOT_ACTIVATED = 0x41;
        /** The cluster does not allow scans. */
        public static final int SCAN_DISABLED = 0x42;
        /** Some keys may exist on no reachable node. */
        public static final int SCAN_INCOMPLETE = 0x43;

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
            if (code == SCAN_DISABLED) {
                return "scans are disabled; set scan=on."
                    + " If the cluster is new, too few of its seeds have started: start a majority, or set bootstrap-expect";
            }
            if (code == SCAN_INCOMPLETE) {
                return "the scan cannot be completed, because some keys may be on no reachable node";
            }
            return 0 <= code && code < NAMES.length ? NAMES[code] : "code " + Integer.toUnsignedString(code);
        }
    }

    private Reply ask(Command command) {
        return ask(new Operation<>(command, reply -> reply));
    }

    <T> T ask(Operation<T> operation) {
        return run(List.of(operation)).conclude(operation, 0);
    }

    private <T> List<T> askMany(List<Operation<T>> operations) {
        return run(operations).all(operations);
    }

    /** Makes the I/O threads check the calls that wait for a lookup or a probe. */
    void wakeLoops() {
        async.loop.wake();
        blockingLoop.wake();
    }

    void list(List<Server> found) {
        isLoopback = found.stream().allMatch(Distances::isLoopback);
        listedAddresses = Servers.addresses(found);
        servers = found;
    }

    boolean isListed(Server server) {
        return listedAddresses.contains(server.address);
    }

    /** Whether the servers are known to be Violet nodes. */
    boolean isViolet() {
        return hasBatchReply || hasItems;
    }

    /** Begins any call. Returns false if it has failed at once. */
    boolean admit(Call call) {
        call.startMs = Clock.nowMs();
        names.onCall(call.startMs);
        return outage.admit(call, call.startMs);
    }

    /** Runs a blocking call: on the caller's thread if possible, and otherwise on the I/O thread. */
    private Results run(List<? extends Operation<?>> operations) {
        Call call = new Call(operations);
        if (operations.isEmpty()) {
            return new Results(operations, call);
        }
        checkRunning();
        if (!admit(call)) {
            return new Results(operations, call);
        }
        boolean mustWait = call.isProbing || call.startMs < names.awaitedUntilMs;
        Engine engine = mustWait || transports.usesStreams(call) ? null : pool.borrow();
        if (engine == null) {
            blockingLoop.finish(call, call.startMs);
        } else {
            drive(call, engine);
        }
        if (call.hasDeferred) {
            Call rest = call.takeDeferred();
            blockingLoop.finish(rest, call.startMs);
            call.failure = rest.failure;
        }
        return new Results(operations, call);
    }

    /** Runs a call on this thread, until each request has ended or turned out to need a stream. */
    private void drive(Call call, Engine engine) {
        boolean isReusable = false;
        try {
            call.startMs = Clock.nowMs();
            engine.begin(call);
            while (0 < call.unfinished) {
                checkRunning();
                engine.await(Clock.NEVER);
                engine.advance();
            }
            isReusable = true;
        } catch (IOException error) {
            throw new VioletException("cannot wait for replies: " + error.getMessage(), error);
        } finally {
            call.isAbandoned = !isReusable;
            pool.giveBack(engine, isReusable);
        }
    }

    private void checkRunning() {
        if (isClosed) {
            throw closed();
        }
        if (Thread.currentThread().isInterrupted()) {
            throw new InterruptedCallException();
        }
    }

    static IllegalStateException closed() {
        return new IllegalStateException("the client is closed");
    }

    Engine openEngine(boolean isShared) {
        try {
            Engine engine = new Engine(this, isShared);
            engines.add(engine);
            return engine;
        } catch (IOException error) {
            throw new VioletException("cannot open a socket: " + error.getMessage(), error);
        }
    }

    private static void warn(String text) {
        System.getLogger(Violet.class.getName()).log(System.Logger.Level.WARNING, text);
    }

    /** Checks the arguments of calls, and turns those of multi-key calls into operations. */
    private static final class Arguments {
        private Arguments() {}

        static <T> List<T> forKeys(byte[][] keys, Function<byte[], T> create) {
            return Arrays.stream(keys).map(create).collect(Collectors.toList());
        }

        static <T> List<T> forEntries(Map<String, ?> values, BiFunction<byte[], byte[], T> create) {
            List<T> operations = new ArrayList<>();
            values.forEach((key, value) -> {
                if (!(value instanceof byte[] || value instanceof String)) {
                    throw new IllegalArgumentException("values are byte[] or String, not " + value.getClass().getName());
                }
                operations.add(create.apply(
                    Bytes.utf8(key), value instanceof String ? Bytes.utf8((String) value) : (byte[]) value));
            });
            return operations;
        }

        static <T> List<T> forEntries(byte[][] keys, byte[][] values, BiFunction<byte[], byte[], T> create) {
            if (keys.length != values.length) {
                throw new IllegalArgumentException(keys.length + " keys and " + values.length + " values");
            }
            List<T> operations = new ArrayList<>();
            for (int place = 0; place < keys.length; place++) {
                operations.add(create.apply(keys[place], values[place]));
            }
            return operations;
        }

        static BiFunction<byte[], byte[], Operation<Long>> setter(Duration ttl) {
            return (key, value) -> Operation.set(key, Value.of(value).ttl(ttl));
        }

        static void checkKey(byte[] key, int bytesMax) {
            if (key.length < 1 || bytesMax < key.length) {
                throw new LengthException("the key has " + key.length + " bytes; 1 to " + bytesMax + " are allowed");
            }
        }

        static void checkLength(String what, byte[] bytes, int bytesMax) {
            if (bytesMax < bytes.length) {
                String allowed = "at most " + bytesMax + " are allowed";
                throw new LengthException("the " + what + " has " + bytes.length + " bytes; " + allowed);
            }
        }
    }

    /** BLAKE3 for one chunk of 1 to 1,024 bytes, which covers every key. */
    static final class Blake3 {
        private static final int BLOCK_BYTES = 64;
        private static final int ROUNDS = 7;
        private static final int CHUNK_START = 1;
        private static final int CHUNK_END = 2;
        private static final int ROOT = 8;
        private static final int[] IV = {
            0x6a09e667, 0xbb67ae85, 0x3c6ef372, 0xa54ff53a, 0x510e527f, 0x9b05688c, 0x1f83d9ab, 0x5be0cd19,
        };
        private static final int[] PERMUTATION = {2, 6, 3, 10, 7, 0, 4, 13, 1, 11, 12, 5, 9, 14, 15, 8};

        private Blake3() {}

        static byte[] hash(byte[] input) {
            int[] chain = IV.clone();
            for (int start = 0; start < input.length; start += BLOCK_BYTES) {
                int length = Math.min(BLOCK_BYTES, input.length - start);
                int flags = (start == 0 ? CHUNK_START : 0) | (start + length == input.length ? CHUNK_END | ROOT : 0);
                int[] block = new int[16];
                Bytes.littleEndian(Arrays.copyOfRange(input, start, start + BLOCK_BYTES)).asIntBuffer().get(block);
                compress(chain, block, length, flags);
            }
            ByteBuffer hash = Bytes.littleEndian(new byte[chain.length * Integer.BYTES]);
            hash.asIntBuffer().put(chain);
            return hash.array();
        }

        private static void compress(int[] chain, int[] block, int length, int flags) {
            int[] state = Arrays.copyOf(chain, 16);
            System.arraycopy(IV, 0, state, 8, 4);
            state[14] = length;
            state[15] = flags;
            int[] previous = new int[block.length];
            for (int round = 0; round < ROUNDS; round++) {
                mix(state, 0, 4, 8, 12, block[0], block[1]);
                mix(state, 1, 5, 9, 13, block[2], block[3]);
                mix(state, 2, 6, 10, 14, block[4], block[5]);
                mix(state, 3, 7, 11, 15, block[6], block[7]);
                mix(state, 0, 5, 10, 15, block[8], block[9]);
                mix(state, 1, 6, 11, 12, block[10], block[11]);
                mix(state, 2, 7, 8, 13, block[12], block[13]);
                mix(state, 3, 4, 9, 14, block[14], block[15]);
                System.arraycopy(block, 0, previous, 0, block.length);
                for (int word = 0; word < block.length; word++) {
                    block[word] = previous[PERMUTATION[word]];
                }
            }
            for (int word = 0; word < chain.length; word++) {
                chain[word] = state[word] ^ state[word + 8];
            }
        }

        /** The specification's function G. */
        private static void mix(int[] state, int a, int b, int c, int d, int first, int second) {
            state[a] += state[b] + first;
            state[d] = Integer.rotateRight(state[d] ^ state[a], 16);
            state[c] += state[d];
            state[b] = Integer.rotateRight(state[b] ^ state[c], 12);
            state[a] += state[b] + second;
            state[d] = Integer.rotateRight(state[d] ^ state[a], 8);
            state[c] += state[d];
            state[b] = Integer.rotateRight(state[b] ^ state[c], 7);
        }
    }

    /** Creates and reads byte arrays. */
    private static final class Bytes {
        static final byte[] NO_BYTES = {};

        private Bytes() {}

        /** Refuses an unpaired surrogate, which {@code getBytes} turns into "?", so that different keys would collide. */
        static byte[] utf8(String text) {
            for (int at = 0; at < text.length(); at++) {
                if (Character.isSurrogate(text.charAt(at)) && Character.isBmpCodePoint(text.codePointAt(at++))) {
                    throw new IllegalArgumentException("the text has an unpaired surrogate at index " + (at - 1));
                }
            }
            return text.getBytes(StandardCharsets.UTF_8);
        }

        static byte[][] utf8(String[] texts) {
            return Arrays.stream(texts).map(Bytes::utf8).toArray(byte[][]::new);
        }

        static ByteBuffer littleEndian(byte[] bytes) {
            return ByteBuffer.wrap(bytes).order(ByteOrder.LITTLE_ENDIAN);
        }

        static byte[] take(ByteBuffer buffer, int length) {
            byte[] bytes = new byte[length];
            buffer.get(bytes);
            return bytes;
        }

        static byte[] randomBytes(int length) {
            byte[] bytes = new byte[length];
            RANDOM.nextBytes(bytes);
            return bytes;
        }

        static boolean startsWith(byte[] bytes, byte[] prefix) {
            return prefix.length <= bytes.length && Arrays.equals(bytes, 0, prefix.length, prefix, 0, prefix.length);
        }
    }

    /** The requests of one method call, which share a deadline. */
    private static final class Call {
        final List<Request> requests = new ArrayList<>();
        long startMs;
        int unfinished;
        /** Checks the longest value against a stream's greeting, and is never sent. Null once that has passed. */
        Request sizeCheck;
        /** Requests that wait for the size check. */
        final List<Request> held = new ArrayList<>();
        /** The last ignored refusal or broken stream, for the message of a timeout. */
        String obstacle;
        /** Which members the last node that refused an item command lacks, for the message of the final error. */
        String itemRefusal;
        /** Set if the call failed as a whole. */
        RuntimeException failure;
        /** Runs on the I/O thread; null on the caller's own engine. */
        Runnable onDone;
        /** The queues that order its requests. Futures share them, but blocking calls do not wait for each other. */
        Map<ByteBuffer, KeyQueue> keys;
        private int longestValueBytes;
        boolean hasDeferred;
        boolean hasFuture;
        /** It was cancelled or interrupted. The caller sets this, so it holds before the I/O thread ends the call. */
        volatile boolean isAbandoned;
        /** The requests that its one write stands for, if it is a merge. */
        List<Request> merged = List.of();
        /** It began in an outage, and runs only if a probe is answered. */
        boolean isProbing;
        /** When it stops waiting for that; never before its probes are sent. */
        long probeEndMs = Clock.NEVER;

        Call(List<? extends Operation<?>> operations) {
            for (Operation<?> operation : operations) {
                add(operation.command).wantsOnlyValue = Operation.VALUE.equals(operation.conclude);
            }
        }

        Request add(Command command) {
            if (longestValueBytes < command.valueBytes()) {
                longestValueBytes = command.valueBytes();
                sizeCheck = ITEM_VALUE_BYTES_MAX < longestValueBytes ? new Request(this, command) : null;
            }
            requests.add(new Request(this, command));
            return requests.get(unfinished++);
        }

        boolean isBulk() {
            return Protocol.BATCH_REQUESTS_MAX < requests.size();
        }

        boolean hasTimedOut() {
            return failure instanceof TimedOutException
                || requests.stream().allMatch(request -> request.error instanceof TimedOutException);
        }

        /** Gives the errors this thread's stack instead of the I/O thread's. No other call shares them. */
        void adoptErrors() {
            if (failure != null) {
                failure.fillInStackTrace();
            }
            Throwable last = null;
            for (Request request : requests) {
                if (request.error != null && request.error != last) {
                    last = request.error.fillInStackTrace();
                }
            }
        }

        /** Moves the deferred requests to a new call, whose results then appear in this one. */
        Call takeDeferred() {
            Call rest = new Call(List.of());
            for (int place = 0; place < requests.size(); place++) {
                Request request = requests.get(place);
                if (request.isDeferred) {
                    requests.set(place, rest.add(request.command));
                    requests.get(place).needsStream = request.needsStream;
                }
            }
            return rest;
        }
    }

    /**
     * The future of a call. Completing it from outside, as {@code cancel} and {@code orTimeout} do, abandons the call
     * before any callback runs or any waiting thread wakes, because those may write the same key next.
     */
    private static final class CallFuture<T> extends CompletableFuture<T> {
        /** Null once it is not needed, so that a kept future does not keep its requests. */
        private volatile Runnable onAbandon;
        /** The caller's context class loader. The completion threads may serve several applications. */
        private final ClassLoader loader = Thread.currentThread().getContextClassLoader();

        CallFuture(Runnable onAbandon) {
            this.onAbandon = onAbandon;
            // completeAsync and the obtrude methods bypass the overrides.
            whenComplete((result, error) -> abandon());
        }

        /** Completes it with the outcome of its call. Its callbacks see the caller's context class loader. */
        void conclude(Supplier<T> result) {
            onAbandon = null;
            Thread thread = Thread.currentThread();
            ClassLoader own = thread.getContextClassLoader();
            thread.setContextClassLoader(loader);
            try {
                complete(result.get());
            } catch (RuntimeException | Error error) {
                completeExceptionally(error);
            } finally {
                thread.setContextClassLoader(own);
            }
        }

        @Override
        public boolean cancel(boolean mayInterruptIfRunning) {
            abandon();
            return super.cancel(mayInterruptIfRunning);
        }

        @Override
        public boolean complete(T value) {
            abandon();
            return super.complete(value);
        }

        @Override
        public boolean completeExceptionally(Throwable error) {
            Objects.requireNonNull(error);
            abandon();
            return super.completeExceptionally(error);
        }

        private void abandon() {
            Runnable action = onAbandon;
            if (action != null) {
                action.run();
                onAbandon = null;
            }
        }
    }

    /** An engine's sockets with their cookies, which hold for any port. One thread uses it at a time. */
    private static final class Channel {
        /** The largest congestion window. It fits a node's receive buffer at Linux's default limit. */
        private static final int WINDOW_BYTES_MAX = 128 << 10;

        final Sockets sockets;
        final ByteBuffer buffer = ByteBuffer.allocate(Protocol.DATAGRAM_BYTES_MAX);
        final Map<SocketAddress, Grant> grants = new HashMap<>();
        /** Nodes that answered a hello without asking for a key, and have refused nothing since. */
        final Map<SocketAddress, Server> openNodes = new LinkedHashMap<>();
        final int windowBytes;
        /** Null unless the client encrypts. It then replaces the grants. */
        final Encryption encryption;
        private final Mac clientKey;

        Channel(Selector selector, Mac clientKey, Encryption encryption) throws IOException {
            this.clientKey = clientKey;
            this.encryption = encryption;
            sockets = new Sockets(selector);
            // The kernel's bookkeeping also takes room. On Linux, Java reports only half of the buffer.
            windowBytes = Math.min(sockets.current.getOption(StandardSocketOptions.SO_RCVBUF) / 2, WINDOW_BYTES_MAX);
        }

        /** Reads a datagram into the buffer. Returns its sender, or null if none has arrived. */
        InetSocketAddress receive(DatagramChannel socket) {
            try {
                return (InetSocketAddress) socket.receive(buffer.clear());
            } catch (IOException nothing) {
                // Windows reports an ICMP error.
                return null;
            }
        }

        /** Whether a request must wait for the answer to a hello, so that its key and value do not leak. */
        boolean needsHello(Server server, long now) {
            if (encryption != null) {
                return !encryption.hasSession(server.address, now);
            }
            return clientKey != null && grant(server, now) == null && !openNodes.containsKey(server.address);
        }

        private Grant grant(Server server, long now) {
            Grant grant = grants.get(server.address);
            return grant != null && now - grant.receivedAtMs < Protocol.COOKIE_USED_FOR_MS ? grant : null;
        }

        /** Makes the next request start with a hello. A read-only key keeps its cookie for reads. */
        void onRefused(Server server, int status) {
            openNodes.remove(server.address);
            if (status != Protocol.READ_ONLY_KEY) {
                grants.remove(server.address);
            }
        }

        /** Sends a datagram behind a header. Without encryption, it is sealed if the server has issued a cookie. */
        void send(byte[] header, byte[] datagram, Server server, long now) throws IOException {
            Grant grant = grant(server, now);
            if (encryption != null) {
                datagram = encryption.protect(datagram, server.address, now);
            } else if (grant != null) {
                int ageMs = (int) (now - grant.receivedAtMs);
                datagram = Wire.seal(grant.key, ++grant.counter, ageMs, grant.cookie, datagram);
            }
            if (0 < header.length) {
                datagram = ByteBuffer.allocate(header.length + datagram.length).put(header).put(datagram).array();
            }
            try {
                // A full socket buffer drops the datagram, as the network might.
                sockets.current.send(ByteBuffer.wrap(datagram), server.address);
            } catch (UnsupportedAddressTypeException error) {
                throw new IOException("IPv6 is not available", error);
            }
        }

        /** Keeps the cookie of a refusal if this client has the proof that it asks for. Returns whether to resend. */
        boolean accept(Reply refusal, Server server, long now) {
            if (encryption != null) {
                return encryption.accept(refusal, server.address, now);
            }
            Mac key = refusal.status == Protocol.CLIENT_KEY_REQUIRED ? clientKey : null;
            if (refusal.value.length != Protocol.COOKIE_BYTES
                    || key == null && refusal.status != Protocol.SOURCE_UNVERIFIED) {
                return false;
            }
            openNodes.remove(server.address);
            grants.values().removeIf(old -> Protocol.COOKIE_USED_FOR_MS <= now - old.receivedAtMs);
            Grant old = grants.get(server.address);
            if (old == null || !Arrays.equals(old.cookie, refusal.value)) {
                Grant grant = new Grant(refusal.value, key, now);
                // A duplicated refusal can bring back an earlier cookie, whose counters must not repeat.
                grant.counter = old == null ? 0 : Math.max(0, old.counter);
                grants.put(server.address, grant);
            }
            return true;
        }
    }

    /** The keys and counters for the datagrams between one socket and one node. */
    static final class CipherSession {
        static final byte CLIENT_KIND = 3;
        static final byte REPLY_KIND = 5;
        static final byte COMMAND = 0x2a;
        private static final int PREFIX_BYTES = 41;
        static final int REQUEST_HEAD_BYTES = PREFIX_BYTES + 2 * Integer.BYTES;
        private static final int REPLY_HEAD_BYTES = Protocol.ID_BYTES + 1 + Integer.BYTES;
        /** A reply that this many others have overtaken may be dropped. */
        private static final int REPLAY_WINDOW = 1_024;

        final long id;
        final SocketAddress node;
        final long openedAtMs;
        int sent;
        /** By the system time. */
        long usedAtMs = System.currentTimeMillis();
        private final byte[] prefix;
        private final Gcm requests;
        private final Gcm replies;
        /** The highest accepted reply counter for each remainder modulo the window; unsigned. */
        private final int[] received = new int[REPLAY_WINDOW];

        /** The 16 random bytes must be new. */
        CipherSession(Secret secret, byte[] random, byte[] cookie, SocketAddress node, long openedAtMs) {
            this.node = node;
            this.openedAtMs = openedAtMs;
            id = ByteBuffer.wrap(random).getLong();
            prefix = ByteBuffer.allocate(PREFIX_BYTES).put(Protocol.SEAL_MAGIC).put(CLIENT_KIND).putLong(id).put(COMMAND)
                .put(random, Long.BYTES, Long.BYTES).put(cookie).array();
            requests = new Gcm(secret.derive("request", prefix));
            replies = new Gcm(secret.derive("reply", prefix));
        }

        byte[] encrypt(byte[] request, long now) {
            usedAtMs = System.currentTimeMillis();
            int ageMs = (int) (now - openedAtMs);
            byte[] head = ByteBuffer.allocate(REQUEST_HEAD_BYTES).put(prefix).putInt(++sent).putInt(ageMs).array();
            byte[] body = requests.encrypt(sent, head, request);
            return ByteBuffer.allocate(head.length + body.length).put(head).put(body).array();
        }

        /** Returns null unless the reply is authentic and new. */
        byte[] decrypt(byte[] datagram) {
            if (datagram.length < REPLY_HEAD_BYTES + Gcm.TAG_BYTES) {
                return null;
            }
            ByteBuffer input = ByteBuffer.wrap(datagram);
            int counter = input.getInt(REPLY_HEAD_BYTES - Integer.BYTES);
            int slot = Integer.remainderUnsigned(counter, REPLAY_WINDOW);
            if (Integer.compareUnsigned(counter, received[slot]) <= 0) {
                return null;
            }
            byte[] head = Bytes.take(input, REPLY_HEAD_BYTES);
            byte[] reply = replies.decrypt(Integer.toUnsignedLong(counter), head, Bytes.take(input, input.remaining()));
            received[slot] = reply == null ? received[slot] : counter;
            return reply;
        }
    }

    /** Monotonic time in milliseconds. */
    private static final class Clock {
        static final long NEVER = Long.MAX_VALUE;
        private static final long START = System.nanoTime();

        private Clock() {}

        /** Time since the class was loaded. */
        static long nowMs() {
            return (System.nanoTime() - START) / 1_000_000;
        }
    }

    /** What to ask a server. It is immutable. */
    private static final class Command {
        /** The key of a scan that asks for the unreachable members. */
        private static final byte[] SCAN_REPORT_KEY = Bytes.utf8("unreachable");

        final int code;
        /** Empty for a scan. */
        final ByteBuffer key;
        /** Of the key. */
        final int checksum;
        /** The value field, or null. That of an item command contains the key. */
        final byte[] field;
        final boolean isWrite;
        /** The plain command that replaces this item command at a server that takes no items; 0 if there is none. */
        final int fallbackCode;

        Command(int code, byte[] key, byte[] field, boolean isWrite) {
            this(code, key, field, isWrite, 0);
        }

        Command(int code, byte[] key, byte[] field, boolean isWrite, int fallbackCode) {
            this.code = code;
            this.key = ByteBuffer.wrap(key.clone());
            checksum = (int) Wire.checksum(key, Bytes.NO_BYTES);
            this.field = field;
            this.isWrite = isWrite;
            this.fallbackCode = fallbackCode;
        }

        static Command plain(int code, byte[] key, byte[] value) {
            Arguments.checkKey(key, KEY_BYTES_MAX);
            return new Command(
                code, key, value == null ? null : value.clone(), code != Protocol.GET && code != Protocol.GET_SIBLINGS);
        }

        boolean isBatchable() {
            return code <= Protocol.REMOVE || code == Protocol.ITEM;
        }

        int bytes() {
            return key.capacity() + (field == null ? 0 : field.length);
        }

        /** The length of an item's value; 0 for other commands. */
        int valueBytes() {
            return code == Protocol.ITEM ? field.length - ItemCommand.HEAD_BYTES - key.capacity() : 0;
        }

        boolean has(Verb verb) {
            return code == Protocol.ITEM && field[0] == verb.ordinal();
        }

        boolean isGet() {
            return code == Protocol.GET || has(Verb.GET);
        }

        byte[] payload() {
            return Wire.payload(code, code == Protocol.ITEM ? null : key.array(), field);
        }

        byte[] scanPayload(int pageBytes) {
            return Wire.payload(code, SCAN_REPORT_KEY, field, pageBytes);
        }
    }

    /** The command line, with the exit codes of violet-client. */
    private static final class CommandLine {
        private static final String USAGE = String.join("\n",
            "Usage: java Violet.java [OPTIONS] get KEY | put KEY [VALUE] | remove KEY",
            "  --servers LIST          a file, or HOST:PORT,HOST:PORT [VIOLET_SERVERS]",
            "  --client-key-file FILE  the key for nodes that have a client-key-file [VIOLET_CLIENT_KEY_FILE]",
            "  --encrypt               encrypt requests and replies with that key [VIOLET_ENCRYPT]",
            "  --deadline-ms N         hard time limit of the call, in milliseconds",
            "Without a VALUE, put reads standard input.",
            "Exit codes: 0 done, 1 no such key, 2 bad argument or file, 3 no answer, 4 refused.");

        private final Map<String, String> flags = new HashMap<>(Map.of(
            "--servers", System.getenv().getOrDefault("VIOLET_SERVERS", ""),
            "--client-key-file", System.getenv().getOrDefault("VIOLET_CLIENT_KEY_FILE", "")));
        private final List<String> words = new ArrayList<>();
        private boolean isEncrypting =
            !System.getenv().getOrDefault("VIOLET_ENCRYPT", "").matches("(?i)|0|f|false|n|no|off");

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
                } else if (flag[0].equals("--encrypt")) {
                    require(flag.length == 1, "--encrypt takes no value");
                    isEncrypting = true;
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
            Options options = new Options().encrypt(isEncrypting);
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
            return Bytes.utf8(argument);
        }

        private static void require(boolean condition, String message) {
            if (!condition) {
                throw new IllegalArgumentException(message);
            }
        }

        private static int complain(String message, int exitCode) {
            System.err.println("Violet: " + Input.shown(message));
            return exitCode;
        }
    }

    /** The daemon threads that complete futures. The pool adds one while a callback waits for another future. */
    private static final class Completions {
        private static final int THREADS = Math.max(4, Runtime.getRuntime().availableProcessors());
        static final ForkJoinPool POOL =
            new ForkJoinPool(THREADS, ForkJoinPool.defaultForkJoinWorkerThreadFactory, null, true);
    }

    /**
     * Sends an engine's requests over UDP through a sliding window. A request waits in the lane of its server, leaves
     * in a flight, and returns to the front of a lane if that times out.
     */
    private static final class Datagrams {
        /** Servers join no more pieces into one batch. */
        private static final int PIECES_MAX = 64;
        /** The longest batch in pieces. It fits the smallest congestion window. */
        private static final int PIECED_BATCH_BYTES_MAX = 32 << 10;
        /** How long to avoid pieces after a server rejected them. */
        private static final long PIECES_RETRY_INTERVAL_MS = 30_000;
        private static final int WINDOW_BYTES_MIN = 32 << 10;
        /** About what the kernel charges a socket buffer per datagram, beyond the payload. */
        private static final int DATAGRAM_OVERHEAD_BYTES = 1_024;
        /** Unanswered datagrams of one engine. Course servers have short queues. */
        private static final int FLIGHTS_MAX = 64;
        /** Those that each kind of traffic may have even if others fill the window. */
        private static final int FLIGHTS_RESERVED = 8;
        /** Datagrams that are read before overdue timers run, so that a flood cannot block them. */
        private static final int DRAIN_MAX = 1_024;
        /** Unanswered probes and hellos whose replies a socket still recognizes. */
        private static final int INQUIRIES_MAX = 256;
        /** Nodes that a socket remembers as needing no key. */
        private static final int OPEN_NODES_MAX = 1_024;
        private static final byte[] PIECES_KEY = Bytes.utf8("pieces");
        /** Immediate resends of one attempt: with a new cookie, or after a lone reply was omitted. */
        private static final int CHALLENGES_MAX = 3;

        private final Violet client;
        private final Engine engine;
        final Channel channel;
        private final Map<Lane, Deque<Request>> lanes = new LinkedHashMap<>();
        private final Map<ByteBuffer, Flight> flights = new LinkedHashMap<>();
        private final Map<ByteBuffer, Inquiry> inquiries = new LinkedHashMap<>();
        private final Pieces pieces = new Pieces();
        private int inFlightBytes;
        /** The share of each kind of traffic in the flights and their bytes. */
        private final int[] flightsOf = new int[Traffic.COUNT];
        private final int[] bytesOf = new int[Traffic.COUNT];
        private int windowBytes;
        /** A decaying maximum of the size of a read's reply; 0 while it is unknown. */
        private int replyBytes;

        Datagrams(Violet client, Engine engine) throws IOException {
            this.client = client;
            this.engine = engine;
            Encryption encryption =
                client.secret == null ? null : new Encryption(client.secret, client.sessionDatagramsMax);
            channel = new Channel(engine.selector, engine.mac, encryption);
        }

        void resetWindow() {
            windowBytes = channel.windowBytes;
            replyBytes = 0;
        }

        void add(Request request) {
            assignLane(request).addLast(request);
        }

        void requeue(List<Request> some, boolean isAlone) {
            for (int place = some.size() - 1; 0 <= place; place--) {
                Request request = some.get(place);
                request.isAlone = isAlone;
                assignLane(request).addFirst(request);
            }
        }

        private Deque<Request> assignLane(Request request) {
            detach(request);
            client.router.skipForbidden(request);
            Lane lane = new Lane(request.server(), request.traffic);
            request.lane = lanes.computeIfAbsent(lane, key -> new ArrayDeque<>());
            return request.lane;
        }

        /** Takes a request out of its lane or flight. The last one ends the flight. */
        void detach(Request request) {
            if (request.lane != null) {
                request.lane.remove(request);
                request.lane = null;
            }
            Flight flight = request.flight;
            request.flight = null;
            if (flight != null && --flight.unanswered == 0) {
                flights.remove(flight.id);
                account(flight, -1);
            }
        }

        private void account(Flight flight, int sign) {
            int traffic = flight.requests.get(0).traffic.ordinal();
            inFlightBytes += sign * flight.cost;
            bytesOf[traffic] += sign * flight.cost;
            flightsOf[traffic] += sign;
        }

        private boolean hasRoom(Traffic traffic) {
            return flights.size() < FLIGHTS_MAX && inFlightBytes < windowBytes
                || flightsOf[traffic.ordinal()] < FLIGHTS_RESERVED && bytesOf[traffic.ordinal()] < WINDOW_BYTES_MIN;
        }

        /** The first lane that may send, which then becomes the last; or null. */
        private Deque<Request> nextLane() {
            for (var entries = lanes.entrySet().iterator(); entries.hasNext();) {
                Map.Entry<Lane, Deque<Request>> entry = entries.next();
                Lane key = entry.getKey();
                Deque<Request> lane = entry.getValue();
                if (lane.isEmpty()) {
                    entries.remove();
                } else if (hasRoom(key.traffic)) {
                    entries.remove();
                    lanes.put(key, lane);
                    return lane;
                }
            }
            return null;
        }

        /** Sends from the lanes in turn while the window has room. */
        void transmit() {
            for (Deque<Request> lane = nextLane(); lane != null; lane = nextLane()) {
                long now = Clock.nowMs();
                Request first = lane.peek();
                if (isExhausted(first, now)) {
                    engine.timeOut(first);
                } else if (first.sent == 0 && first.streamFailure == null
                        && client.transports.needsFragments(first.command, now)) {
                    // Nodes deduplicate by a request's bytes, so only an unsent write may move to a stream.
                    detach(first);
                    engine.chooseTransport(first, now);
                    // The streams have had their turn to transmit.
                    engine.wakeAt(0);
                } else {
                    launch(select(lane, now), now);
                }
            }
        }

        /** Whether a lone write travels as a batch in pieces. */
        private boolean needsPieces(Request request, long now) {
            Command command = request.command;
            if (!command.isBatchable() || !client.transports.isOversized(command, now) || now < client.piecesFromMs
                    || Math.min(PIECES_MAX * room(), Protocol.BATCH_BYTES_MAX) < 2 + request.datagram().length) {
                return false;
            }
            return command.code == Protocol.ITEM && command.valueBytes() <= Transports.PIECED_VALUE_BYTES_MAX
                || client.transports.isNarrow(now);
        }

        private boolean isExhausted(Request request, long now) {
            return request.sendByMs < now || client.timeouts.isExhausted(request, now);
        }

        private boolean isBatchable(Request request, long now) {
            return !request.isAlone && request.command.isBatchable() && !isExhausted(request, now)
                && request.streamFailure == null
                && client.batchesFromMs.get() <= now;
        }

        /** The bytes of entries in a batch or a piece. The seal is always allowed for, because a refusal may add it. */
        private int room() {
            return engine.datagramBytesMax - client.protectionBytes - Wire.ENVELOPE_BYTES_MAX - Wire.PIECE_HEAD_BYTES;
        }

        /** The longest value of a batch. A lost piece delays all requests, so after a timeout it fits a datagram. */
        private int batchBytesMax(Request first, long now) {
            boolean usesPieces =
                engine.isLimited && first.timeouts == 0 && client.piecesFromMs <= now && !client.transports.isNarrow(now);
            return usesPieces ? Math.max(room(), Math.min(PIECES_MAX * room(), PIECED_BATCH_BYTES_MAX)) : room();
        }

        /** Takes the requests for one flight off a lane. */
        private List<Request> select(Deque<Request> lane, long now) {
            List<Request> selected = new ArrayList<>();
            int room = batchBytesMax(lane.peek(), now);
            int replyRoom = Math.min(Protocol.BATCH_BYTES_MAX, windowBytes);
            boolean fits = true;
            while (fits && !lane.isEmpty() && selected.size() < Protocol.BATCH_REQUESTS_MAX) {
                Request request = lane.peek();
                room -= 2 + request.datagram().length;
                replyRoom -= request.command.isWrite ? Wire.REPLY_OVERHEAD_BYTES : replyBytes;
                fits = 0 <= room && 0 <= replyRoom && isBatchable(request, now);
                if (fits || selected.isEmpty()) {
                    detach(request);
                    selected.add(request);
                }
            }
            return selected;
        }

        private int cost(List<byte[]> datagrams, List<Request> requests) {
            int readBytes = replyBytes == 0 ? VALUE_BYTES_MAX : replyBytes;
            int expected = 0;
            for (Request request : requests) {
                expected += request.command.isWrite ? Wire.REPLY_OVERHEAD_BYTES : readBytes;
            }
            return Math.max(datagrams.size() * datagrams.get(0).length, Math.min(expected, Protocol.BATCH_BYTES_MAX))
                + datagrams.size() * DATAGRAM_OVERHEAD_BYTES;
        }

        /** Gives a flight the datagrams of a batch, under a new ID if that is null. */
        private void pack(Flight flight, byte[] value, ByteBuffer id) {
            flight.id = id == null ? ByteBuffer.wrap(engine.limitedId(Protocol.SPLIT_MAGIC, engine.newId())) : id;
            if (flight.isBatch() && value.length <= room()) {
                byte[] payload = Wire.payload(Protocol.BATCH, engine.isLimited ? PIECES_KEY : null, value);
                flight.datagrams = List.of(Wire.envelope(flight.id.array(), payload));
            } else {
                flight.pieced = value;
                flight.datagrams = Wire.pieces(flight.id.array(), value, room());
            }
        }

        /** Builds the next attempt of these requests. */
        Flight frame(List<Request> selected, long now) {
            Request first = selected.get(0);
            Flight flight = new Flight(selected);
            if (flight.isBatch() || needsPieces(first, now)) {
                pack(flight, Wire.batch(selected), first.batchId);
                first.batchId = null;
                if (!flight.isBatch() && first.command.code == Protocol.PUT && !client.isViolet()) {
                    // A course server may ignore pieces.
                    flight.datagrams.add(first.datagram());
                }
            } else if (first.command.code == Protocol.SCAN) {
                byte[] id = engine.isLimited ? engine.limitedId(Protocol.READ_MAGIC, first.id.array()) : first.id.array();
                flight.datagrams = List.of(Wire.envelope(id, first.command.scanPayload(client.transports.pageBytes(now))));
            } else if (engine.isLimited && !first.command.isWrite && first.command.code != Protocol.GET_SIBLINGS
                    && first.streamFailure == null) {
                byte[] id = engine.limitedId(Protocol.READ_MAGIC, first.id.array());
                flight.datagrams = List.of(Wire.envelope(id, first.command.payload()));
            } else {
                flight.datagrams = List.of(first.datagram());
            }
            for (Request request : selected) {
                request.flight = flight;
                request.scheduleStartMs = Math.min(request.scheduleStartMs, now);
                if (++request.sent == 1 && request.command.isWrite) {
                    request.sendByMs = now + client.resendAgeMsMax;
                }
            }
            return flight;
        }

        void track(Flight flight) {
            flight.cost = cost(flight.datagrams, flight.requests);
            flights.put(flight.id, flight);
            account(flight, 1);
        }

        private void launch(List<Request> selected, long now) {
            Request first = selected.get(0);
            Flight flight = frame(selected, now);
            track(flight);
            if (first.sent == 1 && client.timeouts.takeProbe(now)) {
                // Its reply comes before that of the request, so the call is still there to time it.
                Inquiry probe = new Inquiry(flight.server, Protocol.IS_ALIVE, null);
                probe.measuresFloor = true;
                send(probe);
            }
            send(flight, flight.server);
            if (first.servers.size() == 1) {
                return;
            }
            // The previous server got the request only once. It relays the reply to a second copy, which gets through NAT.
            if ((client.timeouts.isAdaptive() ? 0 : 2) < first.timeouts && 0 < first.turn) {
                send(flight, first.servers.get((first.turn - 1) % first.servers.size()));
            }
            // A schedule of two attempts would otherwise never reach a second server.
            if (client.timeouts.waitsMs.length == 2 && first.timeouts == 1 && first.flight == flight) {
                first.turn++;
                send(flight, first.server());
            }
        }

        /** Sends a flight's datagrams unless it has a write that is abandoned or too old, and starts its timer. */
        void send(Flight flight, Server server) {
            if (flight.unanswered == 0) {
                return;
            }
            if (flight.hasAbandonedWrite()) {
                List<Request> others = flight.remaining();
                others.forEach(this::detach);
                others.removeIf(request -> !request.isAwaited());
                requeue(others, false);
                return;
            }
            long now = Clock.nowMs();
            flight.sentAtMs = now;
            flight.wasHeard = false;
            flight.dueMs = client.timeouts.dueMs(flight, now, client.router.distances.waitMsMin(flight.hasWrite()));
            engine.wakeAt(flight.dueMs);
            for (Request request : flight.requests) {
                if (request.sendByMs < now) {
                    return;
                }
            }
            byte[] header = client.router.header(server);
            if (header == null) {
                return;
            }
            flight.sentTo = channel.needsHello(server, now) ? null : server;
            if (flight.sentTo != null) {
                for (Request request : flight.requests) {
                    request.onSent(server);
                }
            }
            for (byte[] datagram : flight.sentTo == null ? List.of(hello(flight, server)) : flight.datagrams) {
                try {
                    channel.send(header, datagram, server, now);
                } catch (IOException error) {
                    onSendError(flight, server, error);
                }
            }
        }

        private void onSendError(Flight flight, Server server, IOException error) {
            // Java shows EMSGSIZE only as text: that of Unix, musl or Windows.
            if (!String.valueOf(error.getMessage()).matches("(?is).*message (too l|is larger).*")) {
                // Treat it as packet loss: the next attempt may succeed.
                engine.sendError = error;
            } else if (flight.isBatch()) {
                requeue(flight.remaining(), true);
            } else if (flights.containsKey(flight.id)) {
                String what = "cannot send " + flight.datagrams.get(0).length + " bytes to " + server.name;
                engine.fail(flight.requests.get(0), new VioletException(what + ": " + error.getMessage(), error));
            }
        }

        private byte[] hello(Flight flight, Server server) {
            if (client.secret != null) {
                // The channel replaces it.
                return flight.datagrams.get(0);
            }
            // With an ID of its own, no answer to it can pass for the request's result.
            byte[] id = engine.newId();
            Inquiry inquiry = new Inquiry(server, Protocol.HELLO, null);
            inquiry.flightId = flight.id;
            Ordered.putBounded(inquiries, ByteBuffer.wrap(id), inquiry, INQUIRIES_MAX);
            return Wire.envelope(id, client.hello);
        }

        void sendInquiries(long now) {
            for (Inquiry inquiry : client.router.inquiries(now)) {
                send(inquiry);
            }
        }

        /** Probes in an outage. Unanswered rounds replace the socket, as the attempts of calls do. */
        void probe(List<Server> servers, long now) {
            channel.sockets.onSilence(now, now);
            servers.forEach(server -> send(new Inquiry(server, Protocol.IS_ALIVE, null)));
        }

        private void send(Inquiry inquiry) {
            byte[] header = client.router.header(inquiry.server);
            if (header == null) {
                return;
            }
            byte[] id = inquiry.code == Protocol.GET_PLACEMENT
                ? engine.limitedId(Protocol.SPLIT_MAGIC, engine.newId()) : engine.newId();
            inquiry.sentAtMs = Clock.nowMs();
            Ordered.putBounded(inquiries, ByteBuffer.wrap(id), inquiry, INQUIRIES_MAX);
            try {
                byte[] datagram = Wire.envelope(id, Wire.payload(inquiry.code, inquiry.key, null));
                channel.send(header, datagram, inquiry.server, inquiry.sentAtMs);
            } catch (IOException unreachable) {
                // This has the same effect as no reply.
            }
        }

        /** Handles the datagrams that have arrived. */
        void receive(DatagramChannel socket) {
            for (int count = 0; count < DRAIN_MAX && (count == 0 || !engine.calls.isEmpty()); count++) {
                InetSocketAddress sender = channel.receive(socket);
                if (sender == null) {
                    return;
                }
                Reply reply = decode(sender);
                if (reply != null) {
                    onReply(reply, sender);
                }
            }
        }

        /** Returns the reply in the channel's buffer, or null. It also handles the refusal of a header. */
        Reply decode(InetSocketAddress sender) {
            channel.sockets.onHeard(Clock.nowMs());
            byte[] bytes = channel.buffer.array();
            int length = channel.buffer.position();
            if (client.secret == null && length == Protocol.ID_BYTES + 1 && Bytes.startsWith(bytes, Protocol.SEAL_MAGIC)) {
                // "Unknown command" from a node without access control.
                channel.grants.remove(sender);
                return null;
            }
            if (Protocol.TAG_HEADER_BYTES <= length && Bytes.startsWith(bytes, Protocol.TAG_MAGIC)) {
                onTagRefusal(bytes, sender);
                return null;
            }
            String server = Servers.joined(sender.getAddress(), sender.getPort());
            Reply reply = client.secret == null ? Wire.reply(bytes, length, server)
                : channel.encryption.receive(Arrays.copyOf(bytes, length), server);
            if (reply != null) {
                client.outage.onHeard();
            }
            return reply;
        }

        private void onTagRefusal(byte[] refusal, SocketAddress sender) {
            if (client.router.isRefusedBy(refusal) && !client.listedAddresses.contains(sender)) {
                client.router.expel(sender);
                failOver(sender);
            }
        }

        /** Treats the attempts at this address as lost. */
        private void failOver(SocketAddress address) {
            for (Flight flight : flights.values()) {
                if (flight.server.address.equals(address)) {
                    flight.wasHeard = true;
                    flight.dueMs = 0;
                    engine.wakeAt(0);
                }
            }
        }

        void onReply(Reply reply, SocketAddress sender) {
            ByteBuffer id = engine.requestId(reply);
            Inquiry inquiry = inquiries.remove(id);
            Flight flight = flights.get(id);
            Request request = engine.pending.get(id);
            if (inquiry != null && inquiry.code == Protocol.HELLO) {
                onHelloReply(flights.get(inquiry.flightId), reply, inquiry.server);
            } else if (inquiry != null) {
                onInquiryReply(inquiry, reply);
            } else if (Protocol.REFUSALS.containsKey(reply.status)) {
                if (flight != null) {
                    onRefusal(flight, reply, sender);
                }
            } else if (request != null) {
                if (request.silentBatchServer != null && !client.hasBatchReply
                        && (request.turn == 0 || sender.equals(request.silentBatchServer))) {
                    client.batchesFromMs.accumulateAndGet(Clock.nowMs() + Transports.FEATURE_RETRY_INTERVAL_MS, Math::max);
                }
                onAnswer(request, reply);
            } else if (reply.id.length == Protocol.ID_BYTES && Bytes.startsWith(reply.id, Protocol.SPLIT_MAGIC)) {
                Request read = flight == null ? engine.pending.get(engine.unlimitedId(reply.id)) : null;
                if (read == null) {
                    onBatchReply(flight, reply);
                } else {
                    onReadPiece(read, reply);
                }
            }
        }

        private void onReadPiece(Request read, Reply piece) {
            if (read.flight != null && !read.flight.wasHeard && read.command.isGet()) {
                read.flight.wasHeard = true;
                client.hasBatchReply = true;
                client.transports.onRead(read.command, Pieces.entryBytes(piece.value), Clock.nowMs());
            }
            for (byte[] entry : pieces.entries(piece.value, read.id).values()) {
                onEntry(Wire.reply(entry, entry.length, piece.server));
            }
        }

        /** The flight is null if it has ended. */
        private void onHelloReply(Flight flight, Reply reply, Server server) {
            boolean isOpen = !Protocol.REFUSALS.containsKey(reply.status) && reply.status != Status.OVERLOAD;
            if (isOpen) {
                Ordered.putBounded(channel.openNodes, server.address, server, OPEN_NODES_MAX);
            }
            boolean canSend = isOpen || channel.accept(reply, server, Clock.nowMs());
            if (flight == null || flight.sentTo == server) {
                return;
            }
            if (canSend) {
                send(flight, server);
            } else if (reply.status != Status.OVERLOAD) {
                onFinalRefusal(flight, reply, server);
            } else if (flight.sentTo == null) {
                flight.remaining().forEach(request -> engine.onAnswer(request, reply));
            }
        }

        private void onInquiryReply(Inquiry inquiry, Reply reply) {
            if (inquiry.measuresFloor && engine.resumedAtMs <= inquiry.sentAtMs) {
                client.timeouts.onProbeReply(Clock.nowMs() - inquiry.sentAtMs);
            }
            if (inquiry.code == Protocol.IS_ALIVE && inquiry.challenges == 0) {
                client.router.distances.onProbeReply(inquiry.server, inquiry.sentAtMs, engine.resumedAtMs, Clock.nowMs());
            }
            if (!Protocol.REFUSALS.containsKey(reply.status)) {
                client.router.onReply(inquiry, reply);
            } else if (inquiry.challenges++ < CHALLENGES_MAX && channel.accept(reply, inquiry.server, Clock.nowMs())) {
                send(inquiry);
            }
        }

        private void onRefusal(Flight flight, Reply refusal, SocketAddress sender) {
            // The refusal may be for an earlier attempt, and a host with several addresses may reply from another one.
            Request first = flight.requests.get(0);
            Server server = flight.server;
            for (Server asked : first.servers) {
                server = asked.address.equals(sender) ? asked : server;
            }
            if (refusal.rejectsHello && channel.encryption.hasSession(server.address, Clock.nowMs())) {
                // No hello awaits this answer.
                return;
            }
            boolean isChallenge = channel.accept(refusal, server, Clock.nowMs());
            // Each timeout sent up to two more copies, whose refusals may all arrive now.
            boolean canResend = flight.challenges < CHALLENGES_MAX + 2 * first.timeouts;
            if (client.secret == null ? canResend || !isChallenge : refusal.isAuthentic) {
                for (Request request : flight.requests) {
                    request.onRejected(server);
                }
            }
            if (isChallenge && canResend) {
                flight.challenges++;
                resend(flight, server);
            } else if (isChallenge || client.secret != null && refusal.status == Protocol.ENCRYPTION_REQUIRED) {
                // These may be duplicates while the reply is on its way, so the retry schedule decides.
                String why =
                    server.name + " did not accept " + (client.secret == null ? "a cookie" : "an encryption session");
                flight.remaining().forEach(request -> request.call.obstacle = why);
            } else {
                onFinalRefusal(flight, refusal, server);
            }
        }

        /**
         * Fails the requests that cannot have executed, and leaves the others to the retry schedule. Without encryption
         * no reply is authentic, so a write must be refused twice: if it executed, the resend gets its result.
         */
        private void onFinalRefusal(Flight flight, Reply refusal, Server server) {
            if (!client.isListed(server) && refusal.status != Protocol.READ_ONLY_KEY) {
                // The address may belong to another cluster by now.
                flight.remaining().forEach(
                    request -> request.call.obstacle = Replies.answered(server.name, refusal.status));
                channel.onRefused(server, refusal.status);
                failOver(server.address);
                return;
            }
            boolean needsConfirmation = false;
            for (Request request : flight.remaining()) {
                int previous = request.swapRefusal(server, refusal.status);
                boolean isCredible = client.secret == null ? previous == refusal.status : refusal.isAuthentic;
                if (client.clientKey == null || !request.hasLeft || isCredible && request.isSettledBy(refusal.status)) {
                    engine.onAnswer(request, refusal);
                } else {
                    request.call.obstacle = Replies.answered(server.name, refusal.status);
                    needsConfirmation |= client.secret == null && previous == 0;
                }
            }
            if (needsConfirmation) {
                resend(flight, server);
            }
            channel.onRefused(server, refusal.status);
        }

        private void resend(Flight flight, Server server) {
            if (flight.pieced != null) {
                // Each piece is refused. A new batch ID makes this engine ignore the other refusals.
                flights.remove(flight.id);
                pack(flight, flight.pieced, null);
                flights.put(flight.id, flight);
            }
            send(flight, server);
        }

        /** Handles a batch reply, or one part of it. The flight is null after a timeout. */
        private void onBatchReply(Flight flight, Reply whole) {
            if (whole.status != Status.SUCCESS || whole.value.length == 0) {
                if (flight != null) {
                    onBatchFailure(flight, whole);
                }
                return;
            }
            List<Request> omitted = new ArrayList<>();
            boolean hasProgress = false;
            for (Map.Entry<Integer, byte[]> entry : pieces.entries(whole.value, null).entrySet()) {
                hasProgress |= onEntry(Wire.reply(entry.getValue(), entry.getValue().length, whole.server));
                int place = entry.getKey();
                if (flight != null && place < flight.requests.size()) {
                    omitted.add(flight.requests.get(place));
                }
            }
            omitted.removeIf(request -> request.flight != flight);
            if (!omitted.isEmpty() && !flight.isBatch()) {
                askAgain(flight);
            } else {
                // Without progress, another batch could loop forever.
                requeue(omitted, !hasProgress);
            }
        }

        /** Repeats a lone request within its timeout: its reply missed the 1 s limit of a batch. */
        private void askAgain(Flight flight) {
            if (flight.challenges < CHALLENGES_MAX) {
                long dueMs = flight.dueMs;
                flight.challenges++;
                flight.requests.get(0).sent++;
                send(flight, flight.server);
                flight.dueMs = dueMs;
            }
        }

        private void onBatchFailure(Flight flight, Reply whole) {
            List<Request> remaining = flight.remaining();
            if (flight.pieced != null && whole.status != Status.SUCCESS && whole.status != Status.OVERLOAD) {
                client.piecesFromMs = Clock.nowMs() + PIECES_RETRY_INTERVAL_MS;
                for (Request request : remaining) {
                    if (request.sent == 1 && !flight.datagrams.contains(request.datagram())) {
                        // Its only attempt was not executed.
                        request.sent = 0;
                        request.sendByMs = Clock.NEVER;
                        request.awaited = null;
                    }
                }
                requeue(remaining, false);
            } else if (flight.isBatch()) {
                if (whole.status == Status.UNKNOWN_COMMAND) {
                    client.batchesFromMs.set(Clock.NEVER);
                }
                remaining.forEach(request -> request.onRejected(flight.server));
                requeue(remaining, true);
            } else if (whole.status == Status.OVERLOAD) {
                onAnswer(remaining.get(0), whole);
            }
        }

        /** Returns whether the entry finished a request. */
        private boolean onEntry(Reply reply) {
            if (reply == null) {
                return false;
            }
            if (!client.hasBatchReply || client.batchesFromMs.get() != 0) {
                client.hasBatchReply = true;
                client.batchesFromMs.set(0);
            }
            Request request = engine.pending.get(engine.requestId(reply));
            if (request == null) {
                return false;
            }
            onAnswer(request, reply);
            return !request.isOpen;
        }

        private void onAnswer(Request request, Reply reply) {
            request.awaited = null;
            if (reply.status != Status.OVERLOAD && request.transfer == null) {
                int bytes = Wire.REPLY_OVERHEAD_BYTES + reply.value.length;
                replyBytes = request.command.isWrite ? replyBytes : Math.max(replyBytes - replyBytes / 16, bytes);
                windowBytes = Math.min(windowBytes + (request.datagram().length + bytes) / 4, channel.windowBytes);
                if (request.flight != null && request.flight.unanswered == 1) {
                    measure(request.flight, request);
                }
            }
            engine.onAnswer(request, reply);
        }

        void measure(Flight flight, Request last) {
            long now = Clock.nowMs();
            RoundTrip roundTrip = client.timeouts.roundTrips.get(flight.workload());
            // The wait for a lost or filtered reply is no sign of distance.
            long sentAtMs = roundTrip.isPrompt(now - flight.sentAtMs) ? flight.sentAtMs : last.scheduleStartMs;
            client.router.distances.onAnswer(flight.server, sentAtMs, now, flight.hasWrite(), last.sent == 1);
            if (last.sent == 1) {
                client.timeouts.onSample(flight.workload(), now - flight.sentAtMs);
                client.router.trust(flight.server);
            } else if (0 < last.timeouts && (flight.isBatch() || !last.wasInLostBatch)) {
                roundTrip.onAmbiguousSample(now - last.scheduleStartMs, now - flight.sentAtMs);
            }
        }

        void onTimer(long now) {
            Deque<Flight> expired = new ArrayDeque<>();
            for (Flight flight : flights.values()) {
                if (now < flight.dueMs) {
                    engine.wakeAt(flight.dueMs);
                } else {
                    expired.push(flight);
                }
            }
            if (expired.isEmpty()) {
                return;
            }
            windowBytes = Math.min(Math.max(windowBytes / 2, WINDOW_BYTES_MIN), channel.windowBytes);
            engine.isStalled = client.hasNames;
            for (Flight flight : expired) {
                onFlightTimeout(flight, now);
            }
        }

        /** Attempts that a deadline cuts short count too, or short calls would never change the path. */
        void onDeadline(Call call, long now) {
            for (Request request : call.requests) {
                if (request.flight != null) {
                    onSilence(request.flight, now);
                }
            }
        }

        private void onSilence(Flight flight, long now) {
            client.timeouts.needsProbe = true;
            if (!flight.wasHeard) {
                channel.sockets.onSilence(flight.sentAtMs, now);
                client.transports.onSilence(
                    Math.max(channel.sockets.silentAttempts, flight.remaining().get(0).timeouts), now);
            }
        }

        private void onFlightTimeout(Flight flight, long now) {
            List<Request> remaining = flight.remaining();
            Request first = remaining.get(0);
            boolean isSilent = remaining.size() == flight.requests.size();
            // With explicit waits, the first retry goes only to the same server, and a batch uses up no wait.
            boolean movesOn = client.timeouts.isAdaptive() || 0 < first.timeouts;
            boolean isUncutBatch = flight.isBatch() && flight.pieced == null;
            for (Request request : remaining) {
                request.mayHaveExecuted |= request.awaited != null;
                request.timeouts += client.timeouts.isAdaptive() || !flight.isBatch() ? 1 : 0;
                request.wasInLostBatch |= flight.isBatch();
                request.silentBatchServer = isUncutBatch ? flight.server.address : request.silentBatchServer;
                request.turn += movesOn && !isExhausted(request, now) ? 1 : 0;
            }
            onSilence(flight, now);
            if (first.command.code == Protocol.SCAN) {
                client.transports.onPageLost(now);
            }
            if (flight.pieced != null) {
                first.batchId = flight.isBatch() ? null : flight.id;
            }
            if (first.streamFailure != null && 1 < first.timeouts) {
                // The path may drop IP fragments, so streams deserve another try.
                client.streamsFromMs = 0;
            }
            if (isSilent) {
                client.router.suspect(flight.server, "a request timed out");
                if (movesOn) {
                    divert(flight.server);
                }
            }
            if (remaining.removeIf(request -> !isExhausted(request, now) && engine.tryStream(request, now))) {
                requeue(remaining, false);
            } else if (flight.isBatch() && isSilent && first.timeouts == 1) {
                if (isUncutBatch) {
                    repeatBatch(flight);
                } else {
                    requeue(remaining, false);
                }
            } else if (!flight.isBatch() && isExhausted(first, now)) {
                engine.timeOut(first);
            } else {
                requeue(remaining, true);
            }
        }

        /** Resends a batch as it is, to its server and the next. Single requests would multiply the load. */
        private void repeatBatch(Flight flight) {
            Server previous = flight.server;
            Request first = flight.requests.get(0);
            client.router.skipForbidden(first);
            flight.server = first.server();
            for (Request request : flight.requests) {
                request.sent++;
                request.servers = first.servers;
                request.turn = first.turn;
            }
            send(flight, flight.server);
            if (flight.server != previous) {
                send(flight, previous);
            }
        }

        /** Moves the requests that are queued for a silent server to their next one, unless that is silent too. */
        private void divert(Server silent) {
            List<Request> queued = new ArrayList<>();
            for (Traffic traffic : Traffic.values()) {
                queued.addAll(lanes.getOrDefault(new Lane(silent, traffic), new ArrayDeque<>()));
            }
            for (Request request : queued) {
                if (!client.router.isSuspect(request.servers.get((request.turn + 1) % request.servers.size()))) {
                    request.turn++;
                    add(request);
                }
            }
        }
    }

    /**
     * Learns which servers are far away. A server's distance is the least RTT of its recent probes, if several agree
     * on it: queueing delays vary. The reply to an operation may include WAN time behind the server, so it counts only
     * if it is too fast for that. Probing starts with the first slow reply, and never on loopback. A server is near
     * until it is measured to be far.
     */
    static final class Distances {
        /** A gap between calls that distorts a sample, and the time to read the replies that arrived in it. */
        static final long PAUSE_MS = 3;
        /** RTTs up to this are local. It allows for the scheduling delays of busy hosts. */
        private static final long LOCAL_MS_MAX = 10;
        /** The slow samples that must agree to make a server far. */
        private static final int SAMPLES_MIN = 3;
        /** The slow samples in a row that make a near server far. */
        private static final int SAMPLES_MAX = 8;
        /** Between probes while a distance is uncertain. */
        private static final long RECHECK_MS = 1_000;
        private static final long INTERVAL_MS = 10_000;
        private static final long WAIT_MS_MAX = 600;
        /** Failover leaves the nearest site after this many servers, because all of it may be down. */
        private static final int NEAR_ATTEMPTS = 2;

        /** The RTT of each server that is not about as near as the nearest. A round replaces this table. */
        private volatile Map<SocketAddress, Long> far = Map.of();
        private volatile long readWaitMsMin;
        private volatile long writeWaitMsMin;
        private volatile boolean isProbing;
        // This object's monitor guards the rest.
        private final Map<SocketAddress, Link> links = new HashMap<>();
        /** The latency of recent writes, which reveals distant replicas that the client does not contact. */
        private final Deque<Long> writesMs = new ArrayDeque<>();

        boolean differ() {
            return !far.isEmpty();
        }

        /** The shortest timeout that lets a near server consult the farthest: once for a read, twice for a write. */
        long waitMsMin(boolean isWrite) {
            return Math.min(isWrite ? writeWaitMsMin : readWaitMsMin, WAIT_MS_MAX);
        }

        /** For a read, one of the nearest replicas. For a write, the first replica that is as near as any node. */
        Server choose(List<Server> replicas, Server listed, boolean isWrite) {
            if (!differ()) {
                return replicas.get(0);
            }
            List<Server> candidates = new ArrayList<>(replicas);
            if (isWrite) {
                candidates.add(listed);
            } else {
                Collections.shuffle(candidates, ThreadLocalRandom.current());
            }
            sort(candidates);
            return candidates.get(0);
        }

        /** Those that are about as near as the nearest. */
        List<Server> nearest(List<Server> servers) {
            Map<SocketAddress, Long> known = far;
            if (known.isEmpty()) {
                return servers;
            }
            Function<Server, Long> rttMs = server -> known.getOrDefault(server.address, 0L);
            long limitMs = about(servers.stream().mapToLong(rttMs::apply).min().orElse(0));
            return servers.stream().filter(server -> rttMs.apply(server) <= limitMs).collect(Collectors.toList());
        }

        /** Puts servers in the order for failover. Equally near ones keep theirs. */
        void sort(List<Server> servers) {
            Map<SocketAddress, Long> known = far;
            Function<Server, Long> rttMs = server -> known.getOrDefault(server.address, 0L);
            long limitMs = about(servers.stream().mapToLong(rttMs::apply).min().orElse(0));
            servers.sort(Comparator.comparingLong(server -> Math.max(rttMs.apply(server), limitMs)));
            int near = (int) servers.stream().filter(server -> rttMs.apply(server) <= limitMs).count();
            if (NEAR_ATTEMPTS < near && near < servers.size()) {
                Collections.rotate(servers.subList(NEAR_ATTEMPTS, near + 1), 1);
            }
        }

        void startProbing() {
            isProbing = true;
        }

        void onAnswer(Server server, long sentAtMs, long now, boolean isWrite, boolean wasSentOnce) {
            if (isLoopback(server)) {
                return;
            }
            synchronized (this) {
                if (isWrite) {
                    push(writesMs, now - sentAtMs);
                }
                if (LOCAL_MS_MAX < now - sentAtMs) {
                    startProbing();
                    updateWaits();
                } else if (wasSentOnce) {
                    link(server).record(now - sentAtMs, false, now);
                }
            }
        }

        /** A refusal is as good as a success. */
        synchronized void onProbeReply(Server server, long sentAtMs, long resumedAtMs, long now) {
            link(server).record(now - sentAtMs, sentAtMs < resumedAtMs && now < resumedAtMs + PAUSE_MS, now);
        }

        /** Decides which servers are far, and returns those to probe now. */
        synchronized List<Server> startRound(List<Server> servers, int probesMax, long now) {
            if (!isProbing || servers.stream().allMatch(Distances::isLoopback)) {
                return List.of();
            }
            Map<SocketAddress, Server> known = new HashMap<>();
            servers.forEach(server -> known.put(server.address, server));
            links.keySet().retainAll(known.keySet());
            Map<SocketAddress, Long> measured = new HashMap<>();
            links.forEach((address, link) -> link.distanceMs.ifPresent(rttMs -> measured.put(address, rttMs)));
            long limitMs = about(measured.values().stream().min(Long::compare).orElse(0L));
            measured.values().removeIf(rttMs -> rttMs <= limitMs);
            far = measured;
            updateWaits();
            List<Server> due = known.values().stream().filter(one -> 1 < known.size() && link(one).probeAtMs <= now)
                .sorted(Comparator.comparingLong(one -> link(one).probeAtMs)).limit(probesMax)
                .collect(Collectors.toList());
            due.forEach(server -> link(server).onProbe(now));
            return due;
        }

        private void updateWaits() {
            long farthestMs = differ() ? Collections.max(far.values()) : 0;
            long medianMs = writesMs.stream().sorted().skip((writesMs.size() - 1) / 2).findFirst().orElse(0L);
            long spanMs = Math.max(farthestMs, medianMs);
            writeWaitMsMin = 3 * spanMs;
            readWaitMsMin = 3 * (SAMPLES_MIN <= writesMs.size() ? spanMs : farthestMs) / 2;
        }

        private Link link(Server server) {
            return links.computeIfAbsent(server.address, address -> new Link());
        }

        static boolean isLoopback(Server server) {
            return server.address.getAddress().isLoopbackAddress();
        }

        /** The longest RTT that is about as near as this one. */
        private static long about(long rttMs) {
            return 3 * rttMs / 2 + LOCAL_MS_MAX;
        }

        private static void push(Deque<Long> samples, long sample) {
            if (samples.size() == SAMPLES_MAX) {
                samples.remove();
            }
            samples.add(sample);
        }

        /** The measurements of one server. */
        private static final class Link {
            private final Deque<Long> samplesMs = new ArrayDeque<>();
            private boolean isSilent;
            long probeAtMs;
            /** Empty until the samples are conclusive. */
            Optional<Long> distanceMs = Optional.empty();

            void onProbe(long now) {
                probeAtMs = now + (isSilent ? INTERVAL_MS : RECHECK_MS);
                isSilent = true;
            }

            /** Also schedules the next probe. A reply that waited in the socket can only shorten the distance. */
            void record(long rttMs, boolean wasUnread, long now) {
                isSilent = false;
                if (wasUnread && distanceMs.orElse(LOCAL_MS_MAX) < rttMs) {
                    probeAtMs = now + (distanceMs.isPresent() ? INTERVAL_MS : RECHECK_MS);
                    return;
                }
                push(samplesMs, rttMs);
                long leastMs = Collections.min(samplesMs);
                boolean isConclusive = leastMs <= LOCAL_MS_MAX
                    || SAMPLES_MIN <= samplesMs.stream().filter(sampleMs -> sampleMs <= leastMs * 9 / 8).count();
                distanceMs = isConclusive ? Optional.of(leastMs) : distanceMs.map(oldMs -> Math.min(oldMs, rttMs));
                boolean isFull = samplesMs.size() == SAMPLES_MAX;
                boolean isSettled = rttMs <= LOCAL_MS_MAX || isFull && rttMs <= about(distanceMs.orElse(0L));
                probeAtMs = now + (isSettled ? INTERVAL_MS : isFull || distanceMs.isPresent() ? RECHECK_MS : 0);
            }
        }
    }

    /**
     * The encryption sessions of one UDP socket, one per node. A key and nonce never repeat: each session has keys
     * from new random bytes, even if its cookie is a replay, and only the socket's thread advances its counter.
     */
    static final class Encryption {
        static final int REQUEST_OVERHEAD_BYTES = CipherSession.REQUEST_HEAD_BYTES + Gcm.TAG_BYTES;

        private final Secret secret;
        private final int datagramsMax;
        private final Map<SocketAddress, CipherSession> current = new HashMap<>();
        /** By ID: the current sessions, and for late replies the last one of each node that has ended. */
        private final Map<Long, CipherSession> known = new HashMap<>();

        Encryption(Secret secret, int datagramsMax) {
            this.secret = secret;
            this.datagramsMax = datagramsMax;
        }

        /** Returns the encrypted request. Without a session it returns a hello, which has only the request's ID. */
        byte[] protect(byte[] request, SocketAddress node, long now) {
            if (hasSession(node, now)) {
                return current.get(node).encrypt(request, now);
            }
            // The ID follows the tag and length of the envelope's first field.
            return Wire.envelope(
                Arrays.copyOfRange(request, 2, 2 + Protocol.ID_BYTES), secret.hello(CipherSession.CLIENT_KIND));
        }

        /** Also ends a session that is used up or idle. */
        boolean hasSession(SocketAddress node, long now) {
            CipherSession session = current.get(node);
            if (session != null && (Protocol.COOKIE_USED_FOR_MS <= now - session.openedAtMs
                    || datagramsMax <= session.sent || Session.isIdle(session.usedAtMs))) {
                end(session);
            }
            return current.containsKey(node);
        }

        /** Opens a session with the cookie of a refusal, unless there is one. Returns whether to resend. */
        boolean accept(Reply refusal, SocketAddress node, long now) {
            if (refusal.status != Protocol.ENCRYPTION_REQUIRED || refusal.value.length != Protocol.COOKIE_BYTES) {
                return false;
            }
            if (!hasSession(node, now)) {
                known.values().removeIf(old -> 2 * Protocol.COOKIE_USED_FOR_MS < now - old.openedAtMs);
                current.values().removeIf(old -> !known.containsKey(old.id));
                CipherSession session = new CipherSession(secret, Bytes.randomBytes(16), refusal.value, node, now);
                current.put(node, session);
                known.put(session.id, session);
            }
            return true;
        }

        private void end(CipherSession session) {
            if (current.remove(session.node, session)) {
                known.values().removeIf(old -> old != session && old.node.equals(session.node));
            }
        }

        /** Reads an authentic reply or a plaintext refusal; null for anything else. It also handles resets. */
        Reply receive(byte[] datagram, String server) {
            if (datagram.length <= Protocol.ID_BYTES || !Bytes.startsWith(datagram, Protocol.SEAL_MAGIC)) {
                return refusal(datagram, server);
            }
            int kind = datagram[Protocol.SEAL_MAGIC.length];
            int code = datagram[Protocol.ID_BYTES];
            CipherSession session = known.get(ByteBuffer.wrap(datagram).getLong(Protocol.SEAL_MAGIC.length + 1));
            if (session != null && kind == CipherSession.REPLY_KIND) {
                byte[] plaintext = session.decrypt(datagram);
                Reply reply = plaintext == null ? null : Wire.reply(plaintext, plaintext.length, server);
                if (reply != null) {
                    reply.isAuthentic = true;
                }
                return reply;
            }
            // With the command of a request, it is no reset but a reflection.
            if (session == null || kind != CipherSession.CLIENT_KIND || code == CipherSession.COMMAND) {
                return null;
            }
            end(session);
            byte[] rest = Arrays.copyOfRange(datagram, Protocol.ID_BYTES + 1, datagram.length);
            return code == Protocol.ENCRYPTION_REQUIRED ? refusal(rest, server) : null;
        }

        private static Reply refusal(byte[] plaintext, String server) {
            Reply reply = Wire.reply(plaintext, plaintext.length, server);
            if (reply == null || Protocol.isPlaintextRefusal(reply.status)) {
                return reply;
            }
            reply.rejectsHello = reply.status == Status.UNKNOWN_COMMAND || Protocol.REFUSALS.containsKey(reply.status);
            reply.status = Protocol.CANNOT_ENCRYPT;
            return reply.rejectsHello ? reply : null;
        }
    }

    /**
     * Runs calls on non-blocking sockets. One thread drives it at a time, by alternating {@link #advance} and
     * {@link #await}: the caller of a blocking method, or an {@link EventLoop}.
     *
     * <p>A request waits for earlier ones on its key, then for admission, and then belongs to {@link Datagrams} or
     * {@link Streams}. Replies are matched by the request's own ID, so a late one still counts.
     */
    private static final class Engine {
        /** The longest pause that an overloaded server can impose. */
        private static final int OVERLOAD_WAIT_MS_MAX = 5_000;
        /** How long to wait for one that does not say it, such as a node that starts with its data. */
        private static final int UNNAMED_WAIT_MS = 500;
        /** How often a request starts over after such a pause. */
        private static final int OVERLOAD_ROUNDS_MAX = 10;
        /** How often a call that waits for a silent server checks for new addresses. */
        private static final long REFRESH_POLL_INTERVAL_MS = 50;
        /** How often a read may leave datagrams that timed out for a stream. */
        private static final int STREAM_MOVES_MAX = 3;
        /** Unanswered requests per kind of traffic while batches may be unknown. All may need a lone resend in time. */
        private static final int FIRST_PENDING_MAX = 256;
        private static final int PENDING_MAX = 1_024;

        private final Violet client;
        final Selector selector = Selector.open();
        /** Also runs if an unclosed client is garbage collected. */
        private final Cleaner.Cleanable sockets = CLEANER.register(this, new SocketCloser(selector));
        final Mac mac;
        final Datagrams datagrams;
        final Streams streams;
        /** An I/O thread drives it. Only such an engine opens streams, because they need attention between calls. */
        private final boolean isShared;
        /** Oldest first, which is also the order of their deadlines. */
        final Set<Call> calls = new LinkedHashSet<>();
        /** Requests with an ID and no answer. */
        final Map<ByteBuffer, Request> pending = new HashMap<>();
        /** The callers of futures read it too. */
        final Map<ByteBuffer, KeyQueue> keys = new ConcurrentHashMap<>();
        /** The requests that wait for earlier ones on their keys, and their bytes. */
        volatile int blocked;
        volatile long blockedBytes;
        /** Requests that wait for admission. */
        private final Map<Traffic, Set<Request>> ready = new EnumMap<>(Traffic.class);
        /** Requests that wait for an overloaded server, and until when. */
        private final Map<Request, Long> paused = new LinkedHashMap<>();
        /** By kind of traffic. */
        private final int[] admitted = new int[Traffic.COUNT];
        private final long idPrefix = RANDOM.nextLong();
        private final SplittableRandom idSuffixes = new SplittableRandom(RANDOM.nextLong());
        /** The client's list as this engine last saw it. */
        private List<Server> listed = List.of();
        /** The datagram limit of the current pass. Another thread may change the client's at any time. */
        boolean isLimited;
        int datagramBytesMax;
        /** The list has names, and nothing was answered since the last timeout. */
        boolean isStalled;
        long progressAtMs;
        /** When a call last began after a gap in which nothing may have read the socket. */
        long resumedAtMs;
        /** Nothing is due before this. */
        private long timerMs = Clock.NEVER;
        private String overloadedServer;
        IOException sendError;

        Engine(Violet client, boolean isShared) throws IOException {
            this.client = client;
            this.isShared = isShared;
            mac = client.clientKey == null ? null : Wire.mac(client.clientKey);
            streams = new Streams(client, this);
            try {
                datagrams = new Datagrams(client, this);
            } catch (IOException error) {
                sockets.clean();
                throw error;
            }
            onNewServers();
        }

        void close() {
            client.engines.remove(this);
            pending.values().forEach(client.session::end);
            sockets.clean();
        }

        boolean isIdle() {
            return calls.isEmpty() && streams.isEmpty();
        }

        /** Starts the call of this engine's own thread, and may finish it. */
        void begin(Call call) throws IOException {
            if (!isRoutine(call)) {
                submit(call);
            } else if (tryAtOnce(call.requests.get(0), call.startMs)) {
                call.unfinished = 0;
                return;
            }
            advance();
        }

        /** Whether a call is one short request, and neither the router nor the path needs attention. */
        private boolean isRoutine(Call call) {
            Command command = call.requests.get(0).command;
            long now = call.startMs;
            return call.requests.size() == 1 && command.isBatchable()
                && command.bytes() <= Transports.NETWORK_DATAGRAM_BYTES
                && !client.transports.isOversized(command, now) && listed == client.servers && now < client.router.tickAtMs
                && datagramBytesMax == client.transports.datagramBytesMax(now) && !isStalled;
        }

        /**
         * Makes a first attempt without entering the request in any queue or table. Returns true if the next datagram
         * is its result. Otherwise the call is submitted with that attempt in flight.
         */
        private boolean tryAtOnce(Request request, long now) throws IOException {
            sendError = null;
            request.servers = client.router.route(request.command, client.router.turns());
            assignId(request);
            client.router.skipForbidden(request);
            Flight flight = datagrams.frame(List.of(request), now);
            datagrams.send(flight, flight.server);
            selector.select(key -> { }, Math.max(1, Math.min(flight.dueMs - now, client.deadlineMs)));
            InetSocketAddress sender = datagrams.channel.receive(datagrams.channel.sockets.current);
            Reply reply = sender == null ? null : datagrams.decode(sender);
            if (reply != null && (reply.status == Status.SUCCESS || reply.status == Status.NO_SUCH_KEY)
                    && requestId(reply).equals(request.id)) {
                datagrams.measure(flight, request);
                client.session.end(request);
                return accept(request, reply);
            }
            IOException error = sendError;
            submit(request.call);
            sendError = error;
            ready.get(request.traffic).remove(request);
            register(request);
            datagrams.track(flight);
            if (reply != null) {
                datagrams.onReply(reply, sender);
            }
            return false;
        }

        void submit(Call call) {
            call.keys = call.keys == null ? keys : call.keys;
            if (calls.isEmpty()) {
                overloadedServer = null;
                sendError = null;
                datagrams.resetWindow();
                resumedAtMs = progressAtMs + Distances.PAUSE_MS < call.startMs ? Clock.nowMs() : resumedAtMs;
            }
            calls.add(call);
            wakeAt(call.startMs + Math.min(client.deadlineMs, client.timeouts.outageMs));
            if (call.sizeCheck != null) {
                makeReady(call.sizeCheck);
            }
            for (Request request : call.requests) {
                KeyQueue queue = call.keys.get(request.command.key);
                if (queue == null) {
                    queue = new KeyQueue();
                    call.keys.put(request.command.key, queue);
                }
                if (queue.blocked.isEmpty() && queue.tryStart(request)) {
                    makeReady(request);
                } else {
                    block(queue, request);
                }
            }
        }

        private void makeReady(Request request) {
            if (request.call.sizeCheck != null && request.call.sizeCheck != request) {
                request.call.held.add(request);
                return;
            }
            // A caller's own engine has one call, whose requests may all share batches.
            request.traffic = isShared ? client.transports.traffic(request, request.call.startMs) : Traffic.BULK_WRITE;
            ready.computeIfAbsent(request.traffic, traffic -> new LinkedHashSet<>()).add(request);
        }

        /** Runs the timers that are due, and sends what can be sent. */
        void advance() throws IOException {
            long now = Clock.nowMs();
            if (timerMs <= now) {
                // Replies that have already arrived are read first, in case this process was paused.
                await(now);
                onTimer(now);
            }
            if (listed != client.servers) {
                onNewServers();
            }
            isLimited = client.transports.isLimited(now);
            datagramBytesMax = client.transports.datagramBytesMax(now);
            datagrams.channel.sockets.closeRetired(calls.isEmpty() ? Clock.NEVER : Ordered.first(calls).startMs);
            if (calls.isEmpty() && !isShared) {
                return;
            }
            boolean isDiscovering = now < client.router.discoveryEndMs;
            if (isDiscovering ? isShared : !calls.isEmpty()) {
                datagrams.sendInquiries(now);
                wakeAt(isDiscovering ? now + Router.TICK_MS : Clock.NEVER);
            }
            if (isStalled && !calls.isEmpty()) {
                client.names.refresh(now);
                wakeAt(now + REFRESH_POLL_INTERVAL_MS);
            }
            admit(now);
            do {
                streams.transmit();
                datagrams.transmit();
            } while (admit(now));
        }

        /** Waits for input, a timer, an interrupt or a wakeup, and handles the input. */
        void await(long untilMs) throws IOException {
            long waitMs = Math.min(timerMs, untilMs) - Clock.nowMs();
            if (0 < (waitMs <= 0 ? selector.selectNow() : selector.select(waitMs))) {
                for (SelectionKey key : selector.selectedKeys()) {
                    if (key.channel() instanceof DatagramChannel) {
                        datagrams.receive((DatagramChannel) key.channel());
                    }
                }
                streams.receive(selector.selectedKeys());
                selector.selectedKeys().clear();
            }
        }

        void wakeAt(long dueMs) {
            timerMs = Math.min(timerMs, dueMs);
        }

        /** Moves pending requests to the new list. */
        private void onNewServers() {
            Set<SocketAddress> old = Servers.addresses(listed);
            listed = client.servers;
            Set<SocketAddress> current = Servers.addresses(listed);
            boolean hasGained = !old.containsAll(current);
            List<Server> turns = client.router.turns();
            for (Request request : pending.values()) {
                request.servers = turns;
                request.turn = 0;
                request.silentBatchServer = null;
                Flight flight = request.flight;
                // Resending restarts the timer, so a list that keeps changing could prevent the timeout.
                if (flight != null && !request.wasRedirected && hasGained
                        && (!current.contains(flight.server.address) || 0 < request.timeouts)) {
                    request.wasRedirected = true;
                    datagrams.requeue(List.of(request), request.isAlone);
                } else if (request.lane != null) {
                    datagrams.requeue(List.of(request), request.isAlone);
                }
            }
        }

        private int pendingMax() {
            return client.isViolet() ? PENDING_MAX : FIRST_PENDING_MAX;
        }

        private int room(Traffic traffic) {
            return pendingMax() - admitted[traffic.ordinal()];
        }

        /** Starts the ready requests that have room. Returns whether there were any. */
        private boolean admit(long now) {
            boolean hasStarted = false;
            for (Traffic traffic : ready.keySet()) {
                Set<Request> queue = ready.get(traffic);
                // Admitting a few requests at a time would shrink the batches.
                if (queue.isEmpty() || room(traffic) < pendingMax() / 4) {
                    continue;
                }
                hasStarted = true;
                while (!queue.isEmpty() && Protocol.BATCH_REQUESTS_MAX <= room(traffic)) {
                    admitBatch(queue, now);
                }
            }
            return hasStarted;
        }

        /** Starts the first requests of a queue. The reads among them are routed together. */
        private void admitBatch(Set<Request> queue, long now) {
            List<Server> turns = client.router.turns();
            List<Request> reads = new ArrayList<>();
            for (int count = 0; count < Protocol.BATCH_REQUESTS_MAX && !queue.isEmpty(); count++) {
                Request request = Ordered.first(queue);
                queue.remove(request);
                if (!request.command.isWrite) {
                    reads.add(request);
                } else if (!isShared || !tryMerge(request, now)) {
                    request.servers = client.router.route(request.command, turns);
                    start(request, now);
                }
            }
            client.router.routeReads(reads, turns);
            for (Request read : reads) {
                // An earlier one may have ended its call.
                if (read.isOpen) {
                    start(read, now);
                }
            }
        }

        private void start(Request request, long now) {
            assignId(request);
            register(request);
            chooseTransport(request, now);
        }

        /** Submits one write in place of this one and its key's backlog, if that is possible. */
        private boolean tryMerge(Request head, long now) {
            KeyQueue queue = head.call.keys.get(head.command.key);
            Merge merge = Merge.of(head, queue.blocked);
            if (merge == null) {
                return false;
            }
            for (Request request : merge.requests) {
                queue.running += unblock(queue, request) ? 1 : 0;
                request.merge = merge;
            }
            merge.call.startMs = now;
            merge.call.onDone = () -> onMergeDone(merge);
            submit(merge.call);
            return true;
        }

        private void onMergeDone(Merge merge) {
            if (merge.call.failure != null) {
                // The I/O thread has stopped, and fails all calls itself.
                return;
            }
            merge.conclude();
            for (Request request : merge.requests) {
                request.merge = null;
                if (request.isOpen && request.reply == null && request.error == null) {
                    makeReady(request);
                } else if (request.isOpen) {
                    release(request);
                }
            }
        }

        /** Drops a merged write, and returns its open requests to the front of their key's backlog. */
        private void dissolve(Merge merge, KeyQueue queue) {
            merge.call.isAbandoned = true;
            merge.call.onDone = null;
            abandon(merge.call);
            List<Request> behind = new ArrayList<>(queue.blocked);
            queue.blocked.clear();
            for (Request request : merge.requests) {
                request.merge = null;
                if (request.isOpen) {
                    queue.running--;
                    block(queue, request);
                }
            }
            queue.blocked.addAll(behind);
        }

        private void assignId(Request request) {
            request.id = ByteBuffer.wrap(request.isInSession() ? client.session.begin(request) : newId());
        }

        private void register(Request request) {
            request.isAdmitted = true;
            admitted[request.traffic.ordinal()]++;
            pending.put(request.id, request);
        }

        /** Hands a request that cannot have executed to the datagrams or the streams. */
        void chooseTransport(Request request, long now) {
            if (client.transports.needsStream(request, now)) {
                stream(request, false);
            } else if (client.transports.prefersStream(request, now)) {
                stream(request, true);
            } else {
                boolean needsFragments = client.transports.needsFragments(request.command, now);
                request.streamFailure = needsFragments ? "no stream could be opened recently" : null;
                datagrams.add(request);
            }
        }

        /** Moves a read that timed out to a stream if its value is long, since a retry would repeat all pieces. */
        boolean tryStream(Request request, long now) {
            if (!request.command.isGet() || request.needsStream || request.streamMoves == STREAM_MOVES_MAX
                    || client.streamsFromMs != 0 || !client.transports.prefersStream(request, now)) {
                return false;
            }
            request.streamMoves++;
            client.transports.congestedUntilMs = now + client.timeouts.fallBackMs;
            reroute(request);
            stream(request, true);
            return true;
        }

        /** Puts a request on a stream, or defers it together with those that must follow it. */
        private void stream(Request request, boolean isOptional) {
            if (isShared) {
                streams.add(request, isOptional);
                return;
            }
            List<Request> deferred = new ArrayList<>(keys.get(request.command.key).blocked);
            deferred.add(request);
            request.call.hasDeferred = true;
            for (Request one : deferred) {
                one.isDeferred = true;
                release(one);
            }
        }

        byte[] newId() {
            return ByteBuffer.allocate(Protocol.ID_BYTES).putLong(idPrefix).putLong(idSuffixes.nextLong()).array();
        }

        /** A copy of an ID that starts with a magic prefix and the datagram limit. */
        byte[] limitedId(byte[] magic, byte[] id) {
            return ByteBuffer.wrap(id.clone()).put(magic).putShort((short) datagramBytesMax).array();
        }

        /** The ID that a reply answers. A read has the limited form only when alone, because batches reject it. */
        ByteBuffer requestId(Reply reply) {
            boolean isLimitedRead = reply.id.length == Protocol.ID_BYTES && Bytes.startsWith(reply.id, Protocol.READ_MAGIC);
            return isLimitedRead ? unlimitedId(reply.id) : ByteBuffer.wrap(reply.id);
        }

        ByteBuffer unlimitedId(byte[] id) {
            return ByteBuffer.wrap(id.clone()).putLong(0, idPrefix);
        }

        private void identify(Request request, byte[] id) {
            pending.remove(request.id);
            request.id = ByteBuffer.wrap(id);
            request.datagram = null;
            pending.put(request.id, request);
        }

        void onAnswer(Request request, Reply reply) {
            if (reply.status == Status.OVERLOAD) {
                onOverload(request, reply);
            } else if (accept(request, reply)) {
                release(request);
            }
        }

        /** Learns from a reply. Returns true if it is the request's result, and otherwise repeats the request. */
        private boolean accept(Request request, Reply reply) {
            progressAtMs = Clock.nowMs();
            overloadedServer = null;
            isStalled = false;
            if (client.router.onAnswer() && (isShared || 1 < client.engines.size() || 1 < request.call.requests.size())) {
                // A burst may end before the members are known, and no later call may read its sockets in time.
                (client.async.loop.engine == this ? client.async.loop : client.blockingLoop).discover();
            }
            if (request.transfer != null) {
                // The duration of a transfer does not show whether its server is near.
                client.router.distances.startProbing();
            }
            Command command = request.command;
            if (command.code == Protocol.ITEM && reply.status == Status.UNKNOWN_COMMAND) {
                client.hasItems = false;
                client.itemsFromMs = progressAtMs + Transports.FEATURE_RETRY_INTERVAL_MS;
                if (command.fallbackCode != 0) {
                    // Nothing is remembered, so this server cannot weaken the calls to others.
                    request.command = Command.plain(command.fallbackCode, command.key.array(), null);
                    restart(request);
                    datagrams.requeue(List.of(request), request.isAlone);
                    return false;
                }
            } else if (command.code == Protocol.ITEM && !client.hasItems && reply.status <= Status.NO_SUCH_KEY) {
                client.hasItems = true;
            }
            if (reply.status == Status.INVALID_VALUE && command.has(Verb.GET)
                    && request.transfer == null && (request.streamFailure == null || request.canReturnToStreams)) {
                // The value is too long for datagrams.
                reroute(request);
                request.needsStream = true;
                stream(request, false);
                return false;
            }
            reply.isItem = command.code == Protocol.ITEM;
            if (command.isGet()) {
                int valueBytes = Math.max(0, reply.value.length - (reply.isItem ? Item.HEAD_BYTES : 0));
                client.transports.onRead(command, valueBytes, progressAtMs);
            } else if (0 < command.valueBytes() && reply.status == Status.SUCCESS) {
                client.transports.lengths.record(command.checksum, command.valueBytes());
            }
            request.reply = reply;
            return true;
        }

        /** Restarts a read on a new route. */
        private void reroute(Request request) {
            restart(request);
            request.servers = client.router.route(request.command, client.router.turns());
            request.turn = 0;
        }

        /** Gives a request a new ID and a new retry schedule. */
        private void restart(Request request) {
            withdraw(request);
            request.transfer = null;
            request.sent = 0;
            request.timeouts = 0;
            request.scheduleStartMs = Clock.NEVER;
            identify(request, newId());
        }

        private void onOverload(Request request, Reply reply) {
            if (request.lane != null || paused.containsKey(request)) {
                // A retry is already scheduled.
                return;
            }
            overloadedServer = reply.server;
            int waitMs = reply.overloadWaitMs == null ? UNNAMED_WAIT_MS : reply.overloadWaitMs;
            // The server is starting or lacks members, or its pause would use up the deadline. Another may answer now.
            int code = request.command.code;
            boolean isRefusal = reply.overloadWaitMs == null && (code == Protocol.ITEM || code == Protocol.SCAN);
            if (!isRefusal) {
                request.call.itemRefusal = null;
            } else if (0 < reply.value.length) {
                request.call.itemRefusal = Replies.itemRefusal(reply);
            }
            boolean mayMoveOn = isRefusal
                || client.timeouts.isAdaptive() && (reply.overloadWaitMs == null || client.timeouts.shareMs < waitMs);
            int serversMax = Math.min(request.servers.size(), isRefusal ? Integer.MAX_VALUE : Timeouts.DEADLINE_SERVERS);
            if (mayMoveOn && request.skippedPauses < serversMax - 1) {
                client.router.suspect(request.server(), "it is starting or overloaded, or lacks members");
                request.skippedPauses++;
                resume(request, request.isAlone || !isRefusal);
            } else if (waitMs < 0 || !pause(request, Math.min(waitMs, OVERLOAD_WAIT_MS_MAX))) {
                fail(request, overloaded(reply.server, request.call));
            }
        }

        /** Schedules a fresh start. Returns false if the request has had too many, or would be too old. */
        boolean pause(Request request, long waitMs) {
            long until = Clock.nowMs() + waitMs;
            if (request.pauses == OVERLOAD_ROUNDS_MAX || request.sendByMs < until) {
                return false;
            }
            withdraw(request);
            request.pauses++;
            paused.put(request, until);
            wakeAt(until);
            return true;
        }

        private void resume(Request request, boolean isAlone) {
            withdraw(request);
            request.turn++;
            if (request.transfer != null) {
                streams.restart(request);
                return;
            }
            request.timeouts = 0;
            request.scheduleStartMs = Clock.NEVER;
            // Servers other than Violet may have cached the overload reply under the old ID. An extension keeps its
            // ID, because a new one could execute it twice. So does a write that another server may have executed.
            boolean keepsId = client.hasBatchReply || client.secret != null;
            boolean mayBeCached = request.command.code <= Protocol.REMOVE
                || request.command.fallbackCode != 0 && !client.hasItems && 0 < request.pauses;
            if (!keepsId && mayBeCached && !request.mayHaveExecuted && request.awaited == null) {
                identify(request, newId());
            }
            datagrams.requeue(List.of(request), isAlone);
        }

        private void onTimer(long now) {
            timerMs = Clock.NEVER;
            expireCalls(now);
            for (Request request : new ArrayList<>(paused.keySet())) {
                long until = paused.getOrDefault(request, Clock.NEVER);
                if (until <= now) {
                    resume(request, true);
                } else {
                    wakeAt(until);
                }
            }
            datagrams.onTimer(now);
            streams.onTimer(now);
        }

        private void expireCalls(long now) {
            Map<Call, VioletException> expired = new LinkedHashMap<>();
            for (Call call : calls) {
                long endMs = client.deadlineMs == Clock.NEVER ? Clock.NEVER : call.startMs + client.deadlineMs;
                long outageAtMs = Math.max(call.startMs, progressAtMs) + client.timeouts.outageMs;
                Request lone = call.requests.size() == 1 ? call.requests.get(0) : null;
                if (endMs <= now) {
                    datagrams.onDeadline(call, now);
                    expired.put(call, missedDeadline(call));
                } else if (now < outageAtMs) {
                    wakeAt(Math.min(endMs, outageAtMs));
                    break;
                } else if (lone != null && 0 < lone.sent && lone.transfer == null) {
                    // Its retry schedule ends it.
                    wakeAt(endMs);
                } else if (overloadedServer == null) {
                    expired.put(call, timedOut("no server replied for " + client.timeouts.outageMs + " ms", call));
                } else {
                    expired.put(call, overloaded(overloadedServer, call));
                }
            }
            for (Map.Entry<Call, VioletException> entry : expired.entrySet()) {
                end(entry.getKey(), entry.getValue());
            }
        }

        void timeOut(Request request) {
            String asked =
                request.servers.stream().limit(request.turn + 1).map(one -> one.name).collect(Collectors.joining(", "));
            String times = request.sent == 1 ? "1 attempt" : request.sent + " attempts";
            String size = request.streamFailure == null ? "" : "; it needs IP fragments, as " + request.streamFailure;
            fail(request, timedOut("no reply from " + asked + " after " + times + size, request.call));
        }

        private TimedOutException missedDeadline(Call call) {
            String asked = call.requests.stream().filter(request -> request.isOpen && 0 < request.sent)
                .flatMap(request -> request.servers.stream().limit(request.turn + 1))
                .map(server -> server.name).distinct().collect(Collectors.joining(", "));
            String source = asked.isEmpty() ? "" : " from " + asked;
            return timedOut("no reply" + source + " within the deadline of " + client.deadlineMs + " ms", call);
        }

        private TimedOutException timedOut(String what, Call call) {
            String why = sendError == null ? "" : " (" + sendError.getMessage() + ")";
            String stream = call.sizeCheck == null ? "" : "; a large value needs a TCP stream, and none was opened";
            String obstacle = call.obstacle == null ? "" : "; " + call.obstacle;
            String refusal = call.itemRefusal == null ? "" : "; " + call.itemRefusal;
            return new TimedOutException(what + why + stream + obstacle + refusal, sendError);
        }

        private static OverloadedException overloaded(String server, Call call) {
            return new OverloadedException(
                call.itemRefusal == null ? server + " is overloaded, is starting, or lacks a majority" : call.itemRefusal);
        }

        void onSizeChecked(Call call) {
            forget(call.sizeCheck);
            call.sizeCheck = null;
            call.held.forEach(this::makeReady);
        }

        void fail(Request request, VioletException error) {
            if (request == request.call.sizeCheck) {
                request.call.failure = error;
                end(request.call, null);
            } else {
                request.error = error;
                release(request);
            }
        }

        /** Ends a call whose caller waits no longer, unless it has finished. */
        void abandon(Call call) {
            if (!calls.contains(call)) {
                return;
            }
            if (!call.isAbandoned) {
                // A blocking caller has noticed the deadline before the timer did.
                datagrams.onDeadline(call, Clock.nowMs());
            }
            end(call, missedDeadline(call));
        }

        private void end(Call call, VioletException error) {
            if (call.sizeCheck != null) {
                forget(call.sizeCheck);
            }
            for (Request request : call.requests) {
                if (request.isOpen) {
                    fail(request, error);
                }
            }
        }

        /** Takes a request out of whatever carries it or delays it. */
        private void withdraw(Request request) {
            datagrams.detach(request);
            streams.detach(request);
            paused.remove(request);
        }

        private void forget(Request request) {
            withdraw(request);
            if (request.isAdmitted) {
                pending.remove(request.id);
                client.session.end(request);
                admitted[request.traffic.ordinal()]--;
            } else if (request.traffic != null) {
                ready.get(request.traffic).remove(request);
            }
            request.datagram = null;
            request.isOpen = false;
        }

        private void block(KeyQueue queue, Request request) {
            queue.blocked.add(request);
            blocked++;
            blockedBytes += request.command.bytes();
        }

        /** Returns whether the request was waiting for its key. */
        private boolean unblock(KeyQueue queue, Request request) {
            if (!queue.blocked.remove(request)) {
                return false;
            }
            blocked--;
            blockedBytes -= request.command.bytes();
            return true;
        }

        /** Forgets a finished request, and unblocks those that waited for it. */
        private void release(Request request) {
            forget(request);
            Call call = request.call;
            KeyQueue queue = call.keys.get(request.command.key);
            if (request.merge != null && !request.merge.outlives(request)) {
                dissolve(request.merge, queue);
            }
            if (!unblock(queue, request)) {
                queue.running--;
            }
            while (!queue.blocked.isEmpty() && queue.tryStart(Ordered.first(queue.blocked))) {
                Request next = Ordered.first(queue.blocked);
                unblock(queue, next);
                makeReady(next);
            }
            if (queue.running == 0) {
                call.keys.remove(request.command.key);
            }
            if (--call.unfinished == 0) {
                calls.remove(call);
                client.outage.onCallEnd(call);
                if (call.onDone != null) {
                    call.onDone.run();
                }
            }
        }
    }

    /** The few engines that blocking calls drive on their own threads, which saves two thread switches per call. */
    private static final class EnginePool {
        /** Each has a selector and a UDP socket. Further callers share an I/O thread, which batches their requests. */
        private static final int ENGINES_MAX = 8;
        /** With this many calls on the I/O thread, new ones join them. Otherwise they would pass, and take its CPU time. */
        private static final int CROWD_CALLS = 64;
        /** {@code Thread.isVirtual}; null if the JDK has no virtual threads. */
        private static final MethodHandle IS_VIRTUAL = findIsVirtual();

        private final Violet client;
        private final Semaphore permits = new Semaphore(ENGINES_MAX);
        private final Deque<Engine> idle = new ConcurrentLinkedDeque<>();

        EnginePool(Violet client) {
            this.client = client;
        }

        /** Null if all are in use, in a crowd, and for a virtual thread, whose carrier a selector can block. */
        Engine borrow() {
            if (isOnVirtualThread() || CROWD_CALLS <= client.blockingLoop.blockedCallers.get() || !permits.tryAcquire()) {
                return null;
            }
            try {
                Engine engine = idle.poll();
                return engine == null ? client.openEngine(false) : engine;
            } catch (RuntimeException | Error error) {
                permits.release();
                throw error;
            }
        }

        void giveBack(Engine engine, boolean isReusable) {
            if (isReusable) {
                idle.push(engine);
            } else {
                engine.close();
            }
            permits.release();
            if (client.isClosed) {
                closeIdle();
            }
        }

        void closeIdle() {
            for (Engine engine = idle.poll(); engine != null; engine = idle.poll()) {
                engine.close();
            }
        }

        private static boolean isOnVirtualThread() {
            try {
                return IS_VIRTUAL != null && (boolean) IS_VIRTUAL.invokeExact(Thread.currentThread());
            } catch (Error error) {
                throw error;
            } catch (Throwable undeclared) {
                throw new AssertionError(undeclared);
            }
        }

        private static MethodHandle findIsVirtual() {
            try {
                return MethodHandles.publicLookup()
                    .findVirtual(Thread.class, "isVirtual", MethodType.methodType(boolean.class));
            } catch (ReflectiveOperationException olderJdk) {
                return null;
            }
        }
    }

    /**
     * Drives one engine for all futures, or for many blocking calls. Its thread starts on demand, and runs no user code
     * except log handlers. New calls wait here, in order, for an expired lookup or for the probes of an outage.
     */
    private static final class EventLoop implements Runnable {
        /** The thread ends after this long without calls or streams, so an unclosed client can be garbage collected. */
        private static final long IDLE_MS_MAX = 5_000;

        private final Violet client;
        /** Something has changed since the thread last took calls. */
        private volatile boolean isWoken;
        /** The threads that wait in {@link #finish}. */
        final AtomicInteger blockedCallers = new AtomicInteger();
        // This object's monitor guards the rest.
        private final Deque<Call> submitted = new ArrayDeque<>();
        private final List<Call> cancelled = new ArrayList<>();
        /** Null while no thread runs. */
        volatile Engine engine;
        private int queuedOperations;
        private long queuedBytes;
        /** When the first submitted call stops waiting; never if there is none. */
        private long heldUntilMs;

        EventLoop(Violet client) {
            this.client = client;
        }

        <T> CompletableFuture<T> submit(List<? extends Operation<?>> operations, Function<Results, T> conclude) {
            Call call = new Call(operations);
            if (operations.isEmpty()) {
                return CompletableFuture.completedFuture(conclude.apply(new Results(operations, call)));
            }
            long bytes = call.requests.stream().mapToLong(request -> request.command.bytes()).sum();
            CallFuture<T> future = new CallFuture<>(() -> abandon(call));
            Supplier<T> result = () -> conclude.apply(new Results(operations, call));
            if (!client.isClosed && !client.admit(call)) {
                future.conclude(result);
                return future;
            }
            call.hasFuture = true;
            call.onDone = () -> Completions.POOL.execute(() -> {
                dequeue(call, bytes);
                if (!call.isAbandoned) {
                    future.conclude(result);
                }
            });
            try {
                enqueue(call, bytes).wakeup();
            } catch (VioletException | IllegalStateException error) {
                return CompletableFuture.failedFuture(error);
            }
            return future;
        }

        /** Runs a blocking call, within what is left of the deadline that began at this time. */
        void finish(Call call, long startMs) {
            CountDownLatch done = new CountDownLatch(1);
            call.onDone = done::countDown;
            call.keys = new HashMap<>();
            blockedCallers.incrementAndGet();
            try {
                post(call).wakeup();
                if (client.deadlineMs != Clock.NEVER
                        && !done.await(client.deadlineMs - (Clock.nowMs() - startMs), TimeUnit.MILLISECONDS)) {
                    cancel(call);
                }
                done.await();
                call.adoptErrors();
            } catch (InterruptedException interrupted) {
                abandon(call);
                Thread.currentThread().interrupt();
                throw new InterruptedCallException();
            } finally {
                blockedCallers.decrementAndGet();
            }
        }

        private boolean hasRoom(Call call, long bytes) {
            long excess = (long) queuedOperations + call.requests.size() - Async.QUEUED_OPERATIONS_MAX;
            long excessBytes = queuedBytes + bytes - Async.QUEUED_BYTES_MAX;
            if (queuedOperations == 0 || excess <= 0 && excessBytes <= 0) {
                return true;
            }
            // The backlog of a hot key must not lock out the other keys.
            return engine != null && excess <= Math.min(engine.blocked, Async.QUEUED_OPERATIONS_MAX)
                && excessBytes <= Math.min(engine.blockedBytes, Async.QUEUED_BYTES_MAX)
                && call.requests.stream().noneMatch(request -> engine.keys.containsKey(request.command.key));
        }

        private synchronized Selector enqueue(Call call, long bytes) {
            if (!client.isClosed && !hasRoom(call, bytes)) {
                throw new QueueFullException(queuedOperations, queuedBytes);
            }
            Selector selector = post(call);
            queuedOperations += call.requests.size();
            queuedBytes += bytes;
            return selector;
        }

        /** Returns the selector, which the caller must wake. Under the monitor, that would stall all other callers. */
        private synchronized Selector post(Call call) {
            if (client.isClosed) {
                throw closed();
            }
            if (engine == null) {
                start();
            }
            call.startMs = Clock.nowMs();
            submitted.add(call);
            isWoken = true;
            return engine.selector;
        }

        /** Fetches the placement and probes its members in the background. */
        synchronized void discover() {
            try {
                if (engine == null) {
                    start();
                }
                client.router.discoveryEndMs = Clock.nowMs() + Router.DISCOVERY_MS;
                engine.selector.wakeup();
            } catch (VioletException noThread) {
                // Later calls send the inquiries instead.
            }
        }

        private void start() {
            Thread thread = new Thread(this, "violet-io");
            thread.setDaemon(true);
            engine = client.openEngine(true);
            try {
                thread.start();
            } catch (OutOfMemoryError noThread) {
                stop();
                throw new VioletException("cannot start the I/O thread: " + noThread.getMessage(), noThread);
            }
        }

        private void stop() {
            engine.close();
            engine = null;
            submitted.clear();
            cancelled.clear();
        }

        private synchronized void dequeue(Call call, long bytes) {
            queuedOperations -= call.requests.size();
            queuedBytes -= bytes;
            call.onDone = null;
        }

        private void abandon(Call call) {
            call.isAbandoned = true;
            cancel(call);
        }

        private synchronized void cancel(Call call) {
            if (call.onDone != null && engine != null) {
                cancelled.add(call);
                wake();
            }
        }

        void wake() {
            isWoken = true;
            Engine running = engine;
            if (running != null) {
                running.selector.wakeup();
            }
        }

        @Override
        public void run() {
            try {
                long stopAtMs = Clock.NEVER;
                while (takeCalls(stopAtMs)) {
                    stopAtMs = engine.isIdle() && heldUntilMs == Clock.NEVER ? stopAtMs : Clock.NEVER;
                    engine.advance();
                    stopAtMs = engine.isIdle() ? Math.min(stopAtMs, Clock.nowMs() + IDLE_MS_MAX) : Clock.NEVER;
                    // The engine's own polling may have consumed a wakeup.
                    engine.await(isWoken || client.isClosed ? 0 : Math.min(stopAtMs, heldUntilMs));
                }
            } catch (IOException | RuntimeException | Error error) {
                failAll(() -> new VioletException("the I/O thread failed: " + error, error));
            }
        }

        /** Passes new calls and cancellations to the engine. Returns false if the loop has stopped instead. */
        private synchronized boolean takeCalls(long stopAtMs) {
            if (client.isClosed || Thread.interrupted()) {
                failAll(() -> client.isClosed ? closed() : new InterruptedCallException());
                return false;
            }
            if (submitted.isEmpty() && stopAtMs <= Clock.nowMs()) {
                stop();
                return false;
            }
            isWoken = false;
            heldUntilMs = startCalls(Clock.nowMs());
            for (Call call : cancelled) {
                if (submitted.remove(call)) {
                    engine.submit(call);
                }
                engine.abandon(call);
            }
            cancelled.clear();
            return true;
        }

        /** Starts the submitted calls up to one that must wait, and returns until when. */
        private long startCalls(long now) {
            for (Call call = submitted.peek(); call != null; call = submitted.peek()) {
                long lookupEndMs = client.names.awaitedUntilMs;
                if (now < lookupEndMs) {
                    return lookupEndMs;
                } else if (!call.isProbing || !client.outage.isActive()) {
                    engine.submit(submitted.remove());
                } else if (call.probeEndMs == Clock.NEVER) {
                    call.probeEndMs = client.outage.probe(engine.datagrams, now);
                    return call.probeEndMs;
                } else if (now < call.probeEndMs) {
                    return call.probeEndMs;
                } else {
                    client.outage.reject(submitted.remove());
                    call.onDone.run();
                }
            }
            return Clock.NEVER;
        }

        private synchronized void failAll(Supplier<RuntimeException> failure) {
            Set<Call> calls = new LinkedHashSet<>(engine.calls);
            calls.addAll(submitted);
            stop();
            for (Call call : calls) {
                call.failure = failure.get();
                call.onDone.run();
            }
        }
    }

    /** One attempt: a datagram or its pieces, awaiting replies. It is retried as a batch if it has several requests. */
    private static final class Flight {
        final List<Request> requests;
        ByteBuffer id;
        List<byte[]> datagrams;
        /** The value of a batch in pieces; null for any other flight. */
        byte[] pieced;
        int cost;
        Server server;
        /** Where its datagrams were last sent; null if a hello went in their place. */
        Server sentTo;
        int unanswered;
        int challenges;
        long sentAtMs;
        long dueMs;
        /** A part of the reply has arrived, or a refusal that counts as loss. */
        boolean wasHeard;

        Flight(List<Request> requests) {
            this.requests = requests;
            id = requests.get(0).id;
            server = requests.get(0).server();
            unanswered = requests.size();
        }

        boolean isBatch() {
            return 1 < requests.size();
        }

        boolean hasWrite() {
            for (Request request : requests) {
                if (request.command.isWrite) {
                    return true;
                }
            }
            return false;
        }

        boolean hasAbandonedWrite() {
            for (Request request : requests) {
                if (request.command.isWrite && request.reply == null && !request.isAwaited()) {
                    return true;
                }
            }
            return false;
        }

        Workload workload() {
            Command command = requests.get(0).command;
            if (command.code == Protocol.SCAN) {
                return Workload.SCAN;
            }
            if (isBatch()) {
                return hasWrite() ? Workload.WRITE_BATCH : Workload.READ_BATCH;
            }
            return command.isWrite ? Workload.WRITE : Workload.READ;
        }

        List<Request> remaining() {
            List<Request> remaining = new ArrayList<>();
            for (Request request : requests) {
                if (request.flight == this) {
                    remaining.add(request);
                }
            }
            return remaining;
        }
    }

    /** A message in a stream's output. It is signed or encrypted in sequence, so no later one can leave without it. */
    private static final class Frame {
        final ByteBuffer bytes;
        /** Null during the handshake. */
        final Request request;
        /** The request's transfer when this was queued. A read may have left it since. */
        final Transfer transfer;

        Frame(ByteBuffer bytes, Request request) {
            this.bytes = bytes;
            this.request = request;
            transfer = request == null ? null : request.transfer;
        }

        /** Whether it is a write that was abandoned, or answered on another stream. */
        boolean isUnwanted() {
            return request != null && request.command.isWrite && !request.isAwaited();
        }
    }

    /** AES-256-GCM under one key, for one thread at a time. The tag follows the ciphertext. */
    static final class Gcm {
        static final int TAG_BYTES = 16;
        private static final int NONCE_BYTES = 12;

        private final SecretKeySpec key;
        private final Cipher cipher;

        Gcm(byte[] key) {
            this.key = new SecretKeySpec(key, "AES");
            try {
                cipher = Cipher.getInstance("AES/GCM/NoPadding");
            } catch (GeneralSecurityException error) {
                throw unusable(error);
            }
        }

        /** The caller must never repeat a nonce. */
        byte[] encrypt(long nonce, byte[] associated, byte[] plaintext) {
            return apply(Cipher.ENCRYPT_MODE, nonce, associated, plaintext);
        }

        /** Returns null unless the message is authentic. */
        byte[] decrypt(long nonce, byte[] associated, byte[] message) {
            return apply(Cipher.DECRYPT_MODE, nonce, associated, message);
        }

        private byte[] apply(int mode, long nonce, byte[] associated, byte[] input) {
            byte[] nonceBytes = ByteBuffer.allocate(NONCE_BYTES).putInt(0).putLong(nonce).array();
            try {
                cipher.init(mode, key, new GCMParameterSpec(Byte.SIZE * TAG_BYTES, nonceBytes));
                cipher.updateAAD(associated);
                return cipher.doFinal(input);
            } catch (AEADBadTagException forged) {
                return null;
            } catch (GeneralSecurityException error) {
                throw unusable(error);
            }
        }

        private static VioletException unusable(GeneralSecurityException error) {
            return new VioletException("cannot use AES-256-GCM: " + error.getMessage(), error);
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

    /** An entry of the list, and its addresses at the last successful lookup. */
    private static final class Host {
        final String name;
        private final String host;
        private final int port;
        private volatile List<Server> ipv4 = List.of();
        private volatile List<Server> ipv6 = List.of();
        /** The family to use if it has both. While that is null, IPv4 is used. */
        private volatile ProtocolFamily family;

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
            ipv4 = serversIn(all, Inet4Address.class);
            ipv6 = serversIn(all, Inet6Address.class);
        }

        private List<Server> serversIn(List<InetAddress> all, Class<?> type) {
            List<InetAddress> kept = all.stream().filter(type::isInstance).distinct()
                .sorted(Comparator.comparing(InetAddress::getAddress, Arrays::compareUnsigned))
                .collect(Collectors.toList());
            Function<InetAddress, Server> server = one ->
                new Server(kept.size() == 1 ? name : Servers.joined(one, port), new InetSocketAddress(one, port));
            return kept.stream().map(server).collect(Collectors.toList());
        }

        List<Server> servers() {
            return ipv4.isEmpty() || family == StandardProtocolFamily.INET6 && !ipv6.isEmpty() ? ipv6 : ipv4;
        }

        /** Sets the family of the names that have both. A name keeps the one on which a server has answered. */
        static void chooseFamily(List<Host> hosts) {
            List<Host> undecided = new ArrayList<>(hosts);
            undecided.removeIf(host -> host.family != null || host.ipv4.isEmpty() || host.ipv6.isEmpty());
            if (undecided.isEmpty()) {
                return;
            }
            List<Server> ipv4 = new ArrayList<>();
            List<Server> ipv6 = new ArrayList<>();
            for (Host host : undecided) {
                ipv4.addAll(host.ipv4);
                ipv6.addAll(host.ipv6);
            }
            try (Probes overIpv4 = new Probes(ipv4); Probes overIpv6 = new Probes(ipv6)) {
                ProtocolFamily answering = Probes.answeringFamily(overIpv4, overIpv6);
                undecided.forEach(host -> host.family = answering);
            }
        }

        /** One server per address. A name yields only those that no IP address and no earlier name provides. */
        static List<Server> serversOf(List<Host> hosts) {
            Set<SocketAddress> listed = new HashSet<>();
            hosts.stream().filter(host -> !host.isName()).forEach(host -> listed.addAll(Servers.addresses(host.servers())));
            List<Server> servers = new ArrayList<>();
            for (Host host : hosts) {
                for (Server server : host.servers()) {
                    if (!host.isName() || listed.add(server.address)) {
                        servers.add(server);
                    }
                }
            }
            return servers;
        }
    }

    /** Reads the user's files, and quotes input in error messages. */
    private static final class Input {
        private Input() {}

        /** Reads a file of limited size; "-" is standard input. */
        static byte[] read(String path, int bytesMax) throws IOException {
            try (InputStream file = path.equals("-") ? null : new FileInputStream(path)) {
                byte[] bytes = (file == null ? System.in : file).readNBytes(bytesMax + 1);
                if (bytesMax < bytes.length) {
                    throw new IOException("exceeds the size limit of " + (bytesMax >> 10) + " KiB");
                }
                return bytes;
            }
        }

        /** The message of a file error without the path, which Java writes as "PATH (REASON)". */
        static String reason(IOException error) {
            return String.valueOf(error.getMessage()).replaceFirst("(?s).* \\((.*)\\)$", "$1");
        }

        /** Escapes the characters that would control a terminal. */
        static String shown(String text) {
            StringBuilder shown = new StringBuilder();
            for (char one : text.toCharArray()) {
                boolean isBidirectional = 0x202a <= one && one <= 0x202e || 0x2066 <= one && one <= 0x2069;
                boolean isControl = Character.isISOControl(one) || isBidirectional;
                shown.append(isControl ? "\\u{" + Integer.toHexString(one) + "}" : String.valueOf(one));
            }
            return shown.toString();
        }
    }

    /** A hello, probe or request for the placement. It has no timer: its flight or the {@link Router} repeats it. */
    private static final class Inquiry {
        final Server server;
        final int code;
        final byte[] key;
        /** The flight that waits for this hello. */
        ByteBuffer flightId;
        /** It is a probe for the floor of the timeouts. */
        boolean measuresFloor;
        int challenges;
        long sentAtMs;

        Inquiry(Server server, int code, byte[] key) {
            this.server = server;
            this.code = code;
            this.key = key;
        }
    }

    /** Checks the arguments of an item command and encodes it. */
    private static final class ItemCommand {
        static final int HEAD_BYTES = 39;
        static final int OPTIONS_AT = 1;
        static final int TOKEN_AT = 15;
        static final int DELTA_AT = 23;
        static final int INITIAL_AT = 31;
        static final int HAS_INITIAL = 1;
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
        private int fallbackCode;

        ItemCommand(Verb verb) {
            this.verb = verb;
        }

        ItemCommand value(Value value) {
            Arguments.checkLength("value", value.bytes, LARGE_VALUE_BYTES_MAX);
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

        /** Names the plain command for a server that takes no items. It counts only for a key that fits it. */
        ItemCommand fallback(int code) {
            fallbackCode = code;
            return this;
        }

        Command build(byte[] key) {
            Arguments.checkKey(key, ITEM_KEY_BYTES_MAX);
            ByteBuffer field = Bytes.littleEndian(new byte[HEAD_BYTES + key.length + bytes.length]);
            field.put((byte) verb.ordinal()).put((byte) options).put((byte) key.length).putInt(flags);
            field.putLong(ttlMs).putLong(token).putLong(delta).putLong(initial).put(key).put(bytes);
            return new Command(
                Protocol.ITEM, key, field.array(), verb != Verb.GET, key.length <= KEY_BYTES_MAX ? fallbackCode : 0);
        }

        /** The server would read a negative number as a very large one. */
        private static long notNegative(String name, long number) {
            if (number < 0) {
                throw new IllegalArgumentException("the " + name + " is " + number + "; it must not be negative");
            }
            return number;
        }
    }

    /** Orders the requests for one key: a write waits for all earlier ones, and a read for earlier writes. */
    private static final class KeyQueue {
        final Set<Request> blocked = new LinkedHashSet<>();
        int running;
        private boolean isWriting;

        boolean tryStart(Request request) {
            if (0 < running && (isWriting || request.command.isWrite)) {
                return false;
            }
            running++;
            isWriting = request.command.isWrite;
            return true;
        }
    }

    /** Names the queue or stream for one kind of traffic to one server. */
    private static final class Lane {
        private final SocketAddress address;
        final Traffic traffic;

        Lane(Server server, Traffic traffic) {
            address = server.address;
            this.traffic = traffic;
        }

        @Override
        public boolean equals(Object other) {
            return other instanceof Lane && traffic == ((Lane) other).traffic && address.equals(((Lane) other).address);
        }

        @Override
        public int hashCode() {
            return address.hashCode() * Traffic.COUNT + traffic.ordinal();
        }
    }

    /** One acquisition of a lock. Its random value tells whether an unanswered write was executed. */
    private static final class Lease {
        /**
         * A lock is stored with this much more than its TTL, to cover the time until the reply. A slower write is repeated
         * with twice as much.
         */
        private static final long ALLOWANCE_MS = 100;
        /** The most writes for one renewal or release. */
        private static final int WRITES_MAX = 8;
        /** The bounds of the pause between two attempts of a waiter. */
        private static final long POLL_MIN_MS = 2;
        private static final long POLL_MAX_MS = 50;
        private static final Duration LONGEST = Duration.ofDays(36_500);
        /** A cleanup looks for so long for an unanswered write that executes late. */
        private static final long LATE_WRITE_MAX_MS = 2_000;
        private static final long CLEANUP_PAUSE_MAX_MS = 500;
        /** An interrupted caller waits so long for its cleanup, because it may be about to close the client. */
        private static final long CLEANUP_WAIT_MS = 50;
        /** Limits the running cleanups, of which a thread that is interrupted all the time causes 50. Further locks expire. */
        private static final Semaphore CLEANUPS = new Semaphore(4096);

        private final Violet client;
        private final byte[] key;
        private final byte[] owner = Bytes.utf8(UUID.randomUUID().toString());
        private OptionalLong token = OptionalLong.empty();
        private long heldUntilMs;
        /** No write of the lock outlasts this time. */
        private long storedUntilMs = Long.MIN_VALUE;
        /** The stored token may differ from {@link #token}, because a write was not answered. */
        private boolean isInDoubt;
        private boolean isReleased;

        Lease(Violet client, byte[] key) {
            this.client = client;
            this.key = key.clone();
        }

        void acquire(Duration ttl, Duration timeout) {
            try {
                await(ttl, timeout);
            } catch (RuntimeException error) {
                cleanUpIfLeft();
                throw error;
            }
        }

        private void await(Duration ttl, Duration timeout) {
            if (timeout.isNegative()) {
                throw new IllegalArgumentException("the timeout is " + timeout + "; it must not be negative");
            }
            long giveUpAtMs = Clock.nowMs() + (0 < timeout.compareTo(LONGEST) ? LONGEST : timeout).toMillis();
            for (long pauseMs = POLL_MIN_MS; ; pauseMs = Math.min(2 * pauseMs, POLL_MAX_MS)) {
                VioletException unanswered = null;
                try {
                    if (renew(ttl)) {
                        return;
                    }
                } catch (TimedOutException | OverloadedException error) {
                    unanswered = error;
                }
                long leftMs = giveUpAtMs - Clock.nowMs();
                if (leftMs <= 0) {
                    throw unanswered == null ? new LockTimeoutException(timeout) : unanswered;
                }
                try {
                    Thread.sleep(Math.min(leftMs, ThreadLocalRandom.current().nextLong(pauseMs / 2, pauseMs + 1)));
                } catch (InterruptedException interrupt) {
                    Thread.currentThread().interrupt();
                    throw new InterruptedCallException();
                }
            }
        }

        void extend(Duration ttl) {
            if (isReleased || token.isEmpty() || !renew(ttl)) {
                throw new LockLostException();
            }
        }

        void release() {
            if (isReleased) {
                return;
            }
            isReleased = true;
            boolean wasValid = Clock.nowMs() < heldUntilMs;
            boolean mayHaveHeld = false;
            // Calls fail unsent while the interrupt status is set.
            boolean wasInterrupted = Thread.interrupted();
            try {
                for (int writes = 0; writes < WRITES_MAX && token.isPresent(); writes++) {
                    try {
                        if (client.removeItem(key, token.getAsLong())) {
                            token = OptionalLong.empty();
                            return;
                        }
                    } catch (TimedOutException | OverloadedException unanswered) {
                        isInDoubt = true;
                        mayHaveHeld = true;
                    }
                    findToken();
                }
            } catch (TimedOutException | OverloadedException unanswered) {
                mayHaveHeld = true;
            } catch (InterruptedCallException interrupt) {
                isInDoubt = true;
                mayHaveHeld = true;
            } finally {
                cleanUpIfLeft();
                if (wasInterrupted) {
                    Thread.currentThread().interrupt();
                }
            }
            // It may also have expired while the removal was under way.
            if (!(wasValid && (mayHaveHeld || heldUntilMs <= Clock.nowMs()))) {
                throw new LockLostException();
            }
        }

        /** Hands this lease to a thread that removes the lock, if that may be stored although nobody holds it. */
        private void cleanUpIfLeft() {
            if ((token.isEmpty() && !isInDoubt) || !CLEANUPS.tryAcquire()) {
                return;
            }
            Thread cleanup = new Thread(this::cleanUp, "violet-lock-cleanup");
            cleanup.setDaemon(true);
            cleanup.start();
            if (Thread.interrupted()) {
                try {
                    cleanup.join(CLEANUP_WAIT_MS);
                } catch (InterruptedException again) {
                    // The cleanup goes on by itself.
                }
                Thread.currentThread().interrupt();
            }
        }

        /** Removes the lock as soon as the cluster answers. */
        private void cleanUp() {
            long lateUntilMs = Clock.nowMs() + LATE_WRITE_MAX_MS;
            try {
                for (long pauseMs = POLL_MIN_MS; Clock.nowMs() < storedUntilMs + LATE_WRITE_MAX_MS; ) {
                    try {
                        boolean isLast = lateUntilMs <= Clock.nowMs();
                        OptionalLong stored = storedToken();
                        if ((stored.isEmpty() || client.removeItem(key, stored.getAsLong())) && isLast) {
                            return;
                        }
                    } catch (TimedOutException | OverloadedException unanswered) {
                        // The next round tries again.
                    }
                    Thread.sleep(pauseMs);
                    pauseMs = Math.min(2 * pauseMs, CLEANUP_PAUSE_MAX_MS);
                }
            } catch (InterruptedException | RuntimeException error) {
                // Any other error, such as that of a closed client, is final.
            } finally {
                CLEANUPS.release();
            }
        }

        /** Adds the lock, or renews it if it has a token. Returns whether it is now held for at least the TTL. */
        private boolean renew(Duration ttl) {
            if (ttl.isNegative() || ttl.isZero() || 0 < ttl.compareTo(LONGEST)) {
                throw new IllegalArgumentException("the TTL is " + ttl + "; it must be positive and at most 36500 days");
            }
            long allowanceMs = ALLOWANCE_MS;
            for (int writes = 0; writes < WRITES_MAX; writes++) {
                long startedMs = Clock.nowMs();
                heldUntilMs = Math.min(heldUntilMs, startedMs + ttl.toMillis());
                storedUntilMs = Math.max(storedUntilMs, startedMs + ttl.toMillis() + allowanceMs);
                OptionalLong written = write(Value.of(owner).ttl(ttl.plusMillis(allowanceMs)));
                if (written.isEmpty()) {
                    findToken();
                    if (token.isEmpty()) {
                        return false;
                    }
                    continue;
                }
                token = written;
                heldUntilMs = startedMs + ttl.toMillis() + allowanceMs;
                if (Clock.nowMs() - startedMs < allowanceMs) {
                    return true;
                }
                allowanceMs *= 2;
            }
            throw new TimedOutException("the writes of the lock were too slow", null);
        }

        /** Returns the new token, unless the write has failed its condition or was not answered. */
        private OptionalLong write(Value value) {
            boolean wasInDoubt = isInDoubt;
            isInDoubt = true;
            try {
                OptionalLong written =
                        token.isEmpty() ? client.add(key, value) : client.compareAndSet(key, value, token.getAsLong());
                isInDoubt = wasInDoubt;
                return written;
            } catch (TimedOutException | OverloadedException unanswered) {
                return OptionalLong.empty();
            }
        }

        /** Follows a write that has failed or was not answered. */
        private void findToken() {
            token = isInDoubt ? storedToken() : OptionalLong.empty();
        }

        private OptionalLong storedToken() {
            Item item = client.getItem(key).orElse(null);
            return item != null && Arrays.equals(item.value(), owner) ? OptionalLong.of(item.token()) : OptionalLong.empty();
        }
    }

    /**
     * Predicts the length of a value: the last one of its key, or else that of other unfamiliar keys if most were
     * long. Threads share it without a lock, because a wrong prediction costs only time.
     */
    static final class Lengths {
        static final int KEYS_MAX = 8_192;
        /** A slot has the length, capped at this mask, below the upper half of the key's checksum. */
        private static final int LENGTH_MASK = 0xffff;
        /** A long value raises the score by one, and a short one lowers it by this. From here on, it predicts. */
        private static final int SCORE_MIN = 2;

        private final int[] slots = new int[KEYS_MAX];
        private int score;
        private int longBytes;

        int predict(int checksum) {
            return knows(checksum) ? slots[checksum & KEYS_MAX - 1] & LENGTH_MASK : score < SCORE_MIN ? 0 : longBytes;
        }

        void onRead(int checksum, int bytes, boolean isLong) {
            // The datagram that finds a large value is cheap, so those need no guess.
            if (!knows(checksum) && bytes <= ITEM_VALUE_BYTES_MAX) {
                score = isLong ? Math.min(score + 1, 2 * SCORE_MIN) : Math.max(0, score - SCORE_MIN);
                longBytes = isLong ? bytes : longBytes;
            }
            record(checksum, bytes);
        }

        void record(int checksum, int bytes) {
            slots[checksum & KEYS_MAX - 1] = checksum & ~LENGTH_MASK | Math.min(bytes, LENGTH_MASK);
        }

        private boolean knows(int checksum) {
            return ((slots[checksum & KEYS_MAX - 1] ^ checksum) & ~LENGTH_MASK) == 0;
        }
    }

    /** Reports changes of state that explain slow calls. A message has addresses and causes, but no key or value. */
    private static final class Log {
        /** Loading it can take longer than a first timeout, so that must not happen during a call. */
        private final System.Logger logger = System.getLogger("violet");

        /** The JDK's default configuration prints higher levels. */
        void debug(String message) {
            try {
                logger.log(System.Logger.Level.DEBUG, message);
            } catch (RuntimeException brokenHandler) {
                // It must not fail the calls of an I/O thread.
            }
        }
    }

    /**
     * A run of unsent sets or increments of one key, with the reads between them, that is sent as one write. That
     * executes at most once, and each request gets the result that it would have if the run were not interrupted.
     */
    private static final class Merge {
        private static final int REQUESTS_MAX = 1_024;
        /** An odd number, which spreads the tokens of overwritten items. */
        private static final long TOKEN_STEP = 0x9e3779b97f4a7c15L;

        /** In call order. The first and the last are writes. */
        final List<Request> requests;
        /** It has the merged write, which thus outlives the deadline or cancellation of any one request. */
        final Call call = new Call(List.of());
        private int unfinished;

        private Merge(List<Request> requests) {
            this.requests = requests;
            unfinished = requests.size();
            Command head = requests.get(0).command;
            call.add(head.has(Verb.INCREMENT) ? sum(head) : requests.get(requests.size() - 1).command);
            call.keys = new HashMap<>();
            call.merged = requests;
        }

        /** The longest run that starts with this write; null if it has no second one. */
        static Merge of(Request head, Collection<Request> backlog) {
            if (backlog.isEmpty() || !canMerge(head.command, head.command)) {
                return null;
            }
            List<Request> run = new ArrayList<>(List.of(head));
            int length = 1;
            for (Request next : backlog) {
                boolean fits = next.wantsOnlyValue || canMerge(head.command, next.command);
                if (!fits || next.call.sizeCheck != null || run.size() == REQUESTS_MAX) {
                    break;
                }
                run.add(next);
                length = next.command.isWrite ? run.size() : length;
            }
            return length == 1 ? null : new Merge(run.subList(0, length));
        }

        private static boolean canMerge(Command head, Command next) {
            if (head.has(Verb.INCREMENT) && next.has(Verb.INCREMENT)) {
                // A missing counter must be created by the first or by none.
                return head.field[ItemCommand.OPTIONS_AT] == next.field[ItemCommand.OPTIONS_AT];
            }
            if (head.has(Verb.SET) && next.has(Verb.SET)) {
                // A node might refuse a longer value, and accept the others.
                return number(next, ItemCommand.TOKEN_AT) == 0 && next.valueBytes() <= VALUE_BYTES_MAX;
            }
            return head.code == Protocol.PUT && next.code == Protocol.PUT;
        }

        private static long number(Command command, int offset) {
            return command.code == Protocol.ITEM ? Bytes.littleEndian(command.field).getLong(offset) : 0;
        }

        /** The sum of the steps after the first, modulo 2^64. */
        private long laterSteps() {
            return requests.stream().skip(1).mapToLong(one -> number(one.command, ItemCommand.DELTA_AT)).sum();
        }

        private Command sum(Command head) {
            ByteBuffer field = Bytes.littleEndian(head.field.clone());
            field.putLong(ItemCommand.DELTA_AT, number(head, ItemCommand.DELTA_AT) + laterSteps());
            if ((head.field[ItemCommand.OPTIONS_AT] & ItemCommand.HAS_INITIAL) != 0) {
                field.putLong(ItemCommand.INITIAL_AT, number(head, ItemCommand.INITIAL_AT) + laterSteps());
            }
            return new Command(Protocol.ITEM, head.key.array(), field.array(), true);
        }

        /** Notes that a request has ended early. Returns false if none is left, or its write can still be left out. */
        boolean outlives(Request ended) {
            return 0 < --unfinished && (!ended.command.isWrite || call.requests.get(0).hasLeft);
        }

        /** Gives each open request its reply or error. A read gets neither if it must run by itself. */
        void conclude() {
            Request merged = call.requests.get(0);
            try {
                Replies.succeed(merged.result());
                share(merged.reply, merged.command.has(Verb.INCREMENT));
            } catch (VioletException error) {
                int status = merged.reply == null ? Status.INTERNAL_FAILURE : merged.reply.status;
                boolean wasRejected = status == Status.NO_SUCH_KEY || status == Status.CONFLICT
                    || status != Status.SUCCESS && status != Status.INTERNAL_FAILURE && !merged.mayHaveExecuted;
                for (Request request : requests) {
                    if (request.isOpen && request.command.isWrite) {
                        request.reply = merged.reply;
                        request.error = merged.error;
                    } else if (request.isOpen && !wasRejected) {
                        // If it ran now, it could see the writes that were called after it.
                        request.error = new TimedOutException("an earlier write of the key has no result", error);
                    }
                }
            }
        }

        private void share(Reply whole, boolean isCounter) {
            long count = isCounter ? Replies.number(whole) - laterSteps() : 0;
            long token = whole.isItem ? new Item(whole).token : 0;
            Command written = null;
            for (int place = 0; place < requests.size(); place++) {
                Request request = requests.get(place);
                written = request.command.isWrite ? request.command : written;
                count += place == 0 ? 0 : number(request.command, ItemCommand.DELTA_AT);
                byte[] value = isCounter ? Bytes.utf8(Long.toUnsignedString(count)) : Bytes.NO_BYTES;
                if (request.command.isWrite) {
                    long own = token + (requests.size() - 1 - place) * TOKEN_STEP;
                    value = Bytes.littleEndian(new byte[Item.HEAD_BYTES + value.length]).putLong(own == 0 ? ~token : own)
                        .position(Item.HEAD_BYTES).put(value).array();
                } else if (!isCounter) {
                    int end = written.field.length;
                    int start = written.code == Protocol.PUT ? 0 : end - written.valueBytes();
                    value = Arrays.copyOfRange(written.field, start, end);
                }
                if (request.isOpen) {
                    request.reply = new Reply(whole.id, whole.server);
                    request.reply.value = value;
                }
            }
        }
    }

    /** Resolves the listed host names again, on a short-lived thread. A name whose lookup fails keeps its addresses. */
    static final class Names {
        /** The shortest time between two rounds of lookups. */
        private static final long REFRESH_INTERVAL_MS = 1_000;
        /** A long list is refreshed less often: at most 20 entries per second. */
        private static final long REFRESH_INTERVAL_PER_HOST_MS = 50;
        /** The time after which a call starts a round even without a timeout. */
        private static final long USED_FOR_MS = 30_000;
        /** After this long without a call, expired addresses may belong to another cluster, so calls await the round. */
        private static final long IDLE_MS = 1_000;
        private static final long WAIT_MS_MAX = 250;

        private final Violet client;
        private final List<Host> hosts;
        private final Resolver resolver;
        /** Those whose last lookup failed. Only the running round uses it. */
        private final Set<Host> failing = new HashSet<>();
        /** When the next round may start; never while one is running. */
        private volatile long refreshFromMs;
        /** When that round is due without a timeout. Tests lower it. */
        volatile long expireAtMs = Clock.nowMs() + USED_FOR_MS;
        private volatile long idleFromMs;
        /** Tests change it. */
        long waitMsMax = WAIT_MS_MAX;
        /** New calls send nothing before this. */
        volatile long awaitedUntilMs;

        Names(Violet client, List<Host> hosts, Resolver resolver) {
            this.client = client;
            this.hosts = hosts;
            this.resolver = resolver;
        }

        void onCall(long now) {
            if (!client.hasNames) {
                return;
            }
            if (expireAtMs <= now) {
                start(now, now < idleFromMs ? 0 : now + Math.min(waitMsMax, client.deadlineMs / 4));
            }
            idleFromMs = now + IDLE_MS;
        }

        /** Starts a round, unless one is running or the last began too recently. Returns its thread, or null. */
        Thread refresh(long now) {
            return client.hasNames ? start(now, 0) : null;
        }

        private synchronized Thread start(long now, long untilMs) {
            if (now < refreshFromMs) {
                return null;
            }
            refreshFromMs = Clock.NEVER;
            // A concurrent call that sees the new expiry must also see the wait.
            awaitedUntilMs = untilMs;
            expireAtMs = now + USED_FOR_MS;
            Thread lookup = new Thread(() -> {
                try {
                    resolve();
                } finally {
                    onRoundEnd(now);
                }
            }, "violet-lookup");
            lookup.setDaemon(true);
            try {
                lookup.start();
            } catch (OutOfMemoryError noThread) {
                // The next round tries again.
                onRoundEnd(now);
            }
            return lookup;
        }

        private void onRoundEnd(long startMs) {
            awaitedUntilMs = 0;
            refreshFromMs = startMs + Math.max(REFRESH_INTERVAL_MS, REFRESH_INTERVAL_PER_HOST_MS * hosts.size());
            client.wakeLoops();
        }

        private void resolve() {
            for (Host host : hosts) {
                try {
                    if (host.isName()) {
                        host.lookUp(resolver);
                        failing.remove(host);
                    }
                } catch (UnknownHostException failed) {
                    if (failing.add(host)) {
                        client.log.debug("lookup of " + host.name + " failed; keeping its addresses");
                    }
                }
            }
            Host.chooseFamily(hosts);
            List<Server> found = Host.serversOf(hosts);
            Set<SocketAddress> old = client.listedAddresses;
            if (!Servers.addresses(found).equals(old)) {
                client.list(found);
                if (!client.listedAddresses.containsAll(old)) {
                    // The name may now mean another cluster, and the old members would still accept their tag.
                    client.router.forgetMembers();
                }
            }
        }
    }

    /** Uses insertion-ordered collections as queues. */
    private static final class Ordered {
        private Ordered() {}

        static <T> T first(Collection<T> ordered) {
            return ordered.iterator().next();
        }

        /** Adds to an insertion-ordered map, and drops the oldest entry beyond the limit. */
        static <K, V> void putBounded(Map<K, V> map, K key, V value, int entriesMax) {
            map.put(key, value);
            if (entriesMax < map.size()) {
                map.remove(first(map.keySet()));
            }
        }
    }

    /**
     * Knows whether all servers are down, for a client that fails fast. An outage begins when a call times out without
     * any reply while every known server is suspected, and any reply ends it. Calls drive the probes.
     */
    private static final class Outage {
        private static final long PROBE_INTERVAL_MS = 250;
        private static final int PROBES_MAX = 8;
        /** A call waits this long for its probes, so that the first one after a pause can succeed. */
        private static final long PROBE_WAIT_MS_MAX = 50;

        private final Violet client;
        private final boolean failsFast;
        private final AtomicBoolean isActive = new AtomicBoolean();
        private final AtomicLong probeFromMs = new AtomicLong();
        private final AtomicInteger nextProbed = new AtomicInteger();
        private volatile long heardAtMs;

        Outage(Violet client, boolean failsFast) {
            this.client = client;
            this.failsFast = failsFast;
        }

        boolean isActive() {
            return isActive.get();
        }

        /** A refusal or an overload reply counts too. */
        void onHeard() {
            if (!failsFast) {
                return;
            }
            heardAtMs = Clock.nowMs();
            if (isActive() && isActive.getAndSet(false)) {
                client.log.debug("a server answered; no longer failing fast");
                client.wakeLoops();
            }
        }

        void onCallEnd(Call call) {
            if (!failsFast || call.isAbandoned || isActive() || call.startMs < heardAtMs || !call.hasTimedOut()) {
                return;
            }
            for (Request request : call.requests) {
                if (request.servers != null && request.timeouts == 0) {
                    // The deadline came before the first timeout. The next call must try another server.
                    client.router.suspect(request.server(), "no reply within the deadline");
                }
            }
            if (client.router.known().stream().allMatch(client.router::isSuspect) && !isActive.getAndSet(true)) {
                client.log.debug("all servers are down; failing fast");
            }
        }

        /** Returns false if it has failed this new call. In an outage, only one that is to send probes passes. */
        boolean admit(Call call, long now) {
            if (!isActive()) {
                return true;
            }
            long fromMs = probeFromMs.get();
            call.isProbing = fromMs <= now && probeFromMs.compareAndSet(fromMs, now + PROBE_INTERVAL_MS);
            if (!call.isProbing) {
                reject(call);
            }
            return call.isProbing;
        }

        void reject(Call call) {
            TimedOutException error = new TimedOutException("all servers are down; nothing was sent", null);
            call.requests.forEach(request -> request.error = error);
        }

        /** Probes the next few servers. Returns until when to wait for an answer. */
        long probe(Datagrams datagrams, long now) {
            List<Server> servers = client.router.known();
            Collections.rotate(servers, -nextProbed.getAndAdd(PROBES_MAX));
            datagrams.probe(servers.subList(0, Math.min(servers.size(), PROBES_MAX)), now);
            client.names.refresh(now);
            return Clock.nowMs() + Math.min(PROBE_WAIT_MS_MAX, client.deadlineMs / 4);
        }
    }

    /** Fetches the pages of a scan as they are needed. */
    private static final class PageIterator implements Iterator<Page> {
        private final Violet client;
        private Operation<Page> nextPage;

        PageIterator(Violet client, Operation<Page> firstPage) {
            this.client = client;
            nextPage = firstPage;
        }

        @Override
        public boolean hasNext() {
            return nextPage != null;
        }

        @Override
        public Page next() {
            if (!hasNext()) {
                throw new NoSuchElementException("the scan has ended");
            }
            Page page = client.ask(nextPage);
            nextPage = page.next;
            return page;
        }
    }

    /** The steps of opening a stream. Only a node with a client key asks for the proof, or takes an opening. */
    private static enum Phase { CONNECTING, GREETING, PROVING, READY }

    /** Reads batch replies, and joins the entries that were cut into pieces. */
    static final class Pieces {
        /** Incomplete entries of up to 64 KiB each. The oldest is dropped, and its request is retried. */
        static final int PARTIALS_MAX = 128;
        private static final int IS_PIECE = 0x80;
        private static final int HEAD_BYTES = 8;

        /** By length, and by checksum or the ID of a lone read. */
        private final Map<List<?>, Partial> partials = new LinkedHashMap<>();

        private static final class Partial {
            final byte[] bytes;
            final BitSet received = new BitSet();

            Partial(int length) {
                bytes = new byte[length];
            }
        }

        /**
         * The complete replies by the places of their requests. Omitted ones are empty; 0xff starts padding.
         *
         * <p>A remaining TTL gives each reply another checksum. So the pieces of a lone read, whose ID is not null,
         * overwrite those of its earlier attempts until they form a valid reply.
         */
        Map<Integer, byte[]> entries(byte[] value, ByteBuffer readId) {
            Map<Integer, byte[]> entries = new LinkedHashMap<>();
            ByteBuffer rest = Bytes.littleEndian(value);
            while (3 <= rest.remaining() && value[rest.position()] != (byte) 0xff) {
                int place = rest.get() & 0xff;
                byte[] bytes = Bytes.take(rest, Math.min(rest.getShort() & 0xffff, rest.remaining()));
                byte[] whole = place < IS_PIECE ? bytes : add(Bytes.littleEndian(bytes), readId);
                if (whole != null) {
                    entries.put(place % IS_PIECE, whole);
                }
            }
            return entries;
        }

        /** The length of the entry whose piece starts this value; 0 if it starts otherwise. */
        static int entryBytes(byte[] value) {
            boolean isPiece = 3 + HEAD_BYTES <= value.length && (value[0] & IS_PIECE) != 0;
            return isPiece ? Bytes.littleEndian(value).getChar(3 + Integer.BYTES) : 0;
        }

        /** Returns the entry that this piece completes, or null. The entry's own checksum detects a wrong join. */
        private byte[] add(ByteBuffer piece, ByteBuffer readId) {
            if (piece.remaining() < HEAD_BYTES) {
                return null;
            }
            long checksum = piece.getInt();
            int length = piece.getShort() & 0xffff;
            int offset = piece.getShort() & 0xffff;
            if (length < offset + piece.remaining()) {
                return null;
            }
            List<?> key = List.of(length, readId == null ? checksum : readId);
            if (!partials.containsKey(key)) {
                Ordered.putBounded(partials, key, new Partial(length), PARTIALS_MAX);
            }
            Partial partial = partials.get(key);
            partial.received.set(offset, offset + piece.remaining());
            piece.get(partial.bytes, offset, piece.remaining());
            boolean isComplete = length <= partial.received.nextClearBit(0)
                && (readId == null || Wire.reply(partial.bytes, length, "") != null);
            return isComplete ? partials.remove(key).bytes : null;
        }
    }

    /** The cluster's partition table. A stale one costs only a forwarding hop. */
    static final class Placement {
        /** Format 1 with hash 1, which is XXH3. */
        private static final int FORMAT = 0x0101;
        private static final int PARTITIONS_LOG2_MAX = 16;
        /** Above the largest table that a node can have. */
        static final int BYTES_MAX = 4 << 20;

        private final int partitionsLog2;
        private final int replicas;
        /** Null for those that are down. */
        private final Server[] members;
        /** Of all members. */
        final Set<SocketAddress> addresses = new HashSet<>();
        private final char[] indices;

        private Placement(ByteBuffer table) throws IOException {
            int format = table.getShort();
            partitionsLog2 = table.get() & 0xff;
            replicas = table.get() & 0xff;
            members = new Server[table.getChar()];
            require(format == FORMAT && partitionsLog2 <= PARTITIONS_LOG2_MAX && table.getShort() == 0);
            for (int index = 0; index < members.length; index++) {
                InetAddress host = InetAddress.getByAddress(Bytes.take(table, 16));
                int port = table.getChar();
                require(port != 0 && !host.isAnyLocalAddress() && !host.isMulticastAddress());
                addresses.add(new InetSocketAddress(host, port));
                if (table.get() == 1) {
                    members[index] = new Server(Servers.joined(host, port), new InetSocketAddress(host, port));
                }
            }
            require(table.remaining() == Character.BYTES * (replicas << partitionsLog2));
            indices = new char[replicas << partitionsLog2];
            table.asCharBuffer().get(indices);
            for (char index : indices) {
                require(index < members.length);
            }
        }

        private static void require(boolean condition) throws ProtocolException {
            if (!condition) {
                throw new ProtocolException("malformed placement");
            }
        }

        List<Server> liveMembers() {
            return Arrays.stream(members).filter(Objects::nonNull).collect(Collectors.toList());
        }

        /** The coordinator comes first. */
        List<Server> liveReplicas(byte[] key) {
            long hash = Xxh3.hash(key.length <= KEY_BYTES_MAX ? key : Blake3.hash(key));
            int partition = partitionsLog2 == 0 ? 0 : (int) (hash >>> Long.SIZE - partitionsLog2);
            List<Server> live = new ArrayList<>(replicas);
            for (int place = partition * replicas; place < (partition + 1) * replicas; place++) {
                if (members[indices[place]] != null) {
                    live.add(members[indices[place]]);
                }
            }
            return live;
        }

        /** Joins the pages of one version of the table. */
        static final class Download {
            private static final int HEAD_BYTES = 16;
            final ByteArrayOutputStream table = new ByteArrayOutputStream();
            private long version;
            private int tableBytes;

            byte[] nextOffset() {
                return Bytes.littleEndian(new byte[Integer.BYTES]).putInt(table.size()).array();
            }

            /** Returns whether this was the next page. An error or another version restarts the download. */
            boolean add(byte[] value) {
                ByteBuffer page = Bytes.littleEndian(value);
                if (value.length <= HEAD_BYTES) {
                    table.reset();
                    return false;
                }
                long pageVersion = page.getLong();
                int total = page.getInt();
                int offset = page.getInt();
                if (offset != table.size()) {
                    return false;
                }
                if (0 < offset && (pageVersion != version || total != tableBytes)
                        || total < offset + page.remaining() || BYTES_MAX < total) {
                    table.reset();
                    return false;
                }
                version = pageVersion;
                tableBytes = total;
                table.write(value, HEAD_BYTES, page.remaining());
                return true;
            }

            boolean isComplete() {
                return table.size() == tableBytes;
            }

            /** Returns the table, or null if it is malformed. */
            Placement finish() {
                try {
                    return new Placement(Bytes.littleEndian(table.toByteArray()));
                } catch (IOException | BufferUnderflowException malformed) {
                    return null;
                } finally {
                    table.reset();
                }
            }
        }
    }

    /** The probes of one address family, which find out whether a cluster listens on it. */
    private static final class Probes implements AutoCloseable {
        /** The most addresses of each family that are probed. */
        private static final int ADDRESSES_MAX = 8;
        /** The longest wait for an answer. It exceeds the round trip between continents. */
        private static final long WAIT_MS_MAX = 500;
        private static final long RESEND_EVERY_MS = 100;
        private static final long POLL_EVERY_NANOS = 1_000_000;

        /** Connected, so that they report ICMP errors. A socket is closed at its first error. */
        private final List<DatagramChannel> sockets = new ArrayList<>();
        private boolean hasAnswer;

        Probes(List<Server> servers) {
            servers.stream().limit(ADDRESSES_MAX).forEach(server -> {
                DatagramChannel socket = null;
                try {
                    socket = DatagramChannel.open();
                    socket.connect(server.address).configureBlocking(false);
                    sockets.add(socket);
                } catch (IOException | IllegalArgumentException unreachable) {
                    // The latter means that this host has no IPv6.
                    discard(socket);
                }
            });
        }

        /** IPv4 if a server answers on it, or else IPv6 if one does, or else null. */
        static ProtocolFamily answeringFamily(Probes ipv4, Probes ipv6) {
            byte[] id = new byte[16];
            ThreadLocalRandom.current().nextBytes(id);
            // A server of the raw format reads its command from this byte of the envelope's ID.
            id[14] = Protocol.IS_ALIVE;
            byte[] request = Wire.envelope(id, Wire.payload(Protocol.IS_ALIVE, null, null));
            long start = Clock.nowMs();
            long sendAtMs = start;
            while (Clock.nowMs() < start + WAIT_MS_MAX) {
                byte[] due = sendAtMs <= Clock.nowMs() ? request : null;
                sendAtMs += due == null ? 0 : RESEND_EVERY_MS;
                ipv6.step(due);
                if (ipv6.hasFailed()) {
                    return null;
                }
                ipv4.step(due);
                if (ipv4.hasAnswer) {
                    return StandardProtocolFamily.INET;
                }
                if (ipv6.hasAnswer && ipv4.hasFailed()) {
                    break;
                }
                LockSupport.parkNanos(POLL_EVERY_NANOS);
            }
            return ipv6.hasAnswer ? StandardProtocolFamily.INET6 : null;
        }

        /** Sends the request unless it is null, and looks for an answer. A refusal is one too. */
        private void step(byte[] request) {
            sockets.removeIf(socket -> {
                try {
                    if (request != null) {
                        socket.write(ByteBuffer.wrap(request));
                    }
                    hasAnswer |= 0 < socket.read(ByteBuffer.allocate(512));
                    return false;
                } catch (IOException refused) {
                    discard(socket);
                    return true;
                }
            });
        }

        private boolean hasFailed() {
            return !hasAnswer && sockets.isEmpty();
        }

        @Override
        public void close() {
            sockets.forEach(Probes::discard);
        }

        private static void discard(DatagramChannel socket) {
            try {
                if (socket != null) {
                    socket.close();
                }
            } catch (IOException ignored) {
                // Nothing more is sent on it.
            }
        }
    }

    /** The command codes, markers, sizes and refusals that client and servers agree on. */
    static final class Protocol {
        static final int PUT = 1;
        static final int GET = 2;
        static final int REMOVE = 3;
        static final int IS_ALIVE = 6;
        static final int PUT_WITH_CONTEXT = 0x25;
        static final int GET_SIBLINGS = 0x26;
        static final int GET_PLACEMENT = 0x28;
        static final int BATCH = 0x29;
        static final int ITEM = 0x2b;
        static final int SCAN = 0x2c;
        static final int HELLO = 0x2d;
        static final int BATCH_PIECE = 0x2e;

        static final int CONTEXT_BYTES_MAX = 1_000;
        static final int ID_BYTES = 16;
        static final int DATAGRAM_BYTES_MAX = 65_507;
        /** Servers take no more requests in one batch. */
        static final int BATCH_REQUESTS_MAX = 64;
        /** The limit of servers on a batch, and on all parts of its reply together. */
        static final int BATCH_BYTES_MAX = 59_000;
        /** Servers do not split replies into smaller datagrams. */
        static final int BATCH_BYTES_MIN = 512;

        static final byte[] READ_MAGIC = {(byte) 0xf5, 'V', 'R', 'e', 'a', 'd'};
        static final byte[] SPLIT_MAGIC = {(byte) 0xf5, 'V', 'B', 't', 'c', 'h'};
        static final byte[] SEAL_MAGIC = {(byte) 0xf5, 'V', 'A', 'u', 't', 'h', 6};
        static final int SEAL_BYTES = 49;
        static final byte[] TAG_MAGIC = {(byte) 0xf5, 'V', 'C', 'l', 'u', 's', 6, 0};
        static final int TAG_HEADER_BYTES = 17;
        /** The kind of a hello from a client that seals with the client key. */
        static final byte SEALING_KIND = 1;
        static final int COOKIE_BYTES = 16;
        /** Half the time for which a node accepts a cookie. */
        static final long COOKIE_USED_FOR_MS = 60_000;
        static final int CLIENT_KEY_BYTES_MIN = 16;
        static final int CLIENT_KEY_BYTES_MAX = 4_096;

        static final int SOURCE_UNVERIFIED = 0x30;
        static final int CLIENT_KEY_REQUIRED = 0x31;
        static final int READ_ONLY_KEY = 0x37;
        static final int ENCRYPTION_REQUIRED = 0x38;
        static final int CANNOT_ENCRYPT = 0x39;
        /** The status codes of access control. */
        static final Map<Integer, String> REFUSALS = Map.of(
            SOURCE_UNVERIFIED, "the source address is not verified (verify-source)",
            CLIENT_KEY_REQUIRED, "the client key is required (client-key-file)",
            0x32, "the cluster key is required (admin-commands=key)",
            0x33, "the source address is not in allow-clients",
            0x34, "wrong client key",
            0x35, "wrong cluster key",
            0x36, "the command is disabled (admin-commands=off, or WIPEOUT in strict mode)",
            READ_ONLY_KEY, "the key is read-only (read-only-key-file or backup-key-file)",
            ENCRYPTION_REQUIRED, "encryption is required (client-encryption=require); use Options.encrypt or --encrypt",
            CANNOT_ENCRYPT, "the node cannot encrypt: it has no client-key-file");

        private Protocol() {}

        /** Whether an encrypting client believes this status in plaintext. */
        static boolean isPlaintextRefusal(int status) {
            return CLIENT_KEY_REQUIRED < status && status <= CANNOT_ENCRYPT;
        }
    }

    /** Turns a reply into a call's result or exception. */
    private static final class Replies {
        /** The most that an error repeats of the cause of an item refusal. No node sends more. */
        private static final int CAUSE_BYTES_MAX = 400;

        private Replies() {}

        static boolean succeed(Reply reply) {
            if (reply.status != Status.SUCCESS) {
                throw new RefusedException(reply.server, reply.status);
            }
            return true;
        }

        static boolean wasThere(Reply reply) {
            return reply.status != Status.NO_SUCH_KEY && succeed(reply);
        }

        static Optional<byte[]> value(Reply reply) {
            return wasThere(reply) ? Optional.of(reply.isItem ? new Item(reply).value : reply.value) : Optional.empty();
        }

        static Optional<Item> item(Reply reply) {
            return wasThere(reply) ? Optional.of(new Item(reply)) : Optional.empty();
        }

        static OptionalLong tokenUnless(int status, Reply reply) {
            return reply.status == status ? OptionalLong.empty() : OptionalLong.of(new Item(reply).token);
        }

        static OptionalLong numberIfThere(Reply reply) {
            return wasThere(reply) ? OptionalLong.of(number(reply)) : OptionalLong.empty();
        }

        static boolean hasMatched(Reply reply) {
            return reply.status != Status.CONFLICT && wasThere(reply);
        }

        static long number(Reply reply) {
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

        static String answered(String server, int code) {
            return server + " answered: " + Protocol.REFUSALS.getOrDefault(code, Status.name(code));
        }

        /** Describes an overload reply whose value says which members the server lacks. */
        static String itemRefusal(Reply reply) {
            int length = Math.min(reply.value.length, CAUSE_BYTES_MAX);
            String cause = new String(reply.value, 0, length, StandardCharsets.US_ASCII).replaceAll("[^ -~]", "");
            return reply.server + " refuses items: " + cause + "; `violet-client health` shows what to do";
        }

        static VioletException malformed(Reply reply) {
            return new VioletException(reply.server + " sent a malformed reply", null);
        }
    }

    /** A reply, and the server that sent it. */
    static final class Reply {
        final byte[] id;
        int status = Status.SUCCESS;
        /** Some servers leave an empty value out. */
        byte[] value = Bytes.NO_BYTES;
        /** Null when the server does not say. */
        Integer overloadWaitMs;
        final String server;
        /** It answers an item command, so the value starts with metadata. */
        boolean isItem;
        /** It is the plaintext of a server that does not know the hello. */
        boolean rejectsHello;
        /** It arrived in an encryption session. */
        boolean isAuthentic;

        Reply(byte[] id, String server) {
            this.id = id;
            this.server = server;
        }
    }

    /** The progress of one operation. It keeps its ID in and out of batches, so that it is executed once. */
    private static final class Request {
        final Call call;
        /** It becomes its fallback if the server takes no items. */
        Command command;
        ByteBuffer id;
        /** Its position among the writes of its session. */
        int sequence;
        Reply reply;
        VioletException error;
        boolean isOpen = true;
        boolean isAdmitted;
        /** Null until it is ready for admission. */
        Traffic traffic;
        /** It is a read whose caller wants no metadata. */
        boolean wantsOnlyValue;
        /** What is sent in its place, or null. */
        Merge merge;
        /** The servers in the order in which they are tried. */
        List<Server> servers;
        int turn;
        int sent;
        int pauses;
        /** Overload replies after which it went to the next server without a pause. */
        int skippedPauses;
        /** The last moment at which a write may be resent. */
        long sendByMs = Clock.NEVER;

        /** Built on first use. */
        byte[] datagram;
        /** The queue in which it waits for room in the window. */
        Deque<Request> lane;
        Flight flight;
        /** When the retry schedule began. An overload pause restarts it. */
        long scheduleStartMs = Clock.NEVER;
        int timeouts;
        boolean isAlone;
        /** It has been in a batch that timed out, so its duration says nothing about lone requests. */
        boolean wasInLostBatch;
        /** It is a write whose own bytes were sent, not only a hello. */
        boolean hasLeft;
        /** The server that has yet to answer the latest copy of such a write, or null. */
        SocketAddress awaited;
        /** It is a write with a copy that went unanswered. */
        boolean mayHaveExecuted;
        /** The last unauthenticated refusal from each server; null before the first. */
        Map<SocketAddress, Integer> refusals;
        /** The server that did not answer its batch. */
        SocketAddress silentBatchServer;
        /** It was resent early because the server list changed. */
        boolean wasRedirected;
        /** The ID of its own batch in pieces that has just timed out. The retry reuses it, so a late refusal counts. */
        ByteBuffer batchId;

        /** It is a read whose value was too long for datagrams. */
        boolean needsStream;
        int streamMoves;
        /** The engine of its blocking call has left it to an I/O thread. No copy of it was executed. */
        boolean isDeferred;
        /** Null unless it travels over TCP. */
        Transfer transfer;
        /** Why it travels as a datagram although it exceeds the limit. */
        String streamFailure;
        /** It is a read that returns to the streams if the value does not fit that datagram. */
        boolean canReturnToStreams;

        Request(Call call, Command command) {
            this.call = call;
            this.command = command;
        }

        Server server() {
            return servers.get(turn % servers.size());
        }

        /** It is false as soon as a caller gives up, before the engine ends the request or dissolves its merge. */
        boolean isAwaited() {
            if (!hasLeft && !call.merged.isEmpty()
                    && call.merged.stream().anyMatch(part -> part.isOpen && part.command.isWrite && !part.isAwaited())) {
                return false;
            }
            return isOpen && !call.isAbandoned;
        }

        boolean isInSession() {
            return command.isWrite && this != call.sizeCheck;
        }

        byte[] datagram() {
            datagram = datagram == null ? Wire.envelope(id.array(), command.payload()) : datagram;
            return datagram;
        }

        void onSent(Server server) {
            if (command.isWrite) {
                hasLeft = true;
                mayHaveExecuted |= awaited != null;
                awaited = server.address;
            }
        }

        /** Takes back an attempt that was cut from a stream's output. */
        void onUnsent(Server server) {
            transfer.asked.remove(server.address);
            if (--sent == transfer.tooLate) {
                // No copy can execute.
                sendByMs = Clock.NEVER;
                awaited = null;
                hasLeft &= 0 < sent;
                transfer.firstSentAtMs = Clock.NEVER;
            }
        }

        /** Notes that a server did not execute its copy. */
        void onRejected(Server server) {
            awaited = server.address.equals(awaited) ? null : awaited;
        }

        /** Whether a credible refusal shows that no copy was executed. */
        boolean isSettledBy(int refusal) {
            return refusal == Protocol.READ_ONLY_KEY || !mayHaveExecuted && awaited == null;
        }

        /** Records a refusal. Returns the server's previous one, or 0. */
        int swapRefusal(Server server, int refusal) {
            refusals = refusals == null ? new HashMap<>() : refusals;
            return Objects.requireNonNullElse(refusals.put(server.address, refusal), 0);
        }

        Reply result() {
            if (error != null) {
                throw error;
            }
            if (reply.status == Status.UNKNOWN_COMMAND
                    && (command.code == Protocol.ITEM || command.code == Protocol.SCAN)) {
                String feature =
                    command.code == Protocol.SCAN ? "scan" : "items (TTLs, counters, long keys and large values)";
                throw new RefusedException(reply, "the server does not support " + feature);
            }
            if (reply.status == Status.INVALID_VALUE && streamFailure != null) {
                throw new RefusedException(reply, "the value is too large for a datagram, and " + streamFailure);
            }
            return reply;
        }
    }

    /** Looks up the addresses of a host. */
    static interface Resolver {
        InetAddress[] addresses(String host) throws UnknownHostException;
    }

    /** Estimates a retransmission timeout as TCP does (RFC 6298). */
    static final class RoundTrip {
        /** Above the usual scheduling delays of a busy host. */
        private static final long TIMEOUT_MS_MIN = 50;
        private static final long TIMEOUT_MS_MAX = 1_000;

        private double smoothedMs = -1;
        private double deviationMs;
        private boolean wasRaised;
        volatile long timeoutMs;

        RoundTrip(long timeoutMs) {
            this.timeoutMs = timeoutMs;
        }

        synchronized void onSample(long sampleMs) {
            boolean isFirst = smoothedMs < 0;
            deviationMs = isFirst ? sampleMs / 2.0 : (3 * deviationMs + Math.abs(sampleMs - smoothedMs)) / 4;
            smoothedMs = isFirst ? sampleMs : (7 * smoothedMs + sampleMs) / 8;
            long estimateMs = (long) (smoothedMs + Math.max(4 * deviationMs, smoothedMs / 4));
            timeoutMs = Math.min(Math.max(TIMEOUT_MS_MIN, estimateMs), TIMEOUT_MS_MAX);
        }

        /** Whether a reply so soon after a retry answers the retry. Without a sample, a longer wait must confirm it. */
        synchronized boolean isPrompt(long sinceRetryMs) {
            return sinceRetryMs <= timeoutMs / 8 && (smoothedMs < 0 ? wasRaised : sinceRetryMs <= 2 * (smoothedMs + 1));
        }

        /** The reply may belong to any attempt. Waiting a little longer next time yields a true sample. */
        synchronized void onAmbiguousSample(long elapsedMs, long sinceRetryMs) {
            if (isPrompt(sinceRetryMs)) {
                // The retry was answered promptly, which suggests loss. Longer waits would leave fewer attempts.
                return;
            }
            wasRaised = sinceRetryMs <= timeoutMs / 8;
            long raisedMs = Math.min(elapsedMs + elapsedMs / 8, 2 * timeoutMs);
            timeoutMs = Math.min(Math.max(timeoutMs, raisedMs), TIMEOUT_MS_MAX);
        }
    }

    /**
     * Chooses servers for all engines of a client. It has no thread: its probes and placement requests leave beside
     * the datagrams of calls, and their replies are read by whichever call next uses that socket.
     *
     * <p>Another cluster can take over an unlisted address, so requests to one carry the cluster's tag. Without a
     * tag, only the listed servers are used.
     */
    static final class Router {
        /** The key of a GetPlacement that asks for the cluster's tag. */
        private static final byte[] TAG_OFFSET = {-1, -1, -1, -1};
        /** A short-lived client would not recover the cost of fetching the placement. */
        private static final int ANSWERS_BEFORE_ROUTING = 64;
        static final long TICK_MS = 100;
        /** Enough to fetch the placement and probe its members, with one retry. */
        static final long DISCOVERY_MS = 3_000;
        private static final int PROBES_PER_TICK_MAX = 16;
        /** Between probes of a candidate, and before a lost placement request is repeated. */
        private static final long INTERVAL_MS_MIN = 1_000;
        /** Between refreshes of the placement, and between probes of a member that never answers. */
        private static final long INTERVAL_MS_MAX = 30_000;
        /** A listed server counts as gone after so many lost placement requests. One could be packet loss. */
        private static final int GONE_AFTER_MISSES = 2;
        /** The bytes of the tag that end a stream's greeting. */
        private static final int GREETING_TAG_BYTES = 4;

        private final Violet client;
        final Distances distances = new Distances();
        private final boolean isRouting;
        private final Map<SocketAddress, Suspect> suspects = new ConcurrentHashMap<>();
        private final AtomicLong answers = new AtomicLong();
        private volatile Placement placement;
        /** The placement's members that may be contacted. */
        private volatile Set<SocketAddress> usable = Set.of();
        /** Those that are not listed and have answered a probe. They stay while they are members, even if down. */
        private volatile List<Server> learned = List.of();
        /** The header with the cluster's tag; empty until it is known. */
        private volatile byte[] tagHeader = Bytes.NO_BYTES;
        /** Until then only I/O threads send inquiries, and they do so even without calls. */
        volatile long discoveryEndMs;
        volatile long tickAtMs;
        // This object's monitor guards the rest.
        private final Placement.Download download = new Placement.Download();
        private long fetchAtMs;
        private int missedFetches;
        /** The answered question for the tag, whose server then supplies the table; null between downloads. */
        private Inquiry source;

        Router(Violet client, boolean isRouting) {
            this.client = client;
            this.isRouting = isRouting;
        }

        /**
         * The candidates by distance, then the suspects, the longest silent last. Among equals, listed servers precede
         * learned members, and each group starts at random.
         */
        List<Server> turns() {
            List<Server> turns = new ArrayList<>(client.servers);
            Collections.shuffle(turns, ThreadLocalRandom.current());
            List<Server> members = learned;
            int start = members.isEmpty() ? 0 : ThreadLocalRandom.current().nextInt(members.size());
            for (int place = start; place < start + members.size(); place++) {
                turns.add(members.get(place % members.size()));
            }
            if (!suspects.isEmpty()) {
                // Other threads may change the suspects while this one sorts.
                Map<Server, Integer> ranks = new IdentityHashMap<>(turns.size());
                for (Server server : turns) {
                    Suspect suspect = suspects.get(server.address);
                    ranks.put(server, suspect == null ? -1 : suspect.missedProbes);
                }
                turns.sort(Comparator.comparing(ranks::get));
            }
            if (distances.differ()) {
                distances.sort(turns.subList(0, (int) turns.stream().takeWhile(one -> !isSuspect(one)).count()));
            }
            return turns;
        }

        /** The listed servers and the learned members, in a stable order. */
        List<Server> known() {
            List<Server> known = new ArrayList<>(client.servers);
            known.addAll(learned);
            return known;
        }

        /** What precedes a datagram to this server; null if it must get none. */
        byte[] header(Server server) {
            if (client.isListed(server)) {
                return Bytes.NO_BYTES;
            }
            // A new tag is published after the old routes are dropped, so it must be read before them.
            byte[] header = tagHeader;
            return 0 < header.length && usable.contains(server.address) ? header : null;
        }

        boolean permits(Server server) {
            return header(server) != null;
        }

        /** Whether a stream with this greeting may carry requests. */
        boolean permits(Server server, byte[] greeting) {
            byte[] header = header(server);
            return header != null && (header.length == 0
                || ByteBuffer.wrap(header, Protocol.TAG_MAGIC.length, GREETING_TAG_BYTES)
                    .equals(ByteBuffer.wrap(greeting).position(greeting.length - GREETING_TAG_BYTES)));
        }

        /** Advances a request to its next server that may be contacted. */
        void skipForbidden(Request request) {
            for (int left = request.servers.size(); !permits(request.server()); request.turn++) {
                if (--left == 0) {
                    request.servers = client.servers;
                    return;
                }
            }
        }

        /** Whether a datagram has the current header with another last byte. */
        boolean isRefusedBy(byte[] datagram) {
            return Arrays.mismatch(tagHeader, datagram) == Protocol.TAG_HEADER_BYTES - 1;
        }

        /** Stops using an address that refused the tag, until a new table names it and it answers a probe. */
        synchronized void expel(SocketAddress address) {
            usable = usable.stream().filter(one -> !one.equals(address)).collect(Collectors.toSet());
            learned = learned.stream().filter(one -> !one.address.equals(address)).collect(Collectors.toList());
            fetchAtMs = Math.min(fetchAtMs, Clock.nowMs() + INTERVAL_MS_MIN);
        }

        /** Uses only the listed servers, until one of them has supplied a new table. */
        synchronized void forgetMembers() {
            install(null);
            source = null;
            download.table.reset();
            fetchNow();
        }

        /** Puts the key's best reachable replica in front. */
        List<Server> route(Command command, List<Server> turns) {
            List<Server> replicas = reachableReplicas(command);
            if (replicas.isEmpty()) {
                return turns;
            }
            Server listed = isSuspect(turns.get(0)) ? replicas.get(0) : turns.get(0);
            return inFront(distances.choose(replicas, listed, command.isWrite), turns);
        }

        /**
         * Routes up to 64 reads to few replicas, so that they share few batches. It repeatedly takes the replica that has
         * most of the remaining keys. Ties are broken at random, so clients differ and all replicas serve.
         */
        void routeReads(List<Request> reads, List<Server> turns) {
            if (reads.size() == 1) {
                reads.get(0).servers = route(reads.get(0).command, turns);
                return;
            }
            // By replica, a bit for each read that it can answer.
            Map<Server, Long> masks = new IdentityHashMap<>();
            long open = 0;
            for (int place = 0; place < reads.size(); place++) {
                reads.get(place).servers = turns;
                for (Server replica : distances.nearest(reachableReplicas(reads.get(place).command))) {
                    masks.merge(replica, 1L << place, (earlier, bit) -> earlier | bit);
                    open |= 1L << place;
                }
            }
            List<Server> candidates = new ArrayList<>(masks.keySet());
            Collections.shuffle(candidates, ThreadLocalRandom.current());
            while (open != 0) {
                long left = open;
                Comparator<Server> byKeys = Comparator.comparingInt(one -> Long.bitCount(masks.get(one) & left));
                Server best = Collections.max(candidates, byKeys);
                List<Server> route = inFront(best, turns);
                for (long taken = masks.get(best) & open; taken != 0; taken &= taken - 1) {
                    reads.get(Long.numberOfTrailingZeros(taken)).servers = route;
                }
                open &= ~masks.get(best);
            }
        }

        /** The coordinator comes first. */
        private List<Server> reachableReplicas(Command command) {
            Placement table = placement;
            byte[] key = command.key.array();
            if (table == null || key.length == 0) {
                return List.of();
            }
            List<Server> replicas = table.liveReplicas(key);
            replicas.removeIf(replica -> !permits(replica) || isSuspect(replica));
            if (!client.timeouts.isAdaptive()) {
                // Explicit waits might all be spent on an unlisted member.
                replicas.removeIf(this::isLearned);
            }
            return replicas;
        }

        private static List<Server> inFront(Server first, List<Server> turns) {
            List<Server> route = new ArrayList<>(turns.size() + 1);
            route.add(first);
            for (Server server : turns) {
                if (server.address.equals(first.address)) {
                    route.set(0, server);
                } else {
                    route.add(server);
                }
            }
            return route;
        }

        private boolean isLearned(Server server) {
            for (Server member : learned) {
                if (member.address.equals(server.address)) {
                    return true;
                }
            }
            return false;
        }

        boolean isSuspect(Server server) {
            return suspects.containsKey(server.address);
        }

        void suspect(Server server, String cause) {
            if (noteTimeout(server)) {
                client.log.debug("server " + server.name + " is suspected: " + cause);
            }
        }

        /** Returns whether it is the first timeout of this suspect. */
        private synchronized boolean noteTimeout(Server server) {
            long now = Clock.nowMs();
            Suspect suspect = suspects.computeIfAbsent(server.address, address -> new Suspect(server, now + TICK_MS));
            boolean isFirst = !suspect.hasTimedOut;
            if (isFirst && placement != null) {
                fetchAtMs = Math.min(fetchAtMs, now + INTERVAL_MS_MIN);
            }
            suspect.hasTimedOut = true;
            return isFirst;
        }

        void trust(Server server) {
            suspects.remove(server.address);
        }

        /** Returns true once, when the first placement is due. */
        boolean onAnswer() {
            if (answers.get() < ANSWERS_BEFORE_ROUTING && answers.incrementAndGet() == ANSWERS_BEFORE_ROUTING) {
                tickAtMs = 0;
                return isRouting;
            }
            return false;
        }

        /** The inquiries that are due, which the caller must send. */
        List<Inquiry> inquiries(long now) {
            return now < tickAtMs ? List.of() : tick(now);
        }

        private synchronized List<Inquiry> tick(long now) {
            tickAtMs = now + TICK_MS;
            List<Inquiry> due = new ArrayList<>();
            Set<SocketAddress> listed = client.listedAddresses;
            boolean hasChoice = 1 < listed.size() || !listed.containsAll(usable);
            for (Suspect suspect : suspects.values()) {
                boolean isListed = listed.contains(suspect.server.address);
                if (!isListed && !usable.contains(suspect.server.address)) {
                    suspects.remove(suspect.server.address);
                } else if (hasChoice && suspect.probeAtMs <= now && due.size() < PROBES_PER_TICK_MAX) {
                    boolean isCandidate = isListed || isLearned(suspect.server);
                    suspect.probeAtMs = now + backoffMs(isCandidate ? 0 : suspect.missedProbes);
                    suspect.missedProbes++;
                    due.add(new Inquiry(suspect.server, Protocol.IS_ALIVE, null));
                }
            }
            List<Server> known = new ArrayList<>(client.servers);
            if (placement != null) {
                placement.liveMembers().stream().filter(member -> usable.contains(member.address)).forEach(known::add);
            }
            for (Server server : distances.startRound(known, PROBES_PER_TICK_MAX, now)) {
                if (!isSuspect(server)) {
                    due.add(new Inquiry(server, Protocol.IS_ALIVE, null));
                }
            }
            if (isRouting && ANSWERS_BEFORE_ROUTING <= answers.get() && fetchAtMs <= now) {
                // After a lost page, another server may continue the download if it has the same tag.
                source = missedFetches == 0 ? source : null;
                fetchAtMs = now + backoffMs(missedFetches++);
                due.add(source == null ? new Inquiry(authority(), Protocol.GET_PLACEMENT, TAG_OFFSET)
                    : new Inquiry(source.server, Protocol.GET_PLACEMENT, download.nextOffset()));
            }
            return due;
        }

        /** The server to ask for the tag: a listed one if possible, because its answer is authoritative. */
        private Server authority() {
            List<Server> turns = turns();
            if (GONE_AFTER_MISSES < missedFetches) {
                // A listed server that has left the cluster gets no calls, so nothing else notices its silence.
                Collections.shuffle(turns, ThreadLocalRandom.current());
            } else {
                turns.sort(Comparator.comparing(one -> !client.isListed(one) || isSuspect(one)));
            }
            return turns.stream().filter(this::permits).findFirst().orElse(turns.get(0));
        }

        private long backoffMs(int misses) {
            return (long) Math.min(INTERVAL_MS_MIN * Math.pow(2, misses), INTERVAL_MS_MAX);
        }

        synchronized void onReply(Inquiry inquiry, Reply reply) {
            if (inquiry.code == Protocol.IS_ALIVE) {
                if (reply.status != Status.OVERLOAD) {
                    learn(inquiry.server);
                    trust(inquiry.server);
                }
            } else if (inquiry.key == TAG_OFFSET) {
                onTag(inquiry, reply);
            } else if (source != null && source.server == inquiry.server && download.add(reply.value)) {
                fetchNow();
                if (download.isComplete()) {
                    onTable(download.finish());
                }
            }
        }

        private void fetchNow() {
            missedFetches = 0;
            tickAtMs = 0;
            fetchAtMs = 0;
        }

        private void onTag(Inquiry inquiry, Reply reply) {
            boolean hasTag = reply.status == Status.SUCCESS && reply.value.length == Long.BYTES;
            boolean isForgotten = !client.isListed(inquiry.server) && !usable.contains(inquiry.server.address);
            if (isForgotten || !hasTag) {
                return;
            }
            byte[] header = ByteBuffer.allocate(Protocol.TAG_HEADER_BYTES)
                .put(Protocol.TAG_MAGIC).put(reply.value).put((byte) 0x2a).array();
            if (!Arrays.equals(header, tagHeader)) {
                if (client.isListed(inquiry.server)) {
                    install(null);
                }
                download.table.reset();
                tagHeader = header;
            }
            source = inquiry;
            fetchNow();
        }

        private void onTable(Placement table) {
            install(table);
            fetchAtMs = Clock.nowMs() + INTERVAL_MS_MAX;
            source = null;
        }

        private void learn(Server member) {
            if (usable.contains(member.address) && !isLearned(member) && !client.isListed(member)) {
                List<Server> members = new ArrayList<>(learned);
                members.add(member);
                learned = members;
            }
        }

        private void install(Placement table) {
            Set<SocketAddress> listed = client.listedAddresses;
            // Behind NAT or a load balancer, the members' addresses mean nothing here, or belong to other hosts.
            if (table == null || Collections.disjoint(Servers.addresses(turns()), table.addresses)) {
                placement = null;
                usable = Set.of();
                learned = List.of();
                return;
            }
            learned = learned.stream().filter(one -> table.addresses.contains(one.address))
                .filter(one -> !listed.contains(one.address)).collect(Collectors.toList());
            Set<SocketAddress> members = new HashSet<>(Servers.addresses(learned));
            for (Server member : table.liveMembers()) {
                if (members.add(member.address) && !listed.contains(member.address)) {
                    // It must first answer a probe.
                    suspects.putIfAbsent(member.address, new Suspect(member, 0));
                }
            }
            usable = members;
            placement = table;
        }
    }

    /** The keys of those pages. */
    private static final class ScanIterator implements Iterator<byte[]> {
        private final Iterator<Page> pages;
        private Iterator<byte[]> keys = Collections.emptyIterator();

        ScanIterator(Iterator<Page> pages) {
            this.pages = pages;
        }

        @Override
        public boolean hasNext() {
            while (!keys.hasNext() && pages.hasNext()) {
                keys = pages.next().keys.iterator();
            }
            return keys.hasNext();
        }

        @Override
        public byte[] next() {
            if (!hasNext()) {
                throw new NoSuchElementException("the scan has ended");
            }
            return keys.next();
        }
    }

    /** The root of all encryption keys: HKDF-SHA-256 (RFC 5869) of the client key. It is immutable. */
    static final class Secret {
        /** Names the client key in a hello without revealing it. */
        final byte[] keyId;
        private final byte[] extracted;

        Secret(byte[] clientKey) {
            extracted = Wire.mac(Bytes.utf8("violet client encryption 1")).doFinal(clientKey);
            keyId = Arrays.copyOf(derive("key id", new byte[0]), Long.BYTES);
        }

        byte[] hello(byte kind) {
            return Wire.payload(Protocol.HELLO, null, ByteBuffer.allocate(1 + Long.BYTES).put(kind).put(keyId).array());
        }

        byte[] derive(String label, byte[] context) {
            Mac mac = Wire.mac(extracted);
            mac.update(Bytes.utf8(label));
            mac.update(context);
            return mac.doFinal(new byte[] {1});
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
            // Since JDK 25, the empty path exists.
            if (given.equals("-") || !given.isEmpty() && new File(given).exists()) {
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
                byte[] bytes = Input.read(path, FILE_BYTES_MAX);
                if (Bytes.startsWith(bytes, new byte[] {-1, -2}) || Bytes.startsWith(bytes, new byte[] {-2, -1})) {
                    return StandardCharsets.UTF_16.newDecoder().decode(ByteBuffer.wrap(bytes)).toString();
                }
                // Invalid UTF-8 is harmless in a comment, and an error of its line elsewhere.
                return new String(bytes, StandardCharsets.UTF_8).replaceFirst("^\ufeff", "");
            } catch (IOException error) {
                boolean isInvalid = error instanceof CharacterCodingException;
                String why = isInvalid ? "invalid UTF-16; save the file as UTF-8" : Input.reason(error);
                throw new ServersException("cannot read server list " + path + ": " + why, error);
            }
        }

        /** Splits HOST:PORT and looks the host up. */
        private void add(String name, String entry, String place) {
            int colon = entry.lastIndexOf(':');
            if (colon < 0 || entry.endsWith("]")) {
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
            if (!parsed.isName()) {
                parsed.servers().forEach(server -> checkUnicast(server.address.getAddress(), place));
            }
        }

        /** Refuses an IP address that names no single machine. */
        private static void checkUnicast(InetAddress ip, String place) {
            if (ip.isMulticastAddress() || ip.getHostAddress().equals("255.255.255.255")) {
                throw wrong(place, "a multicast or broadcast address is no server; write the address of one node");
            }
            if (ip instanceof Inet6Address && ip.isLinkLocalAddress() && ((Inet6Address) ip).getScopeId() == 0) {
                throw wrong(place, "a link-local address needs a zone: [ADDRESS%INTERFACE]:PORT");
            }
        }

        /** Drops the leading zeros of an IPv4 address, which a resolver reads as octal. Null for other numbers. */
        private static String canonicalHost(String host) {
            if (!Input.shown(host).equals(host)) {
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
            unknown.forEach(text -> warn.accept("left out: " + Input.shown(text)));
            return found;
        }

        private static ServersException wrong(String place, String why) {
            return new ServersException(place + ": " + why, null);
        }

        static String joined(InetAddress address, int port) {
            String host = address.getHostAddress();
            return (host.contains(":") ? "[" + host + "]" : host) + ":" + port;
        }

        static Set<SocketAddress> addresses(List<Server> servers) {
            return servers.stream().map(server -> server.address).collect(Collectors.toSet());
        }
    }

    /**
     * Numbers writes, so that each ID acknowledges earlier replies and nodes can free their completion records. All
     * engines of a client share it, so any later write makes a node drop a delayed copy of an abandoned one.
     */
    static final class Session {
        /** The lag in an ID has 16 bits. */
        static final int LAG_MAX = 0xffff;
        /** A session ends after this long without use. The process may be one of several copies of a snapshot. */
        private static final long IDLE_MS_MAX = 10_000;
        /** In strict mode, an ID with a lower sequence number retires no other. */
        private static final int TRACKED_SEQUENCE_MIN = 16;
        private static final byte[] MAGIC = {(byte) 0xf5, 'V', 'S'};

        // This object's monitor guards the rest.
        private final byte[] random = new byte[7];
        /** The writes that may still be retried, oldest first. */
        private final Set<Request> open = new LinkedHashSet<>();
        /** Unsigned. A new session starts whenever it is 0. */
        int sequence;
        long usedAtMs;

        /** Takes a system time, because the monotonic clock of a restored VM continues where it stopped. */
        static boolean isIdle(long usedAtMs) {
            return IDLE_MS_MAX <= Math.abs(System.currentTimeMillis() - usedAtMs);
        }

        /** Returns the ID of a new write. */
        synchronized byte[] begin(Request write) {
            // The caller's next write can get here before the I/O thread has seen the cancellation.
            while (!open.isEmpty() && Ordered.first(open).call.isAbandoned) {
                close(Ordered.first(open));
            }
            byte[] id = nextId(open.isEmpty() ? 0 : sequence - Ordered.first(open).sequence);
            write.sequence = sequence - 1;
            open.add(write);
            return id;
        }

        /** Lets later IDs acknowledge this request, if it is a write. */
        void end(Request request) {
            if (request.isInSession()) {
                synchronized (this) {
                    close(request);
                }
            }
        }

        private void close(Request write) {
            boolean mayArriveLate = write.error != null || write.call.isAbandoned;
            if (open.remove(write) && mayArriveLate && 0 < sequence && sequence < TRACKED_SEQUENCE_MIN) {
                sequence = TRACKED_SEQUENCE_MIN;
            }
        }

        /** The next ID. The {@code lag} requests before it may still be retried; too many stay in an old session. */
        byte[] nextId(int lag) {
            if (sequence == 0 || LAG_MAX < lag || isIdle(usedAtMs)) {
                RANDOM.nextBytes(random);
                open.clear();
                sequence = 0;
            }
            usedAtMs = System.currentTimeMillis();
            short ownLag = (short) (sequence == 0 ? 0 : lag);
            return ByteBuffer.allocate(Protocol.ID_BYTES)
                .put(MAGIC).put(random).putInt(sequence++).putShort(ownLag).array();
        }
    }

    /** Closes a selector and its sockets. Its keys have no attachments, which would keep the engine reachable. */
    private static final class SocketCloser implements Runnable {
        private final Selector selector;

        SocketCloser(Selector selector) {
            this.selector = selector;
        }

        @Override
        public void run() {
            for (SelectionKey key : new ArrayList<>(selector.keys())) {
                Sockets.closeQuietly(key.channel());
            }
            Sockets.closeQuietly(selector);
        }
    }

    /**
     * An engine's UDP sockets, which are not connected, because any member may reply. One that hears nothing is
     * replaced, since a NAT or load balancer may have a stale entry for its port. It is read until its calls end.
     */
    static final class Sockets {
        private static final int SOCKET_BUFFER_BYTES = 1 << 20;
        static final int RETIRED_MAX = 8;
        private static final int SILENT_ATTEMPTS_MAX = 3;
        /** Between replacements while the silence lasts. The retired sockets then cover a whole retry schedule. */
        private static final long REPLACE_INTERVAL_MS = 1_000;

        DatagramChannel current;
        /** When each was replaced, oldest first. */
        final Map<DatagramChannel, Long> retired = new LinkedHashMap<>();
        /** Consecutive attempts, of any calls, during which nothing arrived. */
        int silentAttempts;
        private final Selector selector;
        /** An attempt that was sent earlier overlaps a reply or a counted attempt. */
        private long countFromMs;
        private long replaceFromMs;

        Sockets(Selector selector) throws IOException {
            this.selector = selector;
            current = open();
        }

        private DatagramChannel open() throws IOException {
            DatagramChannel socket = DatagramChannel.open();
            try {
                socket.bind(null).configureBlocking(false).register(selector, SelectionKey.OP_READ);
                try {
                    return resize(socket, SOCKET_BUFFER_BYTES);
                } catch (IOException refused) {
                    // Some systems refuse a size that Linux would cap.
                    return resize(socket, Protocol.DATAGRAM_BYTES_MAX);
                }
            } catch (IOException error) {
                closeQuietly(socket);
                throw error;
            }
        }

        private static DatagramChannel resize(DatagramChannel socket, int bytes) throws IOException {
            socket.setOption(StandardSocketOptions.SO_RCVBUF, bytes);
            return socket.setOption(StandardSocketOptions.SO_SNDBUF, bytes);
        }

        void onHeard(long now) {
            silentAttempts = 0;
            countFromMs = now;
            replaceFromMs = 0;
        }

        void onSilence(long sentAtMs, long now) {
            if (sentAtMs < countFromMs) {
                return;
            }
            countFromMs = now;
            if (++silentAttempts < SILENT_ATTEMPTS_MAX || now < replaceFromMs) {
                return;
            }
            try {
                DatagramChannel old = current;
                current = open();
                retired.put(old, now);
                silentAttempts = 0;
                replaceFromMs = now + REPLACE_INTERVAL_MS;
                closeRetired(0);
            } catch (IOException noSocket) {
                // The next silent attempt tries again.
            }
        }

        /** Closes the sockets that were replaced before this time, and the oldest beyond the limit. */
        void closeRetired(long beforeMs) {
            while (!retired.isEmpty() && (RETIRED_MAX < retired.size() || Ordered.first(retired.values()) < beforeMs)) {
                closeQuietly(Ordered.first(retired.keySet()));
                retired.remove(Ordered.first(retired.keySet()));
            }
        }

        static void closeQuietly(Closeable resource) {
            try {
                resource.close();
            } catch (IOException ignored) {
                // No result depends on it.
            }
        }
    }

    /** One TCP connection, with its framing and its signatures or encryption. */
    private static final class Stream {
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

    /** The keys of an encrypted stream. A message's number in its direction is its nonce. */
    static final class StreamCipher {
        private static final int OPENING_LENGTH = -1;

        /** The client's first message. */
        final byte[] opening;
        private final Gcm requests;
        private final Gcm replies;
        private long sent;
        private long received;

        /** The random bytes must be new. */
        StreamCipher(Secret secret, byte[] greeting, byte[] random) {
            byte[] context = ByteBuffer.allocate(greeting.length + random.length).put(greeting).put(random).array();
            requests = new Gcm(secret.derive("stream request", context));
            replies = new Gcm(secret.derive("stream reply", context));
            byte[] length = lengthField(OPENING_LENGTH);
            opening = ByteBuffer.allocate(Stream.HEAD_BYTES + random.length)
                .put(length).put(requests.encrypt(sent++, length, new byte[0])).put(random).array();
        }

        /** Encrypts a request frame in place, and fills in its tag. */
        ByteBuffer encrypt(byte[] frame) {
            byte[] body = Arrays.copyOfRange(frame, Stream.HEAD_BYTES, frame.length);
            byte[] encrypted = requests.encrypt(sent++, lengthField(body.length), body);
            return ByteBuffer.wrap(frame).position(Integer.BYTES)
                .put(encrypted, body.length, Gcm.TAG_BYTES).put(encrypted, 0, body.length).flip();
        }

        /** Decrypts a reply from its tag on. */
        ByteBuffer decrypt(byte[] message) throws ProtocolException {
            int length = message.length - Gcm.TAG_BYTES;
            byte[] tagLast = ByteBuffer.allocate(message.length)
                .put(message, Gcm.TAG_BYTES, length).put(message, 0, Gcm.TAG_BYTES).array();
            byte[] reply = replies.decrypt(received++, lengthField(length), tagLast);
            if (reply == null) {
                throw new ProtocolException("it sent a reply that does not decrypt");
            }
            return Bytes.littleEndian(reply);
        }

        private static byte[] lengthField(int length) {
            return Bytes.littleEndian(new byte[Integer.BYTES]).putInt(length).array();
        }
    }

    /**
     * Sends an engine's long values over TCP, with one stream per lane. The requests of a stalled stream move to
     * another server, but the stream stays open, so a late greeting or reply still counts. It also outlives its calls.
     *
     * <p>A stream drains if it holds unwritten bytes of an abandoned write, or after reuse is silent or rejects a timely
     * request as too late: a new connection takes its lane, and it is only read for the replies that it owes.
     */
    private static final class Streams {
        /** Half the time after which a node closes an idle stream. It may close one earlier. */
        private static final long STREAM_IDLE_MS_MAX = 60_000;
        /** A write reopens a stream that was idle for longer, because a firewall may have forgotten it. */
        private static final long STREAM_TRUSTED_FOR_MS = 20_000;
        /** A streamed write executes at most once if all its attempts must start within this time. */
        private static final long START_WITHIN_MS = 5_000;
        /** The same limit for a read, and for a write that is never retried. */
        private static final long SLOW_START_WITHIN_MS = 120_000;
        /** The status of a streamed request that missed this limit. */
        private static final int TOO_LATE = 0x44;
        /** Each round of reconnecting waits this much longer than the last. */
        private static final long RECONNECT_STEP_MS = 100;
        /** Above this, the oldest draining stream is closed; if possible, one whose requests can be resent. */
        private static final int DRAINING_MAX = 8;

        private final Violet client;
        private final Engine engine;
        private final Map<Lane, Stream> open = new LinkedHashMap<>();
        private final Set<Stream> draining = new LinkedHashSet<>();
        /** All reads and writes pass through it. Null until the first stream opens. */
        private ByteBuffer scratch;
        /** A stream has made progress recently, so until then TCP is not thought to be blocked. */
        private long workingUntilMs;
        /** For each kind of traffic, how long the request that last made progress had waited. */
        private final long[] lagsMs = new long[Traffic.COUNT];

        Streams(Violet client, Engine engine) {
            this.client = client;
            this.engine = engine;
        }

        boolean isEmpty() {
            return open.isEmpty() && draining.isEmpty();
        }

        /** A copy. Handling one stream can close another. */
        private List<Stream> all() {
            List<Stream> all = new ArrayList<>(open.values());
            all.addAll(draining);
            return all;
        }

        void add(Request request, boolean isOptional) {
            boolean isLarge = !isOptional || ITEM_VALUE_BYTES_MAX < client.transports.valueBytes(request.command);
            request.transfer = new Transfer(request, isOptional, isLarge);
            request.streamFailure = null;
            start(request);
        }

        /** Starts the wait for a stream. */
        private void start(Request request) {
            if (request.transfer.isOptional) {
                long now = Clock.nowMs();
                request.transfer.fallBackAtMs = now + client.transports.openingWaitMs(now < workingUntilMs, now);
            } else if (request.command.isWrite ? request.command.valueBytes() <= ITEM_VALUE_BYTES_MAX
                    : engine.isLimited && !request.canReturnToStreams) {
                // If TCP was blocked last time, it probably still is. A late greeting corrects that.
                long waitMs = client.streamsFromMs == 0 ? Clock.NEVER : client.timeouts.streamWaitMs(false);
                request.transfer.fallBackAtMs = Clock.nowMs() + Math.min(waitMs, client.timeouts.fallBackMs);
            }
            dispatch(request);
        }

        void restart(Request request) {
            request.transfer.tried.clear();
            request.transfer.isWorthRetrying = false;
            dispatch(request);
        }

        void detach(Request request) {
            if (request.transfer != null && request.transfer.stream != null) {
                request.transfer.stream.unsent.remove(request);
                request.transfer.stream.sent.remove(request);
                request.transfer.stream = null;
            }
        }

        /** Finds a stream for a request that has none. */
        private void dispatch(Request request) {
            if (moveOn(request)) {
                return;
            }
            if (canLeave(request)) {
                fallBack(request);
                return;
            }
            for (Server server : request.servers) {
                Stream stream = open.get(new Lane(server, request.transfer.traffic));
                if (stream != null && client.router.permits(server)) {
                    attach(request, stream);
                    return;
                }
            }
            engine.isStalled = client.hasNames;
            Transfer transfer = request.transfer;
            long leftMs = 0 < request.sent ? Clock.NEVER : transfer.fallBackAtMs - Clock.nowMs();
            if (transfer.isWorthRetrying && 0 < leftMs
                    && engine.pause(request, Math.min(leftMs, RECONNECT_STEP_MS * request.pauses))) {
                return;
            }
            if (request.sent == 0) {
                fallBack(request);
            } else if (!awaitEarlierCopy(request)) {
                engine.fail(request, new TimedOutException("no reply on a stream (" + transfer.failure + ")", null));
            }
        }

        /** Returns a request that cannot be resent to a stream that still owes its reply, if there is one. */
        private boolean awaitEarlierCopy(Request request) {
            for (Stream stream : all()) {
                if (stream.unanswered.contains(request)) {
                    detach(request);
                    request.transfer.stream = stream;
                    stream.sent.add(request);
                    watch(stream);
                    return true;
                }
            }
            return false;
        }

        /** Finds another stream for a request, without counting this one as an attempt. */
        private void reassign(Request request, Stream stream) {
            detach(request);
            request.transfer.tried.remove(stream.server.address);
            start(request);
        }

        /** Frees a stream's lane. The requests that it has not sent, and those cut from its output, go elsewhere. */
        private void drain(Stream stream, List<Frame> cut) {
            stream.isDraining = true;
            open.remove(stream.lane, stream);
            draining.add(stream);
            for (Frame frame : cut) {
                if (frame.request.isAwaited() && frame.request.transfer == frame.transfer) {
                    frame.request.onUnsent(stream.server);
                    if (frame.transfer.stream == stream) {
                        reassign(frame.request, stream);
                    }
                }
            }
            while (!stream.unsent.isEmpty()) {
                reassign(Ordered.first(stream.unsent), stream);
            }
            // They may have moved to a stream that has had its turn to transmit.
            engine.wakeAt(0);
        }

        /** Whether datagrams are as safe for a request, and need no IP fragments. */
        private boolean canLeave(Request request) {
            return request.transfer.isOptional && (request.sent == 0 || !request.command.isWrite);
        }

        /** Moves a request to the next server that is worth trying. Returns false if there is none. */
        private boolean moveOn(Request request) {
            Transfer transfer = request.transfer;
            for (int turn = request.turn; turn < request.turn + request.servers.size(); turn++) {
                Server server = request.servers.get(turn % request.servers.size());
                Stream stream = open.get(new Lane(server, transfer.traffic));
                if (stream != null && stream.isIdle() && isStale(stream, request)) {
                    close(stream);
                    stream = null;
                }
                boolean isNew = !transfer.tried.contains(server.address);
                boolean hasOpened = stream != null && stream.phase == Phase.READY
                    && !transfer.asked.contains(server.address);
                if (stream != null && stream.isStalled || !isNew && !hasOpened || !client.router.permits(server)) {
                    continue;
                }
                if (isNew) {
                    transfer.tried.add(server.address);
                }
                try {
                    attach(request, stream == null ? connect(server, transfer.traffic) : stream);
                    request.turn = turn;
                    return true;
                } catch (IOException error) {
                    transfer.failure = server.name + ": " + error.getMessage();
                }
            }
            return false;
        }

        private boolean isStale(Stream idle, Request next) {
            long now = Clock.nowMs();
            return expiryMs(idle) <= now || next.command.isWrite && canLeave(next) && !idle.awaitsInput()
                && idle.waitingSinceMs + STREAM_TRUSTED_FOR_MS <= now;
        }

        private Stream connect(Server server, Traffic traffic) throws IOException {
            scratch = scratch == null ? ByteBuffer.allocateDirect(Stream.CHUNK_BYTES) : scratch;
            Stream stream = new Stream(server, traffic, engine.selector);
            open.put(stream.lane, stream);
            return stream;
        }

        private void attach(Request request, Stream stream) {
            detach(request);
            boolean wasIdle = stream.isIdle();
            request.transfer.stream = stream;
            stream.unsent.add(request);
            if (wasIdle) {
                stream.isReused |= stream.phase == Phase.READY && stream.greetedAtMs < request.call.startMs;
                stream.waitingSinceMs = stream.awaitsInput() ? stream.waitingSinceMs : Clock.nowMs();
                watch(stream);
            }
            if (stream.phase != Phase.READY) {
                engine.wakeAt(request.transfer.fallBackAtMs);
            }
        }

        private void watch(Stream stream) {
            stream.dueMs = Clock.nowMs() + stallMs(stream);
            engine.wakeAt(stream.dueMs);
        }

        private long stallMs(Stream stream) {
            if (stream.phase != Phase.READY || stream.isIdle()) {
                return client.timeouts.streamWaitMs(stream.phase == Phase.READY);
            }
            Request head = Ordered.first(stream.sent.isEmpty() ? stream.unsent : stream.sent);
            if (!head.transfer.isLarge) {
                return client.timeouts.stallMs(stream.workload());
            }
            boolean hidesProgress =
                ITEM_VALUE_BYTES_MAX < head.command.valueBytes() && !client.transports.isNear(stream.server);
            return stream.isReused && !hidesProgress ? client.timeouts.reusedWaitMs() : client.timeouts.streamWaitMs(true);
        }

        /** Hands a read or an unsent write to the datagrams. */
        private void fallBack(Request request) {
            detach(request);
            if (!request.transfer.isOptional) {
                fallBackToFragments(request);
                return;
            }
            long now = Clock.nowMs();
            Traffic traffic = request.transfer.traffic;
            if (workingUntilMs <= now || open.keySet().stream().noneMatch(lane -> lane.traffic == traffic)) {
                client.transports.avoidStreams(request.transfer.failure, now);
            }
            request.transfer = null;
            request.turn = 0;
            request.sent = 0;
            engine.datagrams.add(request);
        }

        private void fallBackToFragments(Request request) {
            request.streamFailure = "no TCP stream could be opened (" + request.transfer.failure + ")";
            request.canReturnToStreams =
                (request.transfer.isWorthRetrying || 0 < request.pauses) && request.transfer.fallBackAtMs != Clock.NEVER;
            request.transfer = null;
            int bytes = request.command.valueBytes();
            if (ITEM_VALUE_BYTES_MAX < bytes) {
                String why = "the value has " + bytes + " bytes; more than " + ITEM_VALUE_BYTES_MAX
                    + " need a stream, but " + request.streamFailure;
                engine.fail(request, new VioletException(why, null));
                return;
            }
            client.transports.avoidStreams(request.streamFailure, Clock.nowMs());
            request.turn = 0;
            engine.datagrams.requeue(List.of(request), true);
        }

        void transmit() {
            for (Stream stream : all()) {
                try {
                    if (stream.phase != Phase.CONNECTING && stream.key.isValid()) {
                        write(stream);
                    }
                    if (stream.isDrained()) {
                        close(stream);
                    }
                    engine.wakeAt(expiryMs(stream));
                } catch (IOException error) {
                    onBroken(stream, error);
                    // Its requests may have moved to a stream that this loop has passed.
                    engine.wakeAt(0);
                }
            }
            while (DRAINING_MAX < draining.size()) {
                long now = Clock.nowMs();
                Stream oldest = draining.stream().filter(one -> one.sent.stream().allMatch(sent -> now < sent.sendByMs))
                    .findFirst().orElse(Ordered.first(draining));
                onBroken(oldest, new IOException("too many streams are draining"));
            }
        }

        /** When a stream is closed, either as unused or for lack of progress. */
        private long expiryMs(Stream stream) {
            if (stream.isIdle() && !stream.awaitsInput()) {
                return Math.min(stream.waitingSinceMs + STREAM_IDLE_MS_MAX, stream.greetedAtMs + Stream.AGE_MS_MAX);
            }
            return stream.waitingSinceMs + Math.max(client.timeouts.outageMs, Timeouts.PATIENCE_MS);
        }

        /** Sends the waiting requests, as many as possible with each system call. */
        private void write(Stream stream) throws IOException {
            if (stream.canSend() && !client.router.permits(stream.server, stream.greeting)) {
                throw new ProtocolException("it is no longer known to be a member");
            }
            do {
                while (stream.canSend()) {
                    begin(stream, Ordered.first(stream.unsent));
                }
                List<Frame> cut = stream.cut();
                if (!cut.isEmpty()) {
                    drain(stream, cut);
                }
                // Room in the socket buffer says nothing about the server, unless the buffer was full before.
                boolean wasBlocked = stream.isBlocked;
                if (0 < stream.flush(scratch, client.transports.isNear(stream.server)) && wasBlocked) {
                    onProgress(stream);
                }
            } while (stream.canSend());
        }

        private void begin(Stream stream, Request request) {
            long now = Clock.nowMs();
            if (!request.isAwaited()) {
                // Its cancellation is about to reach the engine.
                detach(request);
            } else if (stream.valueBytesMax < request.command.valueBytes() && canLeave(request)) {
                fallBack(request);
            } else if (stream.valueBytesMax < request.command.valueBytes()) {
                engine.fail(request, new LengthException("the value has " + request.command.valueBytes()
                    + " bytes; at most " + stream.valueBytesMax + " are allowed by " + stream.server.name));
            } else if (request == request.call.sizeCheck) {
                engine.onSizeChecked(request.call);
            } else if (request.sendByMs < now) {
                if (!awaitEarlierCopy(request)) {
                    engine.timeOut(request);
                }
            } else {
                if (!stream.awaitsInput()) {
                    // A local stall before this point is no silence of the server.
                    stream.waitingSinceMs = now;
                    watch(stream);
                }
                long startByMs = now + SLOW_START_WITHIN_MS;
                if (request.transfer.isSlow) {
                    request.sendByMs = Long.MIN_VALUE;
                } else if (request.command.isWrite) {
                    request.sendByMs = Math.min(request.sendByMs, now + START_WITHIN_MS);
                    startByMs = request.sendByMs;
                }
                request.sent++;
                request.onSent(stream.server);
                request.transfer.asked.add(stream.server.address);
                request.transfer.sentAtMs = now;
                request.transfer.firstSentAtMs = Math.min(request.transfer.firstSentAtMs, now);
                stream.send(request, startByMs);
            }
        }

        void receive(Set<SelectionKey> selected) {
            for (Stream stream : all()) {
                try {
                    if (selected.contains(stream.key) && stream.key.isValid() && stream.finishConnect()) {
                        read(stream);
                    }
                } catch (IOException error) {
                    onBroken(stream, error);
                }
            }
        }

        /** Reads once, so that a busy stream cannot delay the other sockets. */
        private void read(Stream stream) throws IOException {
            if (stream.fill(scratch) == 0) {
                return;
            }
            client.outage.onHeard();
            onProgress(stream);
            while (scratch.hasRemaining() && stream.key.isValid()) {
                ByteBuffer message = stream.nextMessage(scratch);
                if (message != null && stream.phase == Phase.GREETING) {
                    onGreeting(stream, stream.acceptGreeting(message));
                } else if (message != null) {
                    Reply reply = new Reply(Bytes.take(message, Protocol.ID_BYTES), stream.server.name);
                    reply.status = message.get() & 0xff;
                    reply.value = Bytes.take(message, message.remaining());
                    onReply(stream, reply);
                }
            }
            // The next request may deserve another wait.
            watch(stream);
        }

        private void onProgress(Stream stream) {
            stream.waitingSinceMs = Clock.nowMs();
            stream.isStalled = false;
            if (stream.phase == Phase.READY) {
                engine.progressAtMs = stream.waitingSinceMs;
                workingUntilMs = stream.waitingSinceMs + Timeouts.STREAM_WAIT_MS;
                Request head = stream.unanswered.peek();
                if (head != null && head.isOpen && head.transfer != null) {
                    // If it has moved on, a slow stream was taken for a silent one, and the next gets more time.
                    long sentAtMs = head.transfer.stream == stream ? head.transfer.sentAtMs : head.transfer.firstSentAtMs;
                    lagsMs[stream.lane.traffic.ordinal()] = Math.max(0, stream.waitingSinceMs - sentAtMs);
                }
                if (client.streamsFromMs != 0 && client.streamsFromMs <= stream.waitingSinceMs) {
                    client.streamsFromMs = 0;
                }
            }
            watch(stream);
        }

        private void onGreeting(Stream stream, int status) throws IOException {
            if (status == Status.OVERLOAD) {
                throw new ProtocolException("it has too many streams, or is stopping");
            } else if (!client.router.permits(stream.server, stream.greeting)) {
                if (client.router.permits(stream.server)) {
                    client.router.expel(stream.server.address);
                }
                throw new ProtocolException("it is not known to be a member");
            } else if (status == Protocol.CLIENT_KEY_REQUIRED && client.secret != null) {
                stream.encrypt(client.secret);
            } else if (status == Status.SUCCESS && client.secret != null) {
                onHandshakeEnd(stream, Protocol.CANNOT_ENCRYPT);
            } else if (status == Protocol.CLIENT_KEY_REQUIRED && engine.mac != null) {
                stream.prove(engine.mac);
            } else {
                onHandshakeEnd(stream, status);
            }
        }

        private void onHandshakeEnd(Stream stream, int status) throws ProtocolException {
            if (client.secret != null && status != Status.SUCCESS && !Protocol.isPlaintextRefusal(status)) {
                throw new ProtocolException("it sent a plaintext result");
            }
            if (status != Status.SUCCESS) {
                client.router.suspect(stream.server, Replies.answered("it", status));
                for (Request request : stream.requests()) {
                    if (client.isListed(stream.server) && !canLeave(request)
                            && (client.clientKey == null || !request.hasLeft)) {
                        engine.fail(request, new RefusedException(stream.server.name, status));
                    }
                }
                // The other requests have an alternative, or may have executed on another stream.
                throw new ProtocolException(Replies.answered("it", status));
            }
            stream.phase = Phase.READY;
            client.transports.openingMs = Clock.nowMs() - stream.openedAtMs;
            // The greeting takes two round trips.
            client.timeouts.onPathSample((stream.greetedAtMs - stream.openedAtMs) / 2);
            client.streamsFromMs = 0;
            watch(stream);
            for (Stream other : all()) {
                if (other.isStalled) {
                    // Its requests can use this stream now.
                    other.dueMs = 0;
                    engine.wakeAt(0);
                }
            }
        }

        private void onReply(Stream stream, Reply reply) throws ProtocolException {
            Request request = engine.pending.get(engine.requestId(reply));
            if (stream.phase == Phase.PROVING) {
                onHandshakeEnd(stream, reply.status);
                return;
            }
            stream.unanswered.poll();
            boolean wasReused = stream.isReused;
            stream.isReused = true;
            if (request == null || request.transfer == null) {
                return;
            } else if (reply.status == TOO_LATE) {
                onTooLate(stream, request, wasReused);
            } else if (client.clientKey != null && request.hasLeft && Protocol.REFUSALS.containsKey(reply.status)) {
                onRefusedWrite(stream, request, reply);
            } else if (reply.status != Status.OVERLOAD || request.transfer.stream == stream) {
                if (!request.transfer.isLarge && request.transfer.asked.lastIndexOf(stream.server.address) == 0) {
                    client.timeouts.onSample(stream.workload(), stream.waitingSinceMs - request.transfer.firstSentAtMs);
                }
                engine.onAnswer(request, reply);
            }
        }

        private void onRefusedWrite(Stream stream, Request request, Reply refusal) {
            request.onRejected(stream.server);
            if (request.isSettledBy(refusal.status)) {
                engine.onAnswer(request, refusal);
                return;
            }
            request.call.obstacle = Replies.answered(refusal.server, refusal.status);
            if (request.transfer.stream == stream && !engine.pause(request, RECONNECT_STEP_MS * request.pauses)) {
                engine.timeOut(request);
            }
        }

        private void onTooLate(Stream stream, Request request, boolean wasReused) {
            request.onRejected(stream.server);
            Transfer transfer = request.transfer;
            boolean isUnexecuted = ++transfer.tooLate == request.sent;
            long limitMs = transfer.sentAtMs + (transfer.isSlow ? SLOW_START_WITHIN_MS : START_WITHIN_MS);
            if (isUnexecuted && wasReused && !stream.isDraining && Clock.nowMs() < limitMs) {
                // Limits count from the greeting, so only a new one corrects a clock that has paused or jumped.
                drain(stream, List.of());
            }
            if (isUnexecuted && !transfer.isSlow) {
                transfer.isSlow = true;
                request.sendByMs = Clock.NEVER;
                if (stream.isDraining) {
                    reassign(request, stream);
                } else {
                    attach(request, stream);
                }
            } else if (transfer.stream == stream && !awaitEarlierCopy(request)) {
                engine.fail(request, new TimedOutException("the request reached " + stream.server.name
                    + " too late; an earlier attempt may have been executed", null));
            }
        }

        private void onBroken(Stream stream, IOException error) {
            close(stream);
            // Java shows ECONNRESET only as text.
            boolean wasAccepted = stream.phase != Phase.CONNECTING || String.valueOf(error).contains("reset");
            if (!wasAccepted) {
                client.router.suspect(stream.server, "cannot connect: " + error.getMessage());
            } else if (!stream.isIdle()) {
                client.log.debug("stream to " + stream.server.name + " broke: " + error.getMessage());
            }
            boolean wasClosed = wasAccepted && !(error instanceof ProtocolException);
            for (Request request : stream.requests()) {
                detach(request);
                Transfer transfer = request.transfer;
                transfer.failure = stream.server.name + ": " + (wasClosed ? Stream.CLOSED : error.getMessage());
                request.call.obstacle = transfer.failure;
                transfer.isWorthRetrying |= wasClosed || stream.isStalled || stream.greetedAtMs != Clock.NEVER;
                if (wasClosed && stream.phase == Phase.READY && !transfer.hasReconnected && !transfer.isSlow) {
                    transfer.hasReconnected = true;
                    transfer.tried.remove(stream.server.address);
                } else if (wasClosed && transfer.fallBackAtMs != Clock.NEVER) {
                    transfer.fallBackAtMs =
                        Math.min(transfer.fallBackAtMs, Clock.nowMs() + client.timeouts.streamWaitMs(false));
                }
                dispatch(request);
            }
        }

        void onTimer(long now) {
            // A full socket that takes more has made progress, even if it has too little room to wake the selector.
            transmit();
            for (Stream stream : all()) {
                if (!stream.key.isValid()) {
                    continue;
                }
                boolean isExpired = expiryMs(stream) <= now;
                if (stream.phase == Phase.READY && stream.waitingSinceMs < workingUntilMs) {
                    // Slow replies elsewhere show a full link rather than a dead node, and copies would add to it.
                    long graceMs = Math.min(2 * lagsMs[stream.lane.traffic.ordinal()], client.timeouts.outageMs / 2);
                    stream.dueMs = Math.max(stream.dueMs, stream.waitingSinceMs + graceMs);
                }
                if (!stream.isIdle() && (stream.dueMs <= now || isExpired)) {
                    if (stream.isReused && !stream.isDraining) {
                        replace(stream, now);
                    } else {
                        onStall(stream, now);
                    }
                }
                if (isExpired) {
                    onBroken(stream, new ProtocolException("the stream made no progress"));
                } else if (stream.phase != Phase.READY) {
                    for (Request request : stream.requests()) {
                        long fallBackAtMs = request.sent == 0 ? request.transfer.fallBackAtMs : Clock.NEVER;
                        if (fallBackAtMs <= now) {
                            request.transfer.isWorthRetrying |= stream.phase != Phase.CONNECTING;
                            fallBack(request);
                        } else {
                            engine.wakeAt(fallBackAtMs);
                        }
                    }
                }
                engine.wakeAt(stream.isIdle() ? Clock.NEVER : stream.dueMs);
            }
        }

        /** Resends on a new connection, because a firewall or load balancer may have forgotten this one. */
        private void replace(Stream silent, long now) {
            client.log.debug("stream to " + silent.server.name + " is silent; replacing it");
            for (Stream other : new ArrayList<>(open.values())) {
                if (other.isIdle() && !other.awaitsInput() && other.waitingSinceMs <= silent.waitingSinceMs) {
                    // It is probably forgotten too.
                    close(other);
                }
            }
            open.remove(silent.lane);
            for (Request request : new ArrayList<>(silent.sent)) {
                if (!request.transfer.hasLeftSilentStream) {
                    request.transfer.hasLeftSilentStream = true;
                    request.transfer.tried.remove(silent.server.address);
                }
                if (now < request.sendByMs) {
                    moveOn(request);
                }
            }
            drain(silent, List.of());
            watch(silent);
        }

        private void onStall(Stream stream, long now) {
            // No other stream has made progress meanwhile, or this one has stalled before.
            boolean isSilent = workingUntilMs <= stream.waitingSinceMs + Timeouts.STREAM_WAIT_MS || stream.isStalled;
            stream.isStalled = true;
            engine.isStalled = client.hasNames;
            client.router.suspect(stream.server, "its stream made no progress");
            watch(stream);
            for (Request request : stream.requests()) {
                if (stream.phase == Phase.READY) {
                    request.transfer.failure = stream.server.name + ": the stream made no progress";
                }
                if (Math.max(stream.waitingSinceMs, request.call.startMs) + client.timeouts.outageMs <= now) {
                    engine.fail(request, new TimedOutException("no reply on the stream to " + stream.server.name, null));
                } else if (now < request.sendByMs && !moveOn(request) && canLeave(request)
                        && (request.sent == 0 ? stream.phase == Phase.READY : isSilent)) {
                    fallBack(request);
                }
            }
        }

        private void close(Stream stream) {
            open.remove(stream.lane, stream);
            draining.remove(stream);
            stream.close();
        }
    }

    /** A server that is avoided until it answers. */
    private static final class Suspect {
        final Server server;
        volatile int missedProbes;
        boolean hasTimedOut;
        long probeAtMs;

        Suspect(Server server, long probeAtMs) {
            this.server = server;
            this.probeAtMs = probeAtMs;
        }
    }

    /** The retry schedule: the user's waits, or else one that follows the measured RTT and the deadline. */
    static final class Timeouts {
        /** A request reaches this many servers within its deadline. */
        static final int DEADLINE_SERVERS = 3;
        /** The first wait before any RTT is known. */
        private static final long INITIAL_WAIT_MS = 150;
        /** Keeps a tiny deadline from causing a burst of retries. */
        private static final long WAIT_MS_MIN = 5;
        private static final long WAIT_MS_MAX = 2_000;
        private static final int BACKOFF_FACTOR = 3;
        /** The total length of the adaptive schedule. */
        static final long PATIENCE_MS = 6_450;
        /** A node can take this long to replicate a large value, and a retry is expensive. */
        static final long STREAM_WAIT_MS = 2_000;
        /** The same for a reused stream, which a firewall may have forgotten. */
        private static final long REUSED_STREAM_WAIT_MS = 1_000;
        /** Leaves time for TCP to resend a lost SYN. */
        private static final long FALL_BACK_MS_MAX = 2_000;
        /** Leaves time for TCP to resend a lost segment. */
        private static final long STALL_MS_MIN = 300;
        private static final long PROBE_INTERVAL_MS = 1_000;

        /** Empty for the adaptive schedule. */
        final long[] waitsMs;
        /** One server's share of the deadline. */
        final long shareMs;
        /** A call gives up when nothing was answered for this long: the time for one batch and one schedule. */
        final long outageMs;
        /** How long a value that fits a datagram waits for a stream. */
        final long fallBackMs;
        final Map<Workload, RoundTrip> roundTrips = new EnumMap<>(Workload.class);
        /** The least RTT since the last probe. */
        private volatile long pathMs = Clock.NEVER;
        private volatile long leastMs = Clock.NEVER;
        /** An attempt has timed out. If the deadline forces a retry within each RTT, only a probe can measure that. */
        volatile boolean needsProbe;
        private volatile long probeFromMs;

        Timeouts(long[] waitsMs, long deadlineMs) {
            this.waitsMs = waitsMs;
            shareMs = Math.max(WAIT_MS_MIN, deadlineMs / DEADLINE_SERVERS);
            outageMs = isAdaptive() ? INITIAL_WAIT_MS + PATIENCE_MS : waitsMs[0] + Arrays.stream(waitsMs).sum();
            fallBackMs = Math.min(FALL_BACK_MS_MAX, Math.min(deadlineMs, outageMs) / 2);
            for (Workload workload : Workload.values()) {
                roundTrips.put(workload, new RoundTrip(Math.min(INITIAL_WAIT_MS, Math.max(WAIT_MS_MIN, shareMs / 2))));
            }
        }

        boolean isAdaptive() {
            return waitsMs.length == 0;
        }

        void onSample(Workload workload, long sampleMs) {
            roundTrips.get(workload).onSample(sampleMs);
            onPathSample(sampleMs);
        }

        void onPathSample(long sampleMs) {
            if (sampleMs < pathMs) {
                pathMs = sampleMs;
                leastMs = Math.min(leastMs, sampleMs);
            }
        }

        void onProbeReply(long sampleMs) {
            pathMs = sampleMs;
            leastMs = Math.min(leastMs, sampleMs);
        }

        /** The RTT without queues; 0 while it is unknown. */
        long distanceMs() {
            return leastMs == Clock.NEVER ? 0 : leastMs;
        }

        /** No reply can arrive much sooner, so not even a deadline shortens a wait below this. */
        long floorMs() {
            long rttMs = pathMs;
            return rttMs == Clock.NEVER ? 0 : Math.min(rttMs + rttMs / 4, WAIT_MS_MAX);
        }

        /** Whether the caller is to probe the path now. */
        boolean takeProbe(long now) {
            if (!needsProbe || now < probeFromMs || !isAdaptive() || WAIT_MS_MAX <= shareMs) {
                return false;
            }
            needsProbe = false;
            probeFromMs = now + PROBE_INTERVAL_MS;
            return true;
        }

        /** The wait after this many timeouts. Backoff begins once the third server has been asked. */
        long waitMs(Workload workload, int timeouts) {
            if (!isAdaptive()) {
                return waitsMs[Math.min(timeouts, waitsMs.length - 1)];
            }
            double waitMs = roundTrips.get(workload).timeoutMs * Math.pow(BACKOFF_FACTOR, Math.max(0, timeouts - 1));
            return Math.max(floorMs(), Math.min((long) waitMs, Math.min(WAIT_MS_MAX, shareMs)));
        }

        /** How long a stream may make no progress before its requests try another server. */
        long streamWaitMs(boolean isReady) {
            long waitMs = Math.max(WAIT_MS_MIN, waitMs(Workload.READ, 0));
            // Opening takes two round trips.
            waitMs = isReady ? Math.min(Math.max(STREAM_WAIT_MS, waitMs), shareMs) : Math.min(2 * waitMs, shareMs / 2);
            return Math.max(floorMs(), waitMs);
        }

        /** The same for a reused stream with large values. */
        long reusedWaitMs() {
            return Math.min(streamWaitMs(true), Math.max(REUSED_STREAM_WAIT_MS, 2 * waitMs(Workload.READ, 0)));
        }

        /** The same for an open stream without large values. It follows the latency, which grows on a full link. */
        long stallMs(Workload workload) {
            long waitMs = isAdaptive() ? Math.max(STALL_MS_MIN, 2 * roundTrips.get(workload).timeoutMs) : waitsMs[0];
            return Math.max(Math.max(WAIT_MS_MIN, floorMs()), Math.min(waitMs, shareMs));
        }

        long dueMs(Flight flight, long now, long waitMsMin) {
            Request first = flight.requests.get(0);
            long waitMs = waitMs(flight.workload(), first.timeouts);
            waitMs = isAdaptive() ? Math.max(waitMs, Math.min(waitMsMin, shareMs)) : waitMs;
            long elapsedMs = Math.max(0, now - first.scheduleStartMs);
            return now + (isAdaptive() ? Math.min(waitMs, PATIENCE_MS - elapsedMs) : waitMs);
        }

        boolean isExhausted(Request request, long now) {
            return isAdaptive() ? request.scheduleStartMs <= now - PATIENCE_MS : waitsMs.length <= request.timeouts;
        }
    }

    /** Kinds of requests that never wait for each other. Each has its own admission, batches and streams. */
    private static enum Traffic {
        SHORT_READ, SHORT_WRITE, LONG_READ, LONG_WRITE, BULK_READ, BULK_WRITE;

        static final int COUNT = values().length;

        static Traffic of(Request request, boolean isLong, boolean isLarge) {
            boolean isWrite = request.command.isWrite;
            if (isLarge || request.call.isBulk() || isLong && 1 < request.call.requests.size()) {
                return isWrite ? BULK_WRITE : BULK_READ;
            }
            return isLong ? (isWrite ? LONG_WRITE : LONG_READ) : isWrite ? SHORT_WRITE : SHORT_READ;
        }

        boolean isWrite() {
            return this == SHORT_WRITE || this == LONG_WRITE || this == BULK_WRITE;
        }
    }

    /** The state of a request that travels over TCP. */
    private static final class Transfer {
        /** Datagrams can carry the request too, without IP fragments. */
        final boolean isOptional;
        final boolean isLarge;
        final Traffic traffic;
        final List<SocketAddress> tried = new ArrayList<>(1);
        /** Those of the tried servers that were sent the request. */
        final List<SocketAddress> asked = new ArrayList<>(1);
        Stream stream;
        long firstSentAtMs = Clock.NEVER;
        long sentAtMs;
        /** When to use a datagram instead, if no stream has opened. */
        long fallBackAtMs = Clock.NEVER;
        /** Attempts that a node refused as too late, and so did not execute. */
        int tooLate;
        /** The upload takes too long for retries, so it gets one attempt with a later limit. */
        boolean isSlow;
        /** A server accepted a connection, but was full or slow, or closed it. */
        boolean isWorthRetrying;
        /** It has used its one immediate reconnect, which covers a node that closes an idle stream. */
        boolean hasReconnected;
        /** It was resent to the server of a silent stream. More copies would only add to a full link. */
        boolean hasLeftSilentStream;
        String failure = "no greeting arrived in time";

        Transfer(Request request, boolean isOptional, boolean isLarge) {
            this.isOptional = isOptional;
            this.isLarge = isLarge;
            traffic = Traffic.of(request, true, isLarge);
        }
    }

    /** Chooses between datagrams and streams for all engines of a client. */
    static final class Transports {
        /** Fits the smallest IPv6 MTU, so it needs no IP fragments. */
        static final int NETWORK_DATAGRAM_BYTES = 1_232;
        /** Below macOS's default limit of 9,216 bytes. */
        private static final int LOOPBACK_DATAGRAM_BYTES = 8_192;
        /** How long to avoid batches or streams after a server lacked them. It may be starting. */
        static final long FEATURE_RETRY_INTERVAL_MS = 10_000;
        /** The longest value of an item that uses pieces while there is no stream. */
        static final int PIECED_VALUE_BYTES_MAX = 16 << 10;
        /** After so many silent attempts, the path may be dropping long datagrams. */
        private static final int NARROW_AFTER_ATTEMPTS = 2;
        private static final long NARROW_FOR_MS = 30_000;
        /** About what TCP sends in its first round trip, also after a pause. */
        private static final int INITIAL_WINDOW_BYTES = 12_000;
        /** What slow start needs for a value that fits datagrams, with one to spare. */
        private static final int SLOW_START_ROUND_TRIPS = 4;
        /** Up to this RTT, a stream's limited send buffer still carries about 500 Mbit/s. */
        private static final long NEAR_MS_MAX = 4;
        /** The bytes of names in a page of a scan. A timeout halves them, until there was none for a while. */
        private static final int PAGE_BYTES_MIN = 7_680;
        private static final int PAGE_BYTES_MAX = 48 << 10;
        private static final long PAGE_REDUCED_FOR_MS = 30_000;

        private final Violet client;
        /** How long a request waits for a stream to open, if datagrams can carry it. Tests raise it. */
        long openingMsMax = 100;
        /** How long the last stream took to open. */
        volatile long openingMs;
        private volatile long narrowUntilMs;
        /** A long reply was lost shortly before. */
        volatile long congestedUntilMs;
        private volatile int reducedPageBytes;
        private volatile long pageReducedUntilMs;
        final Lengths lengths = new Lengths();

        Transports(Violet client) {
            this.client = client;
        }

        int pageBytes(long now) {
            return now < pageReducedUntilMs ? reducedPageBytes : PAGE_BYTES_MAX;
        }

        void onPageLost(long now) {
            reducedPageBytes = Math.max(pageBytes(now) / 2, PAGE_BYTES_MIN);
            pageReducedUntilMs = now + PAGE_REDUCED_FOR_MS;
        }

        void onSilence(int attempts, long now) {
            if (NARROW_AFTER_ATTEMPTS <= attempts) {
                narrowUntilMs = now + NARROW_FOR_MS;
            }
        }

        boolean isNarrow(long now) {
            return now < narrowUntilMs;
        }

        /** Whether datagrams must avoid IP fragments. */
        boolean isLimited(long now) {
            return 0 < client.datagramBytes || !client.isLoopback || isNarrow(now);
        }

        int datagramBytesMax(long now) {
            int bytes =
                0 < client.datagramBytes ? client.datagramBytes
                    : client.isLoopback ? LOOPBACK_DATAGRAM_BYTES : NETWORK_DATAGRAM_BYTES;
            return isNarrow(now) ? Math.min(bytes, NETWORK_DATAGRAM_BYTES) : bytes;
        }

        boolean isOversized(Command command, long now) {
            int bytes = command.code == Protocol.ITEM ? command.field.length : command.bytes() + Wire.PUT_OVERHEAD_BYTES;
            return isLimited(now) && datagramBytesMax(now) < client.protectionBytes + Wire.ENVELOPE_BYTES_MAX + bytes;
        }

        private boolean isLongReply(int valueBytes, long now) {
            return isLimited(now) && datagramBytesMax(now) < Wire.REPLY_OVERHEAD_BYTES + Item.HEAD_BYTES + valueBytes;
        }

        /** Whether an item write fits neither a datagram nor pieces. */
        boolean needsFragments(Command command, long now) {
            return command.code == Protocol.ITEM && isOversized(command, now)
                && (PIECED_VALUE_BYTES_MAX < command.valueBytes() || now < client.piecesFromMs);
        }

        int valueBytes(Command command) {
            return command.isGet() ? lengths.predict(command.checksum) : command.valueBytes();
        }

        void onRead(Command command, int valueBytes, long now) {
            lengths.onRead(command.checksum, valueBytes, isLongReply(valueBytes, now));
        }

        Traffic traffic(Request request, long now) {
            int bytes = valueBytes(request.command);
            boolean isLong = request.command.isWrite ? isOversized(request.command, now) : isLongReply(bytes, now);
            return Traffic.of(request, isLong, ITEM_VALUE_BYTES_MAX < bytes || needsFragments(request.command, now));
        }

        boolean needsStream(Request request, long now) {
            return request.needsStream || ITEM_VALUE_BYTES_MAX < request.command.valueBytes()
                || needsFragments(request.command, now) && client.streamsFromMs <= now;
        }

        /** Whether a stream is better for a request that datagrams could carry. */
        boolean prefersStream(Request request, long now) {
            Command command = request.command;
            // Only datagrams carry a fallback, and only a read can return to them.
            boolean mayStream = command.code == Protocol.ITEM
                && (command.fallbackCode == 0 || !command.isWrite && client.isViolet() && client.itemsFromMs <= now);
            if (!mayStream || now < client.streamsFromMs) {
                return false;
            }
            int bytes = valueBytes(command);
            if (ITEM_VALUE_BYTES_MAX < bytes || request.call.isBulk() && isLimited(now)) {
                return true;
            }
            // Futures share one window for datagrams, which would cost them more on a long path.
            boolean affordsSlowStart = SLOW_START_ROUND_TRIPS * client.timeouts.distanceMs() < client.deadlineMs
                || request.call.hasFuture && bytes <= INITIAL_WINDOW_BYTES;
            return affordsSlowStart && (command.isWrite ? isOversized(command, now) : isLongReply(bytes, now));
        }

        /** Sends what fits datagrams over UDP for a while, or until a stream opens. */
        void avoidStreams(String cause, long now) {
            if (client.streamsFromMs == 0) {
                client.log.debug("falling back to UDP: " + cause);
            }
            client.streamsFromMs = now + FEATURE_RETRY_INTERVAL_MS;
        }

        boolean isNear(Server server) {
            return Distances.isLoopback(server)
                || client.timeouts.distanceMs() <= NEAR_MS_MAX && !client.router.distances.differ();
        }

        boolean usesStreams(Call call) {
            for (Request request : call.requests) {
                if (needsStream(request, call.startMs) || prefersStream(request, call.startMs)) {
                    return true;
                }
            }
            return false;
        }

        /** It is 0 if the last stream failed or opened too slowly. The next one then opens in the background. */
        long openingWaitMs(boolean hasWorkingStream, long now) {
            if (client.deadlineMs == Clock.NEVER && (hasWorkingStream || now < congestedUntilMs)) {
                // A full link delays the opening, and datagrams would make that worse.
                return client.timeouts.fallBackMs;
            }
            long waitMs = Math.min(openingMsMax, Math.min(client.timeouts.shareMs, client.timeouts.outageMs) / 2);
            return client.streamsFromMs == 0 && Math.max(openingMs, 2 * client.timeouts.floorMs()) <= waitMs ? waitMs : 0;
        }
    }

    /** What an item command does, in the order of the codes. */
    private static enum Verb { GET, SET, ADD, REPLACE, APPEND, PREPEND, REMOVE, TOUCH, INCREMENT, DECREMENT }

    /** Datagrams: client/proto/violet.proto describes them. */
    static final class Wire {
        /** The most that a datagram without a key adds to its value field. */
        static final int ENVELOPE_BYTES_MAX = 37;
        /** The most that an entry of a batch reply adds to its value. */
        static final int REPLY_OVERHEAD_BYTES = 49;
        /** Checksum and length of the whole batch, index and count. The key of an uncut batch takes as much. */
        static final int PIECE_HEAD_BYTES = 8;
        /** What the key and version fields add to a payload, beyond the key itself. */
        static final int PUT_OVERHEAD_BYTES = 4;
        /** The highest field number that this client reads. */
        private static final int FIELD_MAX = 5;

        private Wire() {}

        static byte[] payload(int command, byte[] key, byte[] value) {
            return payload(command, key, value, 0);
        }

        static byte[] payload(int command, byte[] key, byte[] value, int version) {
            int length = (key == null ? 0 : key.length) + (value == null ? 0 : value.length);
            ByteBuffer out = ByteBuffer.allocate(length + ENVELOPE_BYTES_MAX).put((byte) (1 << 3));
            varint(out, command);
            if (key != null) {
                bytes(out, 2, key);
            }
            if (value != null) {
                bytes(out, 3, value);
            }
            if (command == Protocol.PUT || version != 0) {
                varint(out.put((byte) (4 << 3)), version);
            }
            return Arrays.copyOf(out.array(), out.position());
        }

        static byte[] envelope(byte[] id, byte[] payload) {
            ByteBuffer out = Bytes.littleEndian(new byte[payload.length + ENVELOPE_BYTES_MAX]);
            bytes(out, 1, id);
            bytes(out, 2, payload);
            out.put((byte) (3 << 3 | 1)).putLong(checksum(id, payload));
            return Arrays.copyOf(out.array(), out.position());
        }

        static byte[] batch(List<Request> requests) {
            ByteArrayOutputStream out = new ByteArrayOutputStream();
            for (Request request : requests) {
                byte[] datagram = request.datagram();
                out.write(datagram.length);
                out.write(datagram.length >> 8);
                out.write(datagram, 0, datagram.length);
            }
            return out.toByteArray();
        }

        /** Cuts the value of a batch into the fewest equal pieces of at most {@code room} bytes. */
        static List<byte[]> pieces(byte[] id, byte[] value, int room) {
            int count = (value.length + room - 1) / room;
            int length = (value.length + count - 1) / count;
            int checksum = (int) checksum(new byte[0], value);
            List<byte[]> datagrams = new ArrayList<>(count);
            for (int index = 0; index < count; index++) {
                ByteBuffer piece = Bytes.littleEndian(new byte[PIECE_HEAD_BYTES + length]);
                piece.putInt(checksum).putShort((short) value.length).put((byte) index).put((byte) count);
                piece.put(value, index * length, Math.min(length, value.length - index * length));
                datagrams.add(envelope(id, payload(Protocol.BATCH_PIECE, null, piece.array())));
            }
            return datagrams;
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
            ByteBuffer out = ByteBuffer.allocate(Protocol.SEAL_BYTES + request.length).put(Protocol.SEAL_MAGIC);
            out.put((byte) (key == null ? 0 : 1)).putInt(counter).putInt(ageMs).put((byte) 0x2a).put(cookie);
            if (key != null) {
                key.update(out.array(), 0, out.position());
                out.put(key.doFinal(request), 0, Protocol.SEAL_BYTES - out.position());
            }
            return out.position(Protocol.SEAL_BYTES).put(request).array();
        }

        static long checksum(byte[] id, byte[] payload) {
            CRC32 checksum = new CRC32();
            checksum.update(id);
            checksum.update(payload);
            return checksum.getValue();
        }

        private static void bytes(ByteBuffer out, int field, byte[] bytes) {
            out.put((byte) (field << 3 | 2));
            varint(out, bytes.length);
            out.put(bytes);
        }

        /** A number as protobuf writes it: seven bits a byte, the lowest first. */
        private static void varint(ByteBuffer out, int number) {
            while (0x80 <= number) {
                out.put((byte) (number | 0x80));
                number >>= 7;
            }
            out.put((byte) number);
        }

        /** Reads a reply; null when the datagram is damaged or something else. */
        static Reply reply(byte[] datagram, int length, String server) {
            try {
                Object[] envelope = fields(ByteBuffer.wrap(datagram, 0, length));
                byte[] id = (byte[]) envelope[1];
                byte[] payload = (byte[]) Objects.requireNonNullElse(envelope[2], Bytes.NO_BYTES);
                if (id == null || checksum(id, payload) != (Long) Objects.requireNonNullElse(envelope[3], 0L)) {
                    return null;
                }
                Object[] fields = fields(ByteBuffer.wrap(payload));
                Reply reply = new Reply(id, server);
                reply.status = ((Long) Objects.requireNonNullElse(fields[1], 0L)).intValue();
                reply.value = (byte[]) Objects.requireNonNullElse(fields[2], Bytes.NO_BYTES);
                Long wait = (Long) fields[5];
                reply.overloadWaitMs = wait == null ? null : wait.intValue();
                return reply;
            } catch (BufferUnderflowException | ClassCastException foreign) {
                return null;
            }
        }

        /** The fields of a protobuf message by their numbers. The last of a number counts. */
        private static Object[] fields(ByteBuffer message) {
            message.order(ByteOrder.LITTLE_ENDIAN);
            Object[] fields = new Object[FIELD_MAX + 1];
            while (message.hasRemaining()) {
                long tag = readVarint(message);
                // No field has the number 0, so unknown ones go there.
                fields[tag >>> 3 <= FIELD_MAX ? (int) (tag >>> 3) : 0] = content(message, (int) tag & 7);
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

    /** Kinds of requests whose latencies differ: a write may wait for a disk, and a batch or scan does more work. */
    static enum Workload { READ, WRITE, READ_BATCH, WRITE_BATCH, SCAN, STREAM_READ, STREAM_WRITE }

    /** XXH3-64 with seed 0, for the 1 to 32 bytes of a stored key. */
    static final class Xxh3 {
        private static final long PRIME_1 = 0x9e3779b185ebca87L;
        private static final long PRIME_2 = 0xc2b2ae3d27d4eb4fL;
        private static final long PRIME_3 = 0x165667b19e3779f9L;
        private static final long PRIME_MX1 = 0x165667919e3779f9L;
        private static final long PRIME_MX2 = 0x9fb21c651e98df25L;
        /** The start of the default secret, as little-endian words. */
        private static final long[] SECRET = {
            0xbe4ba423396cfeb8L, 0x1cad21f72c81017cL, 0xdb979083e96dd4deL, 0x1f67b3b7a4a44072L,
            0x78e5c0cc4ee679cbL, 0x2172ffcc7dd05a82L, 0x8e2443f7744608b8L,
        };

        private Xxh3() {}

        static long hash(byte[] key) {
            ByteBuffer input = Bytes.littleEndian(key);
            int length = key.length;
            if (length <= 3) {
                int combined = key[length / 2] << 24 | (key[0] & 0xff) << 16 | length << 8 | key[length - 1] & 0xff;
                long hash = Integer.toUnsignedLong(combined ^ (int) SECRET[0] ^ (int) (SECRET[0] >>> 32));
                return xorShift(xorShift(xorShift(hash, 33) * PRIME_2, 29) * PRIME_3, 32);
            }
            if (length <= 8) {
                long hash = (long) input.getInt(0) << 32 | Integer.toUnsignedLong(input.getInt(length - 4));
                hash ^= SECRET[1] ^ SECRET[2];
                hash = (hash ^ Long.rotateLeft(hash, 49) ^ Long.rotateLeft(hash, 24)) * PRIME_MX2;
                return xorShift((hash ^ ((hash >>> 35) + length)) * PRIME_MX2, 28);
            }
            if (length <= 16) {
                long low = input.getLong(0) ^ SECRET[3] ^ SECRET[4];
                long high = input.getLong(length - 8) ^ SECRET[5] ^ SECRET[6];
                return avalanche(length + Long.reverseBytes(low) + high + fold(low, high));
            }
            return avalanche(length * PRIME_1 + fold(input.getLong(0) ^ SECRET[0], input.getLong(8) ^ SECRET[1])
                + fold(input.getLong(length - 16) ^ SECRET[2], input.getLong(length - 8) ^ SECRET[3]));
        }

        /** The XOR of the halves of the unsigned 128-bit product. */
        private static long fold(long left, long right) {
            long high = Math.multiplyHigh(left, right) + (left >> 63 & right) + (right >> 63 & left);
            return high ^ (left * right);
        }

        private static long avalanche(long hash) {
            return xorShift(xorShift(hash, 37) * PRIME_MX1, 32);
        }

        private static long xorShift(long hash, int bits) {
            return hash ^ hash >>> bits;
        }
    }
}
