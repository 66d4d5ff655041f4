import java.io.IOException;
import java.net.BindException;
import java.net.DatagramPacket;
import java.net.DatagramSocket;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.SocketAddress;
import java.nio.ByteBuffer;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.SplittableRandom;
import java.util.concurrent.Callable;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.ThreadFactory;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;

/**
 * Cancels, interrupts and stalls the calls of one client at random points. All other calls must succeed with the right
 * results, and an upload that was abandoned halfway must never execute. VIOLET_SEED repeats the choices of a run,
 * though not its thread schedule.
 *
 * <pre>violet cluster -- java AbandonmentTest [key_file=PATH] [encrypt=true] [seconds=N]</pre>
 */
final class AbandonmentTest {
    /** More than the engines that blocking calls can have. */
    private static final int USERS = 12;
    private static final int ROUNDS_MIN = 5;
    /** In place of the time after which a call is abandoned. */
    private static final long KEEP = -1;
    private static final int[] VALUE_BYTES = {8, 8, 3_000, 30_000, 70_000, 400_000};
    /** A call that takes longer is hung. */
    private static final long PATIENCE_S = 60;
    private static final ExecutorService POOL = Executors.newCachedThreadPool();

    private final Violet violet;
    private final List<ThreadFactory> threadKinds = new ArrayList<>(List.of(Thread::new));
    private final AtomicInteger finished = new AtomicInteger();
    private final AtomicInteger abandoned = new AtomicInteger();
    /** The proxies pass nothing until it opens. */
    private volatile CountDownLatch gate = new CountDownLatch(0);

    private AbandonmentTest(Map<String, String> settings) throws Exception {
        // The first waits are short, so that stalls cause retries. The others allow for a busy host.
        Duration[] waits = new Duration[20];
        Arrays.setAll(waits, attempt -> Duration.ofMillis(attempt < 3 ? 100 : 1_500));
        Violet.Options options = new Violet.Options().waits(waits).datagramBytes(1_232)
            .encrypt(Boolean.parseBoolean(settings.get("encrypt")));
        if (settings.containsKey("key_file")) {
            options.clientKeyFile(Path.of(settings.get("key_file")));
        }
        List<String> proxies = new ArrayList<>();
        try (Violet direct = new Violet(System.getenv("VIOLET_SERVERS"))) {
            for (Violet.Server node : direct.servers) {
                proxies.add(new Proxy(node.address).start());
            }
        }
        violet = new Violet(proxies, options);
        if (21 <= Runtime.version().feature()) {
            Object builder = Thread.class.getMethod("ofVirtual").invoke(null);
            threadKinds.add((ThreadFactory) Class.forName("java.lang.Thread$Builder").getMethod("factory").invoke(builder));
        }
    }

    public static void main(String[] arguments) {
        Map<String, String> settings = new HashMap<>(Map.of("seconds", "2"));
        Arrays.stream(arguments).map(one -> one.split("=", 2)).forEach(pair -> settings.put(pair[0], pair[1]));
        long seed = Long.parseUnsignedLong(System.getenv().getOrDefault("VIOLET_SEED", "" + System.currentTimeMillis()));
        try {
            new AbandonmentTest(settings).run(seed, Long.parseLong(settings.get("seconds")));
            System.exit(0);
        } catch (Exception | AssertionError failure) {
            failure.printStackTrace();
            System.err.println("repeat with VIOLET_SEED=" + Long.toUnsignedString(seed));
            System.exit(1);
        }
    }

