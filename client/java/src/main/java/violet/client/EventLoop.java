// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import static violet.client.Violet.closed;

import java.io.IOException;
import java.nio.channels.Selector;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.HashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Function;
import java.util.function.Supplier;
import violet.client.Violet.Async;
import violet.client.Violet.InterruptedCallException;
import violet.client.Violet.Operation;
import violet.client.Violet.QueueFullException;
import violet.client.Violet.Results;
import violet.client.Violet.VioletException;

/**
 * Drives one engine for all futures, or for many blocking calls. Its thread starts on demand, and runs no user code
 * except log handlers. New calls wait here, in order, for an expired lookup or for the probes of an outage.
 */
final class EventLoop implements Runnable {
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
