import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.net.BindException;
import java.net.DatagramPacket;
import java.net.DatagramSocket;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.SocketAddress;
import java.net.SocketException;
import java.net.UnknownHostException;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.channels.DatagramChannel;
import java.nio.channels.Selector;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.HashMap;
import java.util.Iterator;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.OptionalLong;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CyclicBarrier;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Function;
import java.util.logging.Level;
import java.util.logging.Logger;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import java.util.zip.CRC32;

/**
 * Tests of java/Violet.java. languages.rs runs them; by hand, in this folder:
 *
 * <pre>
 * javac -d /tmp/classes ../../java/Violet.java VioletTest.java
 * java -cp /tmp/classes VioletTest ../vectors.txt
 * </pre>
 *
 * <p>Vectors and scripted servers need nothing. Inside {@code violet cluster} a real cluster is asked,
 * too, and its first node is killed.
 */
final class VioletTest {
    /** So long that a busy machine does not reach it, where a test is not about it. */
    private static final Duration PATIENT = Duration.ofSeconds(20);
    private static final Duration SHORT = Duration.ofMillis(20);

    private interface Test {
        void run() throws Exception;
    }

    public static void main(String[] arguments) throws Exception {
        List<Map<String, String>> vectors = vectors(Path.of(arguments[0]));
        Map<String, Test> tests = new LinkedHashMap<>();
        tests.put("requests are byte for byte right", () -> requests(vectors));
        tests.put("replies say what they should", () -> replies(vectors));
        tests.put("damaged and foreign replies are passed over", VioletTest::foreignReplies);
        tests.put("the first retry goes to the same server", VioletTest::repeats);
        tests.put("seals match the protocol, and a refused hello keeps the value back", VioletTest::seals);
        tests.put("a server that answers only retries is asked last", VioletTest::nat);
        tests.put("client keys", VioletTest::keys);
        tests.put("batches fit the datagram limit, and replies may be split", VioletTest::datagramLimit);
        tests.put("a server that ignores batches gets single requests", VioletTest::silentBatches);
        tests.put("a write is not resent after the reply window", VioletTest::replyWindow);
        tests.put("a call has one deadline", VioletTest::deadlines);
        tests.put("silence is a time-out, and a silent server is asked last", VioletTest::silence);
        tests.put("an overloaded server is left alone as long as it wants", VioletTest::overload);
        tests.put("writes have session IDs and keep them after overload", VioletTest::sessions);
        tests.put("a refusal has its code", VioletTest::refusals);
        tests.put("what a batch leaves out is asked for again", VioletTest::batches);
        tests.put("a server that knows no batches is asked one by one", VioletTest::noBatches);
        tests.put("wrong lengths are not sent", VioletTest::lengths);
        tests.put("an item command has the layout of the protocol", VioletTest::itemLayout);
        tests.put("items and siblings keep their ID after overload", VioletTest::itemOverload);
        tests.put("item replies without a result", VioletTest::itemReplies);
        tests.put("wrong item arguments are not sent", VioletTest::itemArguments);
        tests.put("lists of servers", VioletTest::lists);
        tests.put("a name stands for all its addresses, and a failed lookup keeps them", VioletTest::names);
        tests.put("a name stands for IPv6 if only that answers", VioletTest::families);
        tests.put("a call follows a name to a new address", VioletTest::moves);
        tests.put("key hashes match the reference implementations", VioletTest::hashes);
        tests.put("timeouts follow the RTT and the deadline", VioletTest::schedules);
        tests.put("the nearest servers are measured, preferred and relearned", VioletTest::distances);
        tests.put("a request passes silent and overloaded servers", VioletTest::failover);
        tests.put("a silent server is probed until it returns", VioletTest::probes);
        tests.put("only reachable members get requests", VioletTest::routing);
        tests.put("malformed and mixed placements are dropped", VioletTest::placementPages);
        tests.put("pieces are joined in any order", VioletTest::pieces);
        tests.put("a mixed call is one batch in pieces, within limits", VioletTest::requestPieces);
        tests.put("a retry fills the gaps of lost pieces, and its batches fit a datagram", VioletTest::lostPieces);
        tests.put("an item in pieces survives overload and an omitted reply", VioletTest::unansweredPieces);
        tests.put("a node without pieces gets small batches and a stream", VioletTest::noPieces);
        tests.put("a write in pieces that may have executed never moves to a stream", VioletTest::executedPieces);
        tests.put("a streamed write is retried only while that is safe", VioletTest::streamRetries);
        tests.put("a reused stream that rejects a timely write as too late is renewed", VioletTest::pausedClocks);
        tests.put("a stalled stream fails over, and its late reply counts", VioletTest::streamFailover);
        tests.put("a stream limits values and pipelined requests", VioletTest::streamLimits);
        tests.put("without streams, only what fits a datagram is sent", VioletTest::noStreams);
        tests.put("a scan follows its cursor, and its errors name the cause", VioletTest::scans);
        tests.put("the pages of a scan name the unreachable members", VioletTest::scanReports);
        tests.put("interrupts and close end a call", VioletTest::interruptions);
        tests.put("neither cancelled calls nor blocked callbacks delay others", VioletTest::cancellation);
        tests.put("callbacks have the context class loader of their call", VioletTest::classLoaders);
        tests.put("the queue of futures is bounded", VioletTest::queueLimits);
        tests.put("an open node gets one hello, whose answer is no result", VioletTest::hellos);
        tests.put("duplicated challenges fail nothing and repeat no counter", VioletTest::challenges);
        tests.put("a write that may have executed is not reported as refused", VioletTest::refusedWrites);
        tests.put("a close before the greeting is retried", VioletTest::earlyCloses);
        tests.put("a stream outlives cancelled calls, whose backlog is bounded", VioletTest::abandonedRequests);
        tests.put("a closed stream is reopened to the same server", VioletTest::reconnects);
        tests.put("a burst of threads shares streams and sockets", VioletTest::bursts);
        tests.put("an interrupted upload is not resumed, and the calls around it finish", VioletTest::interruptedStream);
        tests.put("learned members replace a listed server that has left", VioletTest::learnedMembers);
        tests.put("get and remove are plain only for a server that takes no items", VioletTest::fallbacks);
        tests.put("no other failure and no long key leads to a plain command", VioletTest::noFallbacks);
        tests.put("a refused item moves on under its ID, and later ones avoid the node", VioletTest::refusingNodes);
        tests.put("the final error names the missing members", VioletTest::missingMembers);
        tests.put("lost pieces are requested again, and joined despite a changed TTL", VioletTest::lostReplyPieces);
        tests.put("a lost batch does not lengthen the timeout of lone requests", VioletTest::lostBatches);
        tests.put("long values use streams, where reads pass writes and bulk", VioletTest::longValues);
        tests.put("a read with a lost piece moves to a stream, and back if that lacks items", VioletTest::movedReads);
        tests.put("a silent stream is replaced if it was reused, and a read leaves a fresh one", VioletTest::silentStreams);
        tests.put("lengths are predicted by key, and else by trend", VioletTest::predictions);
        tests.put("reads and small calls pass a full window", VioletTest::fullWindows);
        tests.put("a key's backlog is merged, with the results of call order", VioletTest::merges);
        tests.put("a merged write outlives a cancelled call, and shares its failure", VioletTest::failedMerges);
        tests.put("a hot key does not fill the queue for others", VioletTest::hotKeys);
        tests.put("silent sockets are replaced, and few are kept", VioletTest::sockets);
        tests.put("a retried put goes in pieces, and whole for course servers", VioletTest::narrowPuts);
        tests.put("learned members get the tag, and their refusals fail over", VioletTest::tags);
        tests.put("without a tag, only listed servers are used", VioletTest::untagged);
        tests.put("calls after a pause wait briefly for an expired lookup", VioletTest::expiredNames);
        tests.put("the first write after a name has moved avoids the old members", VioletTest::movedClusters);
        tests.put("a cancelled write leaves its batch and its merged write", VioletTest::unsentWrites);
        tests.put("a future is abandoned before its callbacks run, and later writes retire it", VioletTest::retiredWrites);
        tests.put("draining streams are bounded", VioletTest::drainingStreams);
        tests.put("an upload with a later deadline waits on its silent stream", VioletTest::slowUploads);
        tests.put("calls fail fast in an outage, until a probe is answered", VioletTest::outages);
        tests.put("a streamed read goes to a replica", VioletTest::routedStreams);
        tests.put("virtual threads share one engine", VioletTest::virtualThreads);
        tests.put("a new call joins a crowd on the I/O thread", VioletTest::crowds);
        tests.put("a timeout on the I/O thread has the caller's stack", VioletTest::stacks);
        tests.put("changes of state are logged once, without keys", VioletTest::logs);
        String servers = System.getenv("VIOLET_SERVERS");
        if (servers != null) {
            tests.put("a real cluster", () -> cluster(servers));
        }
        for (Map.Entry<String, Test> test : tests.entrySet()) {
            System.out.println(test.getKey());
            test.getValue().run();
        }
        String skipped = servers == null ? "; no cluster: VIOLET_SERVERS is not set" : "";
        System.out.println(tests.size() + " passed" + skipped);
    }

    private static void equal(Object found, Object expected) {
        if (!found.equals(expected)) {
            throw new AssertionError("found " + found + ", not " + expected);
        }
    }

    /** Runs what must fail, and returns the exception. */
    private static <E extends Throwable> E fails(Class<E> kind, Test test) {
        try {
            test.run();
        } catch (Throwable thrown) {
            if (kind.isInstance(thrown)) {
                return kind.cast(thrown);
            }
            throw new AssertionError("not a " + kind.getSimpleName(), thrown);
        }
        throw new AssertionError("no " + kind.getSimpleName());
    }

    private static void says(Throwable thrown, String part) {
        if (!thrown.getMessage().contains(part)) {
            throw new AssertionError("\"" + part + "\" is not in: " + thrown.getMessage());
        }
    }

    private static byte[] bytes(String text) {
        return text.getBytes(StandardCharsets.UTF_8);
    }

    private static Optional<String> text(Optional<byte[]> value) {
        return value.map(bytes -> new String(bytes, StandardCharsets.UTF_8));
    }

    // Vectors

    /** The blocks of vectors.txt, each with its lines by their first words. */
    private static List<Map<String, String>> vectors(Path path) throws IOException {
        List<Map<String, String>> vectors = new ArrayList<>();
        for (String block : Files.readString(path).split("\n\n")) {
            Map<String, String> fields = new HashMap<>();
            for (String line : block.split("\n")) {
                String[] parts = line.split(" ", 2);
                fields.put(parts[0], parts.length == 2 ? parts[1] : "");
            }
            if (fields.getOrDefault("means", "").matches("(exactly )?protobuf (?!rejected).*")) {
                vectors.add(fields);
            }
        }
        return vectors;
    }

    /** Bytes as vectors.txt writes them. */
    private static byte[] unhex(String text) {
        ByteArrayOutputStream out = new ByteArrayOutputStream();
        for (String word : text.split("[ +]+")) {
            String[] parts = word.split("\\*");
            for (int times = parts.length == 2 ? Integer.parseInt(parts[1]) : 1; 0 < times; times--) {
                for (int at = 0; at < parts[0].length(); at += 2) {
                    out.write(Integer.parseInt(parts[0].substring(at, at + 2), 16));
                }
            }
        }
        return out.toByteArray();
    }

    /** What stands behind {@code name=} in a meaning; null when it is not there. */
    private static String word(String meaning, String name) {
        return Arrays.stream(meaning.split(" ")).filter(word -> word.startsWith(name + "="))
            .map(word -> word.substring(name.length() + 1)).findFirst().orElse(null);
    }

    private static void requests(List<Map<String, String>> vectors) {
        Map<String, Integer> commands =
            Map.of("put", Violet.Protocol.PUT, "get", Violet.Protocol.GET, "remove", Violet.Protocol.REMOVE);
        int count = 0;
        for (Map<String, String> vector : vectors) {
            String means = vector.get("means");
            String[] words = means.split(" ");
            // This client stores no versions.
            boolean hasVersion = !List.of("null", "0").contains("" + word(means, "version"));
            if (words[0].equals("exactly") && commands.containsKey(words[2]) && !hasVersion) {
                byte[] request = unhex(vector.get("request"));
                byte[] value = word(means, "value") == null ? null : unhex(word(means, "value"));
                byte[] payload = Violet.Wire.payload(commands.get(words[2]), unhex(word(means, "key")), value);
                byte[] written = Violet.Wire.envelope(Arrays.copyOfRange(request, 2, 18), payload);
                equal(vector.get("vector") + Arrays.toString(written), vector.get("vector") + Arrays.toString(request));
                count++;
            }
        }
        equal(30 < count, true);
    }

    private static void replies(List<Map<String, String>> vectors) {
        int count = 0;
        for (Map<String, String> vector : vectors) {
            if (!vector.containsKey("response")) {
                continue;
            }
            byte[] response = unhex(vector.get("response"));
            String answers = vector.get("answers").replace("read-only ", "");
            Violet.Reply reply = Violet.Wire.reply(response, response.length, "");
            String value = word(answers, "value");
            equal(said(reply), answers.split(" ")[0].replace("other-", "code-") + " " + word(answers, "wait") + " "
                + Arrays.toString(unhex(value == null ? "" : value)));
            count++;
            for (int place = 0; place < Math.min(response.length, 60); place++) {
                byte[] damaged = response.clone();
                damaged[place] ^= 1;
                // Damage outside what the checksum covers may leave the reply as it was.
                Violet.Reply other = Violet.Wire.reply(damaged, damaged.length, "");
                Violet.Reply cut = Violet.Wire.reply(response, place, "");
                equal(other == null || said(other).equals(said(reply)), true);
                equal(cut == null || said(cut).equals(said(reply)), true);
            }
        }
        equal(80 < count, true);
    }

    private static String said(Violet.Reply reply) {
        return Violet.Status.name(reply.status).replace(' ', '-') + " " + reply.overloadWaitMs + " "
            + Arrays.toString(reply.value);
    }

    // Scripted servers

    /** A server that answers each datagram with those that its script returns for it. */
    private static final class Server implements AutoCloseable {
        DatagramSocket socket;
        /** The same port for TCP. A test accepts its streams itself. */
        ServerSocket listener;
        final List<byte[]> received = Collections.synchronizedList(new ArrayList<>());
        final List<SocketAddress> senders = Collections.synchronizedList(new ArrayList<>());
        /** The script for probes and placement requests, which are not recorded. */
        volatile Function<byte[], List<byte[]>> onInquiry = request -> List.of();

        Server(Function<byte[], List<byte[]>> script) throws IOException {
            while (socket == null) {
                listener = new ServerSocket(0, 0, InetAddress.getLoopbackAddress());
                try {
                    socket = new DatagramSocket(listener.getLocalSocketAddress());
                } catch (BindException taken) {
                    listener.close();
                }
            }
            listener.setSoTimeout((int) PATIENT.toMillis());
            new Thread(() -> serve(script)).start();
        }

        /** Has the port of another server, on another address and without streams. */
        Server(String host, Server other, Function<byte[], List<byte[]>> script) throws IOException {
            socket = new DatagramSocket(other.socket.getLocalPort(), InetAddress.getByName(host));
            listener = new ServerSocket();
            new Thread(() -> serve(script)).start();
        }

