// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import java.lang.invoke.MethodHandle;
import java.lang.invoke.MethodHandles;
import java.lang.invoke.MethodType;
import java.util.Deque;
import java.util.concurrent.ConcurrentLinkedDeque;
import java.util.concurrent.Semaphore;

/** The few engines that blocking calls drive on their own threads, which saves two thread switches per call. */
final class EnginePool {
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
