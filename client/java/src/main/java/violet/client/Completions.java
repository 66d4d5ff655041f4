// SPDX-License-Identifier: MIT OR Apache-2.0

package violet.client;

import java.util.concurrent.ForkJoinPool;

/** The daemon threads that complete futures. The pool adds one while a callback waits for another future. */
final class Completions {
    private static final int THREADS = Math.max(4, Runtime.getRuntime().availableProcessors());
    static final ForkJoinPool POOL =
        new ForkJoinPool(THREADS, ForkJoinPool.defaultForkJoinWorkerThreadFactory, null, true);
}