        private void serve(Function<byte[], List<byte[]>> script) {
            DatagramPacket packet = new DatagramPacket(new byte[65_507], 65_507);
            try {
                while (true) {
                    packet.setLength(65_507);
                    socket.receive(packet);
                    byte[] request = Arrays.copyOf(packet.getData(), packet.getLength());
                    boolean isInquiry = Set.of(Violet.Protocol.IS_ALIVE, Violet.Protocol.GET_PLACEMENT)
                        .contains(command(unsealed(request)));
                    if (!isInquiry) {
                        senders.add(packet.getSocketAddress());
                        received.add(request);
                    }
                    for (byte[] reply : (isInquiry ? onInquiry : script).apply(request)) {
                        socket.send(new DatagramPacket(reply, reply.length, packet.getSocketAddress()));
                    }
                }
            } catch (IOException closed) {
                // The test is over.
            }
        }

        String address() {
            return "127.0.0.1:" + socket.getLocalPort();
        }

        @Override
        public void close() throws IOException {
            socket.close();
            listener.close();
        }
    }

    private static String id(byte[] datagram) {
        return Arrays.toString(Arrays.copyOfRange(datagram, 2, 18));
    }

    /** A reply to a request; -1 waits for nothing. */
    private static byte[] reply(byte[] request, int status, byte[] value, Integer wait) {
        ByteArrayOutputStream payload = new ByteArrayOutputStream();
        // A request has its command where a reply has its status, and its key where a reply has its value.
        byte[] begin = Violet.Wire.payload(status, value, null);
        payload.write(begin, 0, begin.length);
        if (wait != null) {
            payload.write(5 << 3);
            for (long rest = wait; rest != 0; rest >>>= 7) {
                payload.write((int) (rest & 0x7f) | (rest >>> 7 == 0 ? 0 : 0x80));
            }
        }
        return Violet.Wire.envelope(Arrays.copyOfRange(request, 2, 18), payload.toByteArray());
    }

    /** A success. That of an item command has metadata before its value. */
    private static byte[] reply(byte[] request, String value) {
        return reply(request, 0, bytes("\0".repeat(command(request) == Violet.Protocol.ITEM ? 20 : 0) + value), null);
    }

    private static boolean isItemGet(byte[] request) {
        if (command(request) != Violet.Protocol.ITEM) {
            return false;
        }
        int value = payloadStart(request) + 3;
        while (request[value++] < 0) {
            // The length of the value.
        }
        return request[value] == 0;
    }

    private static int payloadStart(byte[] request) {
        int payload = 19;
        while (request[payload++] < 0) {
            // The length of the payload.
        }
        return payload;
    }

    private static int command(byte[] request) {
        return request[payloadStart(request) + 1];
    }

    /** The requests of a batch; empty when it is none. */
    private static List<byte[]> batched(byte[] request) {
        List<byte[]> requests = new ArrayList<>();
        if (command(request) != Violet.Protocol.BATCH) {
            return requests;
        }
        int value = payloadStart(request) + 3;
        boolean hasKey = request[value - 1] == 0x12;
        value += hasKey ? 2 + "pieces".length() : 0;
        while (request[value++] < 0) {
            // The length of the value.
        }
        ByteBuffer rest = ByteBuffer.wrap(request, value, request.length - value - 9).order(ByteOrder.LITTLE_ENDIAN);
        while (rest.hasRemaining()) {
            byte[] one = new byte[rest.getShort()];
            rest.get(one);
            requests.add(one);
        }
        return requests;
    }

    private static void add(ByteArrayOutputStream value, int place, byte[] reply) {
        value.write(place);
        value.write(reply.length);
        value.write(reply.length >> 8);
        value.write(reply, 0, reply.length);
    }

    private static void foreignReplies() throws Exception {
        Function<byte[], List<byte[]>> script = request -> {
            byte[] right = reply(request, "right");
            byte[] damaged = right.clone();
            damaged[24] ^= 1;
            byte[] foreign = reply(new byte[18], 0, bytes("foreign"), null);
            byte[] noise = new byte[2000];
            Arrays.fill(noise, (byte) 0xff);
            byte[] cut = Arrays.copyOf(right, right.length - 1);
            return List.of(new byte[0], new byte[1], noise, cut, damaged, foreign, right, right);
        };
        try (Server server = new Server(script); Violet violet = new Violet(server.address(), PATIENT)) {
            equal(text(violet.get("a")).get(), "right");
            // This time there is a late copy of the first reply.
            equal(text(violet.get("b")).get(), "right");
            equal(server.received.size(), 2);
        }
    }

    /** Options whose resolver gives these answers in turn: addresses with spaces between them, or "" to fail. */
    private static Violet.Options resolving(String... answers) {
        Iterator<String> next = List.of(answers).iterator();
        Violet.Options options = new Violet.Options();
        options.resolver = host -> {
            String answer = next.hasNext() ? next.next() : "";
            if (answer.isEmpty()) {
                throw new UnknownHostException(host);
            }
            List<InetAddress> addresses = new ArrayList<>();
            for (String address : answer.split(" ")) {
                addresses.add(InetAddress.getByName(address));
            }
            return addresses.toArray(new InetAddress[0]);
        };
        return options;
    }

    private static void names() throws Exception {
        Violet.Options options = resolving("127.0.0.200 ::1 127.0.0.9 127.0.0.9", "", "127.0.0.2");
        try (Violet violet = new Violet("violet:1", options)) {
            violet.names.refresh(0).join();
            equal(violet.servers(), List.of("127.0.0.9:1", "127.0.0.200:1"));
            equal(violet.names.refresh(500) == null, true);
            violet.names.refresh(1_000).join();
            equal(violet.servers(), List.of("violet:1"));
        }
    }

    private static void families() throws Exception {
        DatagramSocket node;
        try {
            node = new DatagramSocket(0, InetAddress.getByName("::1"));
        } catch (IOException noIpv6) {
            return;
        }
        new Thread(() -> {
            try {
                while (true) {
                    DatagramPacket probe = new DatagramPacket(new byte[512], 512);
                    node.receive(probe);
                    // Only what a server of the raw format also reads as IS_ALIVE is answered.
                    if (probe.getData()[16] == 6) {
                        node.send(probe);
                    }
                }
            } catch (IOException closed) {
                // The test has ended.
            }
        }).start();
        try (node) {
            String name = "violet:" + node.getLocalPort();
            List<String> servers = List.of();
            // A busy host can delay the answer beyond the wait. Only a name with several addresses shows them.
            for (int attempt = 0; attempt < 20 && servers.size() != 1; attempt++) {
                try (Violet violet = new Violet(name, resolving("127.0.0.8 127.0.0.9 ::1"))) {
                    servers = violet.servers();
                }
            }
            equal(servers, List.of(name));
        }
    }

    private static void moves() throws Exception {
        InetAddress silent = InetAddress.getByName("127.0.0.2");
        try (Server server = new Server(one -> List.of(reply(one, "")));
                DatagramSocket old = new DatagramSocket(server.socket.getLocalPort(), silent)) {
            Violet.Options options = resolving("127.0.0.2", "127.0.0.1 127.0.0.2")
                .waits(SHORT, SHORT, SHORT, PATIENT.multipliedBy(2)).deadline(PATIENT);
            Violet.Resolver resolver = options.resolver;
            CompletableFuture<Void> lastAttempt = CompletableFuture.runAsync(() -> receive(old, 4));
            Thread caller = Thread.currentThread();
            // The second lookup is slow: it ends only after the last attempt has reached the old address.
            options.resolver = host -> {
                if (Thread.currentThread() != caller) {
                    lastAttempt.join();
                }
                return resolver.addresses(host);
            };
            try (Violet violet = new Violet("violet:" + old.getLocalPort(), options)) {
                equal(violet.remove("a"), true);
            }
        }
    }

    private static void receive(DatagramSocket socket, int datagrams) {
        try {
            for (int count = 0; count < datagrams; count++) {
                socket.receive(new DatagramPacket(new byte[1], 1));
            }
        } catch (IOException closed) {
            // The test is over.
        }
    }

    private static void repeats() throws Exception {
        // Of two attempts, the second also goes to the next server.
        for (Duration[] waits : new Duration[][] {{SHORT, SHORT, PATIENT}, {SHORT, PATIENT}}) {
            List<String> all = Collections.synchronizedList(new ArrayList<>());
            Function<byte[], List<byte[]>> script = request -> {
                synchronized (all) {
                    all.add(Arrays.toString(request));
                    return all.size() == 3 ? List.of(reply(request, "")) : List.of();
                }
            };
            try (Server one = new Server(script); Server other = new Server(script);
                    Violet violet = new Violet(List.of(one.address(), other.address()), waits)) {
                violet.put("key", "value");
                equal(one.received.size() * other.received.size(), 2);
                equal(all.stream().distinct().count(), 1L);
            }
        }
    }

    private static void nat() throws Exception {
        Set<String> seen = ConcurrentHashMap.newKeySet();
        try (Server behindNat = new Server(one -> seen.add(id(one)) ? List.of() : List.of(reply(one, "")));
                Server good = new Server(one -> List.of(reply(one, "")));
                Violet violet = new Violet(List.of(behindNat.address(), good.address()),
                    Duration.ofMillis(100), PATIENT, PATIENT)) {
            numbers(60).forEach(violet::remove);
            // Once, unless the machine is busy. By chance it would be 30 times.
            equal(seen.size() < 15, true);
        }
    }

    private static byte[] unsealed(byte[] datagram) {
        int headerBytes = datagram[2] == 'C' ? 17 : 49;
        return datagram[0] == (byte) 0xf5 ? Arrays.copyOfRange(datagram, headerBytes, datagram.length) : datagram;
    }

    private static Violet.Options patient() {
        return new Violet.Options().waits(PATIENT);
    }

    private static void seals() throws Exception {
        byte[] key = bytes("0123456789abcdef");
        byte[] cookie = unhex("03*16");
        // The example in docs/reference/extensions.md.
        equal(Arrays.toString(Violet.Wire.seal(Violet.Wire.mac(key), 1, 2, cookie, bytes("request"))), Arrays.toString(
            unhex("f5564175746806 01 00000001 00000002 2a 03*16 ce7c7dd61cd960ad53de4239f0564076 72657175657374")));
        // The status, whether the client has a key, and the message.
        Object[][] cases = {
            {0x31, false, "client key is required"}, {0x33, true, "allow-clients"}, {0x34, true, "wrong client key"},
            {0x38, true, "encryption is required"},
        };
        for (Object[] one : cases) {
            Violet.Options options = (Boolean) one[1] ? patient().clientKey(key) : patient();
            try (Server server = new Server(request -> List.of(reply(unsealed(request), (int) one[0], cookie, null)));
                    Violet violet = new Violet(server.address(), options)) {
                says(fails(Violet.RefusedException.class, () -> violet.put("key", "value")), (String) one[2]);
                equal(commands(server), List.of((Boolean) one[1] ? Violet.Protocol.HELLO : Violet.Protocol.PUT));
            }
        }
    }

    private static Violet.Options keyed() {
        return patient().clientKey(bytes("0123456789abcdef"));
    }

    private static void hellos() throws Exception {
        for (int code : new int[] {0, 5, 0x21}) {
            Iterator<Integer> answers = List.of(3, code).iterator();
            try (Server server = new Server(one -> Collections.nCopies(3,
                        command(one) == Violet.Protocol.HELLO
                            ? reply(one, answers.next(), null, 1) : reply(one, "value")));
                    Violet violet = new Violet(server.address(), keyed())) {
                equal(text(violet.get("a")).get() + text(violet.get("b")).get(), "valuevalue");
                equal(commands(server),
                    List.of(Violet.Protocol.HELLO, Violet.Protocol.HELLO, Violet.Protocol.ITEM, Violet.Protocol.ITEM));
                equal(ByteBuffer.wrap(server.received.get(0), 24, 9), ByteBuffer.wrap(unhex("01 c6517bc1f846bb9b")));
            }
        }
    }

    private static void challenges() throws Exception {
        Function<byte[], List<byte[]>> script = one -> unsealed(one) != one ? List.of(reply(unsealed(one), ""))
            : IntStream.range(0, 9).mapToObj(copy -> reply(one, 0x30, unhex("0" + copy % 2 + "*16"), null))
                .collect(Collectors.toList());
        try (Server server = new Server(script); Violet violet = new Violet(server.address(), PATIENT)) {
            equal(violet.remove("a") && violet.remove("b"), true);
            equal(server.received.stream().skip(1).map(one -> ByteBuffer.wrap(one).getInt(8))
                .collect(Collectors.toList()), List.of(1, 2, 3, 4));
        }
    }

    /** Writes to a node that gives these answers to the copies in turn; -1 is silence. */
    private static void write(Violet.Options options, Integer... statuses) throws Exception {
        Iterator<Integer> answers = List.of(statuses).iterator();
        Function<byte[], List<byte[]>> script = one -> {
            int status =
                unsealed(one) == one ? 0x31 : isItemGet(unsealed(one)) ? 1 : answers.next();
            byte[] reply = reply(unsealed(one), status, new byte[16], null);
            // The result of an unanswered copy arrives behind the last refusal.
            boolean isLast = statuses[0] < 0 && !answers.hasNext();
            return status < 0 ? List.of() : isLast ? List.of(reply, reply(unsealed(one), "")) : List.of(reply);
        };
        try (Server server = new Server(script); Violet violet = new Violet(server.address(), options)) {
            violet.get("a cookie");
            violet.remove("key");
        }
    }

    private static void refusedWrites() throws Exception {
        write(keyed(), 0x37, 0);
        equal(fails(Violet.RefusedException.class, () -> write(keyed(), 0x34, 0x34)).code(), 0x34);
        write(keyed().waits(SHORT, PATIENT), -1, 0x34, 0x34);
        fails(Violet.RefusedException.class, () -> write(keyed().waits(SHORT, PATIENT), -1, 0x37, 0x37));
        try (Server server = new Server(one -> List.of()); Violet violet = new Violet(server.address(), keyed())) {
            Future<Long> token = violet.async().set("key", filler(59_001));
            try (Socket stream = greet(server, 0, 1 << 20)) {
                nextRequest(stream);
            }
            greet(server, 0x33, 0).close();
            try (Socket stream = greet(server, 0, 1 << 20)) {
                respond(stream, nextRequest(stream), 0x33);
                respond(stream, nextRequest(stream), 0);
                equal(token.get(), 5L);
                token = violet.async().set("key", filler(59_001));
                respond(stream, nextRequest(stream), 0x33);
                equal(failure(Violet.RefusedException.class, token).code(), 0x33);
            }
        }
    }

    private static void keys() throws Exception {
        patient().clientKey(new byte[16]).clientKey(new byte[4096]);
        says(fails(Violet.ClientKeyException.class, () -> patient().clientKey(new byte[4097])), "4097 bytes");
        says(fails(Violet.ClientKeyException.class, () -> patient().clientKey(bytes("\ufeff 123\u000b \t\f\r\n"))),
            "the client key has 5 bytes; allowed: 16 to 4096");
        says(fails(Violet.ClientKeyException.class, () -> patient().clientKeyFile(Path.of("no-such-file"))),
            "cannot read client key no-such-file");
    }

    private static List<String> numbers(int count) {
        String[] keys = new String[count];
        Arrays.setAll(keys, Integer::toString);
        return List.of(keys);
    }

    private static void datagramLimit() throws Exception {
        Joiner joiner = new Joiner(request -> {
            List<byte[]> parts = new ArrayList<>();
            for (byte[] one : batched(request)) {
                ByteArrayOutputStream value = new ByteArrayOutputStream();
                add(value, parts.size(), reply(one, ""));
                value.writeBytes(unhex("ff*5"));
                parts.add(reply(request, 0, value.toByteArray(), null));
            }
            return parts.isEmpty() ? List.of(reply(request, "")) : parts;
        });
        Function<byte[], List<byte[]>> script = datagram -> unsealed(datagram) == datagram
            ? List.of(reply(datagram, 0x30, new byte[16], null)) : joiner.apply(unsealed(datagram));
        try (Server server = new Server(script);
                Violet violet = new Violet(server.address(), patient().datagramBytes(1232))) {
            equal(violet.removeMany(numbers(100)), Collections.nCopies(100, true));
            // Each piece is refused, and resent only once.
            equal(server.received.size(), 2 * (5 + 3));
            equal(server.received.stream().allMatch(datagram -> datagram.length <= 1232), true);
            equal(ByteBuffer.wrap(server.received.get(0)).getLong(2), 0xf55642746368_04d0L);
        }
        fails(IllegalArgumentException.class, () -> patient().datagramBytes(511));
        fails(IllegalArgumentException.class, () -> patient().datagramBytes(59_001));
    }

