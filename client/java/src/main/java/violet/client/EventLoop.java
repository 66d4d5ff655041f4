// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import static violet.client.Violet.closed;

import java.io.IOException;
import java.nio.channels.Selector;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.function.Function;
import violet.client.Violet.Async;
import violet.client.Violet.InterruptedCallException;
import violet.client.Violet.Operation;
import violet.client.Violet.QueueFullException;
import violet.client.Violet.Results;
import violet.client.Violet.VioletException;

/**
 * Drives one engine for all futures, or for the streams of many blocking calls. Its thread starts on demand, and
 * never runs user code.
 */
final class EventLoop implements Runnable {
    /** The thread ends after this long without calls or streams, so an unclosed client can be garbage collected. */
    private static final long IDLE_MS_MAX = 5_000;

    private final Violet client;
    // This object's monitor guards the rest.
    private final List<Call> submitted = new ArrayList<>();
    private final List<Call> cancelled = new ArrayList<>();
    /** Null while no thread runs. */
    volatile Engine engine;
    private int queuedOperations;
    private long queuedBytes;

    EventLoop(Violet client) {
        this.client = client;
    }

    <T> CompletableFuture<T> submit(List<? extends Operation<?>> operations, Function<Results, T> conclude) {
        Call call = new Call(operations);
        if (operations.isEmpty()) {
            return CompletableFuture.completedFuture(conclude.apply(new Results(operations, call)));
        }
        long bytes = call.requests.stream().mapToLong(request -> request.command.bytes()).sum();
        CompletableFuture<T> future = new CompletableFuture<>();
        call.hasFuture = true;
        call.onDone = () -> Completions.POOL.execute(() -> {
            dequeue(call, bytes);
            try {
                future.complete(conclude.apply(new Results(operations, call)));
            } catch (RuntimeException | Error error) {
                future.completeExceptionally(error);
            }
        });
        // This covers cancel, orTimeout and any other completion from outside.
        future.whenComplete((result, error) -> cancel(call));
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
        try {
            post(call).wakeup();
            if (client.deadlineMs != Clock.NEVER
                    && !done.await(client.deadlineMs - (Clock.nowMs() - startMs), TimeUnit.MILLISECONDS)) {
                cancel(call);
            }
            done.await();
        } catch (InterruptedException interrupted) {
            cancel(call);
            Thread.currentThread().interrupt();
            throw new InterruptedCallException();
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

    private synchronized void cancel(Call call) {
        if (call.onDone != null && engine != null) {
            cancelled.add(call);
            engine.selector.wakeup();
        }
    }

    @Override
    public void run() {
        try {
            long stopAtMs = Clock.NEVER;
            while (takeCalls(stopAtMs)) {
                stopAtMs = engine.isIdle() ? stopAtMs : Clock.NEVER;
                engine.advance();
                stopAtMs = engine.isIdle() ? Math.min(stopAtMs, Clock.nowMs() + IDLE_MS_MAX) : Clock.NEVER;
                // The engine's own polling may have consumed a wakeup.
                engine.await(hasWork() ? 0 : stopAtMs);
            }
        } catch (IOException | RuntimeException | Error error) {
            failAll(new VioletException("the I/O thread failed: " + error, error));
        }
    }

    private synchronized boolean hasWork() {
        return client.isClosed || !submitted.isEmpty() || !cancelled.isEmpty();
    }

    /** Passes new calls and cancellations to the engine. Returns false if the loop has stopped instead. */
    private synchronized boolean takeCalls(long stopAtMs) {
        if (client.isClosed || Thread.interrupted()) {
            failAll(client.isClosed ? closed() : new InterruptedCallException());
            return false;
        }
        if (submitted.isEmpty() && stopAtMs <= Clock.nowMs()) {
            stop();
            return false;
        }
        for (Call call : submitted) {
            engine.submit(call);
        }
        submitted.clear();
        for (Call call : cancelled) {
            engine.abandon(call);
        }
        cancelled.clear();
        return true;
    }

    private synchronized void failAll(RuntimeException failure) {
        Set<Call> calls = new LinkedHashSet<>(engine.calls);
        calls.addAll(submitted);
        stop();
        for (Call call : calls) {
            call.failure = failure;
            call.onDone.run();
        }
    }
}
