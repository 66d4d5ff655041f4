// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import java.io.IOException;
import java.lang.ref.Cleaner;
import java.net.InetAddress;
import java.net.SocketAddress;
import java.nio.BufferUnderflowException;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.security.SecureRandom;
import java.time.Duration;
import java.time.temporal.ChronoUnit;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.NoSuchElementException;
import java.util.Objects;
import java.util.Optional;
import java.util.OptionalLong;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.Function;
import java.util.stream.Collectors;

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
}