    private static void silentBatches() throws Exception {
        try (Server server = new Server(one -> batched(one).isEmpty() ? List.of(reply(one, "")) : List.of());
                Violet violet = new Violet(server.address(), SHORT, PATIENT)) {
            violet.putMany(Map.of("a", "text", "b", new byte[1]));
            violet.getMany(List.of("a", "b"));
            equal(new ArrayList<>(server.received).stream().filter(one -> !batched(one).isEmpty()).count(), 1L);
        }
    }

    private static void lostBatches() throws Exception {
        try (Server server = new Server(one -> batched(one).isEmpty() ? List.of(reply(one, "")) : List.of());
                Violet violet = new Violet(server.address())) {
            violet.getMany("a", "b");
            equal(violet.timeouts.roundTrips.get(Violet.Workload.READ).timeoutMs, 150L);
        }
    }

    private static void replyWindow() throws Exception {
        try (Server server = new Server(request -> List.of());
                Violet violet = new Violet(server.address(), SHORT, SHORT, SHORT)) {
            violet.resendAgeMsMax = 10;
            says(fails(Violet.TimedOutException.class, () -> violet.remove("key")), "after 1 attempt");
            says(fails(Violet.TimedOutException.class, () -> violet.get("key")), "after 3 attempts");
        }
        try (Server server = new Server(request -> List.of(reply(request, 3, null, 5_000)));
                Violet violet = new Violet(server.address(), PATIENT)) {
            violet.resendAgeMsMax = 4_000;
            fails(Violet.OverloadedException.class, () -> violet.remove("key"));
            equal(server.received.size(), 1);
        }
    }

    private static void deadlines() throws Exception {
        try (Server server = new Server(request -> List.of());
                Violet limited = new Violet(server.address(), patient().deadline(SHORT));
                Violet violet = new Violet(server.address(), SHORT, SHORT)) {
            says(fails(Violet.TimedOutException.class, () -> limited.get("key")), "deadline of 20 ms");
            // On a busy host, a call can expire before it is sent.
            eventually(() -> fails(Violet.TimedOutException.class, () -> limited.get("key")).getMessage()
                .contains("no reply from " + server.address() + " within"));
            says(fails(Violet.SomeFailedException.class, () -> limited.getMany("a", "b")), "deadline of 20 ms");
            Violet.SomeFailedException failed =
                fails(Violet.SomeFailedException.class, () -> violet.removeMany(numbers(10_000)));
            says(failed.errors().get(9_999), "no server replied for 60 ms");
            equal(server.received.size() < 600, true);
        }
        fails(IllegalArgumentException.class, () -> patient().deadline(Duration.ZERO));
    }

    private static void silence() throws Exception {
        try (Server silent = new Server(request -> List.of());
                Server other = new Server(request -> List.of());
                Server good = new Server(request -> List.of(reply(request, "")));
                Violet alone = new Violet(silent.address(), SHORT, SHORT);
                Violet both = new Violet(other.address() + "," + good.address(), Duration.ofMillis(100), PATIENT)) {
            says(fails(Violet.TimedOutException.class, () -> alone.get("key")),
                "no reply from " + silent.address() + " after 2 attempts");
            String[] keys = new String[200];
            Arrays.setAll(keys, Integer::toString);
            Violet.SomeFailedException failed =
                fails(Violet.SomeFailedException.class, () -> alone.getMany(keys));
            equal(failed.errors().size(), 200);
            equal(failed.errors().get(199) instanceof Violet.TimedOutException, true);
            for (int round = 0; round < 50; round++) {
                both.put("key", "value");
            }
            // Once, if the machine is not so busy that the good one seems silent, too. By chance it would be 25 times.
            equal(other.received.size() < 10, true);
        }
    }

    private static void overload() throws Exception {
        List<Long> times = Collections.synchronizedList(new ArrayList<>());
        Function<byte[], List<byte[]>> script = request -> {
            times.add(System.nanoTime());
            byte[] busy = reply(request, 3, null, 80);
            return times.size() == 1 ? List.of(busy, busy) : List.of(reply(request, "now"));
        };
        try (Server server = new Server(script); Violet violet = new Violet(server.address(), PATIENT)) {
            equal(text(violet.get("key")).get(), "now");
            equal(78_000_000 <= times.get(1) - times.get(0), true);
            equal(id(server.received.get(0)).equals(id(server.received.get(1))), false);
        }
        List<byte[]> asked = Collections.synchronizedList(new ArrayList<>());
        Function<byte[], List<byte[]>> starting = request -> {
            asked.add(request);
            return List.of(asked.size() == 1 ? reply(request, 3, null, null) : reply(request, "now"));
        };
        try (Server server = new Server(starting); Violet violet = new Violet(server.address(), PATIENT)) {
            equal(text(violet.get("key")).get(), "now");
        }
        for (int wait : new int[] {1, -1}) {
            try (Server server = new Server(request -> List.of(reply(request, 3, null, wait)));
                    Violet violet = new Violet(server.address(), PATIENT)) {
                fails(Violet.OverloadedException.class, () -> violet.get("key"));
                equal(server.received.size(), wait < 0 ? 1 : 11);
            }
        }
    }

    private static void sessions() throws Exception {
        try (Server server = new Server(request -> List.of(reply(request, 3, null, 1)));
                Violet violet = new Violet(server.address(), PATIENT)) {
            fails(Violet.OverloadedException.class, () -> violet.remove("key"));
            equal(server.received.stream().map(VioletTest::id).distinct().count(), 11L);
        }
        // The first attempt gets no reply, so it may have executed.
        List<byte[]> asked = Collections.synchronizedList(new ArrayList<>());
        Function<byte[], List<byte[]>> restarting = request -> {
            asked.add(request);
            return asked.size() == 1 ? List.of() : List.of(reply(request, 3, null, 1));
        };
        try (Server server = new Server(restarting);
                Violet violet = new Violet(server.address(), Duration.ofMillis(50), PATIENT)) {
            fails(Violet.OverloadedException.class, () -> violet.remove("key"));
            equal(server.received.stream().map(VioletTest::id).distinct().count(), 1L);
        }
        Function<byte[], List<byte[]>> script = request -> {
            ByteArrayOutputStream value = new ByteArrayOutputStream();
            List<byte[]> requests = batched(request);
            for (int place = 0; place < requests.size(); place++) {
                add(value, place, reply(requests.get(place), 0, null, null));
            }
            return List.of(reply(request, 0, value.toByteArray(), null));
        };
        try (Server server = new Server(script); Violet violet = new Violet(server.address(), PATIENT)) {
            violet.removeMany(numbers(4098));
            int sequence = 0;
            for (byte[] datagram : server.received) {
                for (byte[] one : batched(datagram)) {
                    ByteBuffer id = ByteBuffer.wrap(one);
                    equal(List.of(id.getInt(2) >>> 8, id.getInt(12)), List.of(0xf55653, sequence));
                    // The lag covers the request's own batch, and no more than the window.
                    equal(sequence++ % 64 <= id.getShort(16) && id.getShort(16) < 1024, true);
                }
            }
            equal(sequence, 4098);
        }
        Violet.Session session = new Violet.Session();
        session.nextId(0);
        session.sequence = -1;
        byte[] last = session.nextId(0);
        byte[] wrapped = session.nextId(1);
        equal(Arrays.equals(last, 0, 10, wrapped, 0, 10), false);
        equal(Arrays.equals(wrapped, 10, 16, new byte[6], 0, 6), true);
        equal(Arrays.equals(session.nextId(Violet.Session.LAG_MAX), 0, 10, wrapped, 0, 10), true);
        equal(Arrays.equals(session.nextId(Violet.Session.LAG_MAX + 1), 0, 10, wrapped, 0, 10), false);
        byte[] beforeIdle = session.nextId(0);
        session.usedAtMs -= 10_000;
        equal(Arrays.equals(session.nextId(0), 0, 10, beforeIdle, 0, 10), false);
    }

    private static void refusals() throws Exception {
        Map<Integer, String> names = Map.of(2, "out of space", 0x21, "malformed", 77, "code 77");
        for (Map.Entry<Integer, String> name : names.entrySet()) {
            try (Server server = new Server(request -> List.of(reply(request, name.getKey(), null, null)));
                    Violet violet = new Violet(server.address(), PATIENT)) {
                Violet.RefusedException refused =
                    fails(Violet.RefusedException.class, () -> violet.put("key", "value"));
                says(refused, server.address() + " answered: " + name.getValue());
                equal(refused.code(), name.getKey());
            }
        }
    }

    private static void batches() throws Exception {
        List<List<byte[]>> batches = Collections.synchronizedList(new ArrayList<>());
        Function<byte[], List<byte[]>> script = request -> {
            List<byte[]> requests = batched(request);
            if (requests.isEmpty()) {
                return List.of(reply(request, "alone"));
            }
            batches.add(requests);
            ByteArrayOutputStream value = new ByteArrayOutputStream();
            if (batches.size() == 1) {
                add(value, 1, reply(requests.get(1), 1, null, null));
                add(value, 0, new byte[0]);
                add(value, 2, reply(new byte[18], 0, bytes("foreign"), null));
                add(value, 9, reply(new byte[18], 0, bytes("foreign"), null));
            } else {
                add(value, 0, reply(requests.get(0), "later"));
                add(value, 1, reply(requests.get(1), 3, null, 1));
            }
            return List.of(reply(request, 0, value.toByteArray(), null));
        };
        try (Server server = new Server(script); Violet violet = new Violet(server.address(), PATIENT)) {
            List<Optional<byte[]>> found = violet.getMany("a", "b", "c");
            equal(List.of(text(found.get(0)), text(found.get(1)), text(found.get(2))),
                List.of(Optional.of("later"), Optional.empty(), Optional.of("alone")));
            equal(id(batches.get(1).get(0)), id(batches.get(0).get(0)));
            equal(id(batches.get(1).get(1)), id(batches.get(0).get(2)));
            equal(id(server.received.get(2)), id(batches.get(0).get(2)));
        }
    }

    private static void noBatches() throws Exception {
        Function<byte[], List<byte[]>> script =
            request -> List.of(reply(request, batched(request).isEmpty() ? 0 : 5, null, null));
        try (Server server = new Server(script); Violet violet = new Violet(server.address(), PATIENT)) {
            equal(violet.removeMany("a", "b"), List.of(true, true));
            violet.putMany(new byte[][] {{1}, {2}, {1}}, new byte[][] {{3}, {4}, {5}});
            equal(server.received.size(), 1 + 2 + 3);
        }
    }

    private static void lengths() throws Exception {
        try (Server server = new Server(request -> List.of(reply(request, "")))) {
            Violet violet = new Violet(server.address(), PATIENT);
            for (String text : List.of("a\ud83d", "\ude00a", "\ud83d\ude00\ude00")) {
                fails(IllegalArgumentException.class, () -> violet.get(text));
                fails(IllegalArgumentException.class, () -> violet.put("key", text));
            }
            for (String key : List.of("", "x".repeat(251), "\ud83d\ude00".repeat(63), "é".repeat(126))) {
                fails(Violet.LengthException.class, () -> violet.get(key));
                fails(Violet.LengthException.class, () -> violet.put(key, "value"));
                fails(Violet.LengthException.class, () -> violet.remove(key));
                fails(Violet.LengthException.class, () -> violet.getMany("good", key));
            }
            fails(Violet.LengthException.class, () -> violet.put("key", new byte[(1 << 20) + 1]));
            Map<String, byte[]> values = Map.of("good", new byte[0], "key", new byte[(1 << 20) + 1]);
            fails(Violet.LengthException.class, () -> violet.putMany(values));
            fails(IllegalArgumentException.class, () -> violet.putMany(Map.of("key", 7)));
            fails(NullPointerException.class, () -> violet.put("key", (byte[]) null));
            equal(violet.getMany(new String[0]), List.of());
            violet.close();
            fails(IllegalStateException.class, () -> violet.get("key"));
            equal(server.received.size(), 0);
        }
    }

    private static void itemLayout() throws Exception {
        byte[] answer = unhex("05 00*7 dc05 00*6 ff*4 3432");
        try (Server server = new Server(request -> List.of(reply(request, 0, answer, null)));
                Violet violet = new Violet(server.address(), PATIENT)) {
            Violet.Value value = Violet.Value.of("v").ttl(Duration.ofNanos(1)).flags(3);
            equal(violet.compareAndSet("k", value, 9), OptionalLong.of(5));
            equal(violet.decrement("k", 2, 0, Violet.NO_EXPIRY), 42L);
            equal(parts(violet.getItem("k").get()), List.of("42", -1, 5L, Optional.of(Duration.ofMillis(1500))));
            String[] fields = {"010201 03000000 01 00*7 09 00*23 6b76", "090101 00*20 02 00*15 6b", "000001 00*36 6b"};
            for (int place = 0; place < fields.length; place++) {
                byte[] sent = server.received.get(place);
                byte[] payload = Violet.Wire.payload(0x2b, null, unhex(fields[place]));
                equal(Arrays.toString(Arrays.copyOfRange(sent, 20, sent.length - 9)), Arrays.toString(payload));
            }
        }
    }

    private static List<Object> parts(Violet.Item item) {
        return List.of(new String(item.value(), StandardCharsets.UTF_8), item.flags(), item.token(), item.ttl());
    }

    /** Answers a request, or each one in a batch, with what this function returns for it. */
    private static List<byte[]> answerEach(byte[] request, Function<byte[], byte[]> answer) {
        ByteArrayOutputStream value = new ByteArrayOutputStream();
        List<byte[]> requests = batched(request);
        requests.forEach(one -> add(value, requests.indexOf(one), answer.apply(one)));
        return List.of(requests.isEmpty() ? answer.apply(request) : reply(request, 0, value.toByteArray(), null));
    }

    /** A node that answers item commands with a status unless that is 0, and where every key has the value "v". */
    private static Server refusingItems(AtomicInteger status) throws IOException {
        Function<byte[], byte[]> answer = one -> command(one) == Violet.Protocol.ITEM && status.get() != 0
            ? reply(one, status.get(), null, null) : reply(one, "v");
        return new Server(request -> answerEach(request, answer));
    }

    /** The requests that a server has received, alone or in a batch. */
    private static List<byte[]> unbatched(Server server) {
        return List.copyOf(server.received).stream()
            .flatMap(one -> (batched(one).isEmpty() ? List.of(one) : batched(one)).stream())
            .collect(Collectors.toList());
    }

    /** Reads and removes four keys each. */
    private static void readAndRemove(Violet violet) throws Exception {
        equal(List.of(text(violet.get("a")).get(), text(violet.async().get("a").get()).get()), List.of("v", "v"));
        equal(violet.remove("a") && violet.async().remove("a").get(), true);
        violet.getMany("a", "b").forEach(value -> equal(text(value).get(), "v"));
        equal(violet.removeMany(List.of("a", "b")), List.of(true, true));
    }

