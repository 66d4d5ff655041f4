import java.time.Duration;
import java.util.Arrays;
import java.util.Collections;
import java.util.Scanner;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.LongAdder;
import net.spy.memcached.AddrUtil;
import net.spy.memcached.MemcachedClient;

/**
 * Blocking calls with 10% writes, or lock cycles, through Violet's Java library or spymemcached. bench.py describes
 * the protocol.
 *
 * <pre>java JavaLoad violet|peer SERVERS mixed|lock VALUE_BYTES THREADS</pre>
 */
final class JavaLoad {
    private static final int KEYS = 1_000;
    private static final Duration TTL = Duration.ofHours(1);

    private final String[] keys = new String[KEYS];
    private final byte[][] values = new byte[KEYS][];
    private final LongAdder succeeded = new LongAdder();
    private final LongAdder failed = new LongAdder();
    /** One of the two is null. */
    private final Violet violet;
    private final MemcachedClient peer;

    private JavaLoad(boolean isViolet, String servers, int valueBytes) throws Exception {
        violet = isViolet ? new Violet(servers) : null;
        peer = isViolet ? null : new MemcachedClient(AddrUtil.getAddresses(servers));
        for (int place = 0; place < KEYS; place++) {
            keys[place] = String.format("shop:catalogue:page:%024d", place);
            values[place] = new byte[valueBytes];
            ThreadLocalRandom.current().nextBytes(values[place]);
            set(place);
        }
    }

    public static void main(String[] arguments) throws Exception {
        // The pool's threads would keep a failed load running.
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            System.exit(1);
        });
        JavaLoad load = new JavaLoad(arguments[0].equals("violet"), arguments[1], Integer.parseInt(arguments[3]));
        ExecutorService pool = Executors.newCachedThreadPool();
        for (Scanner input = new Scanner(System.in); input.hasNextLine();) {
            long started = System.nanoTime();
            long end = started + (long) (1e9 * Double.parseDouble(input.nextLine()));
            Callable<Void> caller = () -> load.callUntil(end, arguments[2].equals("lock"));
            for (Future<Void> done : pool.invokeAll(Collections.nCopies(Integer.parseInt(arguments[4]), caller))) {
                done.get();
            }
            double seconds = (System.nanoTime() - started) / 1e9;
            System.out.println(load.succeeded.sumThenReset() + " " + load.failed.sumThenReset() + " " + seconds);
        }
        System.exit(0);
    }

    private Void callUntil(long end, boolean isLock) throws InterruptedException {
        ThreadLocalRandom random = ThreadLocalRandom.current();
        while (System.nanoTime() - end < 0) {
            int place = random.nextInt(KEYS);
            try {
                if (isLock) {
                    lockAndRelease("lock:" + keys[place], values[place]);
                } else if (random.nextInt(10) == 0) {
                    set(place);
                } else if (!Arrays.equals(get(place), values[place])) {
                    throw new AssertionError("a read returned a wrong value");
                }
                succeeded.increment();
            } catch (RuntimeException | ExecutionException error) {
                failed.increment();
            }
        }
        return null;
    }

    /** Memcached's usual lock is an add and a delete, which does not check the owner. */
    private void lockAndRelease(String key, byte[] owner) throws ExecutionException, InterruptedException {
        if (peer == null) {
            violet.lock(key, TTL, TTL).close();
        } else if (!peer.add(key, (int) TTL.toSeconds(), owner).get() || !peer.delete(key).get()) {
            throw new IllegalStateException("the lock was not free");
        }
    }

    private byte[] get(int place) {
        return peer == null ? violet.get(keys[place]).orElse(null) : (byte[]) peer.get(keys[place]);
    }

    private void set(int place) throws ExecutionException, InterruptedException {
        if (peer == null) {
            violet.set(keys[place], Violet.Value.of(values[place]).ttl(TTL));
        } else if (!peer.set(keys[place], (int) TTL.toSeconds(), values[place]).get()) {
            throw new IllegalStateException("the value was not stored");
        }
    }
}