    private void run(long seed, long seconds) throws Exception {
        SplittableRandom random = new SplittableRandom(seed);
        List<User> users = new ArrayList<>();
        while (users.size() < USERS) {
            users.add(new User(seed + ":" + users.size(), random.split()));
        }
        for (int count = 0; count < USERS; count++) {
            // An upload can start during a stall only if its stream is open.
            call(Violet.Operation.set(seed + ":warm", Violet.Value.of(new byte[70_000])), KEEP, random);
        }
        long end = System.nanoTime() + TimeUnit.SECONDS.toNanos(seconds);
        for (int round = 0; round < ROUNDS_MIN || System.nanoTime() < end; round++) {
            List<Future<?>> running = new ArrayList<>();
            users.forEach(user -> running.add(POOL.submit(user)));
            LockSupport.parkNanos(delayNs(random));
            if (random.nextInt(3) == 0) {
                stallProcess(random);
            } else {
                stallNetwork(seed + ":upload", random);
            }
            for (Future<?> user : running) {
                user.get(PATIENCE_S, TimeUnit.SECONDS);
            }
            check(violet.get(seed + ":upload").isEmpty(), "an abandoned upload was resumed");
        }
        System.out.println(finished + " calls finished, and " + abandoned + " were abandoned");
    }

    private static void stallProcess(SplittableRandom random) throws Exception {
        String script = "kill -STOP $PPID; sleep 0." + random.nextInt(10, 25) + "; kill -CONT $PPID";
        check(new ProcessBuilder("sh", "-c", script).start().waitFor() == 0, "cannot stop this process");
    }

    /** Meanwhile abandons uploads that exceed the socket buffers. */
    private void stallNetwork(String key, SplittableRandom random) throws Exception {
        gate = new CountDownLatch(1);
        for (int count = random.nextInt(1, 4); 0 < count; count--) {
            Violet.Value value = Violet.Value.of(new byte[Violet.LARGE_VALUE_BYTES_MAX]);
            call(Violet.Operation.set(key, value), TimeUnit.MILLISECONDS.toNanos(random.nextInt(80)), random);
        }
        Thread.sleep(random.nextInt(150));
        gate.countDown();
    }

    /** From microseconds to 30 ms, which reaches every phase of a call. */
    private static long delayNs(SplittableRandom random) {
        return 1_000L << random.nextInt(16);
    }

    /** Runs an operation as a future or on a new thread. Empty if it was abandoned before its result. */
    private <T> Optional<T> call(Violet.Operation<T> operation, long abandonAfterNs, SplittableRandom random)
            throws Exception {
        Future<Violet.Results> results;
        Runnable abandon;
        if (random.nextBoolean()) {
            CompletableFuture<Violet.Results> future = violet.async().batch(operation);
            abandon = random.nextBoolean() ? () -> future.cancel(false) : () -> future.orTimeout(0, TimeUnit.SECONDS);
            results = future;
        } else {
            FutureTask<Violet.Results> task = new FutureTask<>(() -> violet.batch(operation));
            Thread thread = threadKinds.get(random.nextInt(threadKinds.size())).newThread(task);
            thread.start();
            abandon = thread::interrupt;
            results = task;
        }
        if (abandonAfterNs != KEEP) {
            LockSupport.parkNanos(abandonAfterNs);
            abandon.run();
        }
        try {
            T result = results.get(PATIENCE_S, TimeUnit.SECONDS).get(operation);
            finished.incrementAndGet();
            return Optional.of(result);
        } catch (CancellationException | ExecutionException error) {
            boolean isAbandoned = error instanceof CancellationException || error.getCause() instanceof TimeoutException
                || error.getCause() instanceof Violet.InterruptedCallException;
            if (abandonAfterNs == KEEP || !isAbandoned) {
                throw error;
            }
            abandoned.incrementAndGet();
            return Optional.empty();
        }
    }

    private static void check(boolean holds, String fault) {
        if (!holds) {
            throw new AssertionError(fault);
        }
    }

    /** Makes one call at a time, on a value and a counter of its own. */
    private final class User implements Callable<Void> {
        private final String key;
        private final SplittableRandom random;
        private ByteBuffer acknowledged = ByteBuffer.allocate(0);
        /** The hashes of abandoned values. If one was sent, it may execute at any time. */
        private final Set<Integer> uncertain = new HashSet<>();
        private long counted;
        private long attempted;

        User(String key, SplittableRandom random) {
            this.key = key;
            this.random = random;
            violet.setMany(Map.of(key, "", key + ":count", "0"), Violet.NO_EXPIRY);
        }

        @Override
        public Void call() throws Exception {
            write();
            count();
            read();
            return null;
        }