    private static void fallbacks() throws Exception {
        AtomicInteger status = new AtomicInteger();
        try (Server server = refusingItems(status); Violet violet = new Violet(server.address(), PATIENT)) {
            for (int code : new int[] {0, 5, 0}) {
                status.set(code);
                server.received.clear();
                readAndRemove(violet);
                List<byte[]> requests = unbatched(server);
                equal(requests.stream().collect(Collectors.groupingBy(VioletTest::command, Collectors.counting())),
                    code == 0 ? Map.of(0x2b, 8L) : Map.of(0x2b, 8L, 2, 4L, 3, 4L));
                equal(requests.stream().map(VioletTest::id).distinct().count(), (long) requests.size());
            }
        }
    }

    private static void noFallbacks() throws Exception {
        for (int code : new int[] {4, 5, 6, 0x21, 0x41}) {
            try (Server server = refusingItems(new AtomicInteger(code));
                    Violet violet = new Violet(server.address(), PATIENT)) {
                String key = "k".repeat(code == 5 ? 33 : 32);
                fails(Violet.RefusedException.class, () -> violet.get(key));
                fails(Violet.RefusedException.class, () -> violet.remove(key));
                equal(commands(server), List.of(0x2b, 0x2b));
            }
        }
    }

    private static void missingMembers() throws Exception {
        byte[] cause = "no majority\n without n2".getBytes(java.nio.charset.StandardCharsets.US_ASCII);
        try (Server server = new Server(request -> List.of(reply(request, 3, cause, null)));
                Violet violet = new Violet(server.address(), PATIENT)) {
            says(fails(Violet.OverloadedException.class, () -> violet.increment("key", 1)),
                " refuses items: no majority without n2; `violet-client health`");
        }
    }

    private static void refusingNodes() throws Exception {
        AtomicInteger overloaded = new AtomicInteger(3);
        try (Server one = refusingItems(overloaded); Server two = refusingItems(overloaded);
                Server three = refusingItems(overloaded); Server good = refusingItems(new AtomicInteger());
                Violet violet = new Violet(
                    List.of(one.address(), two.address(), three.address(), good.address()), PATIENT)) {
            for (int round = 0; round < 10; round++) {
                readAndRemove(violet);
            }
            // These nodes answer no probe, so each stays a suspect after its first refusal.
            Set<String> served = unbatched(good).stream().map(VioletTest::id).collect(Collectors.toSet());
            for (Server refusing : List.of(one, two, three)) {
                equal(refusing.received.size() <= 1, true);
                equal(unbatched(refusing).stream().map(VioletTest::id).allMatch(served::contains), true);
            }
        }
    }

    private static void itemOverload() throws Exception {
        try (Server server = new Server(request -> List.of(reply(request, 3, null, 1)));
                Violet violet = new Violet(server.address(), PATIENT)) {
            fails(Violet.OverloadedException.class, () -> violet.increment("key", 1));
            fails(Violet.OverloadedException.class, () -> violet.putWithContext("key", new byte[1], new byte[0]));
            equal(server.received.size(), 22);
            equal(server.received.stream().map(Arrays::toString).distinct().count(), 2L);
        }
    }

    private static void itemReplies() throws Exception {
        try (Server server = new Server(request -> List.of(reply(request, 0, null, null)));
                Violet violet = new Violet(server.address(), PATIENT)) {
            equal(List.of(violet.touch("key", PATIENT), violet.removeItem("key", 1)), List.of(true, true));
            says(fails(Violet.NumberLostException.class, () -> violet.increment("key", 1)), "applied the change");
            says(fails(Violet.VioletException.class, () -> violet.getItem("key")), "malformed reply");
            says(fails(Violet.VioletException.class, () -> violet.getSiblings("key")), "malformed reply");
        }
        Map<Integer, String> causes = Map.of(0x40, "not a number", 5, "unknown");
        for (Map.Entry<Integer, String> cause : causes.entrySet()) {
            try (Server server = new Server(request -> List.of(reply(request, cause.getKey(), null, null)));
                    Violet violet = new Violet(server.address(), PATIENT)) {
                says(fails(Violet.RefusedException.class, () -> violet.increment("key", 1)), cause.getValue());
            }
        }
    }

    private static void itemArguments() throws Exception {
        try (Server server = new Server(request -> List.of(reply(request, "")));
                Violet violet = new Violet(server.address(), PATIENT)) {
            fails(Violet.LengthException.class, () -> violet.getItem(""));
            fails(Violet.LengthException.class, () -> violet.getItem("x".repeat(251)));
            fails(Violet.LengthException.class, () -> violet.set("key", Violet.Value.of(new byte[(1 << 20) + 1])));
            fails(Violet.LengthException.class, () -> violet.putWithContext("key", new byte[0], new byte[1_001]));
            fails(Violet.LengthException.class, () -> violet.putWithContext("key", new byte[9_998], new byte[1]));
            for (long seconds : new long[] {0, -1, Long.MAX_VALUE}) {
                fails(IllegalArgumentException.class, () -> violet.touch("key", Duration.ofSeconds(seconds)));
            }
            fails(IllegalArgumentException.class, () -> violet.increment("key", -1));
            fails(IllegalArgumentException.class, () -> violet.removeItem("key", 0));
            equal(server.received.size(), 0);
        }
    }

    private static void lists() throws Exception {
        Path file = Files.createTempFile("servers", ".txt");
        try {
            for (String line : Files.readAllLines(Path.of("server_lists.txt"))) {
                String[] columns = line.split(" \\| ");
                if (columns.length == 3) {
                    list(file, columns[0], columns[1], columns[2]);
                }
            }
            list(file, "utf-8", "#".repeat((4 << 20) + 1), "error: size limit");
            list(file, "utf-8", "gone.invalid:1", "error: line 1: \"gone.invalid:1\": cannot look up the host");
        } finally {
            Files.delete(file);
        }
        equal(new Violet("127.0.0.1:1, gone.invalid:1,localhost:2").servers(), List.of("127.0.0.1:1", "localhost:2"));
        says(fails(Violet.ServersException.class, () -> new Violet(List.of())), "the server list is empty");
    }

    private static void list(Path file, String form, String escaped, String expected) throws Exception {
        String text = Pattern.compile("<(\\w+)>").matcher(escaped)
            .replaceAll(hex -> Character.toString(Integer.parseInt(hex.group(1), 16)));
        String given = form.equals("inline") ? text : Files.write(file, text.getBytes(form)).toString();
        if (expected.startsWith("error: ")) {
            says(fails(Violet.ServersException.class, () -> new Violet(given)), expected.substring(7));
            return;
        }
        List<String> found = new ArrayList<>();
        for (Violet.Server server : new Violet(given).servers) {
            String host = server.address.getAddress().getHostAddress().replace("0:0:0:0:0:0:0:1", "[::1]");
            found.add(host + ":" + server.address.getPort());
        }
        equal(String.join(" ", found), expected);
    }

    // Failover and routing

    /** Repeats a step until it returns true. */
    private static void eventually(Callable<Boolean> step) throws Exception {
        long end = System.nanoTime() + 3 * PATIENT.toNanos();
        while (!step.call()) {
            equal(System.nanoTime() < end, true);
            Thread.sleep(1);
        }
    }

    private static byte[] pattern(int length) {
        byte[] bytes = new byte[length];
        for (int place = 0; place < length; place++) {
            bytes[place] = (byte) (length + place * 167 % 251);
        }
        return bytes;
    }

    private static ByteBuffer buffer(int bytes) {
        return ByteBuffer.allocate(bytes).order(ByteOrder.LITTLE_ENDIAN);
    }

    /** The CRC-32 of the hashes of every key length, as the PyPI packages xxhash and blake3 compute them. */
    private static void hashes() {
        CRC32 xxh3 = new CRC32();
        CRC32 blake3 = new CRC32();
        for (int length = 1; length <= 250; length++) {
            blake3.update(Violet.Blake3.hash(pattern(length)));
            for (int prefix = 1; prefix <= Math.min(length, 32); prefix++) {
                xxh3.update(buffer(8).putLong(Violet.Xxh3.hash(Arrays.copyOf(pattern(length), prefix))).array());
            }
        }
        equal(List.of(xxh3.getValue(), blake3.getValue()), List.of(0xc982451dL, 0x981e5f1L));
    }

    private static List<Long> schedule(long deadlineMs, long... samplesMs) {
        Violet.Timeouts timeouts = new Violet.Timeouts(new long[0], deadlineMs);
        Arrays.stream(samplesMs).forEach(timeouts.roundTrips.get(Violet.Workload.READ)::onSample);
        return IntStream.range(0, 4).mapToObj(turn -> timeouts.waitMs(Violet.Workload.READ, turn))
            .collect(Collectors.toList());
    }

    /** Probes for 25 virtual seconds. Returns the first choices of reads and writes if the last node is no replica. */
    private static String choices(Violet.Distances distances, List<Violet.Server> nodes, long startMs, long... rttsMs) {
        for (long now = startMs; now < startMs + 25_000; now += 100) {
            for (Violet.Server node : distances.startRound(nodes, 16, now)) {
                distances.onProbeReply(node, now, 0, now + rttsMs[nodes.indexOf(node)]);
            }
        }
        Function<Boolean, String> chosen = isWrite -> IntStream.range(0, 200)
            .mapToObj(turn -> distances.choose(nodes.subList(0, 3), nodes.get(3), isWrite).name)
            .distinct().sorted().collect(Collectors.joining());
        return chosen.apply(false) + " " + chosen.apply(true);
    }

    private static void distances() {
        List<Violet.Server> nodes = IntStream.rangeClosed(1, 4)
            .mapToObj(port -> new Violet.Server("" + port, new java.net.InetSocketAddress("192.0.2.1", port)))
            .collect(Collectors.toList());
        Violet.Distances distances = new Violet.Distances();
        distances.onAnswer(nodes.get(0), 0, 1, false, true);
        equal(distances.startRound(nodes, 16, 1), List.of());
        distances.onAnswer(nodes.get(1), 0, 160, true, true);
        equal(distances.waitMsMin(true), 480L);
        for (int count = 0; count < 8; count++) {
            // These replies waited in the socket until the next call.
            distances.onProbeReply(nodes.get(2), 0, 900, 900);
            // These show a varying queue.
            distances.onProbeReply(nodes.get(3), 0, 0, 100 + 50 * count);
        }
        distances.startRound(nodes, 0, 900);
        equal(distances.differ(), false);
        equal(choices(distances, nodes, 25_000, 8, 1, 3, 1), "1 1");
        equal(choices(distances, nodes, 50_000, 160, 1, 3, 1), "23 2");
        equal(choices(distances, nodes, 75_000, 160, 160, 70, 1), "3 4");
        equal(choices(distances, nodes, 100_000, 2, 160, 70, 1), "1 1");
    }

    private static void schedules() {
        equal(schedule(Long.MAX_VALUE), List.of(150L, 150L, 450L, 1_350L));
        equal(schedule(Long.MAX_VALUE, 0), List.of(50L, 50L, 150L, 450L));
        equal(schedule(Long.MAX_VALUE, 100), List.of(300L, 300L, 900L, 2_000L));
        equal(schedule(Long.MAX_VALUE, 9_000), List.of(1_000L, 1_000L, 2_000L, 2_000L));
        equal(schedule(500), List.of(83L, 83L, 166L, 166L));
        equal(schedule(500, 9_000), Collections.nCopies(4, 166L));
        equal(schedule(1), Collections.nCopies(4, 5L));
        Violet.RoundTrip distant = new Violet.RoundTrip(150);
        distant.onAmbiguousSample(200, 50);
        equal(distant.timeoutMs, 225L);
        Violet.RoundTrip lossy = new Violet.RoundTrip(150);
        lossy.onSample(1);
        lossy.onAmbiguousSample(101, 1);
        equal(lossy.timeoutMs, 50L);
        lossy.onAmbiguousSample(80, 30);
        equal(lossy.timeoutMs, 90L);
        // Behind a firewall, only retries are answered.
        Violet.RoundTrip filtered = new Violet.RoundTrip(150);
        IntStream.range(0, 9).forEach(call -> filtered.onAmbiguousSample(filtered.timeoutMs + 1, 1));
        equal(filtered.timeoutMs, 169L);
        Violet.Timeouts hurried = new Violet.Timeouts(new long[0], 500);
        hurried.onSample(Violet.Workload.READ, 300);
        equal(hurried.waitMs(Violet.Workload.READ, 0), 375L);
    }

    private static void failover() throws Exception {
        // Only the third server to be asked answers, and only a second copy, as behind NAT.
        List<Integer> order = new CopyOnWriteArrayList<>();
        Function<Integer, Function<byte[], List<byte[]>>> script = number -> request -> {
            order.add(number);
            boolean isThird = order.stream().distinct().skip(2).anyMatch(number::equals);
            return isThird && 1 < Collections.frequency(order, number) ? List.of(reply(request, "")) : List.of();
        };
        try (Server one = new Server(script.apply(1)); Server two = new Server(script.apply(2));
                Server three = new Server(script.apply(3));
                Violet violet = new Violet(List.of(one.address(), two.address(), three.address()))) {
            equal(violet.remove("key"), true);
            equal(id(one.received.get(0)), id(three.received.get(0)));
        }
        // The pause that the first server asks for exceeds the deadline.
        AtomicBoolean isFirst = new AtomicBoolean(true);
        Function<byte[], List<byte[]>> busy = one -> List.of(reply(one, isFirst.getAndSet(false) ? 3 : 0, null, 5_000));
        try (Server one = new Server(busy); Server two = new Server(busy); Violet violet = new Violet(
                List.of(one.address(), two.address()), new Violet.Options().deadline(Duration.ofMillis(4_999)))) {
            equal(violet.remove("key"), true);
        }
    }

    private static void probes() throws Exception {
        try (Server dead = new Server(one -> List.of()); Server good = new Server(one -> List.of(reply(one, "")));
                Violet violet = new Violet(List.of(dead.address(), good.address()))) {
            AtomicBoolean isProbed = new AtomicBoolean();
            dead.onInquiry = one -> {
                isProbed.compareAndSet(false, command(one) == Violet.Protocol.IS_ALIVE);
                return List.of(reply(one, ""));
            };
            eventually(() -> violet.remove("key") && isProbed.get());
            // It has answered the probe, so it gets requests again.
            dead.received.clear();
            eventually(() -> violet.remove("key") && !dead.received.isEmpty());
        }
    }

    /** The only page of a table with one partition, which the first of these members holds. */
    private static byte[] placement(Server... members) {
        int bytes = 8 + 19 * members.length + 2;
        ByteBuffer page = buffer(16 + bytes).putLong(7).putInt(bytes).putInt(0);
        page.put(unhex("01010001")).putInt(members.length);
        for (Server member : members) {
            page.put(unhex("00*10 ffff 7f000001")).putShort((short) member.socket.getLocalPort()).put((byte) 1);
        }
        return page.array();
    }

    /** Answers an inquiry as a node with this tag does. If that is null, it refuses to tell one. */
    private static List<byte[]> describe(byte[] inquiry, byte[] tag, Server... members) {
        boolean asksForTag = ByteBuffer.wrap(inquiry).getInt(inquiry.length - 13) == -1;
        int code = asksForTag && tag == null ? 0x21 : 0;
        return List.of(reply(unsealed(inquiry), code, asksForTag ? tag : placement(members), null));
    }

