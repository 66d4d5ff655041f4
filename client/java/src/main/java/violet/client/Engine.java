// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import static violet.client.Violet.CLEANER;
import static violet.client.Violet.RANDOM;

import java.io.IOException;
import java.lang.ref.Cleaner;
import java.net.InetSocketAddress;
import java.net.SocketAddress;
import java.nio.ByteBuffer;
import java.nio.channels.DatagramChannel;
import java.nio.channels.SelectionKey;
import java.nio.channels.Selector;
import java.util.ArrayList;
import java.util.EnumMap;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.SplittableRandom;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.Collectors;
import javax.crypto.Mac;
import violet.client.Violet.Item;
import violet.client.Violet.OverloadedException;
import violet.client.Violet.Status;
import violet.client.Violet.TimedOutException;
import violet.client.Violet.VioletException;

/**
 * Runs calls on non-blocking sockets. One thread drives it at a time, by alternating {@link #advance} and
 * {@link #await}: the caller of a blocking method, or an {@link EventLoop}.
 *
 * <p>A request waits for earlier ones on its key, then for admission, and then belongs to {@link Datagrams} or
 * {@link Streams}. Replies are matched by the request's own ID, so a late one still counts.
 */
final class Engine {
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
