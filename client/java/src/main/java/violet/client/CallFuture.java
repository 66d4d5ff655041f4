// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.function.Supplier;

/**
 * The future of a call. Completing it from outside, as {@code cancel} and {@code orTimeout} do, abandons the call
 * before any callback runs or any waiting thread wakes, because those may write the same key next.
 */
final class CallFuture<T> extends CompletableFuture<T> {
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