    private static void tags() throws Exception {
        byte[] header = unhex("f556436c75730600 07*8 2a");
        AtomicInteger code = new AtomicInteger();
        Function<byte[], List<byte[]>> script = one -> List.of(code.get() == 0x45
            ? ByteBuffer.wrap(header.clone()).put(16, (byte) 0x45).array()
            : code.get() == 0 ? reply(unsealed(one), "member") : reply(unsealed(one), code.get(), null, null));
        for (int refusal : new int[] {0x45, 0x34}) {
            try (Server listed = new Server(one -> List.of(reply(one, "listed"))); Server member = new Server(script);
                    Violet violet = new Violet(listed.address())) {
                code.set(0);
                listed.onInquiry = one -> describe(one, unhex("07*8"), member, listed);
                member.onInquiry = script;
                eventually(() -> text(violet.get("key")).get().equals("member"));
                equal(Arrays.equals(member.received.get(0), 0, 17, header, 0, 17), true);
                Violet.Server learned = serverOf(member);
                equal(violet.router.permits(learned, unhex("00*21 07*4")), true);
                equal(violet.router.permits(learned, unhex("07*24 00")), false);
                code.set(refusal);
                eventually(() -> text(violet.get("key")).get().equals("listed")
                    && (refusal == 0x45 ? !violet.router.permits(learned) : violet.router.isSuspect(learned)));
            }
        }
    }

    private static Violet.Server serverOf(Server server) {
        return new Violet.Server("", (java.net.InetSocketAddress) server.socket.getLocalSocketAddress());
    }

    private static void untagged() throws Exception {
        try (Server listed = new Server(one -> List.of(reply(one, "listed")));
                Server member = new Server(one -> List.of()); Violet violet = new Violet(listed.address())) {
            AtomicInteger inquiries = new AtomicInteger();
            listed.onInquiry = one -> {
                inquiries.incrementAndGet();
                return describe(one, null, member, listed);
            };
            eventually(() -> violet.remove("key") && 1 < inquiries.get());
            equal(List.of(violet.router.permits(serverOf(member)), member.received.size()), List.of(false, 0));
        }
    }

    private static void expiredNames() throws Exception {
        // The name moves, its lookup fails, or its lookup hangs.
        for (String[] answers : new String[][] {{"127.0.0.2", "127.0.0.1"}, {"127.0.0.1", ""}, {"127.0.0.1"}}) {
            Violet.Options options = resolving(answers).waits(PATIENT);
            Violet.Resolver resolver = options.resolver;
            Semaphore lookups = new Semaphore(1);
            options.resolver = host -> {
                lookups.acquireUninterruptibly();
                return resolver.addresses(host);
            };
            try (Server server = new Server(VioletTest::storingBatches); DatagramChannel old = DatagramChannel.open();
                    Violet violet = new Violet("violet:" + server.socket.getLocalPort(), options)) {
                old.bind(new java.net.InetSocketAddress("127.0.0.2", server.socket.getLocalPort()));
                old.configureBlocking(false);
                violet.names.expireAtMs = 0;
                violet.names.waitMsMax = (answers.length == 1 ? SHORT : PATIENT).toMillis();
                Future<?> future = violet.async().get("key");
                CompletableFuture.delayedExecutor(SHORT.toMillis(), TimeUnit.MILLISECONDS)
                    .execute(() -> lookups.release(answers.length - 1));
                violet.get("key");
                future.get();
                equal(old.receive(buffer(1)) == null, true);
            }
        }
    }

    private static void movedClusters() throws Exception {
        Function<byte[], List<byte[]>> script = one -> List.of(reply(unsealed(one), "member"));
        String[] address = {"127.0.0.1"};
        Violet.Options options = new Violet.Options();
        options.resolver = host -> InetAddress.getAllByName(address[0]);
        try (Server listed = new Server(one -> List.of(reply(one, "listed"))); Server member = new Server(script);
                Server moved = new Server("127.0.0.2", listed, one -> List.of(reply(one, 1, null, null)));
                Violet violet = new Violet("violet:" + moved.socket.getLocalPort(), options)) {
            listed.onInquiry = one -> describe(one, unhex("07*8"), member, listed);
            member.onInquiry = script;
            eventually(() -> text(violet.get("key")).get().equals("member"));
            address[0] = "127.0.0.2";
            eventually(() -> {
                Thread lookup = violet.names.refresh(Long.MAX_VALUE / 2);
                if (lookup != null) {
                    lookup.join();
                }
                return lookup != null;
            });
            // Only the new cluster lacks the key.
            equal(violet.remove("key"), false);
            equal(violet.router.permits(serverOf(member)), false);
        }
    }

    private static void outages() throws Exception {
        List<Server> servers = new ArrayList<>();
        AtomicBoolean isUp = new AtomicBoolean();
        // One more than a round of probes reaches.
        while (servers.size() < 9) {
            servers.add(new Server(one -> isUp.get() ? storing(one) : List.of()));
        }
        List<String> addresses = servers.stream().map(Server::address).collect(Collectors.toList());
        try (Violet violet = new Violet(addresses, patient().deadline(SHORT).failFast(true));
                Violet waiting = new Violet(addresses.get(0), patient().deadline(SHORT))) {
            for (int count = 0; count < servers.size(); count++) {
                says(fails(Violet.TimedOutException.class, () -> violet.get("key")), "deadline");
                says(fails(Violet.TimedOutException.class, () -> waiting.get("key")), "deadline");
            }
            // On a busy host, a deadline can pass before its call has reached a server.
            eventually(() -> fails(Violet.TimedOutException.class, () -> violet.get("key")).getMessage().contains("down"));
            says(fails(Violet.TimedOutException.class, () -> violet.remove("key")), "all servers are down");
            says(failure(Violet.TimedOutException.class, violet.async().remove("key")), "all servers are down");
            says(fails(Violet.SomeFailedException.class, () -> violet.removeMany("a", "b")), "all servers are down");
            isUp.set(true);
            servers.get(8).onInquiry = one -> List.of(reply(one, 0x33, null, null));
            eventually(() -> violet.batch(Violet.Operation.get("key")).error(0).isEmpty());
        }
        for (Server server : servers) {
            equal(Set.copyOf(commands(server)), Set.of(Violet.Protocol.ITEM));
            server.close();
        }
    }

    private static void routedStreams() throws Exception {
        try (Server listed = new Server(one -> List.of(reply(one, "listed")));
                Server member = new Server(one -> List.of(reply(one, "member")));
                Violet violet = new Violet(List.of(listed.address(), member.address()), patient().datagramBytes(512))) {
            listed.onInquiry = one -> describe(one, unhex("07*8"), member, listed);
            member.onInquiry = listed.onInquiry;
            eventually(() -> numbers(40).stream().allMatch(key -> text(violet.get(key)).get().equals("member")));
            violet.transports.openingMsMax = PATIENT.toMillis();
            Future<?> write = violet.async().set("key", filler(59_001));
            try (Socket writes = greet(member, 0, 1 << 20)) {
                respond(writes, nextRequest(writes), 0);
                write.get();
            }
            Future<?> read = CompletableFuture.supplyAsync(() -> violet.get("key"));
            try (Socket reads = greet(member, 0, 1 << 20)) {
                respond(reads, nextRequest(reads), 0);
                read.get();
            }
        }
    }

    private static void logs() throws Exception {
        Logger logger = Logger.getLogger("violet");
        List<String> lines = new CopyOnWriteArrayList<>();
        logger.setLevel(Level.ALL);
        logger.setFilter(record -> {
            lines.add(record.getLevel() + " " + record.getMessage());
            throw new IllegalStateException("a broken handler fails no call");
        });
        try (Server server = new Server(new Joiner(VioletTest::storingBatches));
                Violet violet = streaming(server, PATIENT)) {
            Future<?> write = violet.async().set("secret", filler(3_000));
            try (Socket stream = server.listener.accept()) {
                stream.getInputStream().readNBytes(4);
                server.listener.close();
            }
            write.get();
            numbers(3).forEach(key -> fails(Violet.VioletException.class, () -> violet.set("secret", filler(59_001))));
            equal(lines.stream().map(line -> line.replace(server.address(), "A").split(":")[0]).collect(Collectors.toList()),
                List.of("FINE stream to A broke", "FINE falling back to UDP", "FINE server A is suspected"));
            equal(lines.toString().contains("secret"), false);
        } finally {
            logger.setFilter(null);
            logger.setLevel(null);
        }
    }

    private static void sockets() throws Exception {
        try (Selector selector = Selector.open()) {
            Violet.Sockets sockets = new Violet.Sockets(selector);
            DatagramChannel oldest = sockets.current;
            // Concurrent attempts count once, and a reply restarts the count.
            IntStream.range(0, 9).forEach(copy -> sockets.onSilence(0, 50));
            sockets.onSilence(50, 100);
            sockets.onHeard(100);
            for (long now = 200; now <= 20_000; now += 100) {
                sockets.onSilence(now - 100, now);
                equal((long) sockets.retired.size(), Math.min((now + 600) / 1_000, Violet.Sockets.RETIRED_MAX));
            }
            sockets.closeRetired(19_400);
            equal(List.of(oldest.isOpen(), sockets.retired.size()), List.of(false, 1));
            sockets.closeRetired(Long.MAX_VALUE);
            sockets.current.close();
        }
    }

    private static void narrowPuts() throws Exception {
        Joiner joiner = new Joiner(VioletTest::storingBatches);
        AtomicInteger puts = new AtomicInteger();
        List<Function<byte[], List<byte[]>>> scripts = List.of(one -> 1_232 < one.length ? List.of() : joiner.apply(one),
            one -> command(one) == Violet.Protocol.PUT && puts.incrementAndGet() == 3 ? storing(one) : List.of());
        for (Function<byte[], List<byte[]>> script : scripts) {
            try (Server server = new Server(script); Violet violet = new Violet(server.address(), SHORT, SHORT, PATIENT)) {
                violet.put("key", new byte[3_000]);
            }
        }
    }

    private static void routing() throws Exception {
        try (Server listed = new Server(one -> List.of(reply(one, "listed")));
                Server member = new Server(one -> List.of(reply(unsealed(one), "member")));
                Violet violet = new Violet(listed.address()); Violet behindNat = new Violet(listed.address())) {
            AtomicInteger fetches = new AtomicInteger();
            AtomicInteger probes = new AtomicInteger();
            member.onInquiry = one -> {
                probes.incrementAndGet();
                return List.of();
            };
            listed.onInquiry = one -> {
                fetches.incrementAndGet();
                return describe(one, unhex("07*8"), member);
            };
            eventually(() -> behindNat.remove("key") && 0 < fetches.get());
            numbers(100).forEach(behindNat::remove);
            equal(probes.get(), 0);

            listed.onInquiry = one -> describe(one, unhex("07*8"), member, listed);
            eventually(() -> violet.remove("key") && 0 < probes.get());
            numbers(100).forEach(violet::remove);
            equal(member.received.size(), 0);
            member.onInquiry = one -> List.of(reply(unsealed(one), ""));
            eventually(() -> text(violet.get("key")).get().equals("member"));
            member.socket.close();
            equal(text(violet.get("key")).get(), "listed");
        }
    }

    private static void learnedMembers() throws Exception {
        try (Server listed = new Server(VioletTest::storingBatches);
                Server member = new Server(one -> List.of(reply(unsealed(one), 0, unhex("00 0161"), null)));
                Violet violet = new Violet(listed.address())) {
            List<Integer> inquiries = new CopyOnWriteArrayList<>();
            listed.onInquiry = one -> describe(one, unhex("07*8"), member, listed);
            member.onInquiry = one -> {
                inquiries.add(command(unsealed(one)));
                return describe(one, unhex("07*8"), member);
            };
            // One call is enough to learn the members.
            violet.removeMany(numbers(64));
            eventually(() -> inquiries.contains(Violet.Protocol.IS_ALIVE));
            eventually(() -> violet.remove("key") && !member.received.isEmpty());
            listed.socket.close();
            eventually(() -> violet.scan("").iterator().hasNext() && inquiries.contains(Violet.Protocol.GET_PLACEMENT));
            numbers(20).forEach(prefix -> equal(violet.scan(prefix).iterator().hasNext(), true));
        }
    }

    private static void placementPages() {
        byte[] page = unhex("07 00*7 1d000000 00*4 01010001 01000000 00*10 ffff 7f000001 3a11 01 0000");
        Violet.Placement.Download download = new Violet.Placement.Download();
        equal(download.add(page) && download.isComplete(), true);
        equal(download.finish().liveReplicas(new byte[250]).get(0).name, "127.0.0.1:4410");
        // The format, hash, partitions, replicas, members and a member index.
        for (int place : new int[] {16, 17, 18, 19, 20, 43}) {
            byte[] damaged = page.clone();
            damaged[place] = 17;
            equal(download.add(damaged) && download.finish() == null, true);
        }
        equal(download.add(buffer(17).putLong(7).putInt(Violet.Placement.BYTES_MAX + 1).array()), false);
        equal(download.add(Arrays.copyOf(page, 17)), true);
        equal(download.add(unhex("08 00*7 1d000000 01000000 01")), false);
        equal(Arrays.equals(download.nextOffset(), new byte[4]), true);
    }

    // Large values and scans

    private static byte[] piece(int checksum, int offset) {
        return buffer(12).put(unhex("81 0900")).putInt(checksum).putShort((short) 2).putShort((short) offset)
            .put((byte) offset).array();
    }

    private static void pieces() {
        Violet.Pieces pieces = new Violet.Pieces();
        for (byte[] part : List.of(piece(0, 1), piece(0, 1), piece(0, 2), piece(-1, 0), unhex("81 0100 00"))) {
            equal(pieces.entries(part, null), Map.of());
        }
        equal(Arrays.toString(pieces.entries(piece(0, 0), null).get(1)), "[0, 1]");
        IntStream.range(0, Violet.Pieces.PARTIALS_MAX).forEach(checksum -> pieces.entries(piece(checksum, 0), null));
        equal(List.of(pieces.entries(piece(0, 1), null).size(), pieces.entries(piece(-1, 1), null).size()), List.of(1, 0));
    }

    private static List<byte[]> storing(byte[] request) {
        return List.of(reply(request, 0, new byte[20], null));
    }

    private static Violet.Value filler(int bytes) {
        return Violet.Value.of(new byte[bytes]);
    }

    private static Socket greet(Server server, int status, int valueBytesMax) throws IOException {
        Socket stream = server.listener.accept();
        stream.setSoTimeout((int) PATIENT.toMillis());
        equal(Arrays.equals(stream.getInputStream().readNBytes(4), bytes("VltS")), true);
        stream.getOutputStream().write(buffer(25).put(bytes("VltS")).put((byte) status).putInt(valueBytesMax).array());
        return stream;
    }

    /** The next request from its ID on. */
    private static ByteBuffer nextRequest(Socket stream) throws IOException {
        int length = buffer(20).put(stream.getInputStream().readNBytes(20)).getInt(0);
        return buffer(length).put(stream.getInputStream().readNBytes(length));
    }

    private static void respond(Socket stream, ByteBuffer request, int status) throws IOException {
        stream.getOutputStream().write(
            buffer(41).putInt(37).put(request.array(), 0, 16).put((byte) status).putLong(5).array());
    }

    private static <E extends Throwable> E failure(Class<E> kind, Future<?> future) {
        return kind.cast(fails(ExecutionException.class, () -> future.get(10, TimeUnit.SECONDS)).getCause());
    }

    /** The script of a node that joins pieces. It passes their batches, and all other datagrams, to another script. */
    private static final class Joiner implements Function<byte[], List<byte[]>> {
        /** The number of requests in each joined batch. */
        final List<Integer> sizes = new CopyOnWriteArrayList<>();
        private final Map<Integer, byte[][]> partials = new HashMap<>();
        private final Function<byte[], List<byte[]>> script;

        Joiner(Function<byte[], List<byte[]>> script) {
            this.script = script;
        }