        private <T> Optional<T> attempt(Violet.Operation<T> operation) throws Exception {
            return AbandonmentTest.this.call(operation, random.nextInt(3) == 0 ? delayNs(random) : KEEP, random);
        }

        private void write() throws Exception {
            byte[] value = new byte[VALUE_BYTES[random.nextInt(VALUE_BYTES.length)]];
            random.nextBytes(value);
            if (attempt(Violet.Operation.set(key, Violet.Value.of(value))).isPresent()) {
                acknowledged = ByteBuffer.wrap(value);
            } else {
                uncertain.add(Arrays.hashCode(value));
            }
        }

        private void read() throws Exception {
            attempt(Violet.Operation.get(key)).map(Optional::orElseThrow).ifPresent(value -> check(
                ByteBuffer.wrap(value).equals(acknowledged) || uncertain.contains(Arrays.hashCode(value)),
                key + " has a wrong value"));
        }

        private void count() throws Exception {
            attempted++;
            try {
                attempt(Violet.Operation.increment(key + ":count", 1, 0, Violet.NO_EXPIRY)).ifPresent(count -> {
                    check(counted < count && count <= attempted, key + " counted " + count + " after " + counted);
                    counted = count;
                });
            } catch (Violet.NumberLostException applied) {
                counted++;
            }
        }
    }

    /** Relays UDP and TCP to one node, until the process ends. */
    private final class Proxy {
        private static final int BUFFER_BYTES = 1 << 16;

        private final SocketAddress node;
        private ServerSocket listener;
        private DatagramSocket front;

        Proxy(SocketAddress node) {
            this.node = node;
        }

        /** Returns its address. */
        String start() throws IOException {
            while (front == null) {
                listener = new ServerSocket();
                listener.setReceiveBufferSize(BUFFER_BYTES);
                listener.bind(new InetSocketAddress(InetAddress.getLoopbackAddress(), 0));
                try {
                    front = new DatagramSocket(listener.getLocalSocketAddress());
                } catch (BindException taken) {
                    listener.close();
                }
            }
            POOL.submit(this::acceptStreams);
            POOL.submit(this::relayRequests);
            return "127.0.0.1:" + front.getLocalPort();
        }

        private Void acceptStreams() throws IOException {
            while (true) {
                Socket client = listener.accept();
                Socket back = new Socket();
                back.connect(node);
                POOL.submit(() -> copy(client, back));
                POOL.submit(() -> copy(back, client));
            }
        }

        private Void copy(Socket from, Socket to) throws Exception {
            try (from; to) {
                to.setTcpNoDelay(true);
                byte[] buffer = new byte[BUFFER_BYTES];
                for (int bytes = 0; 0 <= bytes; bytes = from.getInputStream().read(buffer)) {
                    gate.await();
                    to.getOutputStream().write(buffer, 0, bytes);
                }
            }
            return null;
        }

        private Void relayRequests() throws Exception {
            Map<SocketAddress, DatagramSocket> backs = new HashMap<>();
            DatagramPacket packet = new DatagramPacket(new byte[BUFFER_BYTES], BUFFER_BYTES);
            while (true) {
                front.receive(packet);
                SocketAddress client = packet.getSocketAddress();
                if (!backs.containsKey(client)) {
                    DatagramSocket back = new DatagramSocket(0, InetAddress.getLoopbackAddress());
                    backs.put(client, back);
                    POOL.submit(() -> relayReplies(back, client));
                }
                forward(packet, backs.get(client), node);
            }
        }

        private Void relayReplies(DatagramSocket back, SocketAddress client) throws Exception {
            DatagramPacket packet = new DatagramPacket(new byte[BUFFER_BYTES], BUFFER_BYTES);
            while (true) {
                back.receive(packet);
                forward(packet, front, client);
            }
        }

        private void forward(DatagramPacket packet, DatagramSocket socket, SocketAddress to) throws Exception {
            gate.await();
            socket.send(new DatagramPacket(packet.getData(), packet.getLength(), to));
        }
    }
}
