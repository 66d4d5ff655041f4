// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import static violet.client.Violet.ITEM_VALUE_BYTES_MAX;

import java.io.IOException;
import java.net.ProtocolException;
import java.nio.ByteBuffer;
import java.nio.channels.SelectionKey;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import violet.client.Violet.LengthException;
import violet.client.Violet.RefusedException;
import violet.client.Violet.Status;
import violet.client.Violet.TimedOutException;
import violet.client.Violet.VioletException;

/**
 * Sends an engine's long values over TCP, with one stream per lane. The requests of a stalled stream move to
 * another server, but the stream stays open, so a late greeting or reply still counts. It also outlives its calls.
 *
 * <p>A stream drains if it holds unwritten bytes of an abandoned write, or after reuse is silent or rejects a timely
 * request as too late: a new connection takes its lane, and it is only read for the replies that it owes.
 */
final class Streams {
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