        @Override
        public List<byte[]> apply(byte[] request) {
            if (command(request) != 0x2e) {
                return script.apply(request);
            }
            ByteBuffer piece = buffer(request.length).put(request).position(payloadStart(request) + 5);
            int checksum = piece.getInt();
            int total = piece.getShort() & 0xffff;
            int index = piece.get();
            int count = piece.get();
            byte[][] parts = partials.computeIfAbsent(checksum, key -> new byte[count][]);
            parts[index] = Arrays.copyOfRange(request, piece.position(), request.length - 9);
            equal(parts[index].length, (total + count - 1) / count);
            if (Arrays.asList(parts).contains(null)) {
                return List.of();
            }
            ByteArrayOutputStream joined = new ByteArrayOutputStream();
            Arrays.stream(partials.remove(checksum)).forEach(joined::writeBytes);
            byte[] value = Arrays.copyOf(joined.toByteArray(), total);
            CRC32 crc = new CRC32();
            crc.update(value);
            equal((int) crc.getValue(), checksum);
            byte[] id = Arrays.copyOfRange(request, 2, 18);
            byte[] batch = Violet.Wire.envelope(id, Violet.Wire.payload(0x29, null, value));
            sizes.add(batched(batch).size());
            return script.apply(batch);
        }
    }

    /** The script of a node that has batches, but no pieces. */
    private static List<byte[]> storingBatches(byte[] request) {
        if (command(request) == 0x2e) {
            return List.of(reply(request, 5, null, null));
        }
        return answerEach(request, one -> storing(one).get(0));
    }

    private static List<Integer> commands(Server server) {
        return List.copyOf(server.received).stream().map(VioletTest::command).collect(Collectors.toList());
    }

    private static Map<String, byte[]> fillers(int count, int bytes) {
        return numbers(count).stream().collect(Collectors.toMap(key -> key, key -> new byte[bytes]));
    }

    private static void requestPieces() throws Exception {
        // The first batch of 1,000-byte values is limited by 64 pieces, or by 32 KiB.
        for (Map.Entry<Integer, Integer> limit : Map.of(512, 23, 1_232, 30).entrySet()) {
            Joiner joiner = new Joiner(VioletTest::storingBatches);
            try (Server server = new Server(joiner);
                    Violet violet = new Violet(server.address(), patient().datagramBytes(limit.getKey()))) {
                // No greeting comes, so the client falls back to pieces and stays there.
                violet.set("k".repeat(250), filler(16_384));
                violet.batch(Violet.Operation.get("a"), Violet.Operation.set("b", filler(3_000)),
                    Violet.Operation.increment("c", 1), Violet.Operation.remove("d"));
                violet.setMany(fillers(32, 1_000), PATIENT);
                equal(joiner.sizes, List.of(1, 4, limit.getValue(), 32 - limit.getValue()));
                equal(server.received.stream().allMatch(datagram -> datagram.length + 17 + 49 <= limit.getKey()), true);
                server.received.clear();
                violet.put("plain", new byte[3_000]);
                violet.removeMany("a", "b");
                equal(commands(server), List.of(Violet.Protocol.PUT, Violet.Protocol.BATCH));
            }
        }
    }

    private static void lostPieces() throws Exception {
        Joiner joiner = new Joiner(VioletTest::storingBatches);
        AtomicInteger seen = new AtomicInteger();
        Set<Integer> lost = Set.of(1, 3);
        try (Server server = new Server(one -> lost.contains(seen.getAndIncrement()) ? List.of() : joiner.apply(one));
                Violet violet = new Violet(server.address(), patient().waits(SHORT, PATIENT).datagramBytes(1_232))) {
            violet.set("key", filler(3_000));
            equal(joiner.sizes, List.of(1));
        }
        try (Server server = new Server(one -> command(one) == 0x2e ? List.of() : storingBatches(one));
                Violet violet = new Violet(server.address(), new Violet.Options().datagramBytes(1_232))) {
            violet.setMany(fillers(4, 400), PATIENT);
            equal(commands(server).subList(0, 4), List.of(0x2e, 0x2e, 0x29, 0x29));
        }
    }

    private static void lostReplyPieces() throws Exception {
        AtomicInteger attempts = new AtomicInteger();
        Function<byte[], List<byte[]>> script = request -> {
            int attempt = attempts.incrementAndGet();
            byte[] whole = reply(request, 0, buffer(360).putLong(5).putLong(attempt).position(20).put(pattern(340))
                .array(), null);
            byte[] batch = ByteBuffer.wrap(request.clone()).position(4).put(bytes("Btch")).array();
            // Each attempt loses one of the two middle pieces.
            return IntStream.of(0, 100 + attempt % 2 * 100, 300).mapToObj(offset -> {
                int length = Math.min(100, whole.length - offset);
                ByteBuffer piece = buffer(11 + length).put((byte) 0x80).putShort((short) (8 + length)).putInt(attempt);
                piece.putShort((short) whole.length).putShort((short) offset).put(whole, offset, length);
                return reply(batch, 0, piece.array(), null);
            }).collect(Collectors.toList());
        };
        try (Server server = new Server(script);
                Violet violet = new Violet(server.address(), patient().waits(SHORT, PATIENT).datagramBytes(512))) {
            server.listener.close();
            equal(Arrays.equals(violet.getItem("key").get().value(), pattern(340)), true);
        }
    }

    private static void unansweredPieces() throws Exception {
        Iterator<Function<byte[], List<byte[]>>> answers = List.<Function<byte[], List<byte[]>>>of(
            batch -> List.of(reply(batch, 3, null, 1)), batch -> List.of(reply(batch, 0, new byte[3], null)),
            VioletTest::storingBatches).iterator();
        try (Server server = new Server(new Joiner(batch -> answers.next().apply(batch)));
                Violet violet = new Violet(server.address(), patient().datagramBytes(1_232))) {
            violet.set("key", filler(3_000));
            equal(commands(server), Collections.nCopies(9, 0x2e));
        }
    }

    private static void noPieces() throws Exception {
        try (Server server = new Server(VioletTest::storingBatches);
                Violet violet = new Violet(server.address(), patient().datagramBytes(1_232))) {
            violet.setMany(fillers(4, 400), PATIENT);
            Future<Long> token = violet.async().set("key", filler(3_000));
            try (Socket stream = greet(server, 0, 1 << 20)) {
                respond(stream, nextRequest(stream), 0);
                equal(token.get(), 5L);
            }
            equal(commands(server), List.of(0x2e, 0x2e, 0x29, 0x29));
        }
    }

    private static void executedPieces() throws Exception {
        List<byte[]> executed = new CopyOnWriteArrayList<>();
        Joiner silent = new Joiner(batch -> {
            executed.addAll(batched(batch));
            return List.of();
        });
        try (Server server = new Server(one -> executed.isEmpty() ? silent.apply(one) : storingBatches(one));
                Violet violet = new Violet(server.address(), patient().waits(SHORT, PATIENT).datagramBytes(1_232))) {
            violet.set("key", filler(3_000));
            equal(Arrays.equals(server.received.get(6), executed.get(0)), true);
        }
    }

    /** A client that behaves as it does off loopback, and waits for its streams to open. */
    private static Violet streaming(Server server, Duration... waits) {
        Violet violet = new Violet(server.address(), new Violet.Options().waits(waits).datagramBytes(1_232));
        violet.transports.openingMsMax = PATIENT.toMillis();
        return violet;
    }

    private static void longValues() throws Exception {
        try (Server server = new Server(VioletTest::storing); Violet violet = streaming(server, PATIENT)) {
            violet.async().set("long", filler(3_000));
            try (Socket writes = greet(server, 0, 1 << 20)) {
                respond(writes, nextRequest(writes), 0);
                violet.async().set("slow", filler(3_000));
                Future<?> read = violet.async().get("long");
                try (Socket reads = greet(server, 0, 1 << 20)) {
                    violet.async().getMany(numbers(513));
                    try (Socket bulk = greet(server, 0, 1 << 20)) {
                        for (int count = 0; count < 512; count++) {
                            nextRequest(bulk);
                        }
                        violet.async().get("short").get();
                        respond(reads, nextRequest(reads), 0);
                        read.get();
                        equal(List.of(bulk.getInputStream().available(), server.received.size()), List.of(0, 1));
                    }
                }
            }
        }
    }

    private static void movedReads() throws Exception {
        AtomicBoolean isLossy = new AtomicBoolean(true);
        Function<byte[], List<byte[]>> script = one -> List.of(!isLossy.get() ? reply(one, "plain") : reply(
            ByteBuffer.wrap(one.clone()).position(4).put(bytes("Btch")).array(), 0, unhex("80 0900 00*4 0010 00*3"), null));
        Duration[] waits = Collections.nCopies(200, Duration.ofMillis(100)).toArray(new Duration[0]);
        try (Server server = new Server(script); Violet violet = streaming(server, waits)) {
            Future<Optional<byte[]>> value = CompletableFuture.supplyAsync(() -> violet.get("key"));
            try (Socket stream = greet(server, 0, 1 << 20)) {
                ByteBuffer request = nextRequest(stream);
                isLossy.set(false);
                respond(stream, request, 5);
                equal(text(value.get()).get(), "plain");
            }
        }
    }

    private static void silentStreams() throws Exception {
        for (int bytes : new int[] {3_000, 30_000, 70_000}) {
            try (Server server = new Server(VioletTest::storing); Violet violet = streaming(server, SHORT, PATIENT)) {
                violet.async().set("key", filler(bytes));
                try (Socket silent = greet(server, 0, 1 << 20)) {
                    respond(silent, nextRequest(silent), 0);
                    Future<Long> token = violet.async().set("key", filler(bytes));
                    ByteBuffer first = nextRequest(silent);
                    try (Socket next = greet(server, 0, 1 << 20)) {
                        ByteBuffer copy = nextRequest(next);
                        equal(copy.getInt(16) < 5_000, true);
                        equal(Arrays.equals(copy.putInt(16, 0).array(), first.putInt(16, 0).array()), true);
                        // A reply on either stream counts.
                        respond(bytes == 30_000 ? silent : next, first, 0);
                        equal(List.of(token.get(), server.received.size(), bytesUntilClose(silent)), List.of(5L, 0, 0));
                    }
                }
                if (bytes == 3_000) {
                    Future<?> read = violet.async().get("key");
                    try (Socket fresh = greet(server, 0, 1 << 20)) {
                        nextRequest(fresh);
                        read.get();
                    }
                }
            }
        }
    }

    private static int bytesUntilClose(Socket stream) throws IOException {
        ByteArrayOutputStream rest = new ByteArrayOutputStream();
        try {
            stream.getInputStream().transferTo(rest);
        } catch (SocketException reset) {
            // The client has dropped what its kernel held.
        }
        return rest.size();
    }

    private static void slowUploads() throws Exception {
        try (Server server = new Server(VioletTest::storing); Violet violet = streaming(server, SHORT, PATIENT)) {
            Future<Long> slow = violet.async().set("slow", filler(3_000));
            try (Socket silent = greet(server, 0, 1 << 20)) {
                respond(silent, nextRequest(silent), 0x44);
                ByteBuffer upload = nextRequest(silent);
                Future<Long> other = violet.async().set("other", filler(2_000));
                try (Socket next = greet(server, 0, 1 << 20)) {
                    respond(next, nextRequest(next), 0);
                    other.get();
                    respond(silent, upload, 0);
                    equal(List.of(slow.get(), next.getInputStream().available()), List.of(5L, 0));
                }
            }
        }
    }

    private static void predictions() {
        Violet.Lengths lengths = new Violet.Lengths();
        lengths.onRead(0x10001, 10, false);
        lengths.onRead(0x10002, 4_000, true);
        equal(List.of(lengths.predict(0x10002), lengths.predict(0x10009)), List.of(4_000, 0));
        lengths.onRead(0x10003, 5_000, true);
        equal(List.of(lengths.predict(0x10001), lengths.predict(0x10009)), List.of(10, 5_000));
        lengths.onRead(0x10004, 10, false);
        IntStream.range(0, Violet.Lengths.KEYS_MAX).forEach(key -> lengths.record(0x20000 + key, 1 << 20));
        equal(List.of(lengths.predict(0x10002), lengths.predict(0x20002)), List.of(0, 0xffff));
    }

    private static void streamRetries() throws Exception {
        try (Server server = new Server(one -> List.of()); Violet violet = new Violet(server.address(), PATIENT)) {
            Future<Long> token = violet.async().set("key", filler(59_001));
            greet(server, 3, 0).close();
            ByteBuffer lost;
            try (Socket stream = greet(server, 0, 1 << 20)) {
                lost = nextRequest(stream);
            }
            try (Socket stream = greet(server, 0, 1 << 20)) {
                ByteBuffer retry = nextRequest(stream);
                equal(Arrays.equals(lost.array(), 0, 16, retry.array(), 0, 16) && retry.getInt(16) <= 5_000, true);
                // The first attempt may have executed, so there must be no later one.
                respond(stream, retry, 0x44);
                says(failure(Violet.TimedOutException.class, token), "may have been executed");

                token = violet.async().set("key", filler(59_001));
                respond(stream, nextRequest(stream), 0);
                token.get();
            }
            equal(server.received.size(), 0);
        }
        try (Server server = new Server(one -> List.of()); Violet violet = new Violet(server.address(), PATIENT)) {
            Future<Long> token = violet.async().set("key", filler(59_001));
            try (Socket stream = greet(server, 0, 1 << 20)) {
                respond(stream, nextRequest(stream), 0x44);
                equal(120_000 <= nextRequest(stream).getInt(16), true);
                stream.getOutputStream().write(buffer(4).putInt((1 << 20) + 38).array());
                says(failure(Violet.TimedOutException.class, token), "malformed reply");
            }
            equal(server.received.size(), 0);
        }
    }

    private static void pausedClocks() throws Exception {
        try (Server server = new Server(one -> List.of()); Violet violet = new Violet(server.address(), PATIENT)) {
            Future<Long> token = violet.async().set("key", filler(59_001));
            try (Socket old = greet(server, 0, 1 << 20)) {
                respond(old, nextRequest(old), 0);
                token.get();
                token = violet.async().set("key", filler(59_001));
                respond(old, nextRequest(old), 0x44);
                equal(bytesUntilClose(old), 0);
            }
            try (Socket renewed = greet(server, 0, 1 << 20)) {
                respond(renewed, nextRequest(renewed), 0);
                equal(token.get(), 5L);
            }
        }
    }

    private static void streamFailover() throws Exception {
        ExecutorService pool = Executors.newCachedThreadPool();
        try (Server one = new Server(request -> List.of()); Server two = new Server(request -> List.of());
                Violet violet = new Violet(List.of(one.address(), two.address()), SHORT, PATIENT)) {
            Future<Long> token = violet.async().set("key", filler(59_001));
            AtomicBoolean isFirst = new AtomicBoolean(true);
            CyclicBarrier bothAsked = new CyclicBarrier(2);
            Function<Server, Callable<Long>> node = server -> () -> {
                try (Socket stream = greet(server, 0, 1 << 20)) {
                    ByteBuffer request = nextRequest(stream);
                    boolean answers = isFirst.getAndSet(false);
                    bothAsked.await(10, TimeUnit.SECONDS);
                    if (answers) {
                        respond(stream, request, 0);
                    }
                    return token.get();
                }
            };
            for (Future<Long> seen : pool.invokeAll(List.of(node.apply(one), node.apply(two)))) {
                equal(seen.get(), 5L);
            }
        } finally {
            pool.shutdown();
        }
    }

    private static void streamLimits() throws Exception {
        try (Server server = new Server(VioletTest::storing);
                Violet violet = new Violet(server.address(), patient().datagramBytes(512))) {
            Future<?> tooLong = violet.async().batch(
                Violet.Operation.remove("other"), Violet.Operation.set("key", filler(59_001)));
            try (Socket stream = greet(server, 0, 59_000)) {
                says(failure(Violet.LengthException.class, tooLong), "at most 59000");
                Future<List<Long>> tokens = violet.async().setMany(
                    numbers(65).stream().collect(Collectors.toMap(key -> key, key -> new byte[16_385])), PATIENT);
                List<ByteBuffer> pipelined = new ArrayList<>();
                while (pipelined.size() < 64) {
                    pipelined.add(nextRequest(stream));
                }
                violet.async().remove("a round trip").get();
                equal(stream.getInputStream().available(), 0);
                for (ByteBuffer request : pipelined) {
                    respond(stream, request, 0);
                }
                respond(stream, nextRequest(stream), 0);
                equal(tokens.get(), Collections.nCopies(65, 5L));
                equal(server.received.size(), 1);
            }
        }
    }

    private static void earlyCloses() throws Exception {
        try (Server server = new Server(one -> List.of(reply(one, 7, null, null)));
                Violet violet = new Violet(server.address(), patient().waits(SHORT, PATIENT).datagramBytes(512))) {
            Future<Optional<Violet.Item>> item = violet.async().getItem("key");
            // The pauses outlast the wait for a stream, so the read tries a datagram in between.
            for (int count = 0; count < 4; count++) {
                server.listener.accept().close();
            }
            try (Socket stream = greet(server, 0, 1 << 20)) {
                respond(stream, nextRequest(stream), 0);
                equal(item.get().get().token(), 5L);
            }
        }
    }

    private static void abandonedRequests() throws Exception {
        try (Server server = new Server(VioletTest::storing); Violet violet = new Violet(server.address(), PATIENT)) {
            Future<?> cancelled = violet.async().setMany(fillers(8, 59_001), PATIENT);
            try (Socket stream = greet(server, 0, 1 << 20)) {
                ByteBuffer late = nextRequest(stream);
                for (int count = 1; count < 8; count++) {
                    nextRequest(stream);
                }
                cancelled.cancel(false);
                Future<Long> token = violet.async().set("key", filler(59_001));
                violet.async().remove("a round trip").thenCompose(done -> violet.async().remove("another")).get();
                equal(stream.getInputStream().available(), 0);
                respond(stream, late, 2);
                respond(stream, nextRequest(stream), 0);
                equal(token.get(), 5L);
            }
        }
    }

    private static void reconnects() throws Exception {
        ExecutorService pool = Executors.newCachedThreadPool();
        Function<byte[], List<byte[]>> tooLong = request -> List.of(reply(request, 7, null, null));
        try (Server one = new Server(tooLong); Server two = new Server(tooLong);
                Violet violet = new Violet(List.of(one.address(), two.address()), PATIENT)) {
            AtomicInteger asked = new AtomicInteger();
            List.of(one, two).forEach(server -> pool.submit(() -> {
                ByteBuffer request;
                try (Socket closed = greet(server, 0, 1 << 20)) {
                    asked.incrementAndGet();
                    request = nextRequest(closed);
                }
                try (Socket stream = greet(server, 0, 1 << 20)) {
                    nextRequest(stream);
                    respond(stream, request, 0);
                }
                return null;
            }));
            equal(List.of(violet.getItem("key").get().token(), asked.get()), List.of(5L, 1));
        } finally {
            pool.shutdown();
        }
    }

    private static void noStreams() throws Exception {
        try (Server server = new Server(VioletTest::storing);
                Violet violet = new Violet(server.address(), patient().datagramBytes(512))) {
            Future<?> large = violet.async().setMany(Map.of("a", "", "b", new byte[59_001]), PATIENT);
            try (Socket foreign = server.listener.accept()) {
                foreign.getInputStream().readNBytes(4);
                foreign.getOutputStream().write(new byte[25]);
            }
            says(failure(Violet.VioletException.class, large), "need a stream");
            equal(server.received.size(), 0);
            // Now no greeting comes.
            violet.set("key", filler(59_000));
            equal(server.received.size(), 1);
        }
        try (Server server = new Server(one -> List.of(reply(one, 7, null, null)));
                Violet violet = new Violet(server.address(), patient().datagramBytes(512))) {
            server.listener.close();
            says(fails(Violet.RefusedException.class, () -> violet.get("key")), "no TCP stream");
            // The first has a limited-read ID.
            equal(server.received.stream().map(one -> command(one) + " " + id(one).startsWith("[-11, 86, 82, 101"))
                .collect(Collectors.toList()), List.of("43 true", "43 false"));
        }
    }

    private static void scans() throws Exception {
        // By the end of the request: its cursor, the prefix "p" and the page size.
        Map<Integer, String> pages = Map.of(0, "0101 0161 0162", 1, "0102", 2, "00 0163");
        try (Server server = new Server(one -> List.of(reply(one, 0, unhex(pages.get(+one[one.length - 15])), null)));
                Violet violet = new Violet(server.address(), PATIENT)) {
            ByteArrayOutputStream keys = new ByteArrayOutputStream();
            violet.scan("p").forEach(keys::writeBytes);
            equal(keys.toString(), "abc");
            Violet.Async async = violet.async();
            Violet.Page last = async.scan("p").thenCompose(async::nextPage).thenCompose(async::nextPage).get();
            equal(List.of(last.keys().size(), last.hasNext()), List.of(1, false));
            fails(Violet.LengthException.class, () -> violet.scan(new byte[251]));
        }
        // Only a page of 12,288 bytes or less arrives. Its size takes two bytes.
        try (Server server = new Server(one ->
                    one[one.length - 12] == 4 << 3 ? List.of(reply(one, 0, unhex("00 0161"), null)) : List.of());
                Violet violet = new Violet(server.address())) {
            equal(new String(violet.scan("p").iterator().next()), "a");
        }
        Map<Integer, String> causes = Map.of(0, "malformed", 5, "support scan", 0x42, "scan=on", 0x43, "completed");
        for (Map.Entry<Integer, String> cause : causes.entrySet()) {
            try (Server server = new Server(request -> List.of(reply(request, cause.getKey(), null, null)));
                    Violet violet = new Violet(server.address(), PATIENT)) {
                says(fails(Violet.VioletException.class, () -> violet.scan("").iterator().next()), cause.getValue());
            }
        }
    }

    private static void scanReports() throws Exception {
        Map<Integer, String> pages = Map.of(0, "0101 0161 000100 03683a31", 1, "0102", 2, "00 000101 03683a32");
        try (Server server = new Server(one -> List.of(reply(one, 0, unhex(pages.get(+one[one.length - 15])), null)));
                Violet violet = new Violet(server.address(), PATIENT)) {
            var scan = violet.scanPages("p").iterator();
            Violet.Page first = scan.next();
            equal(List.of(first.keys().size(), first.unreachable().get()), List.of(1, List.of("h:1")));
            equal(scan.next().unreachable().isPresent(), false);
            Violet.RefusedException refused = fails(Violet.RefusedException.class, scan::next);
            equal(refused.code(), Violet.Status.SCAN_INCOMPLETE);
            says(refused, "h:2");
        }
    }

    // Threads and futures

    private static void interruptions() throws Exception {
        for (int bytes : new int[] {1, 1 << 20}) {
            for (boolean isClosing : new boolean[] {false, true}) {
                try (Server server = new Server(one -> List.of())) {
                    interruption(server, bytes, isClosing);
                }
            }
        }
    }

    private static void interruption(Server server, int bytes, boolean isClosing) throws Exception {
        Violet violet = new Violet(server.address(), PATIENT);
        Class<? extends Exception> kind = isClosing ? IllegalStateException.class : Violet.InterruptedCallException.class;
        FutureTask<Boolean> keptStatus = new FutureTask<>(() -> {
            fails(kind, () -> violet.set("key", filler(bytes)));
            return Thread.interrupted();
        });
        Thread caller = new Thread(keptStatus);
        caller.start();
        try (Socket stream = bytes == 1 ? null : greet(server, 0, bytes)) {
            eventually(() -> 0 < (stream == null ? server.received.size() : stream.getInputStream().available()));
            Future<?> future = violet.async().get("key");
            Runnable stop = isClosing ? violet::close : caller::interrupt;
            stop.run();
            equal(keptStatus.get(10, TimeUnit.SECONDS), !isClosing);
            violet.close();
            says(failure(IllegalStateException.class, future), "closed");
            says(failure(IllegalStateException.class, violet.async().get("key")), "closed");
        }
    }

    private static void cancellation() throws Exception {
        try (Server server = new Server(
            one -> isItemGet(one) ? List.of(reply(one, "")) : List.of());
                Violet violet = new Violet(server.address(), PATIENT)) {
            Violet.Async async = violet.async();
            Future<?> stuck = async.remove("key");
            eventually(() -> !server.received.isEmpty());
            async.put("key", new byte[0]).cancel(false);
            CompletableFuture<Void> isBlocking = new CompletableFuture<>();
            Semaphore gate = new Semaphore(0);
            async.get("key").thenRun(() -> {
                isBlocking.complete(null);
                gate.acquireUninterruptibly();
            });
            stuck.cancel(false);
            isBlocking.get(10, TimeUnit.SECONDS);
            async.get("key").get(10, TimeUnit.SECONDS);
            gate.release();
            equal(server.received.stream().map(one -> isItemGet(one)).collect(Collectors.toList()),
                List.of(false, true, true));
        }
    }

    private static void classLoaders() throws Exception {
        ClassLoader own = Thread.currentThread().getContextClassLoader();
        Semaphore gate = new Semaphore(0);
        try (Server server = new Server(one -> {
            gate.acquireUninterruptibly();
            return List.of(reply(one, ""));
        }); Violet violet = new Violet(server.address(), PATIENT)) {
            for (boolean succeeds : List.of(true, true, false)) {
                ClassLoader application = new ClassLoader() { };
                Thread.currentThread().setContextClassLoader(application);
                Future<ClassLoader> seen =
                    violet.async().get("key").handle((value, error) -> Thread.currentThread().getContextClassLoader());
                Thread.currentThread().setContextClassLoader(own);
                Test end = succeeds ? gate::release : violet::close;
                end.run();
                equal(seen.get(), application);
            }
            gate.release();
        }
    }

    private static void bursts() throws Exception {
        ExecutorService pool = Executors.newCachedThreadPool();
        try (Server server = new Server(one -> List.of()); Violet violet = new Violet(server.address(), PATIENT)) {
            AtomicInteger streams = new AtomicInteger();
            pool.submit(() -> {
                while (true) {
                    Socket stream = greet(server, 0, 1 << 20);
                    streams.incrementAndGet();
                    pool.submit(() -> {
                        try (stream) {
                            while (true) {
                                respond(stream, nextRequest(stream), 0);
                            }
                        }
                    });
                }
            });
            violet.batchesFromMs.set(Long.MAX_VALUE);
            List<Future<Long>> tokens = new ArrayList<>();
            numbers(40).forEach(key -> tokens.add(pool.submit(() -> violet.getItem(key).get().token())));
            eventually(() -> 16 <= server.received.size());
            equal(violet.engines.size() <= 8 + 1, true);
            for (int place = 0; place < 40; place++) {
                int answered = place;
                eventually(() -> answered < server.received.size());
                byte[] reply = reply(server.received.get(place), 7, null, null);
                server.socket.send(new DatagramPacket(reply, reply.length, server.senders.get(place)));
            }
            for (Future<Long> token : tokens) {
                equal(token.get(), 5L);
            }
            equal(List.of(streams.get() == 1, violet.engines.size() <= 8 + 1), List.of(true, true));
        } finally {
            pool.shutdown();
        }
    }

    private static void interruptedStream() throws Exception {
        ExecutorService callers = Executors.newCachedThreadPool();
        try (Server server = new Server(one -> List.of()); Violet violet = new Violet(server.address(), PATIENT)) {
            server.listener.setReceiveBufferSize(1 << 16);
            Future<Long> before = callers.submit(() -> violet.set("before", filler(59_001)));
            try (Socket stream = greet(server, 0, 1 << 20)) {
                ByteBuffer first = nextRequest(stream);
                Future<?> interrupted = callers.submit(() -> violet.set("key", filler(1 << 20)));
                eventually(() -> 0 < stream.getInputStream().available());
                Future<Long> behind = callers.submit(() -> violet.set("behind", filler(59_001)));
                interrupted.cancel(true);
                try (Socket next = greet(server, 0, 1 << 20)) {
                    respond(next, nextRequest(next), 0);
                    respond(stream, first, 0);
                    equal(List.of(before.get(), behind.get(), bytesUntilClose(stream) < 1 << 20), List.of(5L, 5L, true));
                    equal(violet.router.isSuspect(serverOf(server)), false);
                }
            }
        } finally {
            callers.shutdown();
        }
    }

    private static void drainingStreams() throws Exception {
        try (Server server = new Server(one -> List.of()); Violet violet = new Violet(server.address(), PATIENT)) {
            server.listener.setReceiveBufferSize(1 << 16);
            List<Socket> streams = new ArrayList<>();
            List<Future<Long>> tokens = new ArrayList<>();
            for (String key : numbers(8 + 1)) {
                tokens.add(violet.async().set(key, filler(59_001)));
                Socket stream = greet(server, 0, 1 << 20);
                streams.add(stream);
                nextRequest(stream);
                Future<?> upload = violet.async().set("upload", filler(1 << 20));
                stream.getInputStream().read();
                upload.cancel(false);
            }
            bytesUntilClose(streams.get(0));
            try (Socket next = greet(server, 0, 1 << 20)) {
                respond(next, nextRequest(next), 0);
                equal(tokens.get(0).get(), 5L);
            }
            for (Socket stream : streams) {
                stream.close();
            }
        }
    }

    private static void unsentWrites() throws Exception {
        for (String key : List.of("another key", "key")) {
            Semaphore hellos = new Semaphore(0);
            Function<byte[], List<byte[]>> script = one -> {
                hellos.acquireUninterruptibly();
                return storingBatches(one);
            };
            try (Server server = new Server(script); Violet violet = new Violet(server.address(), keyed())) {
                Future<?> kept;
                Future<?> cancelled;
                // The I/O thread takes both calls at once.
                synchronized ((Object) violet.async().loop) {
                    kept = violet.async().put("key", bytes("kept"));
                    cancelled = violet.async().put(key, bytes("cancelled"));
                }
                eventually(() -> !server.received.isEmpty());
                cancelled.cancel(false);
                hellos.release(100);
                kept.get();
                String sent = List.copyOf(server.received).stream()
                    .map(one -> new String(one, StandardCharsets.ISO_8859_1)).collect(Collectors.joining());
                equal(List.of(sent.contains("kept"), sent.contains("cancelled")), List.of(true, false));
            }
        }
    }

    private static void retiredWrites() throws Exception {
        try (Server server = new Server(VioletTest::storing); Violet violet = new Violet(server.address(), PATIENT)) {
            CompletableFuture<Long> write = violet.async().set("key", filler(59_001));
            try (Socket stream = greet(server, 0, 1 << 20)) {
                byte[] id = nextRequest(stream).array();
                violet.remove("other");
                Future<?> callback = write.handle((token, error) -> violet.remove("key") && violet.async().remove("key").join());
                write.orTimeout(0, TimeUnit.SECONDS);
                callback.get(10, TimeUnit.SECONDS);
                equal(server.received.stream().allMatch(one -> Arrays.equals(one, 2, 12, id, 0, 10)), true);
                equal(server.received.stream().map(one -> +one[17]).collect(Collectors.toList()), List.of(1, 0, 0));
                // Strict mode ignores a session below number 16.
                equal(server.received.stream().map(one -> +one[15]).collect(Collectors.toList()), List.of(1, 16, 17));
            }
        }
        try (Server server = new Server(one -> List.of());
                Violet violet = new Violet(server.address(), patient().deadline(SHORT))) {
            for (int sequence : new int[] {16, 17}) {
                fails(Violet.TimedOutException.class, () -> violet.remove("key"));
                equal(violet.session.sequence, sequence);
            }
        }
    }

    private static void virtualThreads() throws Exception {
        if (Runtime.version().feature() < 21) {
            return;
        }
        var pool = (ExecutorService) Executors.class.getMethod("newVirtualThreadPerTaskExecutor").invoke(null);
        try (Server server = new Server(VioletTest::storingBatches); Violet violet = new Violet(server.address(), PATIENT)) {
            for (Future<?> read : pool.invokeAll(Collections.<Callable<Object>>nCopies(1_000, () -> violet.get("key")))) {
                read.get();
            }
            equal(violet.engines.size(), 1);
        }
    }

    private static void crowds() throws Exception {
        try (Server server = new Server(VioletTest::storing); Violet violet = new Violet(server.address(), PATIENT)) {
            List<Thread> uploaders = new ArrayList<>();
            for (String key : numbers(80)) {
                uploaders.add(new Thread(new FutureTask<>(() -> violet.set(key, filler(59_001)))));
            }
            uploaders.forEach(Thread::start);
            eventually(() -> uploaders.stream().allMatch(thread -> thread.getState() == Thread.State.WAITING));
            violet.get("key");
            equal(violet.engines.size(), 1);
        }
    }

    private static void stacks() throws Exception {
        try (Server server = new Server(one -> List.of());
                Violet violet = new Violet(server.address(), patient().deadline(SHORT))) {
            Throwable error = fails(Violet.TimedOutException.class, () -> violet.set("key", filler(59_001)));
            equal(Arrays.toString(error.getStackTrace()).contains("VioletTest.stacks"), true);
        }
    }

    private static void fullWindows() throws Exception {
        try (Server server = new Server(one -> isItemGet(one) ? storing(one) : List.of());
                Violet violet = new Violet(server.address(), PATIENT)) {
            violet.async().getMany(numbers(2_000));
            numbers(2_000).forEach(key -> violet.async().remove("slow " + key));
            violet.async().get("key").get(10, TimeUnit.SECONDS);
        }
    }

    private static void merges() throws Exception {
        try (Server server = new Server(one -> List.of(reply(one, 0, unhex("05 00*19 3130"), null)));
                Violet violet = new Violet(server.address(), PATIENT)) {
            var read = Violet.Operation.get("k");
            Violet.Results counts = violet.async().batch(Violet.Operation.increment("k", 1, 7, PATIENT), read,
                Violet.Operation.increment("k", 3, 0, PATIENT)).get();
            equal(List.of(counts.get(0), text(counts.get(read)).get(), counts.get(2)), List.of(7L, "7", 10L));
            // The step and the initial value.
            equal(ByteBuffer.wrap(server.received.get(0), 24 + 23, 16), ByteBuffer.wrap(unhex("04 00*7 0a 00*7")));
            var set = Violet.Operation.set("k", Violet.Value.of("old"));
            Violet.Results sets = violet.async().batch(set, read, Violet.Operation.set("k", filler(1))).get();
            equal(List.of(sets.get(set) == 5, text(sets.get(read)).get(), sets.get(2)), List.of(false, "old", 5L));
            equal(server.received.size(), 2);
            violet.async().batch(Collections.nCopies(1_025, set)).get();
            equal(server.received.size(), 2 + 2);
            var down = Violet.Operation.decrement("k", 1);
            violet.async().batch(set, Violet.Operation.cas("k", filler(1), 9), set, Violet.Operation.getItem("k"), set,
                Violet.Operation.set("k", filler(10_001)), down, down, Violet.Operation.increment("k", 1),
                Violet.Operation.increment("k", 1, 0, Violet.NO_EXPIRY)).get();
            equal(server.received.size(), 2 + 2 + 10);
        }
    }

    private static void failedMerges() throws Exception {
        for (int status : new int[] {Violet.Status.OUT_OF_SPACE, Violet.Status.INTERNAL_FAILURE}) {
            try (Server server = new Server(
                one -> isItemGet(one) ? List.of(reply(one, "old")) : List.of());
                    Violet violet = new Violet(server.address(), PATIENT)) {
                Future<?> blocker = violet.async().remove("key");
                Future<?> head = violet.async().put("key", bytes("one"));
                Future<Optional<byte[]>> read = violet.async().get("key");
                Future<?> last = violet.async().put("key", bytes("two"));
                eventually(() -> server.received.size() == 1);
                blocker.cancel(false);
                eventually(() -> server.received.size() == 2);
                head.cancel(false);
                violet.async().get("a round trip").get();
                byte[] reply = reply(server.received.get(1), status, null, null);
                server.socket.send(new DatagramPacket(reply, reply.length, server.senders.get(1)));
                equal(failure(Violet.RefusedException.class, last).code(), status);
                if (status == Violet.Status.OUT_OF_SPACE) {
                    equal(text(read.get()).get(), "old");
                } else {
                    says(failure(Violet.TimedOutException.class, read), "earlier write");
                }
            }
        }
    }

    private static void hotKeys() throws Exception {
        try (Server server = new Server(one -> List.of()); Violet violet = new Violet(server.address(), PATIENT)) {
            violet.async().removeMany(Collections.nCopies(Violet.Async.QUEUED_OPERATIONS_MAX, "hot"));
            eventually(() -> !server.received.isEmpty());
            failure(Violet.QueueFullException.class, violet.async().get("hot"));
            equal(violet.async().getMany(numbers(Violet.Async.QUEUED_OPERATIONS_MAX - 1)).isDone(), false);
            failure(Violet.QueueFullException.class, violet.async().get("cold"));
        }
    }

    private static void queueLimits() throws Exception {
        try (Server server = new Server(one -> List.of()); Violet violet = new Violet(server.address(), PATIENT);
                Violet other = new Violet(server.address(), PATIENT);
                Violet limited = new Violet(server.address(), patient().deadline(SHORT))) {
            Future<?> many = violet.async().getMany(numbers(Violet.Async.QUEUED_OPERATIONS_MAX - 1));
            equal(violet.async().get("last").isDone(), false);
            says(failure(Violet.QueueFullException.class, violet.async().get("key")), "16384 operations");
            many.cancel(false);
            eventually(() -> !violet.async().get("key").isDone());
            other.async().batch(Collections.nCopies(63, Violet.Operation.set("key", filler(1 << 20))));
            says(failure(Violet.QueueFullException.class, other.async().set("key", filler(1 << 20))), "63 operations");
            says(failure(Violet.TimedOutException.class, limited.async().get("key")), "deadline of 20 ms");
        }
    }

    // A real cluster

    private static void cluster(String servers) throws Exception {
        // Many times as patient as usual: on a busy machine nodes stand aside.
        Duration[] waits = new Duration[12];
        Arrays.fill(waits, Duration.ofSeconds(5));
        waits[0] = Duration.ofMillis(150);
        waits[1] = Duration.ofMillis(450);
        Path key = Path.of(servers).resolveSibling("client.key");
        Violet.Options options = new Violet.Options().waits(waits);
        if (Files.exists(key)) {
            try (Violet keyless = new Violet(servers, options);
                    Violet wrong = new Violet(servers, options.clientKey(new byte[16]))) {
                says(fails(Violet.RefusedException.class, () -> keyless.put("k", "")), "client key is required");
                says(fails(Violet.SomeFailedException.class, () -> wrong.getMany("a", "b")), "wrong client key");
            }
            options.clientKeyFile(key);
        }
        try (Violet violet = new Violet(servers, options);
                Violet limited = new Violet(servers, options.datagramBytes(1_232))) {
            sizes(violet);
            sizes(limited);
            mixed(limited);
            commandLine(violet, key);
            values(violet);
            many(violet);
            items(violet, "item", "");
            items(violet, "n".repeat(250), "v".repeat(59_000));
            counters(violet);
            siblings(violet);
            death(violet, Path.of(servers).resolveSibling("pids.txt"));
        }
    }

    private static void commandLine(Violet violet, Path key) throws Exception {
        violet.put("from a shell", "value");
        ProcessBuilder command = new ProcessBuilder(Path.of(System.getProperty("java.home"), "bin", "java").toString(),
            "-cp", System.getProperty("java.class.path"), "Violet", "get", "from a shell");
        command.environment().put("VIOLET_CLIENT_KEY_FILE", Files.exists(key) ? key.toString() : "");
        Process process = command.redirectError(ProcessBuilder.Redirect.INHERIT).start();
        equal(new String(process.getInputStream().readAllBytes(), StandardCharsets.UTF_8), "value");
        equal(process.waitFor(), 0);
    }

    private static void values(Violet violet) {
        byte[] all = new byte[10_000];
        for (int place = 0; place < all.length; place++) {
            all[place] = (byte) place;
        }
        for (byte[] key : List.of(bytes("k"), bytes("schl\u00fcssel \u9375"), new byte[] {0, -1, 10}, new byte[32])) {
            for (byte[] value : List.of(bytes("text"), new byte[0], all)) {
                violet.put(key, value);
                equal(Arrays.equals(violet.get(key).get(), value), true);
            }
            equal(List.of(violet.remove(key), violet.remove(key)), List.of(true, false));
            equal(violet.get(key), Optional.empty());
        }
        violet.put("schl\u00fcssel \u9375", "w\u00e9rt");
        equal(text(violet.get(bytes("schl\u00fcssel \u9375"))).get(), "w\u00e9rt");
    }

    private static void many(Violet violet) {
        Map<String, byte[]> values = new LinkedHashMap<>();
        for (int number = 0; number < 1000; number++) {
            values.put("many " + number, new byte[number * 9]);
        }
        violet.putMany(values);
        String[] keys = values.keySet().toArray(new String[0]);
        List<Optional<byte[]>> found = violet.getMany(keys);
        for (int number = 0; number < 1000; number++) {
            equal(found.get(number).get().length, number * 9);
        }
        equal(violet.removeMany("many 1", "none", "many 1"), List.of(true, false, false));
    }

    private static void items(Violet violet, String key, String text) {
        Violet.Value other = Violet.Value.of("other");
        equal(violet.getItem(key), Optional.empty());
        equal(List.of(violet.replace(key, other), violet.touch(key, PATIENT)), List.of(OptionalLong.empty(), false));
        long first = violet.add(key, Violet.Value.of(text).flags(-1)).getAsLong();
        equal(violet.add(key, other), OptionalLong.empty());
        equal(parts(violet.getItem(key).get()), List.of(text, -1, first, Optional.empty()));
        long second = violet.compareAndSet(key, other.ttl(Duration.ofMinutes(90)), first).getAsLong();
        equal(violet.compareAndSet(key, other, first), OptionalLong.empty());
        equal(violet.removeItem(key, first), false);
        equal(violet.getItem(key).get().ttl().get().toHours(), 1L);
        equal(violet.touch(key, Violet.NO_EXPIRY), true);
        equal(parts(violet.getItem(key).get()), List.of("other", 0, second, Optional.empty()));
        equal(violet.removeItem(key, violet.replace(key, other).getAsLong()), true);
        equal(violet.removeItem(key), false);
    }

    private static void sizes(Violet violet) {
        Map<String, byte[]> values = new LinkedHashMap<>();
        for (int bytes : new int[] {0, 1_200, 10_001, 15_001, 59_000, 59_001, 1 << 20}) {
            values.put("size " + bytes, pattern(bytes));
            values.put("long".repeat(9) + bytes, pattern(bytes));
        }
        violet.setMany(values, Duration.ofHours(1));
        Iterator<Optional<byte[]>> found = violet.getMany(values.keySet()).iterator();
        values.forEach((key, value) -> {
            equal(Arrays.equals(found.next().get(), value), true);
            equal(Arrays.equals(violet.async().get(key).join().get(), value), true);
        });
        equal(violet.removeMany(values.keySet()), Collections.nCopies(values.size(), true));
    }

    private static void mixed(Violet violet) {
        long token = violet.set("mixed", filler(1));
        List<Violet.Operation<Violet.CasResult>> swaps = new ArrayList<>();
        IntStream.of(70_000, 1, 2_000).forEach(bytes -> swaps.add(Violet.Operation.cas("mixed", filler(bytes), token)));
        Violet.Operation<Optional<byte[]>> read = Violet.Operation.get("mixed");
        Violet.Results results = violet.batch(swaps.get(0), swaps.get(1), Violet.Operation.increment("mixed", 1), read,
            Violet.Operation.remove("mixed"), swaps.get(2));
        equal(swaps.stream().map(swap -> results.get(swap).outcome().name()).collect(Collectors.joining(" ")),
            "STORED CHANGED MISSING");
        says(results.error(2).get(), "not a number");
        equal(List.of(results.get(read).get().length, results.get(4)), List.of(70_000, true));
        List<CompletableFuture<Long>> counts = IntStream.range(0, 500)
            .mapToObj(call -> violet.async().increment("ordered " + call % 50, 1, 0, Violet.NO_EXPIRY))
            .collect(Collectors.toList());
        IntStream.range(0, 500).forEach(call -> equal(counts.get(call).join(), call / 50L));
    }

    private static void counters(Violet violet) {
        equal(violet.increment("count", 1), OptionalLong.empty());
        equal(violet.increment("count", 2, 5, Duration.ofHours(1)), 5L);
        equal(violet.increment("count", 2, 5, Violet.NO_EXPIRY), 7L);
        equal(violet.decrement("count", 9), OptionalLong.of(0));
        equal(violet.getItem("count").get().ttl().isPresent(), true);
        // A short key is the same for items and for put and get.
        violet.put("count", "18446744073709551614");
        equal(violet.increment("count", 1), OptionalLong.of(-1));
        violet.set("count", Violet.Value.of("text"));
        equal(text(violet.get("count")).get(), "text");
        equal(fails(Violet.RefusedException.class, () -> violet.increment("count", 1)).code(), Violet.Status.CONFLICT);
    }

    private static void siblings(Violet violet) {
        equal(violet.getSiblings("cart").values(), List.of());
        violet.putWithContext("cart", bytes("bread"), new byte[0]);
        violet.putWithContext("cart", new byte[0], new byte[0]);
        Violet.Siblings both = violet.getSiblings("cart");
        equal(Set.of(both.values().get(0).length, both.values().get(1).length), Set.of(0, 5));
        equal(violet.get("cart").get().length, both.values().get(0).length);
        violet.putWithContext("cart", bytes("merged"), both.context());
        List<byte[]> merged = violet.getSiblings("cart").values();
        equal(List.of(merged.size(), new String(merged.get(0), StandardCharsets.UTF_8)), List.of(1, "merged"));
    }

    private static void death(Violet violet, Path pids) throws Exception {
        CyclicBarrier atWork = new CyclicBarrier(5);
        ExecutorService pool = Executors.newFixedThreadPool(4);
        List<Future<?>> workers = new ArrayList<>();
        for (int thread = 0; thread < 4; thread++) {
            String name = thread + " ";
            workers.add(pool.submit(() -> {
                for (int number = 0; number < 600; number++) {
                    if (number == 100) {
                        // All threads are at work when the node dies.
                        atWork.await();
                    }
                    violet.put(name + number % 50, "value " + number);
                    equal(text(violet.get(name + number % 50)).get(), "value " + number);
                }
                return null;
            }));
        }
        pool.shutdown();
        atWork.await();
        long pid = Long.parseLong(Files.readAllLines(pids).get(0).strip());
        equal(ProcessHandle.of(pid).get().destroyForcibly(), true);
        for (Future<?> worker : workers) {
            worker.get();
        }
        equal(violet.getMany("3 49", "none").get(0).map(String::new).get(), "value 599");
    }
}
